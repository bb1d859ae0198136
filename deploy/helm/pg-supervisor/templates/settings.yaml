{{- define "pg-supervisor.configMap" }}
---
apiVersion: v1
kind: ConfigMap
{{ include "pg-supervisor.metadata" . }}
data:
  {{- include "pg-supervisor.settings" .root | nindent 2 }}
{{- end }}

{{- include "pg-supervisor.configMap" (dict "root" . "suffix" "settings") }}
