# shellcheck shell=bash disable=SC2034,SC2154
page docs/develop/PROVIDERS.md
flags=(--allow-network "$server_ip/32" --allow-network 127.0.0.1/32)
mesh a
redis-server --bind "$server_ip" --save '' --requirepass sesame >redis.log &
coproc s3 { ip netns exec a "$ORBWEAVE_TOOLCHAINS/s3-server" 2>s3.log; }
read -r json <&"${s3[0]}"
read -r port login < <(python3 -c 'import json, sys; print("{port} {key}:{secret}".format(**json.load(sys.stdin)))' <<<"$json")
placeholders=([cache.example.com]=$server_ip [https://s3.example.com/images]=http://127.0.0.1:$port/photos)
orbweave secret set cache-login <<<sesame
orbweave secret set s3-key <<<"$login"
deploy_store shop '{ keyvalue: { default: mesh } }'
deploy_store album '{ blobstore: { images: mesh } }' keep-object
request shop /key -X PUT -d value

doc 'orbweave provider set shop keyvalue'
expect value request shop /key
placeholders['shop blobstore']='album blobstore'
doc 'orbweave provider set shop blobstore'
doc 'orbweave provider ls' redis://
