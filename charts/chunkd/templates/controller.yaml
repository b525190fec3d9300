{{- if include "chunkd.startupTaints" . }}
{{- $name := printf "%s-controller" (include "chunkd.fullname" .) }}
{{- $global := printf "%s-%s" $name .Release.Namespace }}
{{- $labels := include "chunkd.roleLabels" (dict "root" . "role" "controller") }}
{{- $subjects := toYaml (list (dict "kind" "ServiceAccount" "name" $name "namespace" .Release.Namespace)) }}
{{- /* Helm drops a value that a values file sets to null. */}}
{{- $hasPodEvents := dig "podEvents" true .Values.controller }}
{{ include "chunkd.serviceAccount" (dict "root" . "role" "controller") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [pods], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $name }}}
subjects: {{- $subjects | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $global }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [nodes], verbs: [list, watch, patch]}
  # The events of nodes are in the namespace default, in which the chart creates nothing.
  - {apiGroups: [""], resources: [events], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $global }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $global }}}
subjects: {{- $subjects | nindent 2 }}
{{- if $hasPodEvents }}
{{- /* Only someone who has a role's rights may change it. Without a version among its labels, no upgrade does. */}}
{{- $stableLabels := omit (fromYaml (include "chunkd.labels" .)) "app.kubernetes.io/version" "helm.sh/chart" | toYaml }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ $global }}-events
  labels: {{- $stableLabels | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [events], verbs: [list, watch]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $global }}-events
  labels: {{- $stableLabels | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $global }}-events}
subjects: {{- $subjects | nindent 2 }}
{{- end }}
---
# Agents ask here whether a silent member was removed, and the ServiceMonitor finds the replicas.
apiVersion: v1
kind: Service
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  selector: {{- $labels | nindent 4 }}
  ports:
    - {name: role-metrics, port: {{ include "chunkd.metricsPort" . }}, targetPort: metrics}
---
# It has no disruption budget, which would block the drain of a last node. A replacement starts on any new node.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.controller.replicas | int }}
  # A broken upgrade leaves the old replicas running.
  strategy: {type: RollingUpdate, rollingUpdate: {maxUnavailable: 0, maxSurge: 1}}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations:
        checksum/config: {{ include "chunkd.controllerConfiguration" . | sha256sum }}
        cluster-autoscaler.kubernetes.io/safe-to-evict: "true"
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      {{- with include "chunkd.priorityClass" (dict "root" . "own" .Values.controller "usual" "system-cluster-critical") }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- include "chunkd.servicePod" (dict "root" . "own" .Values.controller "tolerations" (list (dict "key" "CriticalAddonsOnly" "operator" "Exists"))) | nindent 6 }}
      {{- include "chunkd.spread" $labels | nindent 6 }}
      containers:
        - name: controller
          command: [/usr/bin/agent-start, --role=controller]
          {{- include "chunkd.imageFields" . | nindent 10 }}
          env:
            {{- include "chunkd.startEnv" . | nindent 12 }}
            - {name: NAMESPACE, value: {{ .Release.Namespace | quote }}}
            - {name: AGENT_SELECTOR, value: {{ include "chunkd.selectorLabels" . | replace ": " "=" | replace "\n" "," | quote }}}
            - {name: AGENT_PORT, value: {{ include "chunkd.metricsPort" . | quote }}}
            - {name: STARTUP_TAINTS, value: {{ include "chunkd.startupTaints" . | quote }}}
            - {name: TIMEOUT_SECONDS, value: {{ .Values.controller.timeoutSeconds | int64 | quote }}}
            {{- if $hasPodEvents }}
            - {name: POD_EVENTS, value: "true"}
            {{- end }}
          securityContext: {{- include "chunkd.unprivileged" . | nindent 12 }}
          resources: {{- toYaml .Values.controller.resources | nindent 12 }}
          ports:
            - {name: metrics, containerPort: {{ include "chunkd.metricsPort" . }}}
          {{- include "chunkd.serviceProbes" . | nindent 10 }}
          volumeMounts:
            - {name: config, mountPath: /etc/chunkd/config.yaml, subPath: controller.yaml, readOnly: true}
      volumes:
        - {name: config, configMap: {name: {{ include "chunkd.fullname" . }}}}
{{- end }}
