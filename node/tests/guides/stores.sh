# shellcheck shell=bash disable=SC2034,SC2154
page docs/STORES.md
mesh a b old
deploy_store shop '{ keyvalue: { default: mesh } }'
request shop /key -X PUT -d value

doc 'orbweave ticket create'
placeholders[TICKET]=$(<"$work/output")
on c; doc 'orbweave join'
on a; eventually is_alive c
doc 'orbweave drain old'
on old; doc 'orbweave down'

on a
for prefix in 'orbweave drain a' 'orbweave down' 'orbweave up' 'orbweave uncordon'; do
    doc "$prefix"
done
eventually is_alive b
eventually is_alive c
eventually expect 3/3 orbweave store ls

on d; orbweave join "$ticket" -d
on a; eventually is_alive d
doc 'orbweave voters shop '
doc 'orbweave voters shop --replace'
doc 'orbweave voters shop --to'

on b; orbweave down
on d; orbweave down
on a; eventually expect unavailable orbweave store ls
placeholders['recover shop']='recover shop --yes'
doc 'orbweave store recover'
expect value request shop /key
