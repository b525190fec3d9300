# CI jobs pull through their node, whether it has the snapshotter or only the mirror.
containerd: {defaultSnapshotter: true}
mirror:
  service: true
  nodes: {label: pool, values: [ci]}
chunkd:
  mirror:
    serviceRegistries: [docker.io, "registry.example:5000"]
