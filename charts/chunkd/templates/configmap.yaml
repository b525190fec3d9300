apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "chunkd.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
data:
  config.yaml: |
    {{- include "chunkd.configuration" . | nindent 4 }}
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
