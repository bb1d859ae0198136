{{- range $of := .Values.databases | default (list "") }}
{{- range $component, $suffix := dict "supervisor" "" "relay" "relay" }}
{{- if and $.Values.podDisruptionBudget.enabled (or (eq $component "supervisor") $.Values.relay.enabled) }}
{{- $it := dict "root" $ "of" $of "component" $component "suffix" $suffix "late" true }}
---
# maxUnavailable, not minAvailable: a node can be drained even if there is only one replica.
apiVersion: policy/v1
kind: PodDisruptionBudget
{{ include "pg-supervisor.metadata" $it }}
spec:
  maxUnavailable: {{ $.Values.podDisruptionBudget.maxUnavailable }}
  # A pod that is not ready does no work, so it may go.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "pg-supervisor.selector" $it | nindent 6 }}
{{- end }}
{{- end }}
{{- end }}
