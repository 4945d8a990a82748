# yaml-language-server: $schema=../docs/schema/service.v1alpha1.json
# One service from three components: curl -H 'Host: composed.mesh' http://127.0.0.1:8080/Ada
# The middleware refuses /.env, and the dependency writes the greeting.
apiVersion: orbweave.dev/v1alpha1
kind: Service
metadata:
  name: composed
spec:
  component: ../components/dist/welcome.wasm
  version: 0.1.0
  compose:
    middleware:
      - { name: hide-dotfiles, version: 1.0.0, component: ../components/dist/hide-dotfiles.wasm }
    dependencies:
      - { name: greeter, version: 0.1.0, component: ../components/dist/greeter.wasm }
  resources: { cpu: 50m, memory: 16Mi }
  route: { host: composed.mesh, idempotent: true }
