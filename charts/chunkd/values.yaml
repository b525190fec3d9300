# -- Overrides the chart name in resource names.
nameOverride: ""
# -- Overrides the full name of the resources.
fullnameOverride: ""
# -- Labels added to every resource.
commonLabels: {}

image:
  # -- Image repository. In a chart published with `make push`, it defaults to the image that was pushed with it.
  repository: chunkd
  # -- Image tag. Defaults to the chart's `appVersion`.
  tag: ""
  # -- Image digest (`sha256:…`). Takes precedence over the tag.
  digest: ""
  # -- Image pull policy.
  pullPolicy: IfNotPresent
  # -- Architectures that the image was built for; no pod runs on another. If empty, those of `make push` in a chart
  # that it published. Otherwise amd64, the one in `nodeSelector`, and those on which this release already runs.
  architectures: []
# -- Secrets for pulling chunkd's own image.
imagePullSecrets: []

# -- Agent configuration; accepts every key in docs/reference/configuration.md. The chart adds the addresses, the
# certificate files and the settings that `containerd` and `indexer` imply. Keys set here take precedence, except
# that mirror-only nodes always run the mirror on `mirror.port`. Quote `"off"`, which Helm otherwise reads as `false`.
chunkd: {}
#   quota: {highWater: 50GiB}
#   registries:
#     registry.example: {mirrors: [mirror.example]}

agent:
  # -- User ID of the agent. It need not exist on the node.
  uid: 64710
  # -- Group ID of the agent.
  gid: 64710
  # -- Resource requests and limits of the agent. The requests also cover chunkd's services on the node, which run
  # outside the pod.
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 2Gi}
  # -- Additional environment variables for the agent, such as proxy settings.
  extraEnv: []
  # -- Additional pod volumes, such as Secrets with registry credentials.
  extraVolumes: []
  # -- Mounts of `extraVolumes` in the agent container.
  extraVolumeMounts: []

# -- Run only the registry mirror: nodes share layers, with no privileged container and no host service. Many
# platforms need no restart of containerd. Pods do not start lazily. See docs/install/mirror-only.md.
mirrorOnly: false
mirror:
  nodes:
    # -- Node label that selects mirror-only nodes in a cluster whose other nodes are not.
    label: ""
    # -- Values of that label. Required with the label, since all other nodes get the privileged installer.
    values: []
  # -- containerd's `config_path` on mirror-only nodes. If empty, nothing is written, and the node's own settings must
  # name the mirror. On k3s and RKE2, the default stands for their directory.
  hostsDir: /etc/containerd/certs.d
  # -- The directories that follow it in `config_path`. They are read without root, so that their settings keep applying.
  laterHostsDirs: [/etc/docker/certs.d]
  # -- containerd's root on mirror-only nodes. Its blobs are mounted read-only, so that no layer is stored twice. May be empty.
  # On k3s and RKE2, the default stands for their directory.
  containerdRoot: /var/lib/containerd
  # -- Loopback port of the mirror on mirror-only nodes. It is below 1024, since it receives registry passwords.
  port: 471
  # -- Use the mirror even on nodes where any user may listen on that port, as on kind. Such a user can collect the
  # passwords of the registries in `chunkd.mirror.registries`, by default all. It also lets the Services lead to ports
  # above 1023 that the node cannot reserve.
  acceptOpenPort: false
  # -- Create the node-local Service `chunkd-mirror`, through which programs in pods, such as CI jobs, pull from the
  # registries in `chunkd.mirror.serviceRegistries`. See docs/use/mirror.md.
  service: false

retain:
  # -- Disk space, such as `50GiB` or `50Gi`, in which a node keeps its share of recently used images and models
  # (`cluster.retain`). If empty or 0, none. These nodes learn the names of private images.
  size: ""
  nodes:
    # -- Node label that selects the nodes with that space.
    label: ""
    # -- Values of that label. If empty, all nodes but mirror-only ones.
    values: []
  # -- Give those nodes the manifests and keys of the private images and models that other nodes have pulled
  # (`cluster.trustHolders`). They then retain these without credentials, and root on one of them can read them all.
  trustHolders: false
  # -- Without that: a pull Secret in the release's namespace, with which those nodes pull what they retain. Only their
  # agents mount it, and use it in place of `chunkd.dockerConfig`.
  pullSecret: ""
  # -- The same for models: a Secret with the key `token`, which those agents use in place of `hub.tokenSecret`.
  hubTokenSecret: ""

