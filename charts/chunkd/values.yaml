# -- Replaces the chart's name in the names of objects.
nameOverride: ""
# -- Full name of objects.
fullnameOverride: ""
# -- Labels for every object.
commonLabels: {}

image:
  # -- Image, as `make image` builds it, where your nodes can pull it.
  repository: chunkd
  # -- Tag; empty: the chart's appVersion.
  tag: ""
  # -- Digest, `sha256:…`; counts before the tag.
  digest: ""
  # -- When nodes pull the image.
  pullPolicy: IfNotPresent
# -- Secrets to pull the image with.
imagePullSecrets: []

# -- The agent's configuration, with every key of docs/reference/configuration.md. The chart adds what a pod needs:
# addresses, certificate files, and the settings that `containerd` and `indexer` imply. Values that are set here take
# precedence.
chunkd: {}
#   quota: {highWater: 50GiB}
#   registries:
#     registry.example: {mirrors: [mirror.example]}

agent:
  # -- User the agent runs as. No user of the node has to have this number.
  uid: 64710
  # -- Group the agent runs as.
  gid: 64710
  # -- Requests and limits of the agent.
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 2Gi}
  # -- Further variables of the agent, for example proxies.
  extraEnv: []
  # -- Further volumes of the pod, for example Secrets with registry passwords.
  extraVolumes: []
  # -- Mounts of `extraVolumes` in the agent.
  extraVolumeMounts: []

gate:
  # -- Directory on the node for the gate's program: writable, and programs may run from it.
  hostDir: /opt/chunkd
  # -- The gate removes itself from a node when no pod has renewed this lease for so many seconds and no image is in use;
  # 0: never. With a day, a pod that cannot start for some hours costs nothing.
  leaseSeconds: 86400
  # -- Remove downloaded data too when the gate removes itself; null: only with `containerd.defaultSnapshotter`.
  removeState: null
  # -- Requests and limits of the container that keeps the gate on the node.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 128Mi}

containerd:
  # -- Make chunkd the snapshotter of all pods, so that unchanged pods start lazily and from peers. This is your consent to
  # reconfigure and restart containerd (1.7 or later); running containers continue. It implies `restart`, `registryAccess`
  # and `indexer.enabled`. See docs/install/kubernetes.md.
  defaultSnapshotter: false
  # -- Add a runtime class that uses chunkd to each node's containerd (1.7 or later), and create the RuntimeClass. It has
  # limits that `defaultSnapshotter` has not: see docs/install/kubernetes.md.
  register: false
  # -- Restart containerd when `register` changes its configuration; containers continue. Otherwise you must restart it.
  restart: false
  # -- Let the agent reach registries as containerd does: with the credentials of each pull, the kubelet's credential
  # providers, and the node's network, resolver, proxy and `hosts.toml`. Needs `register` and `restart`; implies `hostNetwork`.
  registryAccess: false
  # -- Name of the RuntimeClass.
  runtimeClass: chunkd
  # -- Write `/etc/containerd/certs.d/HOST/hosts.toml` for each of `chunkd.mirror.registries`, so that containerd pulls
  # ordinary images through chunkd. Needs `hostNetwork` and `chunkd.mirror.enabled`; files that chunkd did not write are
  # not changed.
  mirror: false

indexer:
  # -- Index the images that nodes pull, so that later nodes start them before their layers are downloaded; null: only with
  # `containerd.defaultSnapshotter`. Needs `certificates.mode` `issuer`, `certManager` or `generated`. With
  # `containerd.registryAccess` the indexer keeps the indexes itself; otherwise it needs credentials that may push (`chunkd.registries`).
  enabled: null
  # -- Repository to push the indexes to, `HOST[:PORT]/NAME`; empty: the indexer's cache, or each beside its image.
  repository: ""
  # -- Requests and limits of the indexer.
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}

zone:
  # -- Source of a node's zone: `nodeLabel` (asks the API server at start), `podLabel` (the API server copies it
  # to pods, Kubernetes 1.35), `value`, or `none`.
  from: nodeLabel
  # -- Label of the node or pod.
  label: topology.kubernetes.io/zone
  # -- The zone itself, with `from: value`.
  value: ""

