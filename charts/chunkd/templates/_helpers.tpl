{{- define "chunkd.name" -}}
{{- .Values.nameOverride | default .Chart.Name | trunc 50 | trimSuffix "-" -}}
{{- end -}}

{{- define "chunkd.fullname" -}}
{{- $name := include "chunkd.name" . -}}
{{- $whole := ternary .Release.Name (printf "%s-%s" .Release.Name $name) (contains $name .Release.Name) -}}
{{- .Values.fullnameOverride | default $whole | trunc 50 | trimSuffix "-" -}}
{{- end -}}

{{- define "chunkd.selectorLabels" -}}
app.kubernetes.io/name: {{ include "chunkd.name" . }}
app.kubernetes.io/instance: {{ .Release.Name }}
{{- end -}}

{{- define "chunkd.labels" -}}
{{ include "chunkd.selectorLabels" . }}
app.kubernetes.io/version: {{ .Chart.AppVersion | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
helm.sh/chart: {{ printf "%s-%s" .Chart.Name .Chart.Version }}
{{- with .Values.commonLabels }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- define "chunkd.serviceAccountName" -}}
{{- if .Values.serviceAccount.create -}}
{{- .Values.serviceAccount.name | default (include "chunkd.fullname" .) -}}
{{- else -}}
{{- .Values.serviceAccount.name | default "default" -}}
{{- end -}}
{{- end -}}

{{- define "chunkd.image" -}}
{{- $name := .Values.image.repository -}}
{{- if or (contains "://" $name) (and (not .Values.image.digest) (contains ":" (base $name))) -}}
{{- fail (printf "image.repository is %s, but takes neither a scheme nor a tag: set image.tag for the tag" $name) -}}
{{- end -}}
{{- if .Values.image.digest -}}
{{ printf "%s@%s" .Values.image.repository .Values.image.digest }}
{{- else -}}
{{ printf "%s:%s" .Values.image.repository (.Values.image.tag | default .Chart.AppVersion) }}
{{- end -}}
{{- end -}}

{{/* The repository of chunkd's own image, with its registry. chunkd must start on a node where nothing serves images yet. */}}
{{- define "chunkd.repository" -}}{{ include "chunkd.fullRepository" .Values.image.repository }}{{- end -}}

{{/* Argument: an image. */}}
{{- define "chunkd.fullRepository" -}}
{{- $name := regexReplaceAll "(:[^/:@]*)?(@.*)?$" . "" -}}
{{- $host := splitList "/" $name | first -}}
{{- if not (contains "/" $name) -}}
{{ printf "docker.io/library/%s" $name }}
{{- else if or (contains "." $host) (contains ":" $host) (eq $host "localhost") -}}
{{ $name }}
{{- else -}}
{{ printf "docker.io/%s" $name }}
{{- end -}}
{{- end -}}

{{/* The port of a listening address in the configuration. */}}
{{- define "chunkd.peerPort" -}}
{{- $cluster := .Values.chunkd.cluster | default dict -}}
{{- regexFind "[0-9]+$" ($cluster.listen | default "0.0.0.0:4710") -}}
{{- end -}}
{{- define "chunkd.metricsPort" -}}
{{- $metrics := .Values.chunkd.metrics | default dict -}}
{{- regexFind "[0-9]+$" ($metrics.address | default "0.0.0.0:4711") | required "chunkd.metrics.address must have a port: the probes need it" -}}
{{- end -}}

{{/*
The port to which a Service leads. Argument: root, the configured port, and a privileged one. It receives credentials,
so on the host's network it is below 1024, unless the node's watchdog reserves it from the boot on.
*/}}
{{- define "chunkd.servicePort" -}}
{{- $is := fromYaml (include "chunkd.mode" .root) -}}
{{- $isOpen := and $is.hostNetwork (ge (atoi .port) 1024) (not (or $is.isDefault $is.installsMirror)) -}}
{{- if and $isOpen (not .root.Values.mirror.acceptOpenPort) }}{{ .privileged }}{{ else }}{{ .port }}{{ end -}}
{{- end -}}

{{- define "chunkd.hubPort" -}}
{{- $default := ternary ":475" ":4715" (not (empty (fromYaml (include "chunkd.mode" .)).hostNetwork)) -}}
{{- $port := regexFind "[0-9]+$" (dig "hub" "listen" $default .Values.chunkd) | required "hub.service needs a port in chunkd.hub.listen" -}}
{{- include "chunkd.servicePort" (dict "root" . "port" $port "privileged" "475") -}}
{{- end -}}

{{- define "chunkd.mirrorServicePort" -}}
{{- $port := regexFind "[0-9]+$" (dig "mirror" "serviceListen" ":477" .Values.chunkd) | required "mirror.service needs a port in chunkd.mirror.serviceListen" -}}
{{- $port = include "chunkd.servicePort" (dict "root" . "port" $port "privileged" "477") -}}
{{- if and .Values.mirrorOnly (eq (atoi $port) (int .Values.mirror.port)) -}}
{{- fail (printf "mirror.port is %s, which mirror.service needs: change it, or set another port below 1024 in chunkd.mirror.serviceListen" $port) -}}
{{- end -}}
{{- $port -}}
{{- end -}}

{{/* The variables of the agent's container, and of the one that binds the Services' ports for it. May be empty. */}}
{{- define "chunkd.servicePortEnv" -}}
{{- if or .Values.hub.service .Values.mirror.service -}}
- {name: PORTS_SOCKET, value: /run/chunkd-doctor/ports.sock}
{{- end }}
{{- if .Values.hub.service }}
- {name: HUB_LISTEN_PORT, value: {{ include "chunkd.hubPort" . | quote }}}
{{- end }}
{{- if .Values.mirror.service }}
- {name: MIRROR_LISTEN_PORT, value: {{ include "chunkd.mirrorServicePort" . | quote }}}
{{- end }}
{{- end -}}

{{- define "chunkd.trustDomain" -}}
{{- $cluster := .Values.chunkd.cluster | default dict -}}
{{- $cluster.trustDomain | default "chunkd.local" -}}
{{- end -}}

{{- define "chunkd.stateDir" -}}{{ .Values.chunkd.stateDir | default "/var/lib/chunkd" }}{{- end -}}
{{- define "chunkd.runDir" -}}{{ .Values.chunkd.runDir | default "/run/chunkd" }}{{- end -}}

{{/* The security context of every container that does not reach the host. */}}
{{- define "chunkd.unprivileged" -}}
runAsNonRoot: true
runAsUser: {{ .Values.agent.uid | int64 }}
runAsGroup: {{ .Values.agent.gid | int64 }}
privileged: false
allowPrivilegeEscalation: false
readOnlyRootFilesystem: true
capabilities: {drop: [ALL]}
seccompProfile: {type: RuntimeDefault}
{{- end -}}

{{/* A certificate of cert-manager's CSI driver for a pod. Argument: root, and kind (`node` or `indexer`). */}}
{{- define "chunkd.certManagerVolume" -}}
driver: csi.cert-manager.io
readOnly: true
volumeAttributes:
  csi.cert-manager.io/issuer-name: {{ .root.Values.certificates.certManager.issuer.name | quote }}
  csi.cert-manager.io/issuer-kind: {{ .root.Values.certificates.certManager.issuer.kind | quote }}
  csi.cert-manager.io/issuer-group: {{ .root.Values.certificates.certManager.issuer.group | quote }}
  # The driver knows the pod, not the node, so peers know the node by the pod's name.
  csi.cert-manager.io/uri-sans: {{ printf "spiffe://%s/chunkd/%s/${POD_NAME}" (include "chunkd.trustDomain" .root) .kind | quote }}
  {{- if .isHolder }}
  csi.cert-manager.io/dns-names: {{ include "chunkd.holderRole" . }}
  {{- end }}
  csi.cert-manager.io/key-usages: "digital signature,server auth,client auth"
  csi.cert-manager.io/duration: {{ .root.Values.certificates.certManager.duration | quote }}
  csi.cert-manager.io/renew-before: {{ .root.Values.certificates.certManager.renewBefore | quote }}
  csi.cert-manager.io/fs-group: {{ .root.Values.agent.gid | int64 | quote }}
{{- end -}}

{{/* A missing ConfigMap must not keep the agent from serving reads. */}}
{{- define "chunkd.trustBundleVolume" -}}
{{- $bundle := .Values.certificates.certManager.trustBundle -}}
- name: trust
  configMap: {name: {{ quote $bundle.configMap }}, optional: true, items: [{key: {{ $bundle.key | default "ca.crt" | quote }}, path: ca.crt}]}
{{- end -}}

{{/* The class of the ClusterSPIFFEID. SPIRE's chart gives its own a class, and its controller ignores those without. */}}
{{- define "chunkd.spireClass" -}}
{{- $classes := list -}}
{{- if and (not .Values.certificates.spire.className) (.Capabilities.APIVersions.Has "spire.spiffe.io/v1alpha1") -}}
{{- range (lookup "spire.spiffe.io/v1alpha1" "ClusterSPIFFEID" "" "").items -}}
{{- if ne .metadata.name (printf "%s-%s" (include "chunkd.fullname" $) $.Release.Namespace) -}}
{{- $classes = append $classes (dig "spec" "className" "" .) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $classes = uniq (compact $classes) -}}
{{- ternary (first $classes) .Values.certificates.spire.className (eq (len $classes) 1) -}}
{{- end -}}

{{/* Selector labels of the pods that are not agents. Argument: root, and role (`indexer`, `issuer`, …). */}}
{{- define "chunkd.roleLabels" -}}
app.kubernetes.io/name: {{ include "chunkd.name" .root }}-{{ .role }}
app.kubernetes.io/instance: {{ .root.Release.Name }}
{{- end -}}

{{- define "chunkd.imageFields" -}}
image: {{ include "chunkd.image" . | quote }}
imagePullPolicy: {{ .Values.image.pullPolicy }}
{{- end -}}

{{/* The containers that put chunkgate on the host. They open no network sockets. */}}
{{- define "chunkd.host" -}}
{{- $mode := fromYaml (include "chunkd.mode" .) -}}
{{ include "chunkd.imageFields" . }}
env:
  - {name: HOST_DIR, value: {{ .Values.gate.hostDir | quote }}}
  - {name: STATE_DIR, value: {{ include "chunkd.stateDir" . | quote }}}
  - {name: STATE_FOLLOWS_CONTAINERD, value: {{ not .Values.chunkd.stateDir | quote }}}
  {{- with dig "quota" "minFree" "" .Values.chunkd | toString | trimSuffix "%" }}
  - {name: MIN_FREE_PERCENT, value: {{ atoi . | quote }}}
  {{- end }}
  - {name: RUN_DIR, value: {{ include "chunkd.runDir" . | quote }}}
  {{- /* The API server drops an empty value, so kubectl would report a change at every apply. */}}
  {{- with dig "snapshotter" "socket" "" .Values.chunkd }}
  - {name: SNAPSHOTTER_SOCKET, value: {{ quote . }}}
  {{- end }}
  - {name: AGENT_USER, value: "{{ .Values.agent.uid | int64 }}:{{ .Values.agent.gid | int64 }}"}
  - {name: LEASE_SECONDS, value: {{ .Values.gate.leaseSeconds | int64 | quote }}}
  - {name: CONTAINERD_DEFAULT, value: {{ $mode.isDefault | quote }}}
  {{- /* For the hook of the next upgrade or rollback. */}}
  - {name: CONTAINERD_REGISTRY_ACCESS, value: {{ $mode.isDefault | quote }}}
  - {name: CONTAINERD_MIRROR, value: {{ $mode.installsMirror | quote }}}
  - {name: CSI, value: {{ .Values.csi.enabled | default false | quote }}}
  - {name: CSI_PROGRESS_SECONDS, value: {{ .Values.csi.progressSeconds | int64 | quote }}}
  {{- with .Values.csi.kubeletDir }}
  - {name: KUBELET_DIR, value: {{ quote . }}}
  {{- end }}
  {{- with .Values.chunkd.controlSocket }}
  - {name: CONTROL_SOCKET, value: {{ quote . }}}
  {{- end }}
  {{- if or .Values.hub.service .Values.mirror.service }}
  - {name: HUB_NODE_IP, valueFrom: {fieldRef: {fieldPath: status.hostIP}}}
  {{- include "chunkd.servicePortEnv" . | nindent 2 }}
  {{- end }}
  - {name: CHUNKD_CONFIG, value: /etc/chunkd/config.yaml}
  - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
securityContext:
  privileged: true
  runAsUser: 0
  runAsGroup: 0
  readOnlyRootFilesystem: true
resources: {{- toYaml .Values.gate.resources | nindent 2 }}
volumeMounts:
  - {name: host, mountPath: /host, mountPropagation: HostToContainer}
  - {name: config, mountPath: /etc/chunkd/config.yaml, subPath: config.yaml, readOnly: true}
  # Without a subPath, distrusted keys arrive while the pod runs.
  - {name: config, mountPath: /run/chunkd-chart, readOnly: true}
  - {name: run, mountPath: {{ include "chunkd.runDir" . | quote }}, readOnly: true}
  - {name: host-tmp, mountPath: /tmp}
  - {name: doctor, mountPath: /run/chunkd-doctor}
  {{- if $mode.indexer }}
  # The CA whose indexers the gate trusts.
  - {name: {{ ternary "tls" "trust" (and (eq $mode.certificates "certManager") (not $mode.trustBundle)) }}, mountPath: /run/indexers, readOnly: true}
  {{- end }}
  {{- if $mode.installsMirror }}
  # containerd gets copies of the authorities that registries.HOST.caFile names.
  {{- with .Values.agent.extraVolumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
  {{- end }}
{{- end -}}

{{/* The variables of agent-start that all roles share: the address family is known only in the pod. */}}
{{- define "chunkd.startEnv" -}}
- {name: POD_IP, valueFrom: {fieldRef: {fieldPath: status.podIP}}}
{{- if not (dig "cluster" "listen" "" .Values.chunkd) }}
- {name: LISTEN_PORT, value: {{ include "chunkd.peerPort" . | quote }}}
{{- end }}
{{- if not (dig "metrics" "address" "" .Values.chunkd) }}
- {name: METRICS_PORT, value: {{ include "chunkd.metricsPort" . | quote }}}
{{- end }}
{{- end -}}

{{/* The volumes of a client of the issuer. The pod starts before the issuer has published its CA certificate. */}}
{{- define "chunkd.issuerVolumes" -}}
- {name: trust, configMap: {name: {{ include "chunkd.fullname" . }}-trust, optional: true}}
- name: issuer-token
  projected:
    sources:
      - serviceAccountToken: {path: token, audience: {{ dig "issuer" "audience" "chunkd-issuer" .Values.chunkd }}, expirationSeconds: 600}
{{- end -}}
{{- define "chunkd.issuerMounts" -}}
- {name: trust, mountPath: /etc/chunkd/trust, readOnly: true}
- {name: issuer-token, mountPath: /etc/chunkd/token, readOnly: true}
{{- end -}}

{{- define "chunkd.serviceProbes" -}}
livenessProbe:
  httpGet: {path: /livez, port: metrics}
  periodSeconds: 20
  timeoutSeconds: 5
  failureThreshold: 6
readinessProbe:
  httpGet: {path: /readyz, port: metrics}
  periodSeconds: 2
  timeoutSeconds: 5
{{- end -}}

{{/* A Service with a cluster IP, which pods learn without DNS. Argument: root, role, and selector (YAML). */}}
{{- define "chunkd.peerService" -}}
apiVersion: v1
kind: Service
metadata:
  name: {{ include "chunkd.fullname" .root }}-{{ .role }}
  namespace: {{ .root.Release.Namespace }}
  labels: {{- include "chunkd.labels" .root | nindent 4 }}
spec:
  selector: {{- .selector | nindent 4 }}
  ports:
    - {name: peers, port: {{ include "chunkd.peerPort" .root }}, targetPort: peers}
{{- end -}}

{{- define "chunkd.serviceAccount" -}}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "chunkd.fullname" .root }}-{{ .role }}
  namespace: {{ .root.Release.Namespace }}
  labels: {{- include "chunkd.labels" .root | nindent 4 }}
automountServiceAccountToken: false
{{- end -}}
