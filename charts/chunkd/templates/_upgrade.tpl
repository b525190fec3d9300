{{/*
Completes .Values in place for an upgrade from an earlier release. It renders nothing, and may be called repeatedly.
chunkd.mode calls it; a template that reads these values without chunkd.mode must call it first.

`helm upgrade --reuse-values` ignores this chart's values.yaml, so the defaults of values that were added since the first
release are repeated here. scripts/check-chart fails if one that affects the output is missing or differs.
*/}}
{{- define "chunkd.completeValues" -}}
{{- if not (hasKey .Values.containerd "runtimeClass") -}}
{{- $_ := set .Values.containerd "runtimeClass" "chunkd" -}}
{{- end -}}
{{- $_ := set .Values "preheat" (.Values.preheat | default dict) -}}
{{- $_ := set .Values "hub" (.Values.hub | default dict) -}}
{{- $_ := set .Values "s3" (.Values.s3 | default dict) -}}
{{- $_ := set .Values "csi" (mergeOverwrite (dict "progressSeconds" 60) (.Values.csi | default dict)) -}}
{{- $mirror := dict "hostsDir" "/etc/containerd/certs.d" "containerdRoot" "/var/lib/containerd" "port" 471
    "laterHostsDirs" (list "/etc/docker/certs.d") -}}
{{- $_ := set .Values "mirror" (mergeOverwrite $mirror (.Values.mirror | default dict)) -}}
{{- include "chunkd.findMirrorDirectories" . -}}
{{- $_ := set .Values "retain" (.Values.retain | default dict) -}}
{{- if eq (toString .Values.retain.size) "0" }}{{ $_ := set .Values.retain "size" "" }}{{ end -}}
{{- /* A section without `repository` did not come from any values.yaml. It is absent, or holds only what --set added. */ -}}
{{- $indexer := .Values.indexer | default dict -}}
{{- if not (hasKey $indexer "repository") -}}
{{- $resources := dict "requests" (dict "cpu" "100m" "memory" "256Mi") "limits" (dict "memory" "1Gi") -}}
{{- $_ := set .Values "indexer" (mergeOverwrite (dict "repository" "" "resources" $resources) $indexer) -}}
{{- end -}}
{{- $issuer := .Values.certificates.issuer | default dict -}}
{{- if not (hasKey $issuer "replicas") -}}
{{- $resources := dict "requests" (dict "cpu" "10m" "memory" "64Mi") "limits" (dict "memory" "512Mi") -}}
{{- $_ := set .Values.certificates "issuer" (mergeOverwrite (dict "replicas" 1 "resources" $resources) $issuer) -}}
{{- end -}}
{{- $controller := .Values.controller | default dict -}}
{{- if not (and (hasKey $controller "enabled") (hasKey $controller "replicas") (hasKey $controller "timeoutSeconds")) -}}
{{- $resources := dict "requests" (dict "cpu" "10m" "memory" "64Mi") "limits" (dict "memory" "256Mi") -}}
{{- $defaults := dict "enabled" true "replicas" 2 "timeoutSeconds" 180 "resources" $resources -}}
{{- $_ := set .Values "controller" (mergeOverwrite $defaults $controller) -}}
{{- end -}}
{{- if not (hasKey .Values.controller "admissionPolicy") -}}
{{- $_ := set .Values.controller "admissionPolicy" true -}}
{{- end -}}
{{- $_ := set .Values "resourceQuota" (mergeOverwrite (dict "enabled" true) (.Values.resourceQuota | default dict)) -}}

{{- /* A release that has a generated CA keeps it. Otherwise Helm would delete the CA that its nodes trust. */ -}}
{{- if eq .Values.certificates.mode "auto" -}}
{{- $secret := lookup "v1" "Secret" .Release.Namespace (printf "%s-ca" (include "chunkd.fullname" .)) -}}
{{- $owner := dig "metadata" "annotations" "meta.helm.sh/release-name" "" ($secret | default dict) -}}
{{- $otherwise := ternary "issuer" "none" (not (empty (include "chunkd.supportsIssuer" .))) -}}
{{- $_ := set .Values.certificates "mode" (ternary "generated" $otherwise (eq $owner .Release.Name)) -}}
{{- end -}}
{{- end -}}
