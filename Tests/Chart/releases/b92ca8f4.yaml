# The default values of the release built from commit b92ca8f4, without their comments.
nameOverride: ""
fullnameOverride: ""
commonLabels: {}
image:
  repository: chunkd
  tag: ""
  digest: ""
  pullPolicy: IfNotPresent
  architectures: []
imagePullSecrets: []
chunkd: {}
agent:
  uid: 64710
  gid: 64710
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 2Gi}
  extraEnv: []
  extraVolumes: []
  extraVolumeMounts: []
mirrorOnly: false
mirror:
  nodes:
    label: ""
    values: []
  hostsDir: /etc/containerd/certs.d
  laterHostsDirs: [/etc/docker/certs.d]
  containerdRoot: /var/lib/containerd
  port: 471
  acceptOpenPort: false
retain:
  size: ""
  nodes:
    label: ""
    values: []
  trustHolders: false
  pullSecret: ""
  hubTokenSecret: ""
gate:
  hostDir: /opt/chunkd
  leaseSeconds: 86400
  removeState: null
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 256Mi}
containerd:
  defaultSnapshotter: false
  register: false
  restart: false
  registryAccess: false
  runtimeClass: chunkd
  mirror: false
csi:
  enabled: false
  kubeletDir: ""
  progressSeconds: 60
  persistentVolumes: false
hub:
  endpoint: ""
  tokenSecret: ""
  service: false
s3:
  secret: ""
  serviceAccountTokens: false
indexer:
  enabled: null
  repository: ""
  distrustedKeys: []
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}
  storageLimit: ""
  persistence:
    enabled: false
    storageClassName: ""
  nodeSelector: null
  affinity: {}
  tolerations: null
  priorityClassName: null
  podDisruptionBudget:
    enabled: true
    maxUnavailable: 1
controller:
  enabled: true
  admissionPolicy: true
  podEvents: null
  startupTaints: []
  timeoutSeconds: 180
  replicas: 2
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 256Mi}
  nodeSelector: null
  affinity: {}
  tolerations: null
  priorityClassName: null
preheat:
  images: []
zone:
  from: nodeLabel
  label: topology.kubernetes.io/zone
  value: ""
certificates:
  mode: auto
  issuer:
    replicas: 1
    resources:
      requests: {cpu: 10m, memory: 64Mi}
      limits: {memory: 512Mi}
    nodeSelector: null
    affinity: {}
    tolerations: null
    priorityClassName: null
    podDisruptionBudget:
      enabled: true
      maxUnavailable: 1
  generated:
    days: 825
  certManager:
    issuer: {name: chunkd, kind: Issuer, group: cert-manager.io}
    trustBundle:
      configMap: ""
      key: ca.crt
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
resourceQuota:
  enabled: true
nodeSelector: {kubernetes.io/os: linux}
affinity: {}
tolerations: null
updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 10%}}
terminationGracePeriodSeconds: 30
hostNetwork: false
hostPID: false
podAnnotations: {}
podLabels: {}
hooks:
  enabled: null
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
