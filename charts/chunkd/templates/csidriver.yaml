{{- include "chunkd.completeValues" . }}
{{- if .Values.csi.enabled }}
{{- $modes := ternary (list "Ephemeral" "Persistent") (list "Ephemeral") (.Values.csi.persistentVolumes | default false) }}
{{- with (lookup "storage.k8s.io/v1" "CSIDriver" "" "csi.chunkd.dev").spec }}
{{- if ne (len .volumeLifecycleModes) (len $modes) }}
{{- fail "csi.persistentVolumes has changed: run `kubectl delete csidriver csi.chunkd.dev` first. Mounted volumes stay" }}
{{- end }}
{{- end }}
apiVersion: storage.k8s.io/v1
kind: CSIDriver
metadata:
  name: csi.chunkd.dev
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  volumeLifecycleModes: [{{ join ", " $modes }}]
  attachRequired: false
  # The driver logs which pod mounted which digest.
  podInfoOnMount: true
  {{- if .Values.s3.serviceAccountTokens }}
  # A day, as for EKS's own pods.
  tokenRequests: [{audience: sts.amazonaws.com, expirationSeconds: 86400}]
  # The kubelet then passes on newer tokens, with which lazy reads renew their sessions.
  requiresRepublish: true
  {{- end }}
  # Volumes are read-only, so the kubelet must not try to change their group.
  fsGroupPolicy: None
{{- end }}
