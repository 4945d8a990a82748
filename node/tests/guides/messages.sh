# shellcheck shell=bash disable=SC2034,SC2154
page docs/develop/MESSAGES.md
mesh a

cat >messages.yaml <<END
apiVersion: orbweave.dev/v1alpha1
kind: Application
metadata: { name: shop }
spec:
  components:
    desk: { component: $dist/publish-request.wasm, version: 1.0.0, route: { host: desk.mesh }, messages: { publish: [orders] } }
END
orbweave deploy -f messages.yaml --wait
cat >archive.yaml <<END
apiVersion: orbweave.dev/v1alpha1
kind: Service
metadata: { name: archive }
spec: { component: $dist/print-sequence.wasm, version: 1.0.0, messages: { subscribe: [orders], attempts: 1 } }
END
orbweave deploy -f archive.yaml --wait

find_set_aside() {
    id=$(orbweave messages aside archive -o json | grep -oE '[0-9a-f]{64}' | head -n 1)
}
request desk /orders -d trap
eventually find_set_aside
placeholders=([ID]=$id)
doc 'orbweave messages aside' orders
doc 'orbweave messages show' trap
doc 'orbweave messages retry'
eventually find_set_aside
doc 'orbweave messages discard'
