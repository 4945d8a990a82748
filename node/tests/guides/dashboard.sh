# shellcheck shell=bash disable=SC2034,SC2154
page docs/DASHBOARD.md
omit 'ssh -L'
mesh a
doc 'orbweave ui' http://
expect '<html' curl --compressed localhost:8082
expect orbweave_ curl -H "Authorization: Bearer $(<a/orbweave/read.token)" localhost:8082/metrics

orbweave down
placeholders[/etc/orbweave]=$work
doc 'openssl rand'
doc 'orbweave up -d --admin-address'
on prometheus
expect orbweave_ curl -H "Authorization: Bearer $(<metrics.token)" 198.51.100.1:9464/metrics
