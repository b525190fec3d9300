{{- /* Argument: root, isControlPlane (see chunkd.separatesControlPlane), and optionally pool (see chunkd.pools). */}}
{{- define "chunkd.agents" }}
{{- $pool := .pool | default "" }}
{{- $rules := include "chunkd.poolRules" (dict "root" .root "pool" $pool) | fromYamlArray }}
{{- $placement := include "chunkd.placement" (set . "rules" $rules) }}
{{- $retains := or (eq $pool "retain") (not (fromYaml (include "chunkd.pools" .root)).retain) }}
{{- $isHolder := and $retains (ne $pool "mirror") (include "chunkd.holders" .root) }}
{{- $otherHolders := and (eq $pool "mirror") (fromYaml (include "chunkd.pools" .root)).retain }}
{{- $endpointLabel := include "chunkd.endpointLabel" .root }}
{{- if eq $pool "mirror" }}{{ include "chunkd.enterMirrorPool" . }}{{ end }}
{{- $isControlPlane := .isControlPlane }}
{{- with .root }}
{{- $is := fromYaml (include "chunkd.mode" .) }}
{{- $mode := $is.certificates }}
{{- $isMirror := not (empty .Values.mirrorOnly) }}
{{- $hasBlobs := ternary .Values.mirror.containerdRoot (and $is.isDefault $is.peers) $isMirror }}
{{- $fromNode := $is.zoneFromNode }}
{{- $name := include "chunkd.fullname" . }}
{{- $holderSecrets := ternary (.Values.retain | default dict) dict (and (not $isMirror) (not (empty $isHolder))) }}
{{- $hubToken := $holderSecrets.hubTokenSecret | default .Values.hub.tokenSecret }}
{{- $configuration := fromYaml (include "chunkd.configuration" .) }}
{{- /* The stores whose names only the cluster's DNS knows, if the agent does not use that. */}}
{{- $services := list }}
{{- if and $is.isDefault (not $isMirror) }}
{{- $endpoints := dig "s3" "endpoints" (get $configuration "s3.endpoints") $configuration | toString | lower }}
{{- range regexFindAll "://[a-z0-9][a-z0-9.-]*" $endpoints -1 }}
{{- if regexMatch "\\.svc(\\.|$)" . }}{{ $services = append $services (trimPrefix "://" .) }}{{ end }}
{{- end }}
{{- end }}
apiVersion: apps/v1
kind: DaemonSet
metadata:
  name: {{ $name }}{{ if $isControlPlane }}-control-plane{{ end }}{{ with $pool }}-{{ . }}{{ end }}
  namespace: {{ .Release.Namespace }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
  annotations:
    chunkd.dev/architectures: {{ include "chunkd.architectures" . | quote }}
spec:
  selector:
    matchLabels:
      {{- include "chunkd.selectorLabels" . | nindent 6 }}
      {{- if $isControlPlane }}{{ include "chunkd.controlPlaneLabel" . | nindent 6 }}{{ end }}
      {{- with $pool }}
      chunkd.dev/nodes: {{ . }}
      {{- end }}
  updateStrategy: {{- toYaml .Values.updateStrategy | nindent 4 }}
  template:
    metadata:
      labels:
        {{- include "chunkd.labels" . | nindent 8 }}
        {{- if $isControlPlane }}{{ include "chunkd.controlPlaneLabel" . | nindent 8 }}{{ end }}
        {{- with $pool }}
        chunkd.dev/nodes: {{ . }}
        {{- end }}
        {{- with $endpointLabel }}{{ nindent 8 . }}{{ end }}
        {{- with .Values.podLabels }}{{ toYaml . | nindent 8 }}{{ end }}
      annotations:
        kubectl.kubernetes.io/default-container: agent
        {{- if $isMirror }}
        chunkd.dev/mirror-only: "true"
        {{- end }}
        # Another configuration makes other pods; reads go on meanwhile.
        checksum/config: {{ include "chunkd.configuration" . | sha256sum }}
        {{- with .Values.podAnnotations }}{{ toYaml . | nindent 8 }}{{ end }}
    spec:
      serviceAccountName: {{ include "chunkd.serviceAccountName" . }}
      automountServiceAccountToken: false
      # The addresses of the seed, the issuer, the indexer and the controller.
      enableServiceLinks: true
      priorityClassName: {{ .Values.priorityClassName | quote }}
      terminationGracePeriodSeconds: {{ .Values.terminationGracePeriodSeconds | int64 }}
      {{- if $is.hostNetwork }}
      hostNetwork: true
      # The agent may have to serve the images of the cluster's DNS, so it uses the node's resolver as containerd does.
      # Beside the container `service-names`, which needs the cluster's DNS, it mounts the node's resolv.conf instead.
      dnsPolicy: {{ ternary "Default" "ClusterFirstWithHostNet" (and (or $isMirror $is.isDefault) (not $services)) }}
      {{- end }}
      {{- with .Values.imagePullSecrets }}
      imagePullSecrets: {{- toYaml . | nindent 8 }}
      {{- end }}
      {{- $placement | nindent 6 }}
      securityContext:
        seccompProfile: {type: RuntimeDefault}
        {{- if $isMirror }}
        supplementalGroups: [{{ .Values.agent.gid | int64 }}]
        {{- end }}
      {{- if or (not $isMirror) (eq $mode "generated") }}
      initContainers:
      {{- end }}
        {{- if not $isMirror }}
        - name: install
          command: [/usr/bin/chunkgate-host, install]
          {{- include "chunkd.host" . | nindent 10 }}
        {{- end }}
        {{- if eq $mode "generated" }}
        - name: certificate
          command: [/usr/bin/node-certificate]
          {{- include "chunkd.imageFields" . | nindent 10 }}
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            - {name: TRUST_DOMAIN, value: {{ include "chunkd.trustDomain" . | quote }}}
            - {name: DAYS, value: {{ .Values.certificates.generated.days | int64 | quote }}}
            {{- if $isHolder }}
            - {name: KIND, value: holder}
            {{- end }}
          securityContext: {{- include "chunkd.unprivileged" . | nindent 12 }}
          resources: {{- toYaml .Values.gate.resources | nindent 12 }}
          volumeMounts:
            - {name: authority, mountPath: /run/authority, readOnly: true}
            - {name: tls, mountPath: /etc/chunkd/tls}
        {{- end }}
      containers:
        {{- if $isMirror }}
        - {{ include "chunkd.relay" . | indent 10 | trim }}
        {{- if .Values.mirror.hostsDir }}
        - {{ include "chunkd.restore" . | indent 10 | trim }}
        {{- if without .Values.mirror.laterHostsDirs .Values.mirror.hostsDir }}
        - {{ include "chunkd.laterHosts" . | indent 10 | trim }}
        {{- end }}
        {{- end }}
        {{- else }}
        - name: gate
          command: [/usr/bin/chunkgate-host, supervise]
          {{- include "chunkd.host" . | nindent 10 }}
        {{- end }}
        - name: agent
          command: [/usr/bin/agent-start]
          {{- include "chunkd.imageFields" . | nindent 10 }}
          env:
            {{- include "chunkd.startEnv" . | nindent 12 }}
            - {name: GRACE_SECONDS, value: {{ .Values.terminationGracePeriodSeconds | int64 | quote }}}
            {{- if and $is.peers (not (dig "cluster" "advertise" "" .Values.chunkd)) }}
            - {name: ADVERTISE_PORT, value: {{ include "chunkd.peerPort" . | quote }}}
            {{- end }}
            {{- if and (ne $mode "none") (not (hasKey $configuration.cluster "seeds")) }}
            - {name: SEED_SERVICE, value: {{ $name }}-seed}
            {{- end }}
            {{- if eq $mode "issuer" }}
            - {name: ISSUER_SERVICE, value: {{ $name }}-issuer}
            {{- end }}
            {{- if and $is.indexer (not (dig "indexer" "address" "" .Values.chunkd)) }}
            - {name: INDEXER_SERVICE, value: {{ $name }}-indexer}
            {{- end }}
            {{- if and $is.peers (include "chunkd.startupTaints" .) }}
            - {name: CONTROLLER_SERVICE, value: {{ $name }}-controller}
            {{- end }}
            {{- if include "chunkd.startupTaints" . }}
            - {name: POD_UID, valueFrom: {fieldRef: {fieldPath: metadata.uid}}}
            {{- end }}
            {{- if $is.isDefault }}
            - {name: UNPACKED, value: {{ join "," $configuration.snapshotter.unpacked | quote }}}
            {{- end }}
            {{- if and $is.isDefault $is.peers }}
            - {name: CONTAINERD_IMAGES, value: /etc/chunkd/node/images}
            {{- end }}
            {{- if and $isMirror $hasBlobs $is.labelsFromNode }}
            - {name: CONTAINERD_IMAGES, value: /run/labels/images}
            {{- end }}
            {{- if $hasBlobs }}
            - {name: CONTAINERD_BLOBS, value: /run/containerd-blobs}
            - {name: CONTAINERD_INGEST, value: /run/containerd-ingest}
            {{- end }}
            {{- if $isMirror }}
            - {name: MIRROR_SOCKET, value: /run/chunkd-mirror/mirror.sock}
            {{- end }}
            {{- if and $retains .Values.retain.size }}
            - {name: CHUNKD_CLUSTER_RETAIN, value: {{ quote .Values.retain.size }}}
            {{- end }}
            {{- if eq .Values.zone.from "podLabel" }}
            - {name: CHUNKD_CLUSTER_ZONE, valueFrom: {fieldRef: {fieldPath: "metadata.labels['{{ .Values.zone.label }}']"}}}
            {{- end }}
            {{- if $hubToken }}
            - {name: HF_TOKEN_PATH, value: /etc/chunkd/hub/token}
            {{- end }}
            {{- if $holderSecrets.pullSecret }}
            - {name: CHUNKD_DOCKER_CONFIG, value: /etc/chunkd/holder/.dockerconfigjson}
            {{- end }}
            {{- if not $isMirror }}
            - {name: TAG_FALLBACK_FILE, value: /etc/chunkd/preheat/tag-fallback}
            {{- end }}
            {{- with include "chunkd.servicePortEnv" . }}{{ nindent 12 . }}{{ end }}
            {{- with .Values.agent.extraEnv }}{{ toYaml . | nindent 12 }}{{ end }}
          {{- with and (not $isMirror) .Values.s3.secret }}
          # A missing Secret must not keep the agent from serving reads.
          envFrom: [{secretRef: {name: {{ quote . }}, optional: true}}]
          {{- end }}
          securityContext: {{- include "chunkd.unprivileged" . | nindent 12 }}
          resources: {{- toYaml .Values.agent.resources | nindent 12 }}
          ports:
            - {name: peers, containerPort: {{ include "chunkd.peerPort" . }}}
            - {name: metrics, containerPort: {{ include "chunkd.metricsPort" . }}}
            {{- if .Values.hub.service }}
            - {name: hub, containerPort: {{ include "chunkd.hubPort" . }}}
            {{- end }}
            {{- if .Values.mirror.service }}
            - {name: mirror, containerPort: {{ include "chunkd.mirrorServicePort" . }}}
            {{- end }}
          startupProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 1
            failureThreshold: 120
          # It only checks that the process runs, and has a long timeout, since a restart helps no blocked reader.
          livenessProbe:
            httpGet: {path: /livez, port: metrics}
            periodSeconds: 20
            timeoutSeconds: 5
            failureThreshold: 6
          readinessProbe:
            httpGet: {path: /readyz, port: metrics}
            periodSeconds: 5
            timeoutSeconds: 5
          volumeMounts:
            - {name: config, mountPath: /etc/chunkd/config.yaml, subPath: config.yaml, readOnly: true}
            - {name: run, mountPath: {{ include "chunkd.runDir" . | quote }}}
            {{- if $isMirror }}
            - {name: mirror, mountPath: /run/chunkd-mirror}
            - {name: state, mountPath: {{ include "chunkd.stateDir" . | quote }}}
            {{- else }}
            - {name: state, mountPath: {{ printf "%s/agent" (include "chunkd.stateDir" .) | quote }}}
            {{- end }}
            - {name: node, mountPath: /etc/chunkd/node, readOnly: true}
            - {name: doctor, mountPath: /run/chunkd-doctor, readOnly: true}
            {{- if $hasBlobs }}
            - {name: blobs, mountPath: /run/containerd-blobs, readOnly: true{{ if $isMirror }}, subPath: io.containerd.content.v1.content/blobs/sha256{{ end }}}
            - {name: {{ ternary "blobs" "ingest" $isMirror }}, mountPath: /run/containerd-ingest, readOnly: true{{ if $isMirror }}, subPath: io.containerd.content.v1.content/ingest{{ end }}}
            {{- end }}
            {{- if eq $mode "issuer" }}
            {{- include "chunkd.issuerMounts" . | nindent 12 }}
            {{- else if ne $mode "none" }}
            - {name: tls, mountPath: /etc/chunkd/tls, readOnly: true}
            {{- end }}
            {{- if $is.trustBundle }}
            - {name: trust, mountPath: /etc/chunkd/trust, readOnly: true}
            {{- end }}
            {{- if $fromNode }}
            - {name: zone, mountPath: /run/zone, readOnly: true}
            {{- end }}
            - {name: preheat, mountPath: /etc/chunkd/preheat, readOnly: true}
            - {name: labels, mountPath: /run/labels, readOnly: true}
            {{- if $hubToken }}
            - {name: hub-token, mountPath: /etc/chunkd/hub, readOnly: true}
            {{- end }}
            {{- if $holderSecrets.pullSecret }}
            - {name: holder-secret, mountPath: /etc/chunkd/holder, readOnly: true}
            {{- end }}
            {{- if $services }}
            - {name: resolver, mountPath: /etc/resolv.conf, readOnly: true}
            - {name: services, mountPath: /run/chunkd-services, readOnly: true}
            {{- end }}
            {{- with .Values.agent.extraVolumeMounts }}{{ toYaml . | nindent 12 }}{{ end }}
        {{- if $services }}
        - name: service-names
          command: [/usr/bin/chunkd, pod, service-names]
          {{- include "chunkd.imageFields" . | nindent 10 }}
          env:
            - {name: NAMES, value: {{ uniq $services | join " " | quote }}}
          securityContext: {{- include "chunkd.unprivileged" . | nindent 12 }}
          resources: {{- toYaml .Values.gate.resources | nindent 12 }}
          volumeMounts:
            - {name: services, mountPath: /run/chunkd-services}
        {{- end }}
        {{- if $is.labelsFromNode }}
        - name: labels
          command: [/usr/bin/node-labels]
          {{- include "chunkd.imageFields" . | nindent 10 }}
          env:
            - {name: NODE, valueFrom: {fieldRef: {fieldPath: spec.nodeName}}}
            {{- if and $isMirror $hasBlobs }}
            - {name: CONTAINERD_IMAGES, value: /run/labels/images}
            {{- end }}
            {{- if $fromNode }}
            - {name: LABEL, value: {{ .Values.zone.label | quote }}}
            {{- end }}
            {{- with $otherHolders }}
            - {name: HOLDER_LABEL, value: {{ quote .key }}}
            - {name: HOLDER_VALUES, value: {{ join "," .values | quote }}}
            {{- end }}
          securityContext: {{- include "chunkd.unprivileged" . | nindent 12 }}
          resources: {{- toYaml .Values.gate.resources | nindent 12 }}
          volumeMounts:
            {{- if $fromNode }}
            - {name: zone, mountPath: /run/zone}
            {{- end }}
            - {name: preheat, mountPath: /etc/chunkd/preheat, readOnly: true}
            - {name: labels, mountPath: /run/labels}
            - {name: api, mountPath: /var/run/secrets/kubernetes.io/serviceaccount, readOnly: true}
            {{- if $services }}
            - {name: resolver, mountPath: /etc/resolv.conf, readOnly: true}
            {{- end }}
        {{- end }}
        {{- if eq $mode "spire" }}
        # Not an init container: the agent must serve reads even if this one cannot start.
        - name: spiffe-helper
          image: {{ required "certificates.spire.helperImage is needed with certificates.mode spire" .Values.certificates.spire.helperImage | quote }}
          args: [-config, /etc/spiffe-helper/helper.conf]
          securityContext: {{- include "chunkd.unprivileged" . | nindent 12 }}
          resources: {{- toYaml .Values.certificates.spire.resources | nindent 12 }}
          volumeMounts:
            - {name: spiffe-helper, mountPath: /etc/spiffe-helper, readOnly: true}
            - {name: workload-api, mountPath: /run/spire, readOnly: true}
            - {name: tls, mountPath: /etc/chunkd/tls}
        {{- end }}
      volumes:
        {{- if eq $pool "mirror" }}
        - {name: config, configMap: {name: {{ $name }}, items: [{key: mirror.yaml, path: config.yaml}]}}
        - {name: preheat, configMap: {name: {{ $name }}, items: [{key: no-images.yaml, path: images.yaml}]}}
        {{- else }}
        - {name: config, configMap: {name: {{ include "chunkd.fullname" . }}}}
        - {name: preheat, configMap: {name: {{ $name }}-preheat}}
        {{- end }}
        - {name: labels, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        {{- if $isMirror }}
        {{- include "chunkd.mirrorVolumes" . | nindent 8 }}
        {{- else }}
        - {name: host, hostPath: {path: /}}
        - {name: run, hostPath: {path: {{ include "chunkd.runDir" . | quote }}, type: DirectoryOrCreate}}
        # The gate creates it. The kubelet could not, behind a link to a disk that was erased.
        - {name: state, hostPath: {path: {{ printf "%s/agent" (include "chunkd.stateDir" .) | quote }}, type: ""}}
        # The container `install` creates it, unless the node is not supported.
        - {name: node, hostPath: {path: {{ printf "%s/node" .Values.gate.hostDir | quote }}}}
        {{- if and $is.isDefault $is.peers }}
        # Links to containerd's blobs and unfinished downloads, wherever the platform keeps them.
        - {name: blobs, hostPath: {path: {{ printf "%s/node/blobs" .Values.gate.hostDir | quote }}}}
        - {name: ingest, hostPath: {path: {{ printf "%s/node/ingest" .Values.gate.hostDir | quote }}}}
        {{- end }}
        - {name: host-tmp, emptyDir: {medium: Memory, sizeLimit: 16Mi}}
        {{- end }}
        {{- if $services }}
        - {name: resolver, hostPath: {path: /etc/resolv.conf, type: File}}
        - {name: services, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        {{- end }}
        - {name: doctor, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        {{- if $fromNode }}
        - {name: zone, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        {{- end }}
        {{- if $is.labelsFromNode }}
        - name: api
          projected:
            sources:
              - serviceAccountToken: {path: token, expirationSeconds: 600}
              - configMap: {name: kube-root-ca.crt, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
        {{- if eq $mode "generated" }}
        - {name: authority, secret: {secretName: {{ include "chunkd.fullname" . }}-ca, defaultMode: 0444}}
        {{- end }}
        {{- if and $is.indexer (eq $mode "generated") }}
        - name: trust
          secret: {secretName: {{ include "chunkd.fullname" . }}-ca, items: [{key: ca.crt, path: ca.crt}]}
        {{- end }}
        {{- if $is.trustBundle }}
        {{- include "chunkd.trustBundleVolume" . | nindent 8 }}
        {{- end }}
        {{- if eq $mode "certManager" }}
        - name: tls
          csi: {{- include "chunkd.certManagerVolume" (dict "root" . "kind" "node" "isHolder" $isHolder) | nindent 12 }}
        {{- else if eq $mode "issuer" }}
        {{- include "chunkd.issuerVolumes" . | nindent 8 }}
        {{- else if ne $mode "none" }}
        - {name: tls, emptyDir: {medium: Memory, sizeLimit: 1Mi}}
        {{- end }}
        {{- if eq $mode "spire" }}
        - {name: workload-api, csi: {driver: csi.spiffe.io, readOnly: true}}
        - {name: spiffe-helper, configMap: {name: {{ include "chunkd.fullname" . }}-spiffe-helper}}
        {{- end }}
        {{- with $hubToken }}
        # A missing Secret must not keep the agent from serving reads.
        - {name: hub-token, secret: {secretName: {{ . | quote }}, optional: true}}
        {{- end }}
        {{- with $holderSecrets.pullSecret }}
        - {name: holder-secret, secret: {secretName: {{ . | quote }}, optional: true}}
        {{- end }}
        {{- with .Values.agent.extraVolumes }}{{ toYaml . | nindent 8 }}{{ end }}
{{- end }}
{{- end }}
{{- include "chunkd.agents" (dict "root" . "isControlPlane" false) }}
