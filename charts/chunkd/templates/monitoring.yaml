{{- if .Values.serviceMonitor.enabled }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "chunkd.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "chunkd.labels" . | nindent 4 }}
    {{- with .Values.serviceMonitor.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  selector:
    matchLabels: {{- include "chunkd.selectorLabels" . | nindent 6 }}
  endpoints:
    - port: metrics
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        # The node's name is the instance, since pods come and go.
        - {sourceLabels: [__meta_kubernetes_pod_node_name], targetLabel: instance}
    - port: role-metrics
      interval: {{ .Values.serviceMonitor.interval }}
      relabelings:
        - {sourceLabels: [__meta_kubernetes_pod_name], targetLabel: instance}
        # Alerts use this to recognize an issuer, indexer or controller that has never answered.
        - {sourceLabels: [__meta_kubernetes_pod_container_name], targetLabel: component, replacement: chunkd-$1}
{{- $is := fromYaml (include "chunkd.mode" .) }}
{{- range $role, $isUsed := dict "indexer" $is.indexer "issuer" (eq $is.certificates "issuer") }}
{{- if $isUsed }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "chunkd.fullname" $ | trunc 47 | trimSuffix "-" }}-{{ $role }}-metrics
  namespace: {{ $.Release.Namespace }}
  labels: {{- include "chunkd.labels" $ | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "chunkd.roleLabels" (dict "root" $ "role" $role) | nindent 4 }}
  ports:
    - {name: role-metrics, port: {{ include "chunkd.metricsPort" $ }}, targetPort: metrics}
{{- end }}
{{- end }}
{{- end }}
{{- if .Values.prometheusRule.enabled }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "chunkd.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "chunkd.labels" . | nindent 4 }}
    {{- with .Values.prometheusRule.labels }}{{ toYaml . | nindent 4 }}{{ end }}
spec:
  {{- .Files.Get "files/alerts.yaml" | trim | nindent 2 }}
{{- end }}
{{- if .Values.grafanaDashboard.enabled }}
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "chunkd.fullname" . }}-dashboard
  namespace: {{ .Release.Namespace }}
  labels:
    {{- include "chunkd.labels" . | nindent 4 }}
    {{- with .Values.grafanaDashboard.labels }}{{ toYaml . | nindent 4 }}{{ end }}
data:
  chunkd.json: |
    {{- .Files.Get "files/dashboard.json" | trim | nindent 4 }}
{{- end }}
