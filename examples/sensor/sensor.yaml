# yaml-language-server: $schema=../../docs/schema/service.v1alpha1.json
# A service that calls a native process: curl -H 'Host: sensor.mesh' http://127.0.0.1:8080/boiler
apiVersion: orbweave.dev/v1alpha1
kind: Service
metadata:
  name: sensor
spec:
  component: ../../components/dist/read-sensor.wasm
  version: 0.1.0
  resources: { cpu: 50m, memory: 16Mi }
  route: { host: sensor.mesh }
  uses:
    plugins: ["acme:sensor/thermometer"]
