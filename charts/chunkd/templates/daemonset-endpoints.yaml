{{/*
The label of the mirror service's endpoints. Empty if only the agents are endpoints: on another node, nothing keeps users
off a port from 1024 on.
*/}}
{{- define "chunkd.endpointLabel" -}}
{{- if and .Values.mirror.service (lt (atoi (include "chunkd.mirrorServicePort" .)) 1024) -}}
chunkd.dev/mirror-service: {{ .Release.Name | quote }}
{{- end -}}
{{- end -}}

{{- include "chunkd.completeValues" . }}
{{- if include "chunkd.endpointLabel" . }}
{{- $labels := include "chunkd.roleLabels" (dict "root" . "role" "endpoint") }}
# kube-proxy drops connections to the mirror service on a node that has no endpoint, and clients then hang for minutes.
# These pods make every node's own address an endpoint. They do not listen: the node's agent answers, or its kernel refuses.
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ include "chunkd.fullname" . }}-endpoint
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  # A pod has its address before it starts, and a broken node must not hold up `helm --wait`.
  updateStrategy: {rollingUpdate: {maxUnavailable: 100%}}
  template:
    metadata:
      labels:
        {{- $labels | nindent 8 }}
        {{- include "chunkd.endpointLabel" . | nindent 8 }}
        {{- with .Values.commonLabels }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      # No priority class: on a full node, it would evict a workload.
      hostNetwork: true
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 0
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      nodeSelector: {kubernetes.io/os: linux}
      affinity: {{- include "chunkd.affinity" (dict "root" .) | nindent 8 }}
      tolerations: [{operator: Exists}]
      containers:
        - name: endpoint
          command: [/usr/bin/sleep, infinity]
          {{- include "chunkd.imageFields" . | nindent 10 }}
          securityContext: {{- include "chunkd.unprivileged" . | nindent 12 }}
          resources: {requests: {cpu: 0, memory: 0}, limits: {memory: 32Mi}}
{{- end }}
