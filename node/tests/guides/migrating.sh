# shellcheck shell=bash disable=SC2034,SC2154
page docs/start/MIGRATING.md
mesh a
cp "$dist/hello-http.wasm" app.wasm
cat >spin.toml <<END
spin_manifest_version = 2
application = { name = "hello", version = "0.1.0" }
trigger = { http = [{ route = "/...", component = "hello" }] }
component = { hello = { source = "app.wasm" } }
END
omit 'spin build'
doc 'orbweave convert'
doc 'orbweave deploy'
expect Hello request hello /
