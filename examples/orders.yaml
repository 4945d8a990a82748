# yaml-language-server: $schema=../docs/schema/application.v1alpha1.json
# One component publishes messages and the other receives them, on any nodes:
# curl -H 'Host: orders.mesh' -d 'two coffees' localhost:8080/orders.new
# orbweave logs orders-kitchen
apiVersion: orbweave.dev/v1alpha1
kind: Application
metadata:
  name: orders
spec:
  components:
    desk:
      component: ../components/dist/publish-request.wasm
      version: 0.1.0
      messages: { publish: [orders.new] }
      resources: { cpu: 50m, memory: 16Mi }
      route: { host: orders.mesh }
    kitchen:
      component: ../components/dist/print-message.wasm
      version: 0.1.0
      messages: { subscribe: [orders.*] }
      resources: { cpu: 50m, memory: 16Mi }
