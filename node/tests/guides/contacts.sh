# shellcheck shell=bash disable=SC2034,SC2154
page docs/CONTACTS.md
omit 'curl -o iss.json'
mesh ground satellite
echo "passes: [{ begins: $(date -u -d '+1 hour' +%FT%TZ), ends: $(date -u -d '+70 minutes' +%FT%TZ) }]" >contacts.yaml
on satellite
orbweave down
doc 'orbweave up'
expect contacts.yaml cat satellite/orbweave/node.yaml
