# yaml-language-server: $schema=../docs/schema/service.v1alpha1.json
# Counts requests: curl -H 'Host: counter.mesh' localhost:8080
# It runs on one node at a time, and the count survives the loss of that node: `orbweave voters counter`.
apiVersion: orbweave.dev/v1alpha1
kind: Service
metadata:
  name: counter
spec:
  component: ../components/dist/counter.wasm
  version: 0.1.0
  replicas: 1
  partition: { class: exclusive, lease: 10s }
  route:
    host: counter.mesh
