{{- include "chunkd.completeValues" . }}
{{- if .Values.csi.enabled }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.chunkd.dev
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  volumeLifecycleModes: [Ephemeral]
  attachRequired: false
  # The driver logs which pod mounted which digest.
  podInfoOnMount: true
  # Volumes are read-only, so the kubelet must not try to change their group.
  fsGroupPolicy: None
{{- end }}
