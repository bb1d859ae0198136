{{- /* A "query" of PromQL, with each of our metrics narrowed to the database that it is "of", if there is one. */}}
{{- define "pg-supervisor.query" }}
{{- $query := .query }}
{{- with .of }}
{{- $metric := `((?:^|[^"'\w:])supervisor_\w+)` }}
{{- $query = regexReplaceAll (print $metric `\s*\{`) $query (printf `${1}{database=%q,` .) }}
{{- $query = regexReplaceAll (print $metric `([^\w{]|$)`) $query (printf `${1}{database=%q}${2}` .) }}
{{- if eq $query $.query }}
{{- fail "autoscaling.prometheus.query has no metric supervisor_...: all databases would be scaled by the same figure" }}
{{- end }}
{{- end }}
{{- $query }}
{{- end }}

{{- range $of := .Values.databases | default (list "") }}
{{- $name := include "pg-supervisor.objectName" (dict "root" $ "of" $of) }}
{{- $metadata := include "pg-supervisor.metadata" (dict "root" $ "of" $of "late" true) }}
{{- $login := dict "root" $ "of" $of "suffix" "database" }}
{{- with $.Values.autoscaling }}

{{- if eq .scaler "hpa" }}
---
apiVersion: autoscaling/v2
kind: HorizontalPodAutoscaler
{{ $metadata }}
spec:
  scaleTargetRef:
    apiVersion: apps/v1
    kind: Deployment
    name: {{ $name }}
  minReplicas: {{ .minReplicas }}
  maxReplicas: {{ .maxReplicas }}
  metrics:
    - type: External
      external:
        metric:
          name: supervisor_queue_oldest_due_seconds
          {{- with $of }}
          selector:
            matchLabels:
              database: {{ quote . }}
          {{- end }}
        target:
          type: Value
          # Seconds that due jobs may wait.
          value: {{ quote .targetAgeSeconds }}
  behavior:
    {{- toYaml .behavior | nindent 4 }}

{{- else if hasPrefix "keda-" .scaler }}
---
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
{{ $metadata }}
spec:
  scaleTargetRef:
    name: {{ $name }}
  minReplicaCount: {{ .minReplicas }}
  maxReplicaCount: {{ .maxReplicas }}
  pollingInterval: 15
  cooldownPeriod: 300
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        {{- toYaml .behavior | nindent 8 }}
  # Without an answer, keep the current pods, and at least so many.
  fallback:
    failureThreshold: 4
    replicas: {{ .fallbackReplicas }}
    behavior: currentReplicasIfHigher
  triggers:
  {{- if eq .scaler "keda-prometheus" }}
    - type: prometheus
      metricType: Value
      metadata:
        serverAddress: {{ quote .prometheus.address }}
        query: {{ include "pg-supervisor.query" (dict "query" .prometheus.query "of" $of) | quote }}
        # Seconds that due jobs may wait.
        threshold: {{ quote .targetAgeSeconds }}
        activationThreshold: "1"
  {{- else }}
    {{- $schema := $.Values.settings.SUPERVISOR_SCHEMA | default "supervisor" | replace `"` `""` }}
    - type: postgresql
      metricType: Value
      authenticationRef:
        name: {{ include "pg-supervisor.objectName" $login }}
      metadata:
        # Seconds that the oldest due job of any lane has waited. One index entry per lane, however long the queue.
        # A queue that is paused or at its limit does not count: more pods would not start its jobs.
        query: |-
          select coalesce(max(extract(epoch from clock_timestamp() - due.run_at)), 0)::float8
          from "{{ $schema }}".lane l
          cross join lateral (
            select j.run_at from "{{ $schema }}".job j
            where j.queue = l.queue and j.priority = l.priority and j.lease is null and j.run_at <= now()
              and (j.run_at, j.id + 0) >= (l.mark_at, l.mark_id)
            order by j.run_at, j.id + 0 limit 1
          ) due
          where not exists (
            select from "{{ $schema }}".queue q where q.name = l.queue and "{{ $schema }}".free_places(q.name) = 0
          )
        targetQueryValue: {{ quote .targetAgeSeconds }}
        activationTargetQueryValue: "1"
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
{{ include "pg-supervisor.metadata" $login }}
spec:
  secretTargetRef:
    - parameter: connection
      {{- $address := ternary .database $.Values.database (not (empty (.database).secret)) }}
      name: {{ toYaml $address.secret }}
      key: {{ $of | default $address.key | toYaml }}
  {{- end }}
{{- end }}

{{- end }}
{{- end }}
