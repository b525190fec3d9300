# The installation of docs/install/kubernetes.md, restricted to one pool.
containerd: {defaultSnapshotter: true}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: pool, operator: In, values: [images]}]}]
