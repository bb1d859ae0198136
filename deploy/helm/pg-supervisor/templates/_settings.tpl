{{/* The settings of the service, and the grace period that goes with them. */}}

{{- define "pg-supervisor.grace" -}}
{{- $drain := float64 .Values.settings.SUPERVISOR_DRAIN_TIMEOUT_S -}}
{{- $grace := .Values.terminationGracePeriodSeconds | default (addf $drain 20 | ceil) | int -}}
{{- /* The sum of supervisor/core/runtime/stop_budget.py. */ -}}
{{- $needed := addf $drain 18.5 | ceil | int -}}
{{- if lt $grace $needed -}}
{{- fail (printf "terminationGracePeriodSeconds is %d, but a stop with a drain of %g s may take %d s. Raise it to %d, or leave it out" $grace $drain $needed $needed) -}}
{{- end -}}
{{- $grace -}}
{{- end }}

{{/* All settings as a map of strings. toJson writes 1000000 where toString would write 1e+06. */}}
{{- define "pg-supervisor.settings" -}}
{{- $all := dict "SUPERVISOR_TERMINATION_GRACE_S" (include "pg-supervisor.grace" .) -}}
{{- range $name, $value := .Values.settings -}}
{{- if not (kindIs "invalid" $value) -}}
{{- $_ := set $all $name (ternary $value (toJson $value) (kindIs "string" $value)) -}}
{{- end -}}
{{- end -}}
{{- toYaml $all -}}
{{- end }}
