# shellcheck shell=bash disable=SC2034,SC2154
page docs/operate/OBSERVABILITY.md
mesh a
orbweave deploy -f "$repo/examples/hello.yaml" --wait
doc 'orbweave top hello' requestsPerSecond
doc 'orbweave top' REQ/S

orbweave down
placeholders[/var/log/orbweave]=$work
doc 'orbweave up -d --access-log'
curl --no-fail localhost:8080/logged
orbweave down
expect '"path":"/logged"' cat access.log
doc 'orbweave up -d --otlp-endpoint'

orbweave down
placeholders[/etc/orbweave]=$work
doc 'openssl rand'
doc 'orbweave up -d --admin-address'
on prometheus
expect orbweave_ curl -H "Authorization: Bearer $(<metrics.token)" 198.51.100.1:9464/metrics
