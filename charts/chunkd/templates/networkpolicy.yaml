{{- if .Values.networkPolicy.enabled }}
{{- $is := fromYaml (include "chunkd.mode" .) }}
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: {{ include "chunkd.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  podSelector:
    matchLabels: {{- include "chunkd.selectorLabels" . | nindent 6 }}
  policyTypes: [Ingress{{ if .Values.networkPolicy.restrictEgress }}, Egress{{ end }}]
  ingress:
    - from:
        - podSelector:
            matchLabels: {{- include "chunkd.selectorLabels" . | nindent 14 }}
      ports: [{protocol: TCP, port: peers}]
    {{- if .Values.hub.service }}
    # No selector means "on the same node", so the agent checks that.
    - ports: [{protocol: TCP, port: hub}]
    {{- end }}
    - ports: [{protocol: TCP, port: metrics}]
      {{- with .Values.networkPolicy.metricsFrom }}
      from:
        {{- toYaml . | nindent 8 }}
        {{- range list "test" "controller" }}
        - podSelector:
            matchLabels: {{- include "chunkd.roleLabels" (dict "root" $ "role" .) | nindent 14 }}
        {{- end }}
      {{- end }}
  {{- if .Values.networkPolicy.restrictEgress }}
  egress:
    - to:
        - podSelector:
            matchLabels: {{- include "chunkd.selectorLabels" . | nindent 14 }}
      ports: [{protocol: TCP, port: peers}]
    {{- range $role, $isUsed := dict "indexer" $is.indexer "issuer" (eq $is.certificates "issuer") }}
    {{- if $isUsed }}
    - to:
        - podSelector:
            matchLabels: {{- include "chunkd.roleLabels" (dict "root" $ "role" $role) | nindent 14 }}
      ports: [{protocol: TCP, port: peers}]
    {{- end }}
    {{- end }}
    - to:
        - podSelector:
            matchLabels: {{- include "chunkd.roleLabels" (dict "root" . "role" "controller") | nindent 14 }}
      ports: [{protocol: TCP, port: metrics}]
    - ports: [{protocol: UDP, port: 53}, {protocol: TCP, port: 53}]
    {{- with .Values.networkPolicy.egress }}{{ toYaml . | nindent 4 }}{{ end }}
  {{- end }}
{{- end }}
