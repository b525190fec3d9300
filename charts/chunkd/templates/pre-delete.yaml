{{- /* docs/install/gitops.md applies this file by name to remove a rendered installation. */}}
{{- if include "chunkd.hasHooks" . }}
{{- include "chunkd.hookJob" (dict "root" . "action" "leave" "events" "pre-delete") }}
{{- end }}
