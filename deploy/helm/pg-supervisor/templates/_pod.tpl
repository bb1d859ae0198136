{{/* What the pods have in common. "own" is the part of the values that belongs to the "component". */}}

{{/* The words, as a JSON list, that start any command in the pods that run jobs: `command` and `args` up to "supervisor". */}}
{{- define "pg-supervisor.program" -}}
{{- $program := list "supervisor" -}}
{{- $words := list -}}
{{- range ternary (concat (.Values.command | default list) (.Values.args | default list)) list (not (empty .Values.command)) -}}
{{- if and (eq . "run") $words (has (last $words | toString | base) (list "supervisor" "pg_supervisor")) -}}
{{- $program = $words -}}
{{- end -}}
{{- $words = append $words . -}}
{{- end -}}
{{- toJson $program -}}
{{- end }}

{{/* The preStop hook as a JSON list, unless it is the usual one. It takes only the interpreter from `command`: a second
start of the project would delay the drain, and could exceed the memory limit. */}}
{{- define "pg-supervisor.ownHook" -}}
{{- $first := .Values.command | default (list "") | first -}}
{{- if .Values.drainCommand -}}
{{- toJson .Values.drainCommand -}}
{{- else if and (regexMatch "/python[0-9.]*$" $first) (gt (include "pg-supervisor.program" . | fromJsonArray | len) 1) -}}
{{- toJson (list $first "-m" "supervisor" "drain" "--wait") -}}
{{- end -}}
{{- end }}

{{- define "pg-supervisor.podMetadata" -}}
{{- $values := .root.Values -}}
{{- $annotations := dict "kubectl.kubernetes.io/default-container" .component -}}
{{- if has .component (list "supervisor" "relay") -}}
{{- $_ := merge $annotations (dict "prometheus.io/scrape" "true" "prometheus.io/port" "9090" "prometheus.io/path" "/metrics") -}}
{{- end -}}
{{- if not $values.kustomize -}}
{{- $_ := set $annotations "checksum/settings" (include "pg-supervisor.settings" .root | sha256sum) -}}
{{- end -}}
metadata:
  labels:
    {{- include "pg-supervisor.selector" . | nindent 4 }}
    app.kubernetes.io/part-of: pg-supervisor
    {{- with $values.podLabels }}{{ toYaml . | nindent 4 }}{{ end }}
  annotations:
    {{- mergeOverwrite $annotations $values.podAnnotations | toYaml | nindent 4 }}
{{- end }}

{{/* The start of a pod's spec. Optional: another "account", and the topology keys to "spread" the pods over. */}}
{{- define "pg-supervisor.pod" -}}
{{- $values := .root.Values -}}
serviceAccountName: {{ coalesce $values.serviceAccount.existing .account (include "pg-supervisor.name" .root) | toYaml }}
automountServiceAccountToken: false
# Otherwise Kubernetes sets variables SUPERVISOR_... for a Service of this name.
enableServiceLinks: false
securityContext:
  {{- toYaml $values.podSecurityContext | nindent 2 }}
{{- range $key, $value := pick $values "imagePullSecrets" "nodeSelector" "tolerations" "affinity" "priorityClassName" }}
{{- if $value }}{{ dict $key $value | toYaml | nindent 0 }}{{ end }}
{{- end }}
{{- with .spread }}
topologySpreadConstraints:
  {{- range . }}
  - maxSkew: 1
    topologyKey: {{ . }}
    whenUnsatisfiable: ScheduleAnyway
    labelSelector:
      matchLabels:
        {{- include "pg-supervisor.selector" $ | nindent 8 }}
  {{- end }}
{{- end }}
{{- end }}

{{/* A container up to its first variables; the caller may add more. Optional: the ConfigMap with its "settings", one more "flag". */}}
{{- define "pg-supervisor.container" -}}
{{- $values := .root.Values -}}
{{- $tag := ternary "" ($values.image.tag | default .root.Chart.AppVersion) $values.kustomize -}}
{{- $image := list $values.image.repository $tag | compact | join ":" -}}
image: {{ list $image $values.image.digest | compact | join "@" | toYaml }}
imagePullPolicy: {{ $values.image.pullPolicy }}
terminationMessagePolicy: FallbackToLogsOnError
{{- with .own.command | default $values.command }}
command: {{ toJson . }}
{{- end }}
args: {{ concat (.own.args | default (list .component)) (list .flag | compact) | toJson }}
resources:
  {{- toYaml .own.resources | nindent 2 }}
