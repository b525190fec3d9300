{{/*
What the chart sees of the cluster, as YAML. `helm template` sees nothing, and its output must suit every cluster.
The nodes are listed once; the result is kept in .Values, which all templates share.
*/}}
{{- define "chunkd.cluster" -}}
{{- if not (hasKey .Values "_cluster") -}}
{{- $nodes := lookup "v1" "Node" "" "" -}}
{{- $isOpen := false -}}
{{- $selectsNode := false -}}
{{- $otherArchitectures := dict -}}
{{- $taints := dict -}}
{{- $distributions := dict -}}
{{- range $nodes.items -}}
{{- $runtime := dig "status" "nodeInfo" "containerRuntimeVersion" "" . -}}
{{- if hasPrefix "containerd://" $runtime -}}
{{- $distribution := regexFind "[+](k3s|rke2)" (dig "status" "nodeInfo" "kubeletVersion" "" .) | trimPrefix "+" -}}
{{- /* Both can also use a containerd of the system. */ -}}
{{- $_ := set $distributions (ternary $distribution "" (contains "-k3s" $runtime)) true -}}
{{- end -}}
{{- $labels := .metadata.labels | default dict -}}
{{- $isSelected := true -}}
{{- range $key, $value := $.Values.nodeSelector -}}
{{- $isSelected = and $isSelected (hasKey $labels $key) (eq (get $labels $key) (toString $value)) -}}
{{- end -}}
{{- $selectsNode = or $selectsNode $isSelected -}}
{{- range .spec.taints -}}
{{- $_ := set $taints .key true -}}
{{- end -}}
{{- $architecture := dig "labels" "kubernetes.io/arch" "amd64" .metadata -}}
{{- if ne $architecture "amd64" -}}
{{- $_ := set $otherArchitectures (.metadata.name | default "") $architecture -}}
{{- end -}}
{{- $isControlPlane := hasKey $labels "node-role.kubernetes.io/control-plane" -}}
{{- if and $isControlPlane (not (contains "node-role.kubernetes.io/" (toJson .spec.taints))) -}}
{{- $isOpen = true -}}
{{- end -}}
{{- end -}}
{{- /* The annotation remembers an architecture while its pool is scaled to zero. */ -}}
{{- $agents := lookup "apps/v1" "DaemonSet" .Release.Namespace (include "chunkd.fullname" .) | default dict -}}
{{- $inUse := dig "metadata" "annotations" "chunkd.dev/architectures" "" $agents | splitList "," -}}
{{- if and $agents $otherArchitectures -}}
{{- range (lookup "v1" "Pod" .Release.Namespace "").items -}}
{{- $owner := dig "ownerReferences" list .metadata | first | default dict -}}
{{- if and (eq ($owner.uid | default "") $agents.metadata.uid) (eq (dig "status" "phase" "" .) "Running") -}}
{{- $inUse = append $inUse (get $otherArchitectures .spec.nodeName) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- $_ := set .Values "_cluster" (dict "isVisible" (not (empty $nodes)) "selectsNode" $selectsNode "hasSchedulableControlPlane" $isOpen
    "taints" (keys $taints | sortAlpha)
    "embeddedContainerd" (ternary (keys $distributions | join "") "" (eq (len $distributions) 1))
    "architectures" (values $otherArchitectures | uniq | sortAlpha) "architecturesInUse" (uniq $inUse)) -}}
{{- end -}}
{{- toYaml (get .Values "_cluster") -}}
{{- end -}}

{{/* Not empty if service account tokens name their node, which the issuer needs to know. */}}
{{- define "chunkd.supportsIssuer" -}}
{{- if semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version -}}true{{- end -}}
{{- end -}}

{{/* Not empty if the controller's admission policy is rendered. A template cannot ask whether its user may manage one. */}}
{{- define "chunkd.hasPolicy" -}}
{{- if and (include "chunkd.startupTaints" .) .Values.controller.admissionPolicy (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) -}}true{{- end -}}
{{- end -}}

{{/* Not empty if the hooks are rendered. kubectl would take them for ordinary objects, and run the uninstaller. */}}
{{- define "chunkd.hasHooks" -}}
{{- $enabled := get (.Values.hooks | default dict) "enabled" -}}
{{- if ternary $enabled (fromYaml (include "chunkd.cluster" .)).isVisible (kindIs "bool" $enabled) -}}true{{- end -}}
{{- end -}}

{{/*
Not empty if the control plane has a DaemonSet of its own. By default the agents run on all nodes but a tainted control
plane, which one pod template cannot express. If the chart cannot see the nodes, the main DaemonSet tolerates everything
and avoids the control plane, and a second one selects it and tolerates only the startup taints.
*/}}
{{- define "chunkd.separatesControlPlane" -}}
{{- if and (kindIs "invalid" .Values.tolerations) (not (fromYaml (include "chunkd.cluster" .)).isVisible) -}}true{{- end -}}
{{- end -}}

{{/* The label that distinguishes the pods of that second DaemonSet. */}}
{{- define "chunkd.controlPlaneLabel" -}}
chunkd.dev/nodes: control-plane
{{- end -}}
