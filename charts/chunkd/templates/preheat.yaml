# Agents reload these files, so they are not part of the checksum that replaces their pods.
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "chunkd.fullname" . }}-preheat
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
data:
  images.yaml: |
    {{- include "chunkd.preheatImages" . | nindent 4 }}
  {{- with include "chunkd.tagFallback" . }}
  tag-fallback: {{ quote . }}
  {{- end }}
