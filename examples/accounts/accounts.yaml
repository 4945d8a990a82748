# yaml-language-server: $schema=../../docs/schema/service.v1alpha1.json
# Accounts that survive the loss of any one zone, as `examples/accounts/run` demonstrates. On your own mesh:
# curl -X PUT -H 'Host: accounts.mesh' 'localhost:8080/accounts/ada?balance=100'
# curl -X PUT -H 'Host: accounts.mesh' 'localhost:8080/transfers/rent-may?from=ada&to=bob&amount=5'
apiVersion: orbweave.dev/v1alpha1
kind: Service
metadata:
  name: accounts
spec:
  component: ../../components/dist/accounts.wasm
  version: 0.1.0
  replicas: 3
  resources: { cpu: 100m, memory: 32Mi }
  uses:
    keyvalue:
      accounts: { mesh: 64Mi, acrossZones: true }
      transfers: { mesh: 64Mi, acrossZones: true }
  route:
    host: accounts.mesh
    idempotent: true
