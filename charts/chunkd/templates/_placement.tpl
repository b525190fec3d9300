{{/* The keys of the startup taints, separated by spaces. Empty without the controller. */}}
{{- define "chunkd.startupTaints" -}}
{{- include "chunkd.completeValues" . -}}
{{- if .Values.controller.enabled -}}
{{- prepend (.Values.controller.startupTaints | default list) "startup-taint.cluster-autoscaler.kubernetes.io/chunkd" | uniq | join " " -}}
{{- end -}}
{{- end -}}

{{/* Tolerations that let a pod start before chunkd has. Argument: root, and the tolerations to add them to. */}}
{{- define "chunkd.tolerations" -}}
{{- $all := .tolerations | default list -}}
{{- if not (has (dict "operator" "Exists") $all) -}}
{{- range include "chunkd.startupTaints" .root | splitList " " | compact -}}
{{- $all = append $all (dict "key" . "operator" "Exists") -}}
{{- end -}}
{{- end -}}
{{- toYaml $all -}}
{{- end -}}

{{/*
The architectures of the image, separated by commas: from the values, or as `make push` recorded them. Otherwise amd64,
and those that the image evidently supports, so that an upgrade takes the agent from no node.
*/}}
{{- define "chunkd.architectures" -}}
{{- $pushed := index .Chart.Annotations "chunkd.dev/architectures" | default "" | splitList "," | compact -}}
{{- $selected := get (.Values.nodeSelector | default dict) "kubernetes.io/arch" -}}
{{- $assumed := concat (list "amd64" $selected) (fromYaml (include "chunkd.cluster" .)).architecturesInUse -}}
{{- coalesce .Values.image.architectures $pushed $assumed | compact | uniq | sortAlpha | join "," -}}
{{- end -}}

{{/* An affinity that also requires the image's architectures. Argument: root, affinity, and optional further rules. */}}
{{- define "chunkd.affinity" -}}
{{- $affinity := deepCopy (.affinity | default dict) -}}
{{- $architecture := dict "key" "kubernetes.io/arch" "operator" "In" "values" (include "chunkd.architectures" .root | splitList ",") -}}
{{- $rules := append (.rules | default list) $architecture -}}
{{- $required := "requiredDuringSchedulingIgnoredDuringExecution" -}}
{{- $terms := dig "nodeAffinity" $required "nodeSelectorTerms" (list dict) $affinity -}}
{{- range $terms -}}
{{- $_ := set . "matchExpressions" (concat (.matchExpressions | default list) $rules) -}}
{{- end -}}
{{- toYaml (mergeOverwrite $affinity (dict "nodeAffinity" (dict $required (dict "nodeSelectorTerms" $terms)))) -}}
{{- end -}}

{{/* The nodes of a DaemonSet. Argument: root, isControlPlane for the second DaemonSet, and for agents their pool and its rules. */}}
{{- define "chunkd.placement" -}}
{{- $isControlPlane := .isControlPlane -}}
{{- with .root -}}
{{- $rules := list -}}
{{- $tolerations := .Values.tolerations -}}
{{- if kindIs "invalid" $tolerations -}}
{{- $tolerations = ternary list (list (dict "operator" "Exists")) $isControlPlane -}}
{{- if not (or $.pool (fromYaml (include "chunkd.cluster" .)).hasSchedulableControlPlane) -}}
{{- $rules = list (dict "key" "node-role.kubernetes.io/control-plane" "operator" (ternary "Exists" "DoesNotExist" $isControlPlane)) -}}
{{- end -}}
{{- end -}}
nodeSelector: {{- toYaml .Values.nodeSelector | nindent 2 }}
affinity: {{- include "chunkd.affinity" (dict "root" . "affinity" .Values.affinity "rules" (concat $rules ($.rules | default list))) | nindent 2 }}
{{- with include "chunkd.tolerations" (dict "root" . "tolerations" $tolerations) | fromYamlArray }}
tolerations: {{- toYaml . | nindent 2 }}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
The part of a pod's spec that the hooks and the Deployments share. Argument: root; and for a Deployment own (its section
of the values), further tolerations, and hasClaim if it has a persistent volume.
*/}}
{{- define "chunkd.servicePod" -}}
{{- $own := .own | default dict -}}
{{- $values := .root.Values -}}
{{- /* The first toleration of a taint counts. Kubernetes would wait five minutes before it replaces a lost node's pod. */ -}}
{{- $tolerations := concat ($own.tolerations | default list) (.tolerations | default list) -}}
{{- range list "not-ready" "unreachable" -}}
{{- $tolerations = append $tolerations (dict "key" (print "node.kubernetes.io/" .) "operator" "Exists" "effect" "NoExecute" "tolerationSeconds" 60) -}}
{{- end -}}
{{- if kindIs "invalid" $own.tolerations -}}
{{- $tolerations = concat $tolerations ($values.tolerations | default list) -}}
{{- end -}}
{{- with $values.imagePullSecrets -}}
imagePullSecrets: {{- toYaml . | nindent 2 }}
{{ end -}}
nodeSelector: {{- ternary $values.nodeSelector (merge dict ($own.nodeSelector | default dict) (dict "kubernetes.io/os" "linux")) (kindIs "invalid" $own.nodeSelector) | toYaml | nindent 2 }}
affinity: {{- include "chunkd.affinity" (dict "root" .root "affinity" $own.affinity) | nindent 2 }}
tolerations: {{- include "chunkd.tolerations" (dict "root" .root "tolerations" $tolerations) | nindent 2 }}
securityContext:
  fsGroup: {{ $values.agent.gid | int64 }}
  {{- if .hasClaim }}
  fsGroupChangePolicy: OnRootMismatch
  {{- end }}
  seccompProfile: {type: RuntimeDefault}
{{- end -}}

{{/*
The priority class of a Deployment; may be empty. Argument: root, own (its section of the values), and its usual class.
Whoever took the agents out of the system's classes may not be allowed to use those, or to create one.
*/}}
{{- define "chunkd.priorityClass" -}}
{{- $shared := .root.Values.priorityClassName | default "" -}}
{{- if kindIs "string" .own.priorityClassName -}}
{{- .own.priorityClassName -}}
{{- else -}}
{{- ternary .usual $shared (hasPrefix "system-" $shared) -}}
{{- end -}}
{{- end -}}

{{/* Prefers a node of its own for each replica, but never needs one. Argument: the pods' labels, as YAML. */}}
{{- define "chunkd.spread" -}}
topologySpreadConstraints:
  - topologyKey: kubernetes.io/hostname
    maxSkew: 1
    whenUnsatisfiable: ScheduleAnyway
    matchLabelKeys: [pod-template-hash]
    labelSelector:
      matchLabels: {{- . | nindent 8 }}
{{- end -}}

{{/* A Deployment's disruption budget. Argument: root, role, and own (its section of the values). */}}
{{- define "chunkd.disruptionBudget" -}}
{{- $budget := .own.podDisruptionBudget -}}
{{- if $budget.enabled }}
---
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "chunkd.fullname" .root }}-{{ .role }}
  namespace: {{ .root.Release.Namespace }}
  labels: {{- include "chunkd.labels" .root | nindent 4 }}
spec:
  maxUnavailable: {{ $budget.maxUnavailable | int64 }}
  # A broken pod must not block a drain.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels: {{- include "chunkd.roleLabels" . | nindent 6 }}
{{- end }}
{{- end -}}
