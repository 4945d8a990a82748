# shellcheck shell=bash disable=SC2034,SC2154
page docs/develop/SCHEDULES.md
mesh a
cp "$dist/hash-input.wasm" report.wasm
doc 'orbweave schedule set'
doc 'orbweave schedule ls' Europe/Berlin
# The first tick may be days away, so a job of that name stands in for its job.
orbweave job run report.wasm --name report-20270115-0130z
doc 'orbweave job logs'
doc 'orbweave schedule rm'
