{{- $is := fromYaml (include "chunkd.mode" .) }}
{{- if $is.indexer }}
{{- $mode := $is.certificates }}
{{- $labels := include "chunkd.roleLabels" (dict "root" . "role" "indexer") }}
{{- $persistence := .Values.indexer.persistence | default dict }}
{{- /* The signing key must not outlive the pod. */}}
{{- $isKeyInState := and (eq $mode "issuer") (not $persistence.enabled) }}
{{- $signer := ternary (printf "%s/agent/signer" (include "chunkd.stateDir" .)) "/etc/chunkd/signer" $isKeyInState }}
{{- $ownClass := printf "%s-indexer-%s" (include "chunkd.fullname" .) .Release.Namespace }}
{{- $class := include "chunkd.priorityClass" (dict "root" . "own" .Values.indexer "usual" $ownClass) }}
{{- if eq $class $ownClass }}
# The kubelet enforces no storage limit on pods of the system's classes.
apiVersion: scheduling.k8s.io/v1
kind: PriorityClass
metadata:
  name: {{ $ownClass }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
description: Workloads do not preempt chunkd's indexer, and it preempts none of them.
value: 1000000000
preemptionPolicy: Never
---
{{- end }}
{{- if $persistence.enabled }}
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: {{ include "chunkd.fullname" . }}-indexer
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  accessModes: [ReadWriteOnce]
  {{- with $persistence.storageClassName }}
  storageClassName: {{ quote . }}
  {{- end }}
  resources:
    requests: {storage: {{ include "chunkd.indexerStorageLimit" . | quote }}}
---
{{- end }}
apiVersion: apps/v1
kind: Deployment
metadata:
  name: {{ include "chunkd.fullname" . }}-indexer
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  replicas: 1
  strategy: {type: Recreate}
  selector:
    matchLabels: {{- $labels | nindent 6 }}
  template:
    metadata:
      labels: {{- $labels | nindent 8 }}
      annotations:
        checksum/config: {{ include "chunkd.configuration" . | sha256sum }}
        {{- with .Values.indexer.distrustedKeys }}
        checksum/distrusted-keys: {{ toJson . | sha256sum }}
        {{- end }}
        cluster-autoscaler.kubernetes.io/safe-to-evict: "true"
    spec:
      automountServiceAccountToken: false
      {{- if eq $mode "issuer" }}
      serviceAccountName: {{ include "chunkd.fullname" . }}-indexer
      {{- end }}
      enableServiceLinks: {{ eq $mode "issuer" }}
      {{- with $class }}
      priorityClassName: {{ quote . }}
      {{- end }}
      {{- include "chunkd.servicePod" (dict "root" . "own" .Values.indexer "hasClaim" $persistence.enabled) | nindent 6 }}
      {{- if eq $mode "generated" }}
      initContainers:
        {{- range $kind, $volume := dict "node" "tls" "indexer" "signer" }}
        - name: {{ $kind }}-certificate
          command: [/usr/bin/node-certificate]
          image: {{ include "chunkd.image" $ | quote }}
          imagePullPolicy: {{ $.Values.image.pullPolicy }}
          env:
            - {name: KIND, value: {{ $kind }}}
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: metadata.name}}}
            - {name: TRUST_DOMAIN, value: {{ include "chunkd.trustDomain" $ | quote }}}
            - {name: DAYS, value: {{ $.Values.certificates.generated.days | int64 | quote }}}
          securityContext: {{- include "chunkd.unprivileged" $ | nindent 12 }}
          resources: {{- toYaml $.Values.gate.resources | nindent 12 }}
          volumeMounts:
            - {name: authority, mountPath: /run/authority, readOnly: true}
            - {name: {{ $volume }}, mountPath: /etc/chunkd/tls}
        {{- end }}
      {{- end }}
      containers:
        - name: indexer
          command:
            - /usr/bin/agent-start
            - --role=indexer
          {{- include "chunkd.imageFields" . | nindent 10 }}
          env:
            {{- include "chunkd.startEnv" . | nindent 12 }}
            - {name: CHUNKD_INDEXER_CERT_FILE, value: {{ print $signer "/tls.crt" | quote }}}
            - {name: CHUNKD_INDEXER_KEY_FILE, value: {{ print $signer "/tls.key" | quote }}}
            {{- if eq $mode "issuer" }}
            - {name: ISSUER_SERVICE, value: {{ include "chunkd.fullname" . }}-issuer}
            {{- end }}
            {{- with .Values.agent.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          securityContext: {{- include "chunkd.unprivileged" . | nindent 12 }}
          resources: {{- toYaml .Values.indexer.resources | nindent 12 }}
          ports:
            - {name: peers, containerPort: {{ include "chunkd.peerPort" . }}}
            - {name: metrics, containerPort: {{ include "chunkd.metricsPort" . }}}
          {{- include "chunkd.serviceProbes" . | nindent 10 }}
          volumeMounts:
            - {name: config, mountPath: /etc/chunkd/config.yaml, subPath: config.yaml, readOnly: true}
            {{- if eq $mode "issuer" }}
            {{- include "chunkd.issuerMounts" . | nindent 12 }}
            {{- if not $isKeyInState }}
            - {name: signer, mountPath: /etc/chunkd/signer}
            {{- end }}
            {{- else }}
            - {name: tls, mountPath: /etc/chunkd/tls, readOnly: true}
            - {name: signer, mountPath: /etc/chunkd/signer, readOnly: true}
            {{- end }}
            {{- if $is.trustBundle }}
            - {name: trust, mountPath: /etc/chunkd/trust, readOnly: true}
            {{- end }}
            - {name: state, mountPath: {{ include "chunkd.stateDir" . | quote }}}
            {{- with .Values.agent.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
      volumes:
        - {name: config, configMap: {name: {{ include "chunkd.fullname" . }}}}
        # The cache of indexes. Layers that are being indexed are unlinked files, which the kubelet does not count.
        {{- if $persistence.enabled }}
        - {name: state, persistentVolumeClaim: {claimName: {{ include "chunkd.fullname" . }}-indexer}}
        {{- else }}
        - {name: state, emptyDir: {sizeLimit: {{ include "chunkd.indexerStorageLimit" . | quote }}}}
        {{- end }}
        {{- if eq $mode "generated" }}
        - {name: authority, secret: {secretName: {{ include "chunkd.fullname" . }}-ca, defaultMode: 0444}}
        - {name: tls, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        - {name: signer, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        {{- else if eq $mode "issuer" }}
        {{- include "chunkd.issuerVolumes" . | nindent 8 }}
        {{- if not $isKeyInState }}
        - {name: signer, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        {{- end }}
        {{- else }}
        - name: tls
          csi: {{- include "chunkd.certManagerVolume" (dict "root" . "kind" "node") | nindent 12 }}
        - name: signer
          csi: {{- include "chunkd.certManagerVolume" (dict "root" . "kind" "indexer") | nindent 12 }}
        {{- end }}
        {{- if $is.trustBundle }}
        {{- include "chunkd.trustBundleVolume" . | nindent 8 }}
        {{- end }}
        {{- with .Values.agent.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
---
{{ include "chunkd.peerService" (dict "root" . "role" "indexer" "selector" $labels) }}
{{- include "chunkd.disruptionBudget" (dict "root" . "role" "indexer" "own" .Values.indexer) }}
{{- if eq $mode "issuer" }}
---
{{ include "chunkd.serviceAccount" (dict "root" . "role" "indexer") }}
{{- end }}
{{- end }}
