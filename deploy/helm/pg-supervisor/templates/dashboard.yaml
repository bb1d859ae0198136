{{- $dashboard := .Values.dashboard -}}
{{- if $dashboard.enabled -}}
{{- $it := dict "root" . "component" "dashboard" "suffix" "dashboard" "own" $dashboard "late" true
  "secret" (dict "volume" "token" "folder" "dashboard" "name" $dashboard.token.secret)
-}}
{{- /* It does not read the ConfigMap: that of a kustomize overlay may name files which only the other pods mount. */ -}}
{{- $settings := omit (include "pg-supervisor.settings" . | fromYaml)
  "SUPERVISOR_PROCESSES" "SUPERVISOR_CONCURRENCY" "SUPERVISOR_DRAIN_TIMEOUT_S" "SUPERVISOR_TERMINATION_GRACE_S"
-}}
{{- range .Values.env }}{{ $_ := unset $settings .name }}{{ end -}}
apiVersion: apps/v1
kind: Deployment
{{ include "pg-supervisor.metadata" $it }}
spec:
  replicas: {{ $dashboard.replicas }}
  revisionHistoryLimit: 5
  selector:
    matchLabels:
      {{- include "pg-supervisor.selector" $it | nindent 6 }}
  template:
    {{- include "pg-supervisor.podMetadata" $it | nindent 4 }}
    spec:
      {{- include "pg-supervisor.pod" $it | nindent 6 }}
      terminationGracePeriodSeconds: 10
      containers:
        - name: dashboard
          {{- include "pg-supervisor.container" $it | nindent 10 }}
            - name: SUPERVISOR_DASHBOARD_TOKEN_FILE
              value: /run/secrets/dashboard/{{ $dashboard.token.key }}
            - name: SUPERVISOR_DASHBOARD_HOST
              value: 0.0.0.0
            - name: SUPERVISOR_DASHBOARD_PORT
              value: "9180"
            {{- /* Kubernetes expands $(NAME) in a value, and reads $$ as $. */}}
            {{- range $name, $value := $settings }}
            - name: {{ $name }}
              value: {{ replace "$" "$$" $value | quote }}
            {{- end }}
          ports:
            - name: http
              containerPort: 9180
          startupProbe:
            httpGet: {path: /login, port: http}
            periodSeconds: 2
            timeoutSeconds: 2
            failureThreshold: 60
          livenessProbe:
            httpGet: {path: /login, port: http}
            periodSeconds: 10
            timeoutSeconds: 3
          readinessProbe:
            httpGet: {path: /login, port: http}
            periodSeconds: 5
            timeoutSeconds: 3
      {{- include "pg-supervisor.volumes" $it | nindent 6 }}
---
apiVersion: v1
kind: Service
{{ include "pg-supervisor.metadata" (omit $it "late") }}
spec:
  selector:
    {{- include "pg-supervisor.selector" $it | nindent 4 }}
  ports:
    - name: http
      port: 80
      targetPort: http
{{- $ingress := $dashboard.ingress }}
{{- if $ingress.host }}
---
apiVersion: networking.k8s.io/v1
kind: Ingress
{{ include "pg-supervisor.metadata" (set $it "annotations" $ingress.annotations) }}
spec:
  {{- with $ingress.className }}
  ingressClassName: {{ quote . }}
  {{- end }}
  {{- with $ingress.tlsSecret }}
  tls:
    - hosts: [{{ quote $ingress.host }}]
      secretName: {{ quote . }}
  {{- end }}
  rules:
    - host: {{ quote $ingress.host }}
      http:
        paths:
          - path: {{ $settings.SUPERVISOR_DASHBOARD_ROOT_PATH | default "/" | quote }}
            pathType: Prefix
            backend:
              service:
                name: {{ include "pg-supervisor.name" . }}-dashboard
                port: {name: http}
{{- end }}
{{- end }}
