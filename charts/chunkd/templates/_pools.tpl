{{/* The pools that have a DaemonSet of their own, as YAML: each one's label and values, by the suffix of its name. */}}
{{- define "chunkd.pools" -}}
{{- include "chunkd.completeValues" . -}}
{{- $pools := dict -}}
{{- range $name, $nodes := dict "mirror" .Values.mirror.nodes "retain" (ternary dict .Values.retain.nodes (empty .Values.retain.size)) -}}
{{- if and $nodes $nodes.values (not $.Values.mirrorOnly) -}}
{{- $_ := set $pools $name (dict "key" (required (printf "%s.nodes.values needs %s.nodes.label" $name $name) $nodes.label) "values" $nodes.values) -}}
{{- end -}}
{{- end -}}
{{- toYaml $pools -}}
{{- end -}}

{{/* Not empty if mirror.nodes has a label that selects no node. */}}
{{- define "chunkd.lacksMirrorValues" -}}
{{- include "chunkd.completeValues" . -}}
{{- $nodes := .Values.mirror.nodes | default dict -}}
{{- if and $nodes.label (not $nodes.values) (not .Values.mirrorOnly) }}true{{ end -}}
{{- end -}}

{{/*
Fails if such a label would give locked-down nodes the installer. A running release that has the installer may remove
the last value, which returns that pool to the snapshotter.
*/}}
{{- define "chunkd.checkMirrorNodes" -}}
{{- if include "chunkd.lacksMirrorValues" . -}}
{{- $agents := lookup "apps/v1" "DaemonSet" .Release.Namespace (include "chunkd.fullname" .) | default dict -}}
{{- if or (not $agents) (dig "spec" "template" "metadata" "annotations" "chunkd.dev/mirror-only" "" $agents) -}}
{{- fail (printf "mirror.nodes.label is %s, but mirror.nodes.values is empty, so every node would get the privileged installer: list the values of the mirror-only nodes, or clear mirror.nodes.label" .Values.mirror.nodes.label) -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The affinity rules of a pool, or of the remaining nodes. Argument: root, and pool. A node of both is mirror-only. */}}
{{- define "chunkd.poolRules" -}}
{{- $rules := list -}}
{{- range $name, $nodes := fromYaml (include "chunkd.pools" .root) -}}
{{- if or (ne $.pool "mirror") (eq $name "mirror") -}}
{{- $rules = append $rules (set $nodes "operator" (ternary "In" "NotIn" (eq $name $.pool))) -}}
{{- end -}}
{{- end -}}
{{- toYaml $rules -}}
{{- end -}}

{{/* The label selector of the mirror-only nodes; empty if there are none. */}}
{{- define "chunkd.mirrorNodes" -}}
{{- with (fromYaml (include "chunkd.pools" .)).mirror -}}
{{ .key }} in ({{ join "," .values }})
{{- else -}}
{{- if .Values.mirrorOnly }}kubernetes.io/os{{ end -}}
{{- end -}}
{{- end -}}

{{/* Sets `root` in its argument to one whose values describe the pool of mirror.nodes. */}}
{{- define "chunkd.enterMirrorPool" -}}
{{- $_ := include "chunkd.cluster" .root -}}
{{- $values := deepCopy (omit .root.Values) -}}
{{- range list "containerd" "csi" "hub" "s3" "indexer" "preheat" "retain" }}{{ $_ = set $values . dict }}{{ end -}}
{{- $_ = set $values "mirrorOnly" true -}}
{{- $_ = set $values "chunkd" (omit $values.chunkd "snapshotter" "preheat" "hub" "indexer") -}}
{{- $_ = set . "root" (set (pick .root "Release" "Chart" "Capabilities" "Files") "Values" $values) -}}
{{- end -}}

