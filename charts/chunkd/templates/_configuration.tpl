{{/* What the values imply, as YAML. Combinations that cannot work fail here. */}}
{{- define "chunkd.mode" -}}
{{- include "chunkd.completeValues" . -}}
{{- $isDefault := eq true (.Values.containerd.defaultSnapshotter | default false) -}}
{{- /* The installer then names the mirror in the node's hosts.toml files, and containerd stays on overlayfs. */ -}}
{{- $installsMirror := and (not (or $isDefault .Values.mirrorOnly)) (dig "mirror" "enabled" false .Values.chunkd) -}}
{{- $hostNetwork := or $isDefault $installsMirror .Values.mirrorOnly .Values.hostNetwork -}}
{{- $ownFiles := ne "" (dig "cluster" "certFile" "" .Values.chunkd) -}}
{{- $certificates := ternary "none" .Values.certificates.mode (and $ownFiles (eq .Values.certificates.mode "issuer")) -}}
{{- $peers := or $ownFiles (ne $certificates "none") -}}
{{- $canSign := has $certificates (list "issuer" "certManager" "generated") -}}
{{- $needsIndexes := not (empty (or .Values.csi.enabled (and .Values.retain.size (not .Values.mirrorOnly)))) -}}
{{- $indexer := ternary (and (or $isDefault $needsIndexes) $canSign) .Values.indexer.enabled (kindIs "invalid" .Values.indexer.enabled) -}}
{{- if and (eq $certificates "issuer") (not (include "chunkd.supportsIssuer" .)) -}}
{{- fail (printf "certificates.mode issuer needs Kubernetes 1.30 or later, not %s: use certManager, spire, generated or none" .Capabilities.KubeVersion.Version) -}}
{{- end -}}
{{- if and (not $peers) (or (dig "cluster" "seeds" "" .Values.chunkd) (dig "cluster" "seedsFile" "" .Values.chunkd)) -}}
{{- fail "chunkd.cluster.seeds needs certificates: set certificates.mode, or chunkd.cluster.certFile" -}}
{{- end -}}
{{- $domain := dig "cluster" "trustDomain" "" .Values.chunkd -}}
{{- if and $peers (not (regexMatch "^[a-z0-9._-]*$" $domain)) -}}
{{- fail (printf "chunkd.cluster.trustDomain is %s, but must be a lowercase name without a scheme, such as example.org" $domain) -}}
{{- end -}}
{{- if eq $certificates "certManager" -}}
{{- $manager := .Values.certificates.certManager -}}
{{- range $key, $value := pick $manager "duration" "renewBefore" -}}
{{- if not (regexMatch "^([0-9.]+(ns|us|µs|ms|s|m|h))*$" $value) -}}
{{- fail (printf "certificates.certManager.%s is %s, but cert-manager accepts only hours, minutes and seconds, such as 720h" $key $value) -}}
{{- end -}}
{{- end -}}
{{- if and (eq "cert-manager.io" ($manager.issuer.group | default "cert-manager.io")) (not (has ($manager.issuer.kind | default "Issuer") (list "Issuer" "ClusterIssuer"))) -}}
{{- fail (printf "certificates.certManager.issuer.kind is %s, but must be Issuer or ClusterIssuer, unless the issuer has another group" $manager.issuer.kind) -}}
{{- end -}}
{{- end -}}
{{- if and $isDefault (not (dig "snapshotter" "enabled" true .Values.chunkd)) -}}
{{- fail "containerd.defaultSnapshotter needs chunkd.snapshotter.enabled: containerd would wait for a socket that nothing serves" -}}
{{- end -}}
{{- if and $isDefault (not (dig "mirror" "enabled" true .Values.chunkd)) -}}
{{- fail "containerd.defaultSnapshotter needs chunkd.mirror.enabled: the credentials of a pull arrive through the mirror" -}}
{{- end -}}
{{- if and $indexer (not $canSign) -}}
{{- fail "indexer.enabled needs certificates.mode issuer (Kubernetes 1.30 or later), certManager or generated; otherwise run `chunkd --role indexer` yourself: docs/use/indexes.md" -}}
{{- end -}}
{{- $preheat := include "chunkd.preheatImages" . -}}
{{- if .Values.mirrorOnly -}}
{{- range $name, $isSet := dict "containerd.defaultSnapshotter" $isDefault "csi.enabled" .Values.csi.enabled "hub.service" .Values.hub.service
    "indexer.enabled" $indexer "preheat.images" (fromYamlArray $preheat) "retain.size" .Values.retain.size
    "chunkd.snapshotter.enabled" (dig "snapshotter" "enabled" false .Values.chunkd) -}}
{{- if $isSet -}}
{{- fail (printf "mirrorOnly excludes %s: turn that off, or make only some nodes mirrors with mirror.nodes" $name) -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- if .Values.mirror.service -}}
{{- if not (or $isDefault $installsMirror .Values.mirrorOnly) -}}
{{- fail "mirror.service needs the mirror on all nodes: set containerd.defaultSnapshotter, mirrorOnly or chunkd.mirror.enabled" -}}
{{- end -}}
{{- if not (regexMatch "[^, ]" (dig "mirror" "serviceRegistries" "" .Values.chunkd | join ",")) -}}
{{- fail "mirror.service needs the registries that pods may pull from, such as chunkd.mirror.serviceRegistries={docker.io,ghcr.io}" -}}
{{- end -}}
{{- end -}}
{{- if and .Values.retain.size (not $peers) -}}
{{- fail "retain.size needs peers: see certificates.mode" -}}
{{- end -}}
{{- $hasUse := or $isDefault $installsMirror .Values.csi.enabled .Values.hub.service (dig "snapshotter" "enabled" false .Values.chunkd) -}}
{{- $isIdle := not (or $hasUse (include "chunkd.mirrorNodes" .)) -}}
{{- /* An upgrade may turn everything off, to back out: docs/operate/production.md. */ -}}
{{- if and $isIdle (not .Release.IsUpgrade) -}}
{{- fail "no pod would use chunkd. Choose a mode:\n  --set containerd.defaultSnapshotter=true   Pods start lazily and download from peers. containerd restarts once.\n  --set mirrorOnly=true                      Nodes share layers, without a privileged container." -}}
{{- end -}}
isDefault: {{ $isDefault }}
installsMirror: {{ $installsMirror }}
hasUse: {{ $hasUse }}
isIdle: {{ $isIdle }}
hostNetwork: {{ $hostNetwork }}
certificates: {{ $certificates }}
trustBundle: {{ and (eq $certificates "certManager") (ne "" (dig "trustBundle" "configMap" "" .Values.certificates.certManager)) }}
peers: {{ $peers }}
indexer: {{ $indexer }}
zoneFromNode: {{ and $peers (eq .Values.zone.from "nodeLabel") }}
labelsFromNode: {{ or (contains "nodeSelector:" $preheat) (and (eq .Values.zone.from "nodeLabel") (or $peers (contains "zones:" $preheat))) }}
{{- end -}}

