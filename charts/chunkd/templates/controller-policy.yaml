{{- if include "chunkd.hasPolicy" . }}
{{- $name := printf "%s-controller" (include "chunkd.fullname" .) }}
{{- $global := printf "%s-%s" $name .Release.Namespace }}
# RBAC cannot limit a patch to some fields. An error of the policy admits the request, so that it keeps no node tainted.
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicy
metadata:
  name: {{ $global }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  failurePolicy: Ignore
  matchConstraints:
    resourceRules:
      {{- /* The API server fills in a missing scope, so kubectl would report a change at every apply. */}}
      - {apiGroups: [""], apiVersions: [v1], resources: [nodes], operations: [UPDATE], scope: Cluster}
  matchConditions:
    - name: controller
      expression: request.userInfo.username == "system:serviceaccount:{{ .Release.Namespace }}:{{ $name }}"
  variables:
    - {name: keys, expression: {{ include "chunkd.startupTaints" . | splitList " " | toJson | quote }}}
    - {name: before, expression: "oldObject.spec.?taints.orValue([])"}
    - {name: after, expression: "object.spec.?taints.orValue([])"}
    - {name: oldAnnotations, expression: "oldObject.metadata.?annotations.orValue({})"}
    - {name: annotations, expression: "object.metadata.?annotations.orValue({})"}
    - {name: oldManagers, expression: "dyn(oldObject.metadata).?managedFields.orValue([])"}
    - {name: managers, expression: "dyn(object.metadata).?managedFields.orValue([])"}
  validations:
    # The sizes come first, so that a long list cannot exceed the cost limit.
    - expression: >-
        size(variables.after) <= size(variables.before) &&
        variables.after.all(taint, taint in variables.before) &&
        variables.before.all(taint, taint.key in variables.keys || taint in variables.after)
      message: chunkd's controller may only remove its startup taints
    # A mutating webhook may record every change in an annotation. Denying that would keep each new node tainted.
    # The API server updates managedFields before it calls webhooks, so only their annotations have no manager.
    - expression: >-
        variables.annotations == variables.oldAnnotations ||
        size(variables.after) < size(variables.before) &&
        size(variables.managers) > 0 && size(variables.managers) <= size(variables.oldManagers) + 1 &&
        variables.managers != variables.oldManagers &&
        variables.oldAnnotations.all(key, key in variables.annotations) &&
        variables.annotations.all(key,
        key in variables.oldAnnotations && variables.annotations[key] == variables.oldAnnotations[key] ||
        !variables.managers.exists(entry,
        has(entry.fieldsV1) && 'f:metadata' in entry.fieldsV1 && 'f:annotations' in entry.fieldsV1['f:metadata'] &&
        ('f:' + key) in entry.fieldsV1['f:metadata']['f:annotations']))
      message: chunkd's controller may not change metadata.annotations
    {{- range list "metadata.?labels" "metadata.?finalizers" "metadata.?ownerReferences" "metadata.?generateName"
        "spec.?unschedulable" "spec.?podCIDRs" "spec.?providerID" }}
    - expression: object.{{ . }} == oldObject.{{ . }}
      message: chunkd's controller may not change {{ replace "?" "" . }}
    {{- end }}
---
apiVersion: admissionregistration.k8s.io/v1
kind: ValidatingAdmissionPolicyBinding
metadata:
  name: {{ $global }}
  labels: {{- include "chunkd.labels" . | nindent 4 }}
spec:
  policyName: {{ $global }}
  validationActions: [Deny]
{{- end }}
