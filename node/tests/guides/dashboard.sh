# shellcheck shell=bash disable=SC2034,SC2154
page docs/operate/DASHBOARD.md
omit 'ssh -L'
mesh a
doc 'orbweave ui' http://
expect '<html' curl --compressed localhost:8082
expect orbweave_ curl -H "Authorization: Bearer $(<a/orbweave/read.token)" localhost:8082/metrics
