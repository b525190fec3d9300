{{- include "chunkd.completeValues" . }}
{{- if .Values.containerd.register }}
# Pods with this class run on chunkd's snapshots. All other pods, this chart's own included, do not need chunkd to start.
apiVersion: node.k8s.io/v1
kind: RuntimeClass
metadata:
  name: {{ .Values.containerd.runtimeClass | quote }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
handler: chunkd
scheduling:
  nodeSelector: {{- toYaml .Values.nodeSelector | nindent 4 }}
{{- end }}
