{{/*
Fails if a pool's agents would refuse their settings. The schema sees neither limits, nor settings that contradict each
other, nor what the chart adds for a pool. scripts/generate writes files/settings.json from the agent's table of settings.
*/}}
{{- define "chunkd.checkSettings" -}}
{{- $rules := .Files.Get "files/settings.json" | fromJson -}}
{{- $roots := dict "The agents" . -}}
{{- if (fromYaml (include "chunkd.pools" .)).mirror -}}
{{- $pool := dict "root" . -}}
{{- include "chunkd.enterMirrorPool" $pool -}}
{{- $_ := set $roots "The agents of mirror.nodes" $pool.root -}}
{{- end -}}
{{- range $agents, $root := $roots -}}
{{- $settings := fromYaml (include "chunkd.checkedConfiguration" $root) -}}
{{- $variables := $root.Values.agent.extraEnv | default list -}}
{{- if $root.Values.mirrorOnly -}}
{{- /* As agent-start does. */ -}}
{{- $variables = append $variables (dict "name" "CHUNKD_CLUSTER_RETAIN" "value" "0") -}}
{{- else if $root.Values.retain.size -}}
{{- $variables = prepend $variables (dict "name" "CHUNKD_CLUSTER_RETAIN" "value" $root.Values.retain.size "origin" "retain.size") -}}
{{- end -}}
{{- with include "chunkd.settingsProblems" (dict "rules" $rules "settings" $settings "variables" $variables) -}}
{{- fail (printf "%s would refuse their settings (see docs/reference/configuration.md):\n%s" $agents (splitList "\n" . | compact | uniq | join "\n")) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* What the agent would refuse, one line each. Argument: rules, settings (the file), and variables (a container's `env`). */}}
{{- define "chunkd.settingsProblems" -}}
{{- $values := dict -}}
{{- range $name, $value := omit .settings "registries" -}}
{{- if kindIs "map" $value -}}
{{- range $key, $inner := $value }}{{ $_ := set $values (print $name "." $key) $inner }}{{ end -}}
{{- else -}}
{{- $_ := set $values $name $value -}}
{{- end -}}
{{- end -}}
{{- include "chunkd.preheatProblems" (dict "rules" .rules "entries" (get $values "preheat.images" | default list)) -}}
{{- range $key, $value := omit $values "preheat.images" -}}
{{- include "chunkd.valueProblems" (dict "rules" $.rules "rule" (get $.rules.settings $key) "name" $key "value" $value) -}}
{{- end -}}
{{- range $host, $entry := .settings.registries -}}
{{- include "chunkd.registryProblems" (dict "rules" $.rules "host" $host "entry" ($entry | default dict)) -}}
{{- end -}}
{{- /* The installer, the relay and the upgrade hook read the file without the variables. */ -}}
{{- include "chunkd.contradictions" (dict "rules" .rules "values" $values) -}}

{{- $variables := dict -}}
{{- range .variables }}{{ $_ := set $variables (toString .name) . }}{{ end -}}
{{- $isKnown := true -}}
{{- range $name, $variable := $variables -}}
{{- $key := get $.rules.variables $name -}}
{{- $value := $variable.value | default "" | toString -}}
{{- if not $key -}}
{{- if and (hasPrefix "CHUNKD_" $name) (not (regexMatch "^CHUNKD_CONFIG$|_SERVICE_HOST$|_SERVICE_PORT|_PORT$|_PORT_.*(TCP|UDP|SCTP)" $name)) -}}
{{- printf "%s in agent.extraEnv is not the variable of a setting\n" $name -}}
{{- end -}}
{{- else if or $variable.valueFrom (contains "$(" $value) -}}
{{- $isKnown = false -}}
{{- else -}}
{{- $_ := set $values $key $value -}}
{{- include "chunkd.valueProblems" (dict "rules" $.rules "rule" (get $.rules.settings $key) "name" ($variable.origin | default $name) "value" $value) -}}
{{- end -}}
{{- end -}}
{{- if and $variables $isKnown }}{{ include "chunkd.contradictions" (dict "rules" .rules "values" $values) }}{{ end -}}
{{- end -}}

{{/* The problems of one setting. Argument: rules, rule, name, and value. */}}
{{- define "chunkd.valueProblems" -}}
{{- $rule := .rule -}}
{{- if and $rule (not (kindIs "invalid" .value)) -}}
{{- $texts := list (ternary (toJson .value) (toString .value) (kindIs "float64" .value)) -}}
{{- if $rule.isList }}{{ $texts = regexSplit "[,\\s]" (join "," .value) -1 | compact }}{{ end -}}
{{- range $texts -}}
{{- if or (not (regexMatch $rule.pattern .)) (and $rule.except (regexMatch ($rule.except | default "") .)) -}}
{{- /* A URL may have a password. */ -}}
{{- printf "%s: expected %s, found %q\n" $.name $rule.expected (regexReplaceAll "^([a-z]+://)?[^/]*@" . "${1}…@") -}}
{{- else if and $rule.range (regexMatch "[0-9]" .) -}}
{{- $amount := include "chunkd.amount" (dict "rules" $.rules "text" .) | float64 -}}
{{- if or (lt $amount $rule.least) (gt $amount ($rule.most | default $amount)) -}}
{{- printf "%s: expected %s, found %q\n" $.name $rule.range . -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* A number, or a quantity in bytes or microseconds. It is 0 without digits. Argument: rules, and text. */}}
{{- define "chunkd.amount" -}}
{{- $sum := 0.0 -}}
{{- range regexFindAll "[0-9]+(\\.[0-9]+)? ?\\pL*" (toString .text) -1 -}}
{{- $sum = get $.rules.units (regexFind "\\pL+" .) | default 1 | mulf (regexFind "[0-9.]+" .) | floor | addf $sum -}}
{{- end -}}
{{- printf "%.0f" $sum -}}
{{- end -}}

{{/* The checks of SettingsLoader.checkTogether. Argument: rules, and values by their dotted keys. */}}
{{- define "chunkd.contradictions" -}}
{{- $retained := include "chunkd.amount" (dict "rules" .rules "text" (get .values "cluster.retain")) | float64 -}}
{{- $isOn := dict -}}
{{- range list "mirror.enabled" "mirror.only" "snapshotter.enabled" -}}
{{- $_ := set $isOn . (get $.values . | toString | lower | eq "true") -}}
{{- end -}}
{{- if and (get $isOn "mirror.only") (or (not (get $isOn "mirror.enabled")) (get $isOn "snapshotter.enabled") $retained) -}}
{{- print "mirror.only: expected mirror.enabled, and neither snapshotter.enabled nor cluster.retain\n" -}}
{{- end -}}
{{- if and (get $isOn "mirror.enabled") (not (regexMatch "[^, ]" (get .values "mirror.registries" | join ","))) -}}
{{- print "mirror.registries: expected the registries to be mirrored, such as docker.io, because the mirror is enabled\n" -}}
{{- end -}}
{{- $servesPods := ne "off" (get .values "mirror.serviceListen" | default "off") -}}
{{- if and $servesPods (not (and (get $isOn "mirror.enabled") (regexMatch "[^, ]" (get .values "mirror.serviceRegistries" | join ",")))) -}}
{{- print "mirror.serviceListen: expected mirror.enabled, and the registries for pods in mirror.serviceRegistries\n" -}}
{{- end -}}
{{- end -}}

{{/* The problems of an entry of `registries`. Argument: rules, host, and entry. */}}
{{- define "chunkd.registryProblems" -}}
{{- $name := print "registries." .host -}}
{{- $keys := .rules.registryKeys -}}
{{- $entry := .entry -}}
{{- include "chunkd.valueProblems" (dict "rules" .rules "rule" (omit $keys.tokenServers "isList") "name" "registries" "value" .host) -}}
{{- range $key, $value := $entry -}}
{{- /* The agent does not split the items of these lists at commas. */ -}}
{{- range kindIs "slice" $value | ternary $value (list $value) -}}
{{- include "chunkd.valueProblems" (dict "rules" $.rules "rule" (omit (get $keys $key | default dict) "isList") "name" (print $name "." $key) "value" .) -}}
{{- end -}}
{{- end -}}
{{- range $one, $other := dict "clientCert" "clientKey" "username" "passwordFile" -}}
{{- if ne (empty (get $entry $one)) (empty (get $entry $other)) }}{{ printf "%s: expected %s and %s together\n" $name $one $other }}{{ end -}}
{{- end -}}
{{- if and $entry.plainHTTP (or $entry.insecure $entry.caFile $entry.clientCert) -}}
{{- printf "%s: expected no TLS settings together with plainHTTP\n" $name -}}
{{- end -}}
{{- end -}}

{{/* The problems of the preheat list. Argument: rules, and entries. */}}
{{- define "chunkd.preheatProblems" -}}
{{- $image := omit (get .rules.settings "preheat.images") "isList" -}}
{{- $label := omit (get .rules.settings "preheat.labels") "isList" -}}
{{- if gt (len .entries) 256 }}{{ print "preheat.images: expected at most 256 entries, with those of chunkd.preheat.images\n" }}{{ end -}}
{{- range .entries -}}
{{- $entry := ternary (dict "image" .) . (kindIs "string" .) -}}
{{- include "chunkd.valueProblems" (dict "rules" $.rules "rule" $image "name" "preheat.images" "value" $entry.image) -}}
{{- range $key, $value := $entry.nodeSelector -}}
{{- $text := ternary $value (toJson $value) (kindIs "string" $value) -}}
{{- include "chunkd.valueProblems" (dict "rules" $.rules "rule" $label "name" "preheat.images.nodeSelector" "value" (print $key "=" $text)) -}}
{{- end -}}
{{- end -}}
{{- end -}}
