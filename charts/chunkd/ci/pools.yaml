# Lazy nodes, holders and mirror-only nodes in one cluster.
containerd: {defaultSnapshotter: true}
csi: {enabled: true}
hub: {service: true}
mirror:
  nodes: {label: os, values: [bottlerocket, talos]}
  hostsDir: ""
  containerdRoot: ""
retain:
  size: 50GiB
  nodes: {label: pool, values: [system]}
serviceMonitor: {enabled: true}