certificates:
  # -- Source of the nodes' certificates, without which they have no peers: `issuer` (the chart's own), `certManager` (its CSI
  # driver), `spire` (its CSI driver), `none` (no peers), or `generated` (for trials: every node sees the CA key). Files of
  # your own in `chunkd.cluster.certFile` replace `issuer` and `none`.
  mode: issuer
  issuer:
    # -- Number of issuer pods. While none runs, nodes keep their certificates and new nodes use the registry.
    replicas: 1
    # -- Requests and limits of the issuer.
    resources:
      requests: {cpu: 10m, memory: 64Mi}
      limits: {memory: 512Mi}
  generated:
    # -- Days the authority and certificates are valid. A pod gets a new certificate each time it is made.
    days: 825
  certManager:
    # -- Issuer that signs nodes. Its authority's certificate must come with what it issues.
    issuer: {name: chunkd, kind: Issuer, group: cert-manager.io}
    # -- How long a certificate is valid.
    duration: 720h
    # -- How long before its end a certificate is renewed.
    renewBefore: 240h
  spire:
    # -- Image of spiffe-helper, which writes certificates of the Workload API to files. No default: needed with `spire`.
    helperImage: ""
    # -- Make the ClusterSPIFFEID that gives each node its name; needs the SPIRE controller manager.
    createClusterSPIFFEID: true
    # -- Class name of the ClusterSPIFFEID.
    className: ""
    # -- Name of the Workload API's socket in the CSI volume.
    socketName: spire-agent.sock
    # -- Requests and limits of spiffe-helper.
    resources:
      requests: {cpu: 10m, memory: 32Mi}
      limits: {memory: 128Mi}

serviceAccount:
  # -- Make a ServiceAccount. Its only right is to read nodes, and only with `zone.from: nodeLabel`.
  create: true
  # -- Name of the ServiceAccount; empty: the name of the objects.
  name: ""
  # -- Annotations of the ServiceAccount.
  annotations: {}

# -- Priority class of the pods.
priorityClassName: system-node-critical
# -- Labels of the nodes that chunkd runs on.
nodeSelector: {kubernetes.io/os: linux}
# -- Affinity of the pods.
affinity: {}
# -- Taints that the pods tolerate; null: the agents tolerate all, and skip a control plane that is tainted.
tolerations: null
# -- How pods are replaced. Reads go on: the gate is not in the pod.
updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 10%}}
# -- Time in which the agent can tell its peers that it leaves.
terminationGracePeriodSeconds: 30
# -- Use the node's network and address instead of the pod's.
hostNetwork: false
# -- Share the node's process namespace. The installer needs it to reach systemd on nodes without D-Bus.
hostPID: false
# -- Annotations of the pods.
podAnnotations: {}
# -- Labels of the pods.
podLabels: {}

podDisruptionBudget:
  # -- Make a PodDisruptionBudget. A drain passes over pods of a DaemonSet, but other evictions do not.
  enabled: false
  # -- Number of pods that must stay; a percentage is not possible here.
  minAvailable: 1

networkPolicy:
  # -- Let in only other pods of this release, at the peers' port, and readers of metrics. Has no effect with
  # `hostNetwork`.
  enabled: true
  # -- Clients that may read metrics: items of `from`; empty: all in the cluster's network.
  metricsFrom: []
  # -- Restrict outgoing traffic too, to peers, DNS and the items of `egress`, which must then include the registries.
  restrictEgress: false
  # -- Items of `egress`, for `restrictEgress`.
  egress: []

serviceMonitor:
  # -- Make a ServiceMonitor; needs the Prometheus operator.
  enabled: false
  # -- Labels of the ServiceMonitor.
  labels: {}
  # -- Time between two scrapes of an agent.
  interval: 30s
prometheusRule:
  # -- Make a PrometheusRule of `files/alerts.yaml`; needs the Prometheus operator.
  enabled: false
  # -- Labels of the PrometheusRule.
  labels: {}
grafanaDashboard:
  # -- Make a ConfigMap of `files/dashboard.json`, for Grafana's sidecar.
  enabled: false
  # -- Labels of the ConfigMap, by which the sidecar finds it.
  labels: {grafana_dashboard: "1"}