gate:
  # -- Directory on the node where chunkgate is installed. It must be writable and not mounted `noexec`.
  hostDir: /opt/chunkd
  # -- chunkgate removes itself and its cache from a node when no pod has renewed its lease for this many seconds and no
  # image is in use. 0 disables this. The default of one day tolerates a pod that cannot start for several hours.
  leaseSeconds: 86400
  # -- Resource requests and limits of the containers that install and supervise chunkgate, relay the mirror's port
  # and read the node's labels.
  resources:
    requests: {cpu: 10m, memory: 32Mi}
    limits: {memory: 256Mi}

containerd:
  # -- Make chunkd the snapshotter for all pods, so that unmodified pods start lazily and download from peers. This
  # allows the chart to reconfigure and restart containerd (1.7 or later); containers keep running. Implies
  # `hostNetwork` and `indexer.enabled`. See docs/install/kubernetes.md.
  defaultSnapshotter: false

csi:
  # -- Install the CSI driver `csi.chunkd.dev`, with which any pod can mount a model, an artifact or an image. It does
  # not need `containerd.defaultSnapshotter`. See docs/use/volumes.md.
  enabled: false
  # -- Root directory of the kubelet. If empty, the `--root-dir` of kubelet.service, or else `/var/lib/kubelet`.
  kubeletDir: ""
  # -- Seconds that each mount attempt waits for a download before it reports the progress in a pod event; at most 110.
  progressSeconds: 60
  # -- Serve read-only PersistentVolumes as well as inline volumes. Before you change it for an installed driver, run
  # `kubectl delete csidriver csi.chunkd.dev`, since that object is immutable.
  persistentVolumes: false

hub:
  # -- URL of the Hugging Face Hub, or of a mirror, for `hf://` references. If empty, the public Hub.
  endpoint: ""
  # -- Secret in this namespace whose key `token` holds the nodes' own Hub token, for preheating. It grants pods no
  # access to volumes.
  tokenSecret: ""
  # -- Create the node-local Service `chunkd-hub`, through which unchanged code downloads from the Hub when `HF_ENDPOINT`
  # names it. See docs/use/volumes.md.
  service: false

s3:
  # -- Secret in this namespace with the nodes' own `AWS_ACCESS_KEY_ID` and `AWS_SECRET_ACCESS_KEY`, for preheating
  # `s3://` references. It grants pods no access to volumes. Agents read it when they start.
  secret: ""
  # -- Have the kubelet give the CSI driver a token of each pod's service account, so that a volume can name a
  # `roleArn`. See docs/use/buckets.md.
  serviceAccountTokens: false

indexer:
  # -- Index the images that nodes pull, so that other nodes can start them without downloading their layers first. If
  # null, it is on with `containerd.defaultSnapshotter`, `csi.enabled` or `retain.size`. Requires `certificates.mode` `auto`, `issuer`,
  # `certManager` or `generated`.
  enabled: null
  # -- Repository in which nodes look for indexes before an image's own, as `HOST[:PORT]/NAME`. It is only read.
  repository: ""
  # -- Leaked signing keys, as `sha256:HEX`, whose indexes nodes refuse. A change also gives the indexer a new key. See
  # docs/operate/security.md.
  distrustedKeys: []
  # -- Resource requests and limits of the indexer.
  resources:
    requests: {cpu: 100m, memory: 256Mi}
    limits: {memory: 1Gi}
  # -- Size limit of the indexer's volume. If empty, twice `chunkd.indexer.cacheSize`.
  storageLimit: ""
  persistence:
    # -- Keep the indexer's cache on a PersistentVolumeClaim of `indexer.storageLimit`, so that it outlives the pod.
    enabled: false
    # -- Storage class of that claim. If empty, the cluster's default.
    storageClassName: ""
  # -- Node selector of the indexer. If null, `nodeSelector`.
  nodeSelector: null
  # -- Affinity of the indexer.
  affinity: {}
  # -- Tolerations of the indexer. If null, `tolerations`. The startup taints are always tolerated.
  tolerations: null
  # -- Priority class of the indexer. If null, its own, which is high and preempts nothing, or
  # `priorityClassName` if that is not one of the system's classes.
  priorityClassName: null
  podDisruptionBudget:
    # -- Create a PodDisruptionBudget for the indexer.
    enabled: true
    # -- Number of its pods that may be evicted at once. 0 blocks drains and scale-downs.
    maxUnavailable: 1

