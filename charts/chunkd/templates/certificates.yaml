{{- include "chunkd.completeValues" . }}
{{- $name := printf "%s-ca" (include "chunkd.fullname" .) }}
{{- if eq .Values.certificates.mode "generated" }}
{{- $kept := lookup "v1" "Secret" .Release.Namespace $name }}
# For development: every reader of this Secret can make nodes. An upgrade of the release does not change it.
apiVersion: v1
kind: Secret
metadata:
  name: {{ $name }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
type: Opaque
data:
  {{- if $kept }}
  {{- toYaml $kept.data | nindent 2 }}
  {{- else }}
  {{- $ca := genCA (printf "chunkd %s" (include "chunkd.trustDomain" .)) (.Values.certificates.generated.days | int) }}
  ca.crt: {{ $ca.Cert | b64enc }}
  ca.key: {{ $ca.Key | b64enc }}
  {{- end }}
{{- end }}
{{- if eq .Values.certificates.mode "spire" }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "chunkd.fullname" . }}-spiffe-helper
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
data:
  helper.conf: |
    agent_address = "/run/spire/{{ .Values.certificates.spire.socketName }}"
    cert_dir = "/etc/chunkd/tls"
    svid_file_name = "svid.pem"
    svid_key_file_name = "svid_key.pem"
    svid_bundle_file_name = "bundle.pem"
    daemon_mode = true
    # SPIRE may give the pod other names too.
    hint = "chunkd"
{{- if .Values.certificates.spire.createClusterSPIFFEID }}
---
apiVersion: spire.spiffe.io/v1alpha1
kind: ClusterSPIFFEID
metadata:
  name: {{ include "chunkd.fullname" . }}-{{ .Release.Namespace }}
  labels:
    {{- include "chunkd.labels" . | nindent 4 }}
    {{- with include "chunkd.spireClass" . }}
    # For a controller with filterByClassName.
    spire.spiffe.io/class-name: {{ quote . }}
    {{- end }}
spec:
  {{- with include "chunkd.spireClass" . }}
  className: {{ . | quote }}
  {{- end }}
  hint: chunkd
  # A name has at most 63 characters: docs/internals/formats/cluster.md, "Identity". No name in Kubernetes contains ".-".
  spiffeIDTemplate: >-
    spiffe://{{ include "chunkd.trustDomain" . }}/chunkd/node/
    {{- "{{ if le (len .NodeMeta.Name) 63 }}{{ .NodeMeta.Name }}{{ else }}node.-{{ .NodeMeta.UID }}{{ end }}" }}
  {{- with include "chunkd.holders" . }}
  # A template must not give an empty name.
  dnsNameTemplates:
    - {{ printf `{{ if eq (index .PodMeta.Labels "chunkd.dev/nodes") %q }}%s{{ else }}member.chunkd.invalid{{ end }}`
        (ternary "retain" "" (eq . "pool")) (include "chunkd.holderRole" .) | quote }}
  {{- end }}
  podSelector:
    matchLabels: {{- include "chunkd.selectorLabels" . | nindent 6 }}
  namespaceSelector:
    matchLabels: {kubernetes.io/metadata.name: {{ .Release.Namespace }}}
{{- end }}
{{- end }}