{{/*
Replaces the default directories in .Values if all nodes run the containerd of k3s, or all that of RKE2. Such a node has
no /var/lib/containerd. Another mirror.containerdRoot turns this off.
*/}}
{{- define "chunkd.findMirrorDirectories" -}}
{{- $mirror := .Values.mirror -}}
{{- if and (or .Values.mirrorOnly (get ($mirror.nodes | default dict) "values")) (eq $mirror.containerdRoot "/var/lib/containerd") -}}
{{- with (fromYaml (include "chunkd.cluster" .)).embeddedContainerd -}}
{{- $_ := set $mirror "containerdRoot" (printf "/var/lib/rancher/%s/agent/containerd" .) -}}
{{- if eq $mirror.hostsDir "/etc/containerd/certs.d" -}}
{{- $_ := set $mirror "hostsDir" (printf "/var/lib/rancher/%s/agent/etc/containerd/certs.d" .) -}}
{{- $_ := set $mirror "laterHostsDirs" (without $mirror.laterHostsDirs "/etc/docker/certs.d") -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- end -}}

{{/* The container that owns the mirror's port and hosts entries, and binds the mirror service's port for the agent. */}}
{{- define "chunkd.relay" -}}
name: relay
command:
  - /usr/bin/chunkctl
  - mirror
  - relay
  - --config=/etc/chunkd/config.yaml
  - --to=/run/chunkd-mirror/mirror.sock
  - --liveness=127.0.0.2:{{ .Values.mirror.port | int64 }}
  {{- if .Values.mirror.acceptOpenPort }}
  - --accept-open-port
  {{- end }}
  {{- with .Values.mirror.hostsDir }}
  - --certs-dir={{ . }}
  {{- range without $.Values.mirror.laterHostsDirs . }}
  - --later-dir={{ . }}
  {{- end }}
  - --for-agent=/etc/chunkd/node/certs.d
  - --group={{ $.Values.agent.gid | int64 }}
  {{- end }}
{{ include "chunkd.imageFields" . }}
{{- with include "chunkd.servicePortEnv" . }}
env: {{- nindent 2 . }}
{{- end }}
# Kubernetes gives capabilities only to root, which also owns the hosts directory.
securityContext:
  {{- $rights := dict "runAsNonRoot" false "runAsUser" 0 "runAsGroup" 0 "capabilities" (dict "add" (list "NET_BIND_SERVICE")) }}
  {{- mergeOverwrite (fromYaml (include "chunkd.unprivileged" .)) $rights | toYaml | nindent 2 }}
resources: {{- toYaml .Values.gate.resources | nindent 2 }}
startupProbe:
  httpGet: {host: 127.0.0.2, port: {{ .Values.mirror.port | int64 }}, path: /livez}
  periodSeconds: 1
  failureThreshold: 60
  terminationGracePeriodSeconds: 1
# Pulls wait for a frozen relay until it is killed.
livenessProbe:
  httpGet: {host: 127.0.0.2, port: {{ .Values.mirror.port | int64 }}, path: /livez}
  periodSeconds: 3
  timeoutSeconds: 3
  terminationGracePeriodSeconds: 1
volumeMounts:
  - {name: config, mountPath: /etc/chunkd/config.yaml, subPath: config.yaml, readOnly: true}
  - {name: mirror, mountPath: /run/chunkd-mirror, readOnly: true}
  - {name: doctor, mountPath: /run/chunkd-doctor}
  {{- with .Values.mirror.hostsDir }}
  - {name: hosts, mountPath: {{ quote . }}}
  {{- range $index, $path := without $.Values.mirror.laterHostsDirs . }}
  - {name: hosts-{{ $index }}, mountPath: {{ quote $path }}, readOnly: true}
  {{- end }}
  {{- if include "chunkd.inspectsContainerd" $ }}
  - {name: containerd, mountPath: /run/chunkd-containerd, readOnly: true}
  {{- end }}
  - {name: node, mountPath: /etc/chunkd/node}
  {{- /* For certificates that the hosts files name outside their directory. */}}
  {{- with $.Values.agent.extraVolumeMounts }}{{ toYaml . | nindent 2 }}{{ end }}
  {{- end }}
{{- end -}}

