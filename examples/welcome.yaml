# yaml-language-server: $schema=../docs/schema/application.v1alpha1.json
# An application of two linked components: curl -H 'Host: welcome.mesh' http://127.0.0.1:8080/Ada
apiVersion: orbweave.dev/v1alpha1
kind: Application
metadata:
  name: welcome
spec:
  components:
    web:
      component: ../components/dist/welcome.wasm
      version: 0.1.0
      replicas: 2
      links:
        - { import: "orbweave:examples/greeter", workload: greeter }
      resources: { cpu: 50m, memory: 16Mi }
      route: { host: welcome.mesh, idempotent: true }
    greeter:
      component: ../components/dist/greeter.wasm
      version: 0.1.0
      replicas: 2
      resources: { cpu: 50m, memory: 16Mi }
