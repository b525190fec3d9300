{{- /*
The pod that the test creates on a node, with its placeholders. It uses the host's network, since
containerd and the agent must reach its registry at a loopback address.
*/}}
{{- define "chunkd.testPull" -}}
{{- $resources := dict "requests" (dict "cpu" "1m" "memory" "16Mi") "limits" (dict "memory" "128Mi") -}}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "chunkd.fullname" . }}-test-pull
  labels:
    {{- include "chunkd.roleLabels" (dict "root" . "role" "test-pull") | nindent 4 }}
    {{- with .Values.commonLabels }}{{ toYaml . | nindent 4 }}{{ end }}
  ownerReferences: [{apiVersion: v1, kind: Pod, name: {{ include "chunkd.fullname" . }}-test, uid: $(POD_UID)}]
spec:
  nodeName: "@NODE@"
  hostNetwork: true
  restartPolicy: Never
  activeDeadlineSeconds: 120
  terminationGracePeriodSeconds: 1
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets: {{- toYaml . | nindent 4 }}
  {{- end }}
  tolerations: [{operator: Exists}]
  initContainers:
    - name: registry
      restartPolicy: Always
      # The test's image has no program of its own.
      command: [/usr/bin/sh, -c, cp /usr/bin/busybox /shared/ && exec chunkd pod test-registry]
      {{- include "chunkd.imageFields" . | nindent 6 }}
      env: [{name: SEED, value: "@SEED@"}]
      startupProbe:
        httpGet: {host: 127.0.0.1, port: 4716, path: /v2/}
        periodSeconds: 1
        failureThreshold: 60
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext: {{- include "chunkd.unprivileged" . | nindent 8 }}
      resources: {{ toJson $resources }}
      volumeMounts: [{name: shared, mountPath: /shared}]
  containers:
    - name: pull
      image: "@IMAGE@"
      command: [/shared/busybox, sh, -c, /shared/busybox sha256sum /data && /shared/busybox cat /shared/deliveries >/dev/termination-log]
      terminationMessagePolicy: FallbackToLogsOnError
      securityContext: {{- include "chunkd.unprivileged" . | nindent 8 }}
      resources: {{ toJson $resources }}
      volumeMounts: [{name: shared, mountPath: /shared, readOnly: true}]
  volumes: [{name: shared, emptyDir: {medium: Memory, sizeLimit: 8Mi}}]
{{- end }}
{{- if include "chunkd.hasHooks" . }}
{{- $is := fromYaml (include "chunkd.mode" .) }}
{{- $name := printf "%s-test" (include "chunkd.fullname" .) }}
{{- $pulls := or $is.isDefault (include "chunkd.mirrorNodes" .) }}
{{- $registries := dig "mirror" "registries" "*" .Values.chunkd }}
{{- /* These three are no hooks, because `helm test --logs` takes every test hook for a pod. */}}
{{ include "chunkd.serviceAccount" (dict "root" . "role" "test") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list{{ if $pulls }}, create{{ end }}]}
  {{- if $pulls }}
  - {apiGroups: [""], resources: [pods], resourceNames: [{{ $name }}-pull], verbs: [get, delete]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects:
  - {kind: ServiceAccount, name: {{ $name }}, namespace: {{ .Release.Namespace }}}
---
apiVersion: v1
kind: Pod
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "chunkd.roleLabels" (dict "root" . "role" "test") | nindent 4 }}
    {{- with .Values.commonLabels }}{{ toYaml . | nindent 4 }}{{ end }}
  annotations:
    helm.sh/hook: test
spec:
  restartPolicy: Never
  serviceAccountName: {{ $name }}
  automountServiceAccountToken: true
  enableServiceLinks: false
  {{- with .Values.imagePullSecrets }}
  imagePullSecrets: {{- toYaml . | nindent 4 }}
  {{- end }}
  nodeSelector: {{- toYaml .Values.nodeSelector | nindent 4 }}
  tolerations: {{- include "chunkd.tolerations" (dict "root" . "tolerations" .Values.tolerations) | nindent 4 }}
  affinity:
    {{- $mirrors := (fromYaml (include "chunkd.pools" .)).mirror }}
    {{- include "chunkd.affinity" (dict "root" . "rules" (and $mirrors (list (set $mirrors "operator" "NotIn")))) | nindent 4 }}
    podAffinity:
      requiredDuringSchedulingIgnoredDuringExecution:
        - topologyKey: kubernetes.io/hostname
          labelSelector:
            matchLabels: {{- include "chunkd.selectorLabels" . | nindent 14 }}
  containers:
    - name: test
      command: [/usr/bin/chart-test]
      {{- include "chunkd.imageFields" . | nindent 6 }}
      env:
        - {name: RELEASE, value: {{ quote .Release.Name }}}
        - {name: NAMESPACE, value: {{ quote .Release.Namespace }}}
        - {name: AGENTS, value: {{ include "chunkd.selectorLabels" . | replace ": " "=" | replace "\n" "," | quote }}}
        - {name: METRICS_PORT, value: {{ include "chunkd.metricsPort" . | quote }}}
        - {name: PEERS, value: {{ $is.peers | quote }}}
        - {name: SNAPSHOTS, value: {{ $is.isDefault | quote }}}
        - {name: USE, value: {{ if $is.isDefault }}all{{ else if $is.hasUse }}some{{ else }}nothing{{ end }}}
        {{- if $pulls }}
        - {name: EVERY_REGISTRY, value: {{ contains "*" (toString $registries) | quote }}}
        {{- with .Values.mirror.hostsDir }}
        - {name: HOSTS_DIR, value: {{ quote . }}}
        {{- end }}
        - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
        - {name: PULL_POD_NAME, value: {{ $name }}-pull}
        - {name: PULL_POD, value: {{ include "chunkd.testPull" . | fromYaml | toJson | quote }}}
        {{- end }}
      securityContext: {{- include "chunkd.unprivileged" . | nindent 8 }}
      resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 128Mi}}
{{- end }}
