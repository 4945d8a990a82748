# A shop with an office in the cloud and a till at every site. docs/operate/SITES.md runs it.
apiVersion: orbweave.dev/v1alpha1
kind: Application
metadata: { name: shop }
spec:
  components:
    # Writes the prices, in the cloud.
    office:
      component: ../components/dist/keep-value.wasm
      version: 1.0.0
      placement: { requires: [tier=cloud] }
      route: { host: office.mesh }
      uses:
        keyvalue:
          default: { shared: prices }
    # Reads them at every site, from a mirror.
    prices:
      component: ../components/dist/keep-value.wasm
      version: 1.0.0
      perSite: true
      placement: { requires: [tier=site] }
      route: { host: prices.mesh }
      uses:
        keyvalue:
          default: { mirror: prices }
    # Records the sales of each site in its own store, which the cloud mirrors.
    till:
      component: ../components/dist/keep-value.wasm
      version: 1.0.0
      perSite: true
      replicas: 2
      placement: { requires: [tier=site] }
      route: { host: till.mesh }
      uses:
        keyvalue:
          default: { mirrorTo: [tier=cloud] }
