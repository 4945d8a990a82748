# shellcheck shell=bash disable=SC2034,SC2154
page docs/develop/STORES.md
mesh a b old

# `old` deploys the service while the others are down, and then the others deploy it without `old`.
cp "$work"/a/orbweave/{operator,publisher}.key "$work/old/orbweave/"
on a; orbweave down
on b; orbweave down
on old; deploy_store shop '{ keyvalue: { default: mesh } }'
request shop /from-old -X PUT -d value
orbweave down
on b; orbweave up -d
on a; orbweave up -d
eventually is_alive b
deploy_store shop '{ keyvalue: { default: mesh } }'
request shop /key -X PUT -d value
on old; orbweave up -d
on a; eventually expect shop@ orbweave store ls
eventually expect 'not in effect' orbweave rollout history shop
placeholders[shop@1767225600000]=$(orbweave store ls | grep -o 'shop@[0-9]*')
doc 'orbweave rollout resolve' Kept
doc 'orbweave store keys' from-old
doc 'orbweave store export'
doc 'orbweave store discard'
eventually expect 3/3 orbweave store ls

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
