{{- include "chunkd.checkSettings" . -}}
{{- include "chunkd.checkMirrorNodes" . -}}
{{- include "chunkd.checkRuntimeClass" . -}}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "chunkd.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
data:
  config.yaml: |
    {{- include "chunkd.configuration" . | nindent 4 }}
  {{- if (fromYaml (include "chunkd.pools" .)).mirror }}
  {{- $pool := dict "root" . }}
  {{- include "chunkd.enterMirrorPool" $pool }}
  no-images.yaml: "[]"
  mirror.yaml: |
    {{- include "chunkd.configuration" $pool.root | nindent 4 }}
  {{- end }}
  {{- if eq (fromYaml (include "chunkd.mode" .)).certificates "issuer" }}
  issuer.yaml: |
    {{- include "chunkd.issuerConfiguration" . | nindent 4 }}
  {{- end }}
  {{- with (.Values.indexer | default dict).distrustedKeys }}
  distrusted-keys: |
    {{- range . }}
    distrust {{ . }}
    {{- end }}
  {{- end }}
  {{- if include "chunkd.startupTaints" . }}
  controller.yaml: |
    {{- include "chunkd.controllerConfiguration" . | nindent 4 }}
  {{- end }}
