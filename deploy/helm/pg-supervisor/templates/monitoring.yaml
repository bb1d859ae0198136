{{- $monitoring := .Values.monitoring }}
{{- /* Relays are scraped under their own name, because their page has no figures of workers. */}}
{{- range $component, $suffix := dict "supervisor" "" "relay" "relay" }}
{{- $it := dict "root" $ "component" $component "suffix" $suffix }}
{{- if or (eq $component "supervisor") (eq $monitoring.monitor "ServiceMonitor") }}
---
# For scraping each pod. Work comes through the database, so nothing is balanced here.
apiVersion: v1
kind: Service
{{ include "pg-supervisor.metadata" $it }}
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    {{- include "pg-supervisor.selector" $it | nindent 4 }}
  ports:
    - name: health
      port: 9090
      targetPort: health
{{- end }}
{{- if ne $monitoring.monitor "none" }}
---
apiVersion: monitoring.coreos.com/v1
kind: {{ $monitoring.monitor }}
{{ include "pg-supervisor.metadata" (set $it "labels" $monitoring.labels) }}
spec:
  selector:
    matchLabels:
      {{- include "pg-supervisor.selector" $it | nindent 6 }}
  {{ ternary "podMetricsEndpoints" "endpoints" (eq $monitoring.monitor "PodMonitor") }}:
    - port: health
      path: /metrics
      interval: {{ $monitoring.interval }}
{{- end }}
{{- end }}

{{- with $monitoring.rules }}
---
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
{{ include "pg-supervisor.metadata" (dict "root" $ "labels" $monitoring.labels) }}
spec:
  groups:
    {{- (fromYaml .).groups | required "monitoring.rules has no groups: give the text of a rule file, with --set-file" | toYaml | nindent 4 }}
{{- end }}
