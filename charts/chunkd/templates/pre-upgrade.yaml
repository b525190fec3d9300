{{- if include "chunkd.hasHooks" . }}
{{- $events := "pre-upgrade,pre-rollback" }}
{{- range $isControlPlane := ternary (list false) (list false true) (empty (include "chunkd.separatesControlPlane" .)) }}
{{- $name := printf "%s-pull%s" (include "chunkd.fullname" $) (ternary "-control-plane" "" $isControlPlane) }}
{{- $labels := include "chunkd.roleLabels" (dict "root" $ "role" "pull") }}
{{- if $isControlPlane }}
{{- $labels = printf "%s\n%s" $labels (include "chunkd.controlPlaneLabel" $) }}
{{- end }}
# A rolling update stops an agent before its successor's image is pulled, and readers wait meanwhile. So all nodes pull first.
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "chunkd.hook" (dict "root" $ "name" $name "events" $events "weight" 0) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      # No priority class: on a full node, it would evict a workload.
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 0
      {{- with $.Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- include "chunkd.placement" (dict "root" $ "isControlPlane" $isControlPlane) | nindent 6 }}
      containers:
        - name: pull
          command: [/usr/bin/sleep, "86400"]
          {{- include "chunkd.imageFields" $ | nindent 10 }}
          securityContext: {{- include "chunkd.unprivileged" $ | nindent 12 }}
          resources: {requests: {cpu: 0, memory: 0}, limits: {memory: 32Mi}}
---
{{- end }}
{{- include "chunkd.hookJob" (dict "root" . "action" "pulled" "events" $events) }}
{{- end }}
