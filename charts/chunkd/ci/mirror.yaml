# The mirror and volumes, with containerd on overlayfs.
chunkd:
  mirror: {enabled: true, registries: "docker.io,registry.example:5000"}
  registries:
    registry.example:5000: {caFile: /etc/registry/ca.crt, username: nodes, passwordFile: /etc/registry/password}
agent:
  extraVolumes: [{name: registry, secret: {secretName: registry}}]
  extraVolumeMounts: [{name: registry, mountPath: /etc/registry, readOnly: true}]
csi: {enabled: true}
