apiVersion: v2
name: orbweave
description: Orbweave nodes that found a mesh, or join one that has machines outside the cluster
type: application
version: 0.4.0
appVersion: 0.4.0
kubeVersion: ">=1.27.0-0"
keywords: [webassembly, wasm, mesh, edge]
annotations:
  artifacthub.io/license: MIT OR Apache-2.0
