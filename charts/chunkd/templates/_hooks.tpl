{{/* The metadata of a hook's object. Argument: root, name, events, weight, and isGlobal for objects without a namespace. */}}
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

{{/*
The placement of an upgrade's Job, as a section of the values. Argument: root, and its pods' labels as YAML.
A toleration without a key would admit sick nodes, so it is narrowed to the cluster's other taints if those are known.
*/}}
{{- define "chunkd.hookPlacement" -}}
{{- $cluster := fromYaml (include "chunkd.cluster" .root) -}}
{{- $tolerations := list -}}
{{- range $toleration := .root.Values.tolerations -}}
{{- if or .key (not $cluster.isVisible) -}}
{{- $tolerations = append $tolerations . -}}
{{- else -}}
{{- range $cluster.taints -}}
{{- if not (regexMatch "^node.kubernetes.io/(not-ready|unreachable|network-unavailable|out-of-service|.*-pressure)$" .) -}}
{{- $tolerations = append $tolerations (merge (dict "key" .) $toleration) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
tolerations: {{ toJson $tolerations }}
affinity:
  podAntiAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        podAffinityTerm: {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {{ fromYaml .labels | toJson }}}}
{{- end -}}

{{/* The placement of the uninstaller, as a section of the values. It only prefers the agents' nodes, since there may be none. */}}
{{- define "chunkd.leavePlacement" -}}
nodeSelector: {}
{{- with .Values.nodeSelector }}
affinity:
  nodeAffinity:
    preferredDuringSchedulingIgnoredDuringExecution:
      - weight: 100
        preference:
          matchExpressions:
            {{- range $key, $value := . }}
            - {key: {{ quote $key }}, operator: In, values: [{{ quote $value }}]}
            {{- end }}
{{- end }}
{{- end -}}

{{/* A Job that runs chart-hook, and its permissions. Argument: root, action and events. */}}
{{- define "chunkd.hookJob" }}
{{- $root := .root }}
{{- $action := .action }}
{{- $events := .events }}
{{- $name := include "chunkd.fullname" $root }}
{{- $job := printf "%s-%s" $name $action }}
{{- $global := printf "%s-%s" $job $root.Release.Namespace }}
{{- $labels := include "chunkd.roleLabels" (dict "root" $root "role" $action) }}
{{- $isUpgrade := ne $action "leave" }}
{{- $announces := and (eq $action "unblock") (not $root.Values.mirrorOnly) }}
{{- $hasSuccessPolicy := semverCompare ">=1.31.0-0" $root.Capabilities.KubeVersion.Version }}
{{- $placement := ternary (include "chunkd.hookPlacement" (dict "root" $root "labels" $labels)) (include "chunkd.leavePlacement" $root) $isUpgrade | fromYaml }}
{{- $agents := list $name }}
{{- $pulls := list (print $name "-pull") }}
{{- if include "chunkd.separatesControlPlane" $root }}
{{- $agents = append $agents (print $name "-control-plane") }}
{{- $pulls = append $pulls (print $name "-pull-control-plane") }}
{{- end }}
{{- range $pool, $_ := fromYaml (include "chunkd.pools" $root) }}
{{- $agents = append $agents (print $name "-" $pool) }}
{{- end }}
{{- $mirrorNodes := include "chunkd.mirrorNodes" $root }}
{{- if and $mirrorNodes (eq $action "pulled") }}
{{- /* The nodes that become mirrors may be holders until now. */}}
{{- $agents = append $agents (print $name "-retain") | uniq }}
{{- end }}
{{- $metadata := include "chunkd.hook" (dict "root" $root "name" $job "events" $events "weight" 0) }}
{{- $globalMetadata := include "chunkd.hook" (dict "root" $root "name" $global "events" $events "weight" 0 "isGlobal" true) }}
{{- $subjects := toYaml (list (dict "kind" "ServiceAccount" "name" $job "namespace" $root.Release.Namespace)) }}
apiVersion: v1
kind: ServiceAccount
metadata: {{- $metadata | nindent 2 }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata: {{- $metadata | nindent 2 }}
rules:
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [{{ join ", " $agents }}], verbs: [get, patch]}
  - {apiGroups: [""], resources: [pods], verbs: [list{{ if $isUpgrade }}, delete{{ end }}{{ if $announces }}, patch{{ end }}]}
  {{- if and $isUpgrade (not $hasSuccessPolicy) }}
  - {apiGroups: [batch], resources: [jobs], resourceNames: [{{ $job }}], verbs: [patch]}
  {{- end }}
  {{- if eq $action "pulled" }}
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [{{ join ", " $pulls }}], verbs: [get]}
  - {apiGroups: [batch], resources: [jobs], resourceNames: [{{ $name }}-leave], verbs: [delete]}
  {{- else if eq $action "leave" }}
  - {apiGroups: [""], resources: [pods], resourceNames: [{{ $name }}-test], verbs: [delete]}
  - {apiGroups: [apps], resources: [daemonsets], resourceNames: [{{ $name }}-pull, {{ $name }}-pull-control-plane], verbs: [delete]}
  - {apiGroups: [batch], resources: [jobs], resourceNames: [{{ $name }}-pulled, {{ $name }}-unblock], verbs: [delete]}
  - {apiGroups: [batch], resources: [jobs], resourceNames: [{{ $job }}], verbs: [get]}
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata: {{- $metadata | nindent 2 }}
roleRef: {apiGroup: rbac.authorization.k8s.io, kind: Role, name: {{ $job }}}
subjects: {{- $subjects | nindent 2 }}
{{- if ne $action "unblock" }}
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
{{- end }}
---
apiVersion: batch/v1
kind: Job
metadata: {{- include "chunkd.hook" (dict "root" $root "name" $job "events" $events "weight" 1) | nindent 2 }}
    # Its log names the nodes that were skipped, and says what is left to do.
    helm.sh/hook-output-log-policy: {{ if ne $action "unblock" }}hook-succeeded,{{ end }}hook-failed
