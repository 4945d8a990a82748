# yaml-language-server: $schema=../docs/schema/service.v1alpha1.json
# Fetches the URL given in the request path. Only the host listed below is allowed:
# curl -H 'Host: fetch.mesh' localhost:8080/https://example.com/
apiVersion: orbweave.dev/v1alpha1
kind: Service
metadata:
  name: fetch
spec:
  component: ../components/dist/fetch-url.wasm
  version: 0.1.0
  uses:
    http: [example.com]
  route:
    host: fetch.mesh
