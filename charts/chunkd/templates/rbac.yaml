{{- if .Values.serviceAccount.create }}
apiVersion: v1
kind: ServiceAccount
metadata:
  name: {{ include "chunkd.serviceAccountName" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
  {{- with .Values.serviceAccount.annotations }}
  annotations: {{- toYaml . | nindent 4 }}
  {{- end }}
automountServiceAccountToken: false
{{- end }}
{{- if (fromYaml (include "chunkd.mode" .)).labelsFromNode }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "chunkd.fullname" . }}-{{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [get]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "chunkd.fullname" . }}-{{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ include "chunkd.fullname" . }}-{{ .Release.Namespace }}
subjects:
  - {kind: ServiceAccount, name: {{ include "chunkd.serviceAccountName" . }}, namespace: {{ .Release.Namespace }}}
{{- end }}
