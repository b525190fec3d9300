# Headless: its name has the addresses of all agents, for monitoring.
apiVersion: v1
kind: Service
metadata:
  name: {{ include "chunkd.fullname" . }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector: {{- include "chunkd.selectorLabels" . | nindent 4 }}
  ports:
    - {name: peers, port: {{ include "chunkd.peerPort" . }}, targetPort: peers}
    - {name: metrics, port: {{ include "chunkd.metricsPort" . }}, targetPort: metrics}
{{- if ne (fromYaml (include "chunkd.mode" .)).certificates "none" }}
---
# Agents join through whichever agent this address leads to.
{{ include "chunkd.peerService" (dict "root" . "role" "seed" "selector" (include "chunkd.selectorLabels" .)) }}
{{- end }}
{{- if .Values.hub.service }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "chunkd.fullname" . }}-hub
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  # Requests carry tokens and have no TLS, so they never leave their node.
  internalTrafficPolicy: Local
  selector: {{- include "chunkd.selectorLabels" . | nindent 4 }}
  ports:
    - {name: hub, port: 80, targetPort: hub}
{{- end }}
{{- if .Values.mirror.service }}
---
apiVersion: v1
kind: Service
metadata:
  name: {{ include "chunkd.fullname" . }}-mirror
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  # Requests carry passwords and have no TLS, so they never leave their node.
  internalTrafficPolicy: Local
  # An agent that is down then refuses connections, and clients use the registry at once. kube-proxy would drop them.
  publishNotReadyAddresses: true
  {{- $label := include "chunkd.endpointLabel" . }}
  selector: {{- $label | default (include "chunkd.selectorLabels" .) | nindent 4 }}
  ports:
    - {name: mirror, port: 80, targetPort: {{ ternary "mirror" (include "chunkd.mirrorServicePort" .) (empty $label) }}}
{{- end }}
