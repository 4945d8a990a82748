# shellcheck shell=bash disable=SC2034,SC2154
page docs/develop/REGISTRIES.md
mesh a
echo "{ version: 0.1, storage: { inmemory: {} }, http: { addr: '127.0.0.1:5000' } }" >registry.yaml
ip netns exec a docker-registry serve registry.yaml 2>registry.log &
eventually curl localhost:5000/v2/
placeholders[registry.example]=localhost:5000
cp "$dist/hello-http.wasm" hello.wasm
orbweave push "$dist/hash-input.wasm" localhost:5000/team/report:2
printf 'monday\ntuesday\n' >days.txt
doc 'orbweave push'
expect 1.2 curl localhost:5000/v2/team/hello/tags/list
doc 'orbweave job run'
expect 2 grep -c . output
