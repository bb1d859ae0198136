{{- define "pg-supervisor.serviceAccount" }}
{{- $account := .root.Values.serviceAccount }}
{{- if not $account.existing }}
{{- $annotations := merge (dict) (.annotations | default dict) $account.annotations }}
---
# The service asks the API server for nothing.
apiVersion: v1
kind: ServiceAccount
{{ include "pg-supervisor.metadata" (set (omit . "annotations") "annotations" $annotations) }}
automountServiceAccountToken: false
{{- end }}
{{- end }}

{{- include "pg-supervisor.serviceAccount" (dict "root" .) }}