spec:
  {{- if $isUpgrade }}
  # A node can be Ready and start nothing. So two pods do the same work, and the first to finish completes the Job.
  parallelism: 2
  {{- if $hasSuccessPolicy }}
  completionMode: Indexed
  completions: 2
  successPolicy:
    rules: [{succeededCount: 1}]
  {{- end }}
  backoffLimit: 6
  {{- else }}
  backoffLimit: 3
  {{- end }}
  podFailurePolicy:
    rules: [{action: FailJob, onExitCodes: {operator: In, values: [2]}}]
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
    spec:
      serviceAccountName: {{ $job }}
      restartPolicy: Never
      enableServiceLinks: false
      terminationGracePeriodSeconds: 1
      {{- include "chunkd.servicePod" (dict "root" $root "own" $placement) | nindent 6 }}
      containers:
        - name: hook
          command: [/usr/bin/chart-hook, {{ $action }}]
          {{- include "chunkd.imageFields" $root | nindent 10 }}
          env:
            - {name: NAMESPACE, value: {{ $root.Release.Namespace | quote }}}
            {{- if $isUpgrade }}
            - {name: JOB, value: {{ $job }}}
            - {name: POD, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            {{- end }}
            - {name: DAEMONSET, value: {{ ternary $pulls $agents (eq $action "pulled") | join " " }}}
            {{- if $announces }}
            - {name: TAG_FALLBACK, value: {{ include "chunkd.tagFallback" $root | default "0" | quote }}}
            {{- end }}
            {{- if eq $action "pulled" }}
            - {name: AGENTS, value: {{ join " " $agents }}}
            {{- with $mirrorNodes }}
            - {name: MIRROR_NODES, value: {{ quote . }}}
            {{- end }}
            - {name: REGISTRY_ACCESS, value: {{ (fromYaml (include "chunkd.mode" $root)).isDefault | quote }}}
            - {name: CONFIGURATION, value: {{ include "chunkd.checkedConfiguration" $root | quote }}}
            {{- else if eq $action "leave" }}
            # Hooks that nobody asked for may have reached kubectl, as from `helm template --dry-run=server`.
            - {name: ONLY_HELM_RELEASE, value: {{ ne "true" (get ($root.Values.hooks | default dict) "enabled" | toString) | quote }}}
            {{- with include "chunkd.startupTaints" $root }}
            - {name: STARTUP_TAINTS, value: {{ quote . }}}
            {{- end }}
            {{- end }}
          securityContext: {{- include "chunkd.unprivileged" $root | nindent 12 }}
          resources: {requests: {cpu: 10m, memory: 32Mi}, limits: {memory: 256Mi}}
          volumeMounts: [{name: tmp, mountPath: /tmp}]
      volumes: [{name: tmp, emptyDir: {}}]
{{- end }}
