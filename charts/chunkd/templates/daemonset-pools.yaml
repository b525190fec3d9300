{{- range $pool, $_ := fromYaml (include "chunkd.pools" .) }}
---
{{- include "chunkd.agents" (dict "root" $ "isControlPlane" false "pool" $pool) }}
{{- end }}
