{{- $name := include "chunkd.fullname" . }}
{{- /* The metadata of a hook's object. Argument: root, name, events, weight, and isGlobal for objects without a namespace. */}}
{{- define "chunkd.hook" -}}
name: {{ .name }}
{{- if not .isGlobal }}
namespace: {{ .root.Release.Namespace }}
{{- end }}
labels: {{- include "chunkd.labels" .root | nindent 2 }}
annotations:
  helm.sh/hook: {{ .events }}
  helm.sh/hook-weight: {{ .weight | quote }}
  # A failed Job stays for its log.
  helm.sh/hook-delete-policy: before-hook-creation,hook-succeeded
{{- end }}
# A rolling update stops an agent before its successor's image is pulled, and readers wait meanwhile. So all nodes pull first.
apiVersion: apps/v1
kind: DaemonSet
metadata: {{- include "chunkd.hook" (dict "root" . "name" (printf "%s-pull" $name) "events" "pre-upgrade,pre-rollback" "weight" 0) | nindent 2 }}
spec:
  selector:
    matchLabels: {{- include "chunkd.roleLabels" (dict "root" . "role" "pull") | nindent 6 }}
  template:
    metadata:
      labels: {{- include "chunkd.roleLabels" (dict "root" . "role" "pull") | nindent 8 }}
    spec:
      automountServiceAccountToken: false
      enableServiceLinks: false
      terminationGracePeriodSeconds: 0
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- include "chunkd.placement" . | nindent 6 }}
      containers:
        - name: pull
          command: [/usr/bin/sleep, "86400"]
          {{- include "chunkd.imageFields" . | nindent 10 }}
          securityContext: {{- include "chunkd.unprivileged" . | nindent 12 }}
          resources: {requests: {cpu: 0, memory: 0}, limits: {memory: 32Mi}}
{{- range $action, $events := dict "pulled" "pre-upgrade,pre-rollback" "leave" "pre-delete" }}
{{- $job := printf "%s-%s" $name $action }}
{{- $global := printf "%s-%s" $job $.Release.Namespace }}
{{- $daemonSet := ternary $name (printf "%s-pull" $name) (eq $action "leave") }}
{{- $metadata := include "chunkd.hook" (dict "root" $ "name" $job "events" $events "weight" 0) }}
{{- $globalMetadata := include "chunkd.hook" (dict "root" $ "name" $global "events" $events "weight" 0 "isGlobal" true) }}
{{- $subjects := toYaml (list (dict "kind" "ServiceAccount" "name" $job "namespace" $.Release.Namespace)) }}
---
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list]}
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [{{ $daemonSet }}], verbs: [get{{ if eq $action "leave" }}, patch{{ end }}]}
  {{- if eq $action "leave" }}
  - {apiGroups: [""], resources: [pods], resourceNames: [{{ $name }}-test], verbs: [delete]}
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [{{ $name }}-pull], verbs: [delete]}
  - {apiGroups: [batch], resources: [jobs], resourceNames: [{{ $name }}-pulled], verbs: [delete]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $job }}}
subjects: {{- $subjects | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata: {{- $globalMetadata | nindent 2 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [list]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata: {{- $globalMetadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $global }}}
subjects: {{- $subjects | nindent 2 }}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "chunkd.hook" (dict "root" $ "name" $job "events" $events "weight" 1) | nindent 2 }}
spec:
  backoffLimit: 3
  podFailurePolicy:
    rules: [{action: FailJob, onExitCodes: {operator: In, values: [2]}}]
  template:
    metadata:
      labels: {{- include "chunkd.roleLabels" (dict "root" $ "role" $action) | nindent 8 }}
    spec:
      serviceAccountName: {{ $job }}
      restartPolicy: Never
      enableServiceLinks: false
      terminationGracePeriodSeconds: 1
      tolerations: {{- toYaml ($.Values.tolerations | default list) | nindent 8 }}
      {{- include "chunkd.servicePod" $ | nindent 6 }}
      containers:
        - name: hook
          command: [/usr/bin/chart-hook, {{ $action }}]
          {{- include "chunkd.imageFields" $ | nindent 10 }}
          env:
            - {name: NAMESPACE, value: {{ $.Release.Namespace | quote }}}
            - {name: DAEMONSET, value: {{ $daemonSet }}}
            {{- if eq $action "pulled" }}
            - {name: CONFIGURATION, value: {{ include "chunkd.checkedConfiguration" $ | quote }}}
            {{- end }}
          securityContext: {{- include "chunkd.unprivileged" $ | nindent 12 }}
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 256Mi}}
          volumeMounts: [{name: tmp, mountPath: /tmp}]
      volumes: [{name: tmp, emptyDir: {}}]
{{- end }}