{{/* The certificate files of a mode. Their names depend on the program that writes them. */}}
{{- define "chunkd.certificateFiles" -}}
{{- if eq .Values.certificates.mode "spire" -}}
certFile: /etc/chunkd/tls/svid.pem
keyFile: /etc/chunkd/tls/svid_key.pem
caFile: /etc/chunkd/tls/bundle.pem
{{- else if eq .Values.certificates.mode "issuer" -}}
certFile: {{ include "chunkd.stateDir" . }}/agent/identity/tls.crt
keyFile: {{ include "chunkd.stateDir" . }}/agent/identity/tls.key
caFile: /etc/chunkd/trust/ca.crt
{{- else -}}
certFile: /etc/chunkd/tls/tls.crt
keyFile: /etc/chunkd/tls/tls.key
caFile: /etc/chunkd/{{ ternary "trust" "tls" (fromYaml (include "chunkd.mode" .)).trustBundle }}/ca.crt
{{- end -}}
{{- end -}}

{{/* The configuration file: the settings that the pods need, overridden by the values. agent-start adds the addresses. */}}
{{- define "chunkd.configuration" -}}
{{- $mode := fromYaml (include "chunkd.mode" .) -}}
{{- $cluster := dict -}}
{{- if ne $mode.certificates "none" -}}
{{- $cluster = fromYaml (include "chunkd.certificateFiles" .) -}}
{{- end -}}
{{- if eq .Values.zone.from "value" -}}
{{- $_ := set $cluster "zone" (required "zone.value is empty, and zone.from is value" .Values.zone.value) -}}
{{- end -}}
{{- $needed := dict "metrics" (dict "address" "0.0.0.0:4711") "log" (dict "format" "json") "cluster" $cluster -}}
{{- if eq $mode.certificates "issuer" -}}
{{- $prefix := printf "%s/%s" .Release.Namespace (include "chunkd.fullname" .) -}}
{{- $_ := set $needed "issuer" (dict
    "tokenFile" "/etc/chunkd/token/token" "secret" (printf "%s-issuer" $prefix) "configMap" (printf "%s-trust" $prefix)
    "nodeAccount" (printf "%s/%s" .Release.Namespace (include "chunkd.serviceAccountName" .))
    "indexerAccount" (ternary (printf "%s-indexer" $prefix) "" $mode.indexer)) -}}
{{- end -}}
{{- if $mode.isDefault -}}
{{- $_ := set $needed "snapshotter" (dict "enabled" true) -}}
{{- end -}}
{{- with .Values.hub.endpoint -}}
{{- $_ := set $needed "hub" (dict "endpoint" .) -}}
{{- end -}}
{{- if or $mode.isDefault .Values.csi.enabled -}}
{{- /* A failed read kills a program, so readers outwait a slow restart of the agent's pod. */ -}}
{{- $_ := set $needed "gate" (dict "agentAwayDeadline" "10m") -}}
{{- end -}}
{{- if $mode.isDefault -}}
{{- $_ := set $needed "mirror" (dict "enabled" true "registries" "*") -}}
{{- /* Only what pods pull stays in the mirror's cache for long. */ -}}
{{- if not .Values.mirror.service }}{{ $_ := set $needed.mirror "quota" "2GiB" }}{{ end -}}
{{- $_ := set $needed "hostsDir" "/etc/chunkd/node/certs.d" -}}
{{- $_ := set $needed "credentials" (dict "fromPulls" "disk"
    "providerConfig" "/etc/chunkd/node/providers/config" "providerBinDir" "/etc/chunkd/node/providers/bin") -}}
{{- end -}}
{{- if .Values.mirrorOnly -}}
{{- $_ := set $needed "mirror" (dict "registries" "*") -}}
{{- /* The agent refuses the volume itself, which is open to all users. */ -}}
{{- $_ := set $needed "controlSocket" (printf "%s/agent/control.sock" (include "chunkd.runDir" .)) -}}
{{- if .Values.mirror.hostsDir -}}
{{- $_ := set $needed "hostsDir" "/etc/chunkd/node/certs.d" -}}
{{- end -}}
{{- end -}}
{{- if $mode.indexer -}}
{{- $_ := set $needed "indexer" (dict "repository" .Values.indexer.repository) -}}
{{- end -}}
{{- $_ := set $needed "preheat" (dict "file" "/etc/chunkd/preheat/images.yaml") -}}
{{- /* Set even without the container `labels`, so that an old pod waits if a selector arrives before its successor. */ -}}
{{- $_ := set $needed.preheat "labelsFile" "/run/labels/labels" -}}
{{- if eq .Values.zone.from "nodeLabel" -}}
{{- $_ := set $needed.preheat "zoneLabel" .Values.zone.label -}}
{{- end -}}
{{- $all := mergeOverwrite $needed (deepCopy .Values.chunkd) -}}
{{- $_ := unset $all.preheat "images" -}}
{{- /* A mirror-only pod has to change containerd's hosts for it. The others read it from a file. */ -}}
{{- if not .Values.mirrorOnly }}{{ $_ := unset $all.cluster "tagFallback" }}{{ end -}}
{{- if and .Values.retain.trustHolders $mode.peers (not .Values.mirrorOnly) -}}
{{- $_ := set $all.cluster "trustHolders" true -}}
{{- end -}}
{{- if .Values.mirrorOnly -}}
{{- $_ := unset $all.cluster "retain" -}}
{{- $_ := mergeOverwrite $all.mirror (dict "enabled" true "only" true "listen" (printf "127.0.0.1:%d" (int64 .Values.mirror.port))) -}}
{{- end -}}
{{- if dig "snapshotter" "enabled" false $all -}}
{{- $unpacked := dig "snapshotter" "unpacked" (.Files.Get "files/system-images.yaml" | fromYamlArray) $all -}}
{{- if kindIs "string" $unpacked -}}
{{- $unpacked = splitList "," $unpacked -}}
{{- end -}}
{{- /* The agent's pod cannot start without its CSI driver, or join without its certificate. */ -}}
{{- if eq $mode.certificates "certManager" -}}
{{- $unpacked = append $unpacked "quay.io/jetstack/*" -}}
{{- else if eq $mode.certificates "spire" -}}
{{- $helper := include "chunkd.fullRepository" .Values.certificates.spire.helperImage -}}
{{- $unpacked = concat $unpacked (list "ghcr.io/spiffe/*" "cgr.dev/chainguard/bash" $helper) -}}
{{- end -}}
{{- $_ := set $all.snapshotter "unpacked" (append $unpacked (include "chunkd.repository" .)) -}}
{{- end -}}
{{- toYaml $all -}}
{{- end -}}

