{{- /* A rollback applies stored manifests, so no template can adapt maxUnavailable to the nodes that are sick by then. */}}
{{- if include "chunkd.hasHooks" . }}
{{- include "chunkd.hookJob" (dict "root" . "action" "unblock" "events" "post-upgrade,post-rollback") }}
{{- end }}
