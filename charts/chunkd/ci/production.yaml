# Everything on: cert-manager, monitoring, a registry with a password, egress restricted.
commonLabels: {team: platform}
image: {repository: registry.example/chunkd/chunkd, digest: "sha256:0000000000000000000000000000000000000000000000000000000000000000"}
imagePullSecrets: [{name: pull}]
chunkd:
  stateDir: /data/chunkd
  quota: {highWater: 50GiB}
  gate: {deadline: 20s}
  hydrate: {rate: 200MiB/s, enabled: false}
  cluster: {trustDomain: cluster.example, listen: "[::]:4720", uploadRate: 100MiB/s}
  metrics: {address: "[::]:4721"}
  registries:
    registry.example:
      mirrors: [mirror.example]
      username: node
      passwordFile: /etc/registry/password
agent:
  uid: 1000650000
  gid: 1000650000
  extraEnv: [{name: HTTPS_PROXY, value: "http://proxy.example:3128"}]
  extraVolumes: [{name: registry, secret: {secretName: registry}}]
  extraVolumeMounts: [{name: registry, mountPath: /etc/registry, readOnly: true}]
gate: {hostDir: /home/chunkd/bin, leaseSeconds: 0}
indexer: {enabled: true, repository: registry.example/chunkd/indexes}
containerd: {defaultSnapshotter: true}
certificates:
  mode: certManager
  certManager: {issuer: {name: nodes, kind: ClusterIssuer}, trustBundle: {configMap: nodes-trust, key: bundle.pem}}
serviceAccount: {name: chunkd-agent, annotations: {note: "yes"}}
podAnnotations: {note: "yes"}
podLabels: {note: "yes"}
affinity:
  nodeAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      nodeSelectorTerms: [{matchExpressions: [{key: pool, operator: In, values: [images]}]}]
networkPolicy:
  metricsFrom: [{namespaceSelector: {matchLabels: {kubernetes.io/metadata.name: monitoring}}}]
  restrictEgress: true
  egress: [{to: [{ipBlock: {cidr: 192.0.2.0/24}}], ports: [{protocol: TCP, port: 443}]}]
serviceMonitor: {enabled: true, labels: {release: prometheus}}
prometheusRule: {enabled: true, labels: {release: prometheus}}
grafanaDashboard: {enabled: true}
