{{- include "chunkd.completeValues" . }}
{{- if .Values.resourceQuota.enabled }}
# GKE admits pods of these classes only in a namespace that has a quota for them. It limits nothing.
apiVersion: v1
kind: ResourceQuota
metadata:
  name: {{ include "chunkd.fullname" . }}-critical
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  hard: {pods: 1G}
  scopeSelector:
    matchExpressions:
      - {scopeName: PriorityClass, operator: In, values: [system-node-critical, system-cluster-critical]}
{{- end }}
