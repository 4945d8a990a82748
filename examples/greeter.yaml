# yaml-language-server: $schema=../docs/schema/service.v1alpha1.json
# Exports a custom interface instead of HTTP: orbweave call greeter greet '"Ada"'
apiVersion: orbweave.dev/v1alpha1
kind: Service
metadata:
  name: greeter
spec:
  component: ../components/dist/greeter.wasm
  version: 0.1.0
  replicas: 2
  resources: { cpu: 50m, memory: 16Mi }