controller:
  # -- Run the controller, which removes startup taints and tells the agents which nodes were removed. It is the only
  # pod that may change Nodes. See docs/install/autoscaling.md.
  enabled: true
  # -- Create the ValidatingAdmissionPolicy that limits the controller to removing its taints, and the one
  # that keeps kubelets from labeling their nodes into `retain.nodes`. Turn it off
  # only if you may not manage such policies.
  admissionPolicy: true
  # -- Add an Event to each pod that says how its image was pulled. The controller then reads the Events of all
  # namespaces. See docs/operate/monitoring.md.
  podEvents: true
  # -- Keys of startup taints to remove besides `startup-taint.cluster-autoscaler.kubernetes.io/chunkd`.
  startupTaints: []
  # -- A node loses its startup taints this many seconds after it registered, even if chunkd is not ready there.
  timeoutSeconds: 180
  # -- Number of controller pods. They prefer different nodes.
  replicas: 2
  # -- Resource requests and limits of the controller.
  resources:
    requests: {cpu: 10m, memory: 64Mi}
    limits: {memory: 256Mi}
  # -- Node selector of the controller. If null, `nodeSelector`.
  nodeSelector: null
  # -- Affinity of the controller.
  affinity: {}
  # -- Tolerations of the controller. If null, `tolerations`. The startup taints are always tolerated.
  tolerations: null
  # -- Priority class of the controller. If null, `system-cluster-critical`, or
  # `priorityClassName` if that is not one of the system's classes.
  priorityClassName: null

preheat:
  # -- Images that nodes download ahead of their use, and keep. An entry is a full reference, or has the keys `image`,
  # `nodeSelector`, `zones` and `retain`. Changes apply without a restart. See docs/use/prefetch.md.
  images: []
  #   - registry.example/team/base:1
  #   - {image: "registry.example/team/model:7", nodeSelector: {pool: gpu}, zones: [eu-west-1a]}

zone:
  # -- Source of a node's zone: `nodeLabel` (read from the API server), `podLabel` (copied to the pod by
  # Kubernetes 1.35 or later), `value` or `none`.
  from: nodeLabel
  # -- Node or pod label that holds the zone.
  label: topology.kubernetes.io/zone
  # -- The zone, if `zone.from` is `value`.
  value: ""

certificates:
  # -- Source of the node certificates, which peers need to share chunks: `issuer` (the chart's own issuer),
  # `certManager` or `spire` (their CSI drivers), `generated` (for evaluation only: every node can read the CA key), or
  # `none` (no peers). `auto` means `issuer`, or `none` on Kubernetes 1.29; a release with a generated CA stays on
  # `generated`. Your own files in `chunkd.cluster.certFile` take precedence over `issuer` and `none`.
  mode: auto
  issuer:
    # -- Number of issuer pods. While none is running, existing nodes keep their certificates and new nodes download
    # from the registry.
    replicas: 1
    # -- Resource requests and limits of the issuer.
    resources:
      requests: {cpu: 10m, memory: 64Mi}
      limits: {memory: 512Mi}
    # -- Node selector of the issuer. If null, `nodeSelector`.
    nodeSelector: null
    # -- Affinity of the issuer.
    affinity: {}
    # -- Tolerations of the issuer. If null, `tolerations`. The startup taints are always tolerated.
    tolerations: null
    # -- Priority class of the issuer. If null, `system-cluster-critical`, or
    # `priorityClassName` if that is not one of the system's classes.
    priorityClassName: null
    podDisruptionBudget:
      # -- Create a PodDisruptionBudget for the issuer.
      enabled: true
      # -- Number of its pods that may be evicted at once. 0 blocks drains and scale-downs.
      maxUnavailable: 1
  generated:
    # -- Validity of the CA and the node certificates, in days. Each new pod gets a new certificate.
    days: 825
  certManager:
    # -- cert-manager issuer that signs the node certificates. Without `trustBundle`, it must return its CA certificate
    # with them.
    issuer: {name: chunkd, kind: Issuer, group: cert-manager.io}
    trustBundle:
      # -- ConfigMap with the CAs that nodes trust, such as one from trust-manager. If empty, each node trusts only the CA
      # of its own certificate, and a new CA key splits the cluster.
      configMap: ""
      # -- Key of that ConfigMap.
      key: ca.crt
    # -- Validity of a node certificate.
    duration: 720h
    # -- How long before expiry a certificate is renewed.
    renewBefore: 240h
  spire:
    # -- Image of spiffe-helper, which writes certificates from the Workload API to files. Required with `spire`.
    helperImage: ""
    # -- Create the ClusterSPIFFEID that assigns each node its identity. Requires the SPIRE controller manager.
    createClusterSPIFFEID: true
    # -- Class name of the ClusterSPIFFEID. If empty, the class of the cluster's other ClusterSPIFFEIDs, provided that Helm
    # can see them and they have only one.
    className: ""
    # -- Name of the Workload API socket in the CSI volume.
    socketName: spire-agent.sock
    # -- Resource requests and limits of spiffe-helper.
    resources:
      requests: {cpu: 10m, memory: 32Mi}
      limits: {memory: 128Mi}

