{{/* Which agents are certified as holders: "pool" for those of retain.nodes, "all" but mirror-only ones, or none. */}}
{{- define "chunkd.holders" -}}
{{- if (fromYaml (include "chunkd.pools" .)).retain -}}
pool
{{- else if not .Values.mirrorOnly -}}
{{- if regexMatch "[1-9]" (.Values.retain.size | default (dig "cluster" "retain" "" .Values.chunkd) | toString) }}all{{ end -}}
{{- end -}}
{{- end -}}

{{- define "chunkd.holderDaemonSets" -}}
{{- $name := include "chunkd.fullname" . -}}
{{- get (dict "pool" (print $name "-retain") "all" (printf "%s,%s-control-plane" $name $name)) (include "chunkd.holders" .) -}}
{{- end -}}

{{/* What both mirror.nodes and retain.nodes select: values of a common label, and the nodes that the chart can see. */}}
{{- define "chunkd.inBothPools" -}}
{{- $pools := fromYaml (include "chunkd.pools" .) -}}
{{- $found := list -}}
{{- if and $pools.mirror $pools.retain -}}
{{- if eq $pools.mirror.key $pools.retain.key -}}
{{- range $pools.retain.values -}}
{{- if has . $pools.mirror.values }}{{ $found = append $found (printf "%s=%s" $pools.retain.key .) }}{{ end -}}
{{- end -}}
{{- else -}}
{{- range (lookup "v1" "Node" "" "").items -}}
{{- $labels := .metadata.labels | default dict -}}
{{- if and (has (index $labels $pools.mirror.key) $pools.mirror.values) (has (index $labels $pools.retain.key) $pools.retain.values) -}}
{{- $found = append $found .metadata.name -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- join ", " $found | abbrev 400 -}}
{{- end -}}

{{/* See docs/internals/formats/cluster.md, "The holder role". */}}
{{- define "chunkd.holderRole" -}}holder.chunkd.invalid{{- end -}}

{{/* Whether a Node gets a holder's pod, in CEL. Argument: pools, and the variable that has the Node. */}}
{{- define "chunkd.isHolderNode" -}}
{{- $terms := list -}}
{{- range $name, $nodes := .pools -}}
{{- $label := printf "%s.metadata.?labels[?'%s']" $.node $nodes.key -}}
{{- $terms = append $terms (printf "%s(%s.orValue('-') in %s)" (ternary "!" "" (eq $name "mirror")) $label (toJson $nodes.values)) -}}
{{- end -}}
{{- join " && " $terms -}}
{{- end -}}
