# SPIRE, the nodes' network, the zone from the pod's label.
nameOverride: cache
hostNetwork: true
csi: {enabled: true}
zone: {from: podLabel}
certificates:
  mode: spire
  spire: {helperImage: "registry.example/spiffe-helper:1", className: mesh}
chunkd: {cluster: {trustDomain: mesh.example}}
serviceAccount: {create: false}
networkPolicy: {enabled: false}
