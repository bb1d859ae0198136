{{- if .Values.migration.enabled }}
{{- $name := include "pg-supervisor.name" . }}
{{- $hook := dict "argocd.argoproj.io/hook" "Sync" "argocd.argoproj.io/hook-delete-policy" "BeforeHookCreation" }}
{{- $it := dict "root" . "component" "migrate" "suffix" "migrate" "own" .Values.migration "annotations" $hook
  "settings" (print $name "-settings")
}}
{{- if not .Values.kustomize }}
{{- /*
Helm runs a hook before it creates or updates any other object. So the Job gets its own copies of what it needs.
Their weight is below the Job's. Argo CD reads a weight as a wave, and the Job stays in wave 0.
*/}}
{{- $_ := merge $hook (dict "helm.sh/hook" "pre-install,pre-upgrade" "helm.sh/hook-delete-policy" "before-hook-creation") }}
{{- $earlier := merge (dict "helm.sh/hook-weight" "-1" "helm.sh/hook-delete-policy" "before-hook-creation,hook-succeeded") $hook }}
{{- $copy := dict "root" . "component" "migrate" "suffix" "migrate" "annotations" $earlier }}
{{- $_ := set $it "settings" (print $name "-migrate") }}
{{- $_ := set $it "account" (print $name "-migrate") }}
{{ include "pg-supervisor.configMap" $copy }}
{{ include "pg-supervisor.serviceAccount" $copy }}
{{ include "pg-supervisor.networkPolicy" $copy }}
{{- end }}
---
# Migrates the schema while the pods of the previous release run: migrations only add (docs/upgrades.md).
#
# Kubernetes cannot change a Job. Helm and Argo CD replace it; before `kubectl apply`, delete it.
# For Argo CD it is in wave 0, together with a Secret that your application may bring. Deployments, and the objects
# that count their pods, are in wave 1.
apiVersion: batch/v1
kind: Job
{{ include "pg-supervisor.metadata" $it }}
spec:
  backoffLimit: 10
  ttlSecondsAfterFinished: 3600
  template:
    {{- include "pg-supervisor.podMetadata" $it | nindent 4 }}
    spec:
      {{- include "pg-supervisor.pod" $it | nindent 6 }}
      restartPolicy: Never
      {{- if .Values.check.enabled }}
      {{- $check := merge (dict "own" (merge (dict "database" .Values.migration.database) .Values.check) "mountsOnly" true) (omit $it "own") }}
      initContainers:
        - name: check
          {{- include "pg-supervisor.container" $check | nindent 10 }}
      {{- include "pg-supervisor.volumes" $check | nindent 6 }}
      {{- end }}
      containers:
        - name: migrate
          {{- include "pg-supervisor.container" $it | nindent 10 }}
      {{- include "pg-supervisor.volumes" $it | nindent 6 }}
{{- end }}
