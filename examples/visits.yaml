# yaml-language-server: $schema=../docs/schema/service.v1alpha1.json
# Counts requests in a store that its replicas share: curl -H 'Host: visits.mesh' localhost:8080
# The store is replicated on the mesh's nodes. With `default: memory`, it is local to a node and lost with it.
apiVersion: orbweave.dev/v1alpha1
kind: Service
metadata:
  name: visits
spec:
  component: ../components/dist/counter.wasm
  version: 0.1.0
  replicas: 2
  uses:
    keyvalue: { default: mesh }
  route:
    host: visits.mesh
