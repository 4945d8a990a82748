# shellcheck shell=bash disable=SC2034,SC2154
page docs/operate/CONTACTS.md
omit 'curl -o iss.json'
mesh ground svalbard satellite
station=$(orbweave nodes -o json | grep -B1 '"name": "svalbard"' | grep -o '[0-9a-z]\{32,\}')
begins=$(date -u -d '+1 hour' +%FT%TZ) ends=$(date -u -d '+70 minutes' +%FT%TZ)
echo "passes: [{ begins: $begins, ends: $ends, with: '$station' }]" >contacts.yaml
mkdir camera
cp "$dist/hash-input.wasm" detect.wasm
on satellite
orbweave down
orbweave up -d --label tier=orbit --allow-folder camera=camera
orbweave down
doc 'orbweave up'
expect contacts.yaml cat satellite/orbweave/node.yaml

on ground
eventually expect svalbard orbweave contacts
# The satellite is out of range until its pass.
ip -n satellite link set eth0 down
doc 'orbweave contacts set' 'Set the contact plan'
doc 'orbweave job run detect.wasm --name ice' ice
doc 'orbweave job run detect.wasm --name survey' survey
eventually expect PREDICTION orbweave why ice
doc 'orbweave why' 'through svalbard'
doc 'orbweave contacts' 'ice ('
doc 'orbweave contacts --without' 'newly late'
doc 'orbweave route' 'can reach satellite at'