{{/* The issuer's part of it. The issuer mounts none of the files that the other settings name. */}}
{{- define "chunkd.issuerConfiguration" -}}
{{- $all := fromYaml (include "chunkd.configuration" .) -}}
{{- $_ := set $all "cluster" (pick $all.cluster "listen" "trustDomain") -}}
{{- with include "chunkd.holderDaemonSets" . -}}
{{- $_ := set $all "issuer" (merge ($all.issuer | default dict) (dict "holderDaemonSets" .)) -}}
{{- end -}}
{{- toYaml (pick $all "cluster" "issuer" "log" "metrics") -}}
{{- end -}}

{{- define "chunkd.controllerConfiguration" -}}
{{- toYaml (pick (fromYaml (include "chunkd.configuration" .)) "log" "metrics") -}}
{{- end -}}

{{/* The limit of the indexer's volume. By default it is twice its cache, which the indexer keeps within bounds itself. */}}
{{- define "chunkd.indexerStorageLimit" -}}
{{- $cache := dig "indexer" "cacheSize" "4GiB" .Values.chunkd | toString -}}
{{- $unit := regexFind "[KMGTP]i?" $cache -}}
{{- .Values.indexer.storageLimit | default (print (regexFind "^[0-9.]+" $cache | mulf 2 | ceil | int64) (ternary "k" $unit (eq $unit "K"))) -}}
{{- end -}}

{{- define "chunkd.tagFallback" -}}
{{- dig "cluster" "tagFallback" "" .Values.chunkd | default "" -}}
{{- end -}}

{{/* The preheat list, as YAML. */}}
{{- define "chunkd.preheatImages" -}}
{{- include "chunkd.completeValues" . -}}
{{- concat (.Values.preheat.images | default list) (dig "preheat" "images" list .Values.chunkd) | default list | toYaml -}}
{{- end -}}

{{/* The configuration with the preheat list in it, so that the upgrade hook checks both. */}}
{{- define "chunkd.checkedConfiguration" -}}
{{- $all := fromYaml (include "chunkd.configuration" .) -}}
{{- $_ := set $all.preheat "images" (fromYamlArray (include "chunkd.preheatImages" .)) -}}
{{- toYaml $all -}}
{{- end -}}
