# The installation of docs/install/kubernetes.md, restricted to one pool.
containerd: {defaultSnapshotter: true}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: pool, operator: In, values: [images]}]}]
preheat:
  images:
    - registry.example/team/base:1
    - {image: "registry.example/team/model:2", nodeSelector: {pool: gpu}, zones: [zone-a]}
