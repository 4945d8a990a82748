# shellcheck shell=bash disable=SC2034,SC2154
page docs/develop/PLUGINS.md
on a
orbweave init fleet
doc 'orbweave up'
expect acme:sensor/thermometer orbweave plugin ls
