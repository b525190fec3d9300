{{- if eq (fromYaml (include "chunkd.mode" .)).certificates "issuer" }}
{{- $name := printf "%s-issuer" (include "chunkd.fullname" .) }}
{{- $trust := printf "%s-trust" (include "chunkd.fullname" .) }}
{{- $labels := include "chunkd.roleLabels" (dict "root" . "role" "issuer") }}
{{- $subjects := toYaml (list (dict "kind" "ServiceAccount" "name" $name "namespace" .Release.Namespace)) }}
# The issuer creates the CA and fills this Secret and the ConfigMap, so the chart renders the same objects every time.
# No pod mounts the Secret.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
type: Opaque
---
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ $trust }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
---
{{ include "chunkd.serviceAccount" (dict "root" . "role" "issuer") }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
rules:
  - {apiGroups: [""], resources: [secrets], resourceNames: [{{ $name }}], verbs: [get, update, patch]}
  - {apiGroups: [""], resources: [configmaps], resourceNames: [{{ $trust }}], verbs: [get, update, patch]}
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
  name: {{ $name }}-{{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
rules:
  - {apiGroups: [authentication.k8s.io], resources: [tokenreviews], verbs: [create]}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ $name }}-{{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: ClusterRole, name: {{ $name }}-{{ .Release.Namespace }}}
subjects: {{- $subjects | nindent 2 }}
---
{{ include "chunkd.peerService" (dict "root" . "role" "issuer" "selector" $labels) }}
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  replicas: {{ .Values.certificates.issuer.replicas | int }}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations:
        checksum/config: {{ include "chunkd.issuerConfiguration" . | sha256sum }}
        cluster-autoscaler.kubernetes.io/safe-to-evict: "true"
    spec:
      serviceAccountName: {{ $name }}
      automountServiceAccountToken: true
      enableServiceLinks: false
      {{- with include "chunkd.priorityClass" (dict "root" . "own" .Values.certificates.issuer "usual" "system-cluster-critical") }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- include "chunkd.servicePod" (dict "root" . "own" .Values.certificates.issuer) | nindent 6 }}
      {{- include "chunkd.spread" $labels | nindent 6 }}
      containers:
        - name: issuer
          command: [/usr/bin/agent-start, --role=issuer]
          {{- include "chunkd.imageFields" . | nindent 10 }}
          env: {{- include "chunkd.startEnv" . | nindent 12 }}
          securityContext: {{- include "chunkd.unprivileged" . | nindent 12 }}
          resources: {{- toYaml .Values.certificates.issuer.resources | nindent 12 }}
          ports:
            - {name: peers, containerPort: {{ include "chunkd.peerPort" . }}}
            - {name: metrics, containerPort: {{ include "chunkd.metricsPort" . }}}
          {{- include "chunkd.serviceProbes" . | nindent 10 }}
          volumeMounts:
            - {name: config, mountPath: /etc/chunkd/config.yaml, subPath: issuer.yaml, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - {name: config, configMap: {name: {{ include "chunkd.fullname" . }}}}
        - {name: tmp, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
{{- include "chunkd.disruptionBudget" (dict "root" . "role" "issuer" "own" .Values.certificates.issuer) }}
{{- end }}
