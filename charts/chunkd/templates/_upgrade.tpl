{{/*
Fails for values of an earlier chart that this one does not have. Files copied from that chart's values.yaml name them
all, so a value is accepted where it asks for what this chart does anyway.
*/}}
{{- define "chunkd.checkRemovedValues" -}}
{{- $toDefault := "Set containerd.defaultSnapshotter=true, with a nodeSelector if only some nodes should have it" -}}
{{- $removed := dict
    "containerd.register" (list false (print "There is no RuntimeClass. " $toDefault))
    "containerd.runtimeClass" (list "chunkd" (print "There is no RuntimeClass. " $toDefault))
    "containerd.restart" (list false "containerd.defaultSnapshotter=true implies it")
    "containerd.registryAccess" (list false "containerd.defaultSnapshotter=true implies it")
    "containerd.mirror" (list false "chunkd.mirror.enabled=true implies it")
    "gate.removeState" (list true "A node deletes its cache when it removes chunkd")
    "hostPID" (list false "chunkd does not need the node's PID namespace")
    "podDisruptionBudget.enabled" (list false "A drain does not evict the agents") -}}
{{- $problems := list -}}
{{- range $name, $entry := $removed -}}
{{- $value := $.Values -}}
{{- range splitList "." $name }}{{ $value = index ($value | default dict) . }}{{ end -}}
{{- if not (or (kindIs "invalid" $value) (deepEqual $value (first $entry))) -}}
{{- $problems = append $problems (printf "%s is not a value of this chart. %s. Delete it from your values, or add --set %s=null" $name (last $entry) $name) -}}
{{- end -}}
{{- end -}}
{{- with $problems }}{{ fail (join "\n" .) }}{{ end -}}
{{- end -}}

{{/* Fails if the upgrade would delete a RuntimeClass that pods name. Nothing could replace those pods. */}}
{{- define "chunkd.checkRuntimeClass" -}}
{{- $name := include "chunkd.fullname" . -}}
{{- $agents := lookup "apps/v1" "DaemonSet" .Release.Namespace $name -}}
{{- if contains (toJson (dict "name" "CONTAINERD_REGISTER" "value" "true")) (toJson $agents) -}}
{{- $classes := list -}}
{{- range (lookup "node.k8s.io/v1" "RuntimeClass" "" "").items -}}
{{- if eq (dig "annotations" "meta.helm.sh/release-name" "" .metadata) $.Release.Name -}}
{{- $classes = append $classes .metadata.name -}}
{{- end -}}
{{- end -}}
{{- range (lookup "v1" "Pod" "" "").items -}}
{{- if and (has .spec.runtimeClassName $classes) (not (has (dig "status" "phase" "" .) (list "Succeeded" "Failed"))) -}}
{{- fail (printf "this upgrade deletes the RuntimeClass %s, which the pod %s/%s names. First set containerd.defaultSnapshotter=true with the installed chart, and remove runtimeClassName from all such workloads" .spec.runtimeClassName .metadata.namespace .metadata.name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/*
Checks and completes .Values in place. It renders nothing, and may be called repeatedly.
chunkd.mode calls it; a template that reads these values without chunkd.mode must call it first.
*/}}
{{- define "chunkd.completeValues" -}}
{{- if not (hasKey (.Values.defaults | default dict) "0.6") -}}
{{- fail "--reuse-values replaces this chart's defaults with those of the installed one: use --reset-then-reuse-values" -}}
{{- end -}}
{{- include "chunkd.checkRemovedValues" . -}}
{{- include "chunkd.findMirrorDirectories" . -}}
{{- if eq (toString .Values.retain.size) "0" }}{{ $_ := set .Values.retain "size" "" }}{{ end -}}

{{- /* A release that has a generated CA keeps it. Otherwise Helm would delete the CA that its nodes trust. */ -}}
{{- if eq .Values.certificates.mode "auto" -}}
{{- $secret := lookup "v1" "Secret" .Release.Namespace (printf "%s-ca" (include "chunkd.fullname" .)) -}}
{{- $owner := dig "metadata" "annotations" "meta.helm.sh/release-name" "" ($secret | default dict) -}}
{{- $otherwise := ternary "issuer" "none" (not (empty (include "chunkd.supportsIssuer" .))) -}}
{{- $_ := set .Values.certificates "mode" (ternary "generated" $otherwise (eq $owner .Release.Name)) -}}
{{- end -}}
{{- end -}}
