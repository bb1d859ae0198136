{{- range $of := .Values.databases | default (list "") }}
{{- $it := dict "root" $ "of" $of "component" "supervisor" "own" $.Values "late" true
  "settings" (print (include "pg-supervisor.name" $) "-settings")
  "spread" (list "kubernetes.io/hostname" "topology.kubernetes.io/zone")
}}
---
# The pods that run jobs.
#
# preStop starts the drain and waits for it: running jobs finish, and the others are given back. SIGTERM then finds
# nothing left to do. Both lie within terminationGracePeriodSeconds, which equals SUPERVISOR_TERMINATION_GRACE_S.
apiVersion: apps/v1
kind: Deployment
{{ include "pg-supervisor.metadata" $it }}
spec:
  {{- if eq $.Values.autoscaling.scaler "none" }}
  replicas: {{ $.Values.replicas }}
  {{- end }}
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
        - name: supervisor
          {{- include "pg-supervisor.container" $it | nindent 10 }}
            - name: SUPERVISOR_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
          {{- include "pg-supervisor.probes" $ | nindent 10 }}
          lifecycle:
            preStop:
              exec:
                command: {{ include "pg-supervisor.ownHook" $ | default "[supervisor, drain, --wait]" }}
      {{- include "pg-supervisor.volumes" $it | nindent 6 }}
{{- end }}