securityContext:
  {{- toYaml $values.securityContext | nindent 2 }}
{{- $ownEnvFrom := and (eq .component "migrate") .own.envFrom }}
{{- if or .settings $values.envFrom $ownEnvFrom }}
envFrom:
  {{- /* The last source wins, and the grace period was checked against the settings. */}}
  {{- with $values.envFrom }}{{ toYaml . | nindent 2 }}{{ end }}
  {{- with $ownEnvFrom }}{{ toYaml . | nindent 2 }}{{ end }}
  {{- with .settings }}
  - configMapRef:
      name: {{ . }}
  {{- end }}
{{- end }}
{{- if or (ne .component "migrate") $values.env .own.database.secret $values.database.secret }}
env:
{{- end }}
  {{- with $values.env }}{{ toYaml . | nindent 2 }}{{ end }}
  {{- with .of }}
  - name: SUPERVISOR_DATABASE_NAME
    value: {{ quote . }}
  {{- end }}
  {{- if and $values.command (has .component (list "supervisor" "relay")) }}
  {{- /* The image of pg-supervisor sets these two, but a project's own image does not. */}}
  - name: SUPERVISOR_HEALTH_HOST
    value: 0.0.0.0
  - name: SUPERVISOR_RUN_DIR
    value: /run/supervisor
  {{- end }}
  {{- if or .own.database.secret $values.database.secret }}
  - name: {{ if $values.databases }}SUPERVISOR_DATABASES_FILE{{ else }}SUPERVISOR_DATABASE_URL_FILE{{ end }}
    value: /run/secrets/supervisor/{{ .own.database.key | default $values.database.key }}
  {{- end }}
{{- end }}

{{/* The containers and volumes of a migration's pod. Optional: "flags", with one for "check" and one for "migrate". */}}
{{- define "pg-supervisor.migrationContainers" -}}
{{- $values := .root.Values -}}
{{- if ($values.check).enabled -}}
{{- $own := merge (pick $values.migration "database" "envFrom") $values.check -}}
{{- $check := merge (dict "own" $own "mountsOnly" true "flag" (.flags).check) (omit . "own") -}}
initContainers:
  - name: check
    {{- include "pg-supervisor.container" $check | nindent 4 }}
{{ include "pg-supervisor.volumes" $check }}
{{ end -}}
containers:
  - name: migrate
    {{- include "pg-supervisor.container" (merge (dict "flag" (.flags).migrate) .) | nindent 4 }}
{{ include "pg-supervisor.volumes" . }}
{{- end }}

{{- define "pg-supervisor.probes" -}}
ports:
  - name: health
    containerPort: 9090
# /livez asks neither the database nor a broker, because a restart cannot end their outage. /readyz does.
startupProbe:
  httpGet: {path: /livez, port: health}
  periodSeconds: 2
  timeoutSeconds: 2
  failureThreshold: 60
livenessProbe:
  httpGet: {path: /livez, port: health}
  periodSeconds: 10
  timeoutSeconds: 3
  failureThreshold: 3
readinessProbe:
  httpGet: {path: /readyz, port: health}
  periodSeconds: 3
  timeoutSeconds: 2
  failureThreshold: 2
{{- end }}

{{/* The container's mounts, then the pod's volumes. Optional: one more "secret", a dict of volume, folder and name; "mountsOnly". */}}
{{- define "pg-supervisor.volumes" -}}
{{- $values := .root.Values -}}
{{- $database := dict "volume" "database" "folder" "supervisor" "name" (.own.database.secret | default $values.database.secret) -}}
{{- $secrets := list (and $database.name $database) .secret | compact -}}
{{- $runs := has .component (list "supervisor" "relay") -}}
{{ indent 4 "volumeMounts:" }}
      {{- range $secrets }}
      - {name: {{ .volume }}, mountPath: /run/secrets/{{ .folder }}, readOnly: true}
      {{- end }}
      {{- if $runs }}
      - {name: run, mountPath: /run/supervisor}
      {{- end }}
      - {name: tmp, mountPath: /tmp}
      {{- with $values.volumeMounts }}{{ toYaml . | nindent 6 }}{{ end }}
{{- if not .mountsOnly }}
volumes:
  {{- range $secrets }}
  - name: {{ .volume }}
    secret:
      secretName: {{ toYaml .name }}
      defaultMode: 0440
  {{- end }}
  {{- if $runs }}
  - name: run
    emptyDir: {medium: Memory, sizeLimit: 64Mi}
  {{- end }}
  - name: tmp
    emptyDir: {sizeLimit: {{ .own.tmpSize | default "64Mi" }}}
  {{- with $values.volumes }}{{ toYaml . | nindent 2 }}{{ end }}
{{- end }}
{{- end }}
