{{/* Names and labels. A template with several arguments takes a dict, whose "root" is the chart's context. */}}

{{- define "pg-supervisor.name" -}}
{{- $release := .Release.Name -}}
{{- .Values.fullnameOverride | default (ternary $release (print $release "-supervisor") (contains "supervisor" $release)) -}}
{{- end }}

{{/* The name of a database, as names and labels of Kubernetes can hold it. */}}
{{- define "pg-supervisor.slug" -}}
{{- . | lower | replace "_" "-" | trimAll "-" -}}
{{- end }}

{{/* An object's name. Optional: a "suffix", and the database that it is "of". */}}
{{- define "pg-supervisor.objectName" -}}
{{- list (include "pg-supervisor.name" .root) .suffix | compact | join "-" -}}
{{- with .of }}-db-{{ include "pg-supervisor.slug" . }}{{ end -}}
{{- end }}

{{/*
Selects the pods of one "component", or all pods without it; with "of", only those of that database.
Kubernetes cannot change a Deployment's selector.
*/}}
{{- define "pg-supervisor.selector" -}}
app.kubernetes.io/name: pg-supervisor
{{- if and .root.Values.selectByInstance (not .root.Values.kustomize) }}
app.kubernetes.io/instance: {{ quote .root.Release.Name }}
{{- end }}
{{- with .component }}
app.kubernetes.io/component: {{ . }}
{{- end }}
{{- with .of }}
pg-supervisor/database: {{ include "pg-supervisor.slug" . | quote }}
{{- end }}
{{- end }}

{{/*
An object's metadata. Optional: its "name", or "suffix" and "of" for it; "component", more "labels" and "annotations".
"late" makes Argo CD apply the object after the migration.
*/}}
{{- define "pg-supervisor.metadata" -}}
metadata:
  name: {{ .name | default (include "pg-supervisor.objectName" .) }}
  {{- if not .root.Values.kustomize }}
  namespace: {{ quote .root.Release.Namespace }}
  {{- end }}
  labels:
    {{- include "pg-supervisor.selector" . | nindent 4 }}
    app.kubernetes.io/part-of: pg-supervisor
    {{- if not .root.Values.kustomize }}
    app.kubernetes.io/managed-by: {{ .root.Release.Service }}
    helm.sh/chart: {{ print .root.Chart.Name "-" .root.Chart.Version | replace "+" "_" }}
    {{- end }}
    {{- with .labels }}{{ toYaml . | nindent 4 }}{{ end }}
  {{- if or .late .annotations }}
  annotations:
    {{- if .late }}
    argocd.argoproj.io/sync-wave: "1"  # after the migration
    {{- end }}
    {{- with .annotations }}{{ toYaml . | nindent 4 }}{{ end }}
  {{- end }}
{{- end }}
