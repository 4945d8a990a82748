# shellcheck shell=bash disable=SC2034,SC2154
page docs/operate/ZONES.md
mesh a
orbweave down
doc 'orbweave up'
placeholders[ow1…]=$ticket
on b; doc 'orbweave join'
eventually is_alive a
expect north orbweave zones
