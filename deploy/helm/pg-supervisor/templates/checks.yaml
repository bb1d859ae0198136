{{- /* Refuses values that the schema allows but that cannot work. Renders nothing. */ -}}

{{- $name := include "pg-supervisor.name" . }}
{{- if not (regexMatch "^[a-z]([-a-z0-9]{0,51}[a-z0-9])?$" $name) }}
{{- fail (printf "%q cannot name the Services: use at most 53 lower-case letters, digits and hyphens, with a letter first. Set fullnameOverride" $name) }}
{{- end }}

{{- $secret := "settings are stored in a ConfigMap. Put it into a Secret and name that in " }}
{{- $refused := dict
  "SUPERVISOR_DATABASE_URL" (print $secret "database.secret")
  "SUPERVISOR_DATABASES" (print $secret "database.secret")
  "SUPERVISOR_LISTEN_DATABASES" (print $secret "envFrom")
  "SUPERVISOR_OUTBOX_URL" (print $secret "relay.broker.secret")
  "SUPERVISOR_DASHBOARD_TOKEN" (print $secret "dashboard.token.secret")
  "SUPERVISOR_DASHBOARD_PASSWORD" (print $secret "envFrom")
  "SUPERVISOR_LISTEN_DATABASE_URL" (print $secret "envFrom")
  "SUPERVISOR_CONSUME_URL" (print $secret "envFrom")
  "SUPERVISOR_PAYLOAD_KEYS" (print $secret "envFrom")
  "SUPERVISOR_DATABASE_URL_FILE" "the chart mounts database.secret"
  "SUPERVISOR_DATABASES_FILE" "the chart mounts database.secret if databases has names"
  "SUPERVISOR_DASHBOARD_TOKEN_FILE" "the chart mounts dashboard.token.secret"
  "SUPERVISOR_DASHBOARD_HOST" "the dashboard has its own pods. Set dashboard.enabled"
  "SUPERVISOR_DASHBOARD_PORT" "the dashboard has its own pods. Set dashboard.enabled"
  "SUPERVISOR_HEALTH_HOST" "probes and monitors ask port 9090 of the pod's address"
  "SUPERVISOR_HEALTH_PORT" "probes and monitors ask port 9090 of the pod's address"
  "SUPERVISOR_NAME" "each service has the name of its pod"
  "SUPERVISOR_TERMINATION_GRACE_S" "the chart takes it from terminationGracePeriodSeconds"
}}
{{- range $setting, $why := $refused }}
{{- if hasKey $.Values.settings $setting }}
{{- fail (printf "remove settings.%s: %s" $setting $why) }}
{{- end }}
{{- end }}

{{- $taken := dict }}
{{- $keda := hasPrefix "keda-" .Values.autoscaling.scaler }}
{{- range .Values.databases }}
{{- $slug := include "pg-supervisor.slug" . | required (printf "databases: %q has no letter or digit" .) }}
{{- if hasKey $taken $slug }}
{{- fail (printf "databases: %q and %q would give their objects the same names" (get $taken $slug) .) }}
{{- end }}
{{- $_ := set $taken $slug . }}
{{- $object := include "pg-supervisor.objectName" (dict "root" $ "of" .) }}
{{- /* KEDA puts keda-hpa- before the name, and takes 63 characters. */}}
{{- if and $keda (gt (len $object) 54) }}
{{- fail (printf "%q is too long for KEDA, which takes 54 characters. Set a shorter fullnameOverride" $object) }}
{{- end }}
{{- end }}
{{- if .Values.databases }}
{{- if .Values.settings.SUPERVISOR_DATABASE_NAME }}
{{- fail "remove settings.SUPERVISOR_DATABASE_NAME: with databases, the chart gives each pod its own" }}
{{- end }}
{{- if .Values.settings.SUPERVISOR_CONSUME }}
{{- fail "remove settings.SUPERVISOR_CONSUME: with databases, an event would become a job in any of them. Run `supervisor consume --database NAME`" }}
{{- end }}
{{- if and (eq .Values.autoscaling.scaler "keda-postgres") (not (.Values.autoscaling.database).secret) }}
{{- fail "KEDA cannot read a list of addresses: set autoscaling.database.secret to a Secret with a key for each of databases" }}
{{- end }}
{{- end }}

{{- if not .Values.database.secret }}
{{- if or .Values.databases (not .Values.command) }}
{{- fail "set database.secret. It may be empty only if command runs a Django project's manage.py, without databases" }}
{{- end }}
{{- if and (eq .Values.autoscaling.scaler "keda-postgres") (not (.Values.autoscaling.database).secret) }}
{{- fail "KEDA cannot read Django's settings: set autoscaling.database.secret" }}
{{- end }}
{{- end }}
{{- if and .Values.databases .Values.migration.command }}
{{- fail "remove migration.command: with databases, the chart adds flags that only `supervisor migrate` accepts" }}
{{- end }}

{{- range .Values.env }}
{{- if has .name (list "SUPERVISOR_DRAIN_TIMEOUT_S" "SUPERVISOR_SCHEMA") }}
{{- fail (printf "move %s from env to settings: other objects of the chart depend on it" .name) }}
{{- end }}
{{- end }}

{{- range list "name" "instance" "component" "part-of" }}
{{- if hasKey $.Values.podLabels (print "app.kubernetes.io/" .) }}
{{- fail (printf "remove app.kubernetes.io/%s from podLabels: the chart sets it" .) }}
{{- end }}
{{- end }}

{{- if and (.Values.check).enabled (not .Values.migration.enabled) }}
{{- fail "check.enabled needs migration.enabled: the check runs in the pod of the migration" }}
{{- end }}

{{- with .Values.autoscaling }}
{{- if gt (int .minReplicas) (int .maxReplicas) }}
{{- fail (printf "autoscaling.minReplicas (%v) is above autoscaling.maxReplicas (%v)" .minReplicas .maxReplicas) }}
{{- end }}
{{- end }}