serviceAccount:
  # -- Create a ServiceAccount. Its only permission is to read nodes, and only with `zone.from: nodeLabel` or a
  # `nodeSelector` in `preheat.images`.
  create: true
  # -- Name of the ServiceAccount. Defaults to the full name of the resources.
  name: ""
  # -- Annotations of the ServiceAccount.
  annotations: {}

# -- Priority class of the agents.
priorityClassName: system-node-critical
resourceQuota:
  # -- Create the ResourceQuota that GKE requires for the system's priority classes. It limits nothing.
  enabled: true
# -- Node selector of the pods.
nodeSelector: {kubernetes.io/os: linux}
# -- Affinity of the agents.
affinity: {}
# -- Tolerations of the pods. If null, the agents tolerate every taint but avoid a tainted control plane. The
# startup taints are always tolerated.
tolerations: null
# -- Update strategy of the DaemonSet. Reads survive a rollout, because chunkgate runs outside the pod.
updateStrategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 10%}}
# -- Time that the agent has to hand its new images over to the holders, and to notify its peers.
terminationGracePeriodSeconds: 30
# -- Use the node's network and address instead of the pod's. It is implied wherever the agent runs the mirror.
hostNetwork: false
# -- Annotations of the agents' pods.
podAnnotations: {}
# -- Labels of the agents' pods.
podLabels: {}

hooks:
  # -- Render the hooks that prepare an upgrade or an uninstall, and the pod of `helm test`. If null, they are rendered
  # only when Helm is connected to the cluster, so not by `helm template`. Set it to true for a tool that renders the
  # chart and runs its hooks, such as Argo CD.
  enabled: null

networkPolicy:
  # -- Restrict ingress to the peer port, for pods of this release, and the metrics port. Has no effect with
  # `hostNetwork`.
  enabled: true
  # -- NetworkPolicy `from` entries that may scrape metrics. If empty, any client in the cluster network may.
  metricsFrom: []
  # -- Also restrict egress, to peers, DNS and the rules in `egress`, which must then cover your registries.
  restrictEgress: false
  # -- NetworkPolicy `egress` rules for `restrictEgress`.
  egress: []

serviceMonitor:
  # -- Create a ServiceMonitor. Requires the Prometheus Operator.
  enabled: false
  # -- Labels of the ServiceMonitor.
  labels: {}
  # -- Scrape interval.
  interval: 30s
prometheusRule:
  # -- Create a PrometheusRule from `files/alerts.yaml`. Requires the Prometheus Operator.
  enabled: false
  # -- Labels of the PrometheusRule.
  labels: {}
grafanaDashboard:
  # -- Create a ConfigMap from `files/dashboard.json` for Grafana's dashboard sidecar.
  enabled: false
  # -- Labels that the sidecar selects the ConfigMap by.
  labels: {grafana_dashboard: "1"}

# Not an option. `helm upgrade --reuse-values` ignores this file, which the chart detects by the absence of this key.
defaults: {"0.6": true}