{{/* The container that removes the entries of a relay that is dead or frozen when the pod stops. */}}
{{- define "chunkd.restore" -}}
name: restore
command: [/usr/bin/chunkctl, mirror, restore, --certs-dir={{ .Values.mirror.hostsDir }}]
{{ include "chunkd.imageFields" . }}
securityContext:
  {{- mergeOverwrite (fromYaml (include "chunkd.unprivileged" .)) (dict "runAsNonRoot" false "runAsUser" 0 "runAsGroup" 0) | toYaml | nindent 2 }}
resources: {{- toYaml .Values.gate.resources | nindent 2 }}
volumeMounts:
  - {name: hosts, mountPath: {{ quote .Values.mirror.hostsDir }}}
{{- end -}}

{{/* The top-level directories of mirror.laterHostsDirs, as YAML. They exist, so the kubelet creates nothing. */}}
{{- define "chunkd.laterAncestors" -}}
{{- $found := list -}}
{{- range without .Values.mirror.laterHostsDirs .Values.mirror.hostsDir -}}
{{- $found = append $found (regexFind "^/[^/]+" (clean .) | required "mirror.laterHostsDirs needs absolute paths below /") -}}
{{- end -}}
{{- toYaml (uniq $found) -}}
{{- end -}}

{{/* Not empty if the container later-hosts has the node's /etc, and so checks containerd's configuration. */}}
{{- define "chunkd.inspectsContainerd" -}}
{{- if has "/etc" (include "chunkd.laterAncestors" . | fromYamlArray) }}true{{ end -}}
{{- end -}}

{{/* The container that reads the node's files for the relay. It sees no more than any user of the node. */}}
{{- define "chunkd.laterHosts" -}}
{{- $paths := without .Values.mirror.laterHostsDirs .Values.mirror.hostsDir -}}
name: later-hosts
command:
  - /usr/bin/chunkctl
  - mirror
  - copy-hosts
  - --root=/host
  {{- if include "chunkd.inspectsContainerd" . }}
  - --certs-dir={{ .Values.mirror.hostsDir }}
  {{- end }}
  {{- toYaml $paths | nindent 2 }}
{{ include "chunkd.imageFields" . }}
# The relay trusts the copies, so this is neither the agent's user nor chunksnap's.
securityContext:
  {{- set (fromYaml (include "chunkd.unprivileged" .)) "runAsUser" (add .Values.agent.uid 2) | toYaml | nindent 2 }}
resources: {{- toYaml .Values.gate.resources | nindent 2 }}
volumeMounts:
  {{- range $index, $path := include "chunkd.laterAncestors" . | fromYamlArray }}
  - {name: ancestor-{{ $index }}, mountPath: {{ print "/host" $path | quote }}, readOnly: true}
  {{- end }}
  {{- range $index, $path := $paths }}
  - {name: hosts-{{ $index }}, mountPath: {{ quote $path }}}
  {{- end }}
  {{- if include "chunkd.inspectsContainerd" . }}
  - {name: labels, mountPath: /run/labels, readOnly: true}
  - {name: containerd, mountPath: /run/chunkd-containerd}
  {{- end }}
{{- end -}}

{{/* What a mirror-only pod has instead of the installer's directories. */}}
{{- define "chunkd.mirrorVolumes" -}}
- {name: state, emptyDir: {}}
- {name: run, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
- {name: mirror, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
- {name: node, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
{{- with .Values.mirror.hostsDir }}
- {name: hosts, hostPath: {path: {{ quote . }}, type: DirectoryOrCreate}}
{{- range $index, $path := without $.Values.mirror.laterHostsDirs . }}
- {name: hosts-{{ $index }}, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
{{- end }}
{{- range $index, $path := include "chunkd.laterAncestors" $ | fromYamlArray }}
- {name: ancestor-{{ $index }}, hostPath: {path: {{ quote $path }}, type: Directory}}
{{- end }}
{{- if include "chunkd.inspectsContainerd" $ }}
- {name: containerd, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
{{- end }}
{{- end }}
{{- with .Values.mirror.containerdRoot }}
# A wrong root is not created. Only the blobs are mounted, and a new node has none before it pulls this image.
- {name: blobs, hostPath: {path: {{ quote . }}, type: Directory}}
{{- end }}
{{- end -}}
