# The default values of the release built from commit b0eea76, without their comments.
nameOverride: ""
fullnameOverride: ""
commonLabels: {}
image:
  repository: chunkd
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
imagePullSecrets: []
chunkd: {}
agent:
  uid: 64710
  gid: 64710
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 2Gi}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
gate:
  hostDir: /opt/chunkd
  leaseSeconds: 3600
  removeState: true
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 128Mi}
containerd:
  register: false
  restart: false
  mirror: false
zone:
  from: nodeLabel
  label: topology.kubernetes.io/zone
  value: ""
certificates:
  mode: generated
  generated:
    days: 825
  certManager:
    issuer: {name: chunkd, kind: Issuer, group: cert-manager.io}
    duration: 720h
    renewBefore: 240h
  spire:
    helperImage: ""
    createClusterSPIFFEID: true
    className: ""
    socketName: spire-agent.sock
    resources:
      requests: {cpu: 10m, memory: 32Mi}
      limits: {memory: 128Mi}
serviceAccount:
  create: true
  name: ""
  annotations: {}
priorityClassName: system-node-critical
nodeSelector: {kubernetes.io/os: linux}
affinity: {}
tolerations: [{operator: Exists}]
updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 10%}}
terminationGracePeriodSeconds: 30
hostNetwork: false
podAnnotations: {}
podLabels: {}
podDisruptionBudget:
  enabled: false
  minAvailable: 1
networkPolicy:
  enabled: true
  metricsFrom: []
  restrictEgress: false
  egress: []
serviceMonitor:
  enabled: false
  labels: {}
  interval: 30s
prometheusRule:
  enabled: false
  labels: {}
grafanaDashboard:
  enabled: false
  labels: {grafana_dashboard: "1"}
