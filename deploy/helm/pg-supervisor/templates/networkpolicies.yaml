{{- define "pg-supervisor.networkPolicy" }}
{{- $policy := .root.Values.networkPolicy }}
{{- if $policy.enabled }}
---
# In: Prometheus; policies do not apply to the kubelet's probes. Out: DNS, PostgreSQL, and HTTPS for handlers.
# Narrow the last two to your addresses.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "pg-supervisor.metadata" . }}
spec:
  podSelector:
    matchLabels:
      {{- include "pg-supervisor.selector" . | nindent 6 }}
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ toYaml $policy.monitoringNamespace }}
      ports:
        - {protocol: TCP, port: 9090}
  egress:
    {{- toYaml $policy.egress | nindent 4 }}
{{- end }}
{{- end }}

{{- include "pg-supervisor.networkPolicy" (dict "root" .) }}

{{- $policy := .Values.networkPolicy }}
{{- /* A rule without ports would open all of them. */}}
{{- if and $policy.enabled $policy.brokerPorts (or .Values.relay.enabled .Values.settings.SUPERVISOR_CONSUME) }}
{{- $it := dict "root" . "suffix" "broker" }}
---
# Out to the broker, for relays and consumers: NATS, RabbitMQ with and without TLS, Kafka. Keep the port of yours.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "pg-supervisor.metadata" $it }}
spec:
  podSelector:
    matchLabels:
      {{- include "pg-supervisor.selector" $it | nindent 6 }}
  policyTypes: [Egress]
  egress:
    - ports:
        {{- range $policy.brokerPorts }}
        - {protocol: TCP, port: {{ . }}}
        {{- end }}
{{- end }}

{{- if and $policy.enabled .Values.dashboard.enabled }}
{{- $it := dict "root" . "component" "dashboard" "suffix" "dashboard" }}
---
# In from your ingress controller. Policies do not apply to `kubectl port-forward`.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
{{ include "pg-supervisor.metadata" $it }}
spec:
  podSelector:
    matchLabels:
      {{- include "pg-supervisor.selector" $it | nindent 6 }}
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: {{ toYaml $policy.ingressNamespace }}
      ports:
        - {protocol: TCP, port: 9180}
{{- end }}
