{{- range $of := .Values.databases | default (list "") }}
{{- $relay := $.Values.relay }}
{{- $it := dict "root" $ "of" $of "component" "relay" "suffix" "relay" "own" $relay "late" true
  "settings" (print (include "pg-supervisor.name" $) "-settings")
  "spread" (list "kubernetes.io/hostname")
  "secret" (dict "volume" "broker" "folder" "broker" "name" $relay.broker.secret)
}}
---
# The relay sends the events of the outbox to a broker (docs/outbox.md). It has no replicas until you turn it on.
#
# Relays have their own pods: they scale with events, and an outage of the broker leaves the other pods ready.
# A stopping relay sends what is on its way, for SUPERVISOR_DRAIN_TIMEOUT_S at most, and gives its parts to the others.
apiVersion: apps/v1
kind: Deployment
{{ include "pg-supervisor.metadata" $it }}
spec:
  replicas: {{ ternary $relay.replicas 0 $relay.enabled }}
  revisionHistoryLimit: 5
  selector:
    matchLabels:
      {{- include "pg-supervisor.selector" $it | nindent 6 }}
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 0
      maxSurge: 1
  template:
    {{- include "pg-supervisor.podMetadata" $it | nindent 4 }}
    spec:
      {{- include "pg-supervisor.pod" $it | nindent 6 }}
      terminationGracePeriodSeconds: {{ include "pg-supervisor.grace" $ }}
      containers:
        - name: relay
          {{- include "pg-supervisor.container" $it | nindent 10 }}
            - name: SUPERVISOR_OUTBOX_URL_FILE
              value: /run/secrets/broker/{{ $relay.broker.key }}
            - name: SUPERVISOR_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          {{- include "pg-supervisor.probes" $ | nindent 10 }}
      {{- include "pg-supervisor.volumes" $it | nindent 6 }}
{{- end }}
