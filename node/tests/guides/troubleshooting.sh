# shellcheck shell=bash disable=SC2034,SC2154
page docs/operate/TROUBLESHOOTING.md
omit 'sudo timedatectl'
omit 'sudo ufw'
mesh a b

placeholders=([TICKET]=$ticket [NAME]=renamed)
on b
doc 'orbweave down'
doc 'orbweave join'
eventually is_alive a

orbweave down
doc 'orbweave status ||'

on a; doc 'orbweave status ' addresses
id=$(orbweave status -o json | python3 -c 'import json, sys; print(json.load(sys.stdin)["node"])')
placeholders=([NODEID@HOST:PORT]=$id@198.51.100.1:8081)
on b; doc 'orbweave down && orbweave up -d --peer'
eventually is_alive a

on a
doc 'orbweave down && orbweave up -d --advertise'
doc 'orbweave ticket create' ow1
