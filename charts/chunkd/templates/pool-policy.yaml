{{- include "chunkd.checkMove" . }}
{{- $pool := (fromYaml (include "chunkd.pools" .)).mirror }}
{{- if and $pool .Values.controller.admissionPolicy (semverCompare ">=1.30.0-0" .Capabilities.KubeVersion.Version) }}
{{- $name := printf "%s-pool-%s" (include "chunkd.fullname" .) .Release.Namespace }}
# A new label would take the agent from the node's lazy pods at once, without the upgrade's hook.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $name }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      - {apiGroups: [""], apiVersions: [v1], resources: [nodes], operations: [UPDATE], scope: Cluster}
  matchConditions:
    # These label new nodes after their registration, which must not fail.
    - name: no-provisioner
      expression: "!request.userInfo.username.matches('^system:(node:|serviceaccount:)|^eks:|controller-manager$')"
  variables:
    - {name: pool, expression: {{ toJson $pool.values | quote }}}
    - {name: before, expression: "oldObject.metadata.?labels[?'{{ $pool.key }}'].orValue('')"}
    - {name: after, expression: "object.metadata.?labels[?'{{ $pool.key }}'].orValue('')"}
  validations:
    - expression: >-
        variables.before in variables.pool || !(variables.after in variables.pool) ||
        oldObject.spec.?unschedulable.orValue(false)
      message: >-
        this label makes the node mirror-only, which would stall its lazy pods. Use a new value, and then add that to
        chunkd's mirror.nodes.values with helm upgrade; or drain the node first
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
