{{- $pools := fromYaml (include "chunkd.pools" .) }}
{{- if and $pools (include "chunkd.holders" .) .Values.controller.admissionPolicy (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
{{- $name := printf "%s-holders-%s" (include "chunkd.fullname" .) .Release.Namespace }}
# A kubelet may set most labels of its Node, and holders learn the names of private images.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  failurePolicy: Fail
  matchConstraints:
    resourceRules:
      # An update of the status can change labels too.
      - {apiGroups: [""], apiVersions: [v1], resources: [nodes, nodes/status], operations: [UPDATE], scope: Cluster}
  matchConditions:
    - name: kubelet
      expression: request.userInfo.username.startsWith('system:node:')
  variables:
    - {name: before, expression: {{ include "chunkd.isHolderNode" (dict "pools" $pools "node" "oldObject") | quote }}}
    - {name: after, expression: {{ include "chunkd.isHolderNode" (dict "pools" $pools "node" "object") | quote }}}
  validations:
    - expression: variables.before || !variables.after
      message: a node may not make itself one of chunkd's holders
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $name }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  policyName: {{ $name }}
  validationActions: [Deny]
{{- end }}
