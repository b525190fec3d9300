{{- if include "chunkd.hasHooks" . }}
{{- $is := fromYaml (include "chunkd.mode" .) }}
apiVersion: v1
kind: Pod
metadata:
  name: {{ include "chunkd.fullname" . }}-test
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "chunkd.roleLabels" (dict "root" . "role" "test") | nindent 4 }}
    {{- with .Values.commonLabels }}{{ toYaml . | nindent 4 }}{{ end }}
  annotations:
    helm.sh/hook: test
    {{- if .Values.containerd.register }}
    io.containerd.cri.runtime-handler: chunkd
    {{- end }}
spec:
  restartPolicy: Never
  automountServiceAccountToken: false
  enableServiceLinks: false
  {{- if .Values.containerd.register }}
  runtimeClassName: {{ .Values.containerd.runtimeClass | quote }}
  {{- end }}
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
        - {name: SERVICE, value: {{ include "chunkd.fullname" . }}}
        - {name: METRICS_PORT, value: {{ include "chunkd.metricsPort" . | quote }}}
        - {name: PEERS, value: {{ $is.peers | quote }}}
        - {name: SNAPSHOTS, value: {{ $is.snapshots | quote }}}
      securityContext: {{- include "chunkd.unprivileged" . | nindent 8 }}
      resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 128Mi}}
{{- end }}
