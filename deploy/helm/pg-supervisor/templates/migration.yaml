{{- if .Values.migration.enabled }}
{{- $name := include "pg-supervisor.name" . }}
{{- $hook := dict "argocd.argoproj.io/hook" "Sync" "argocd.argoproj.io/hook-delete-policy" "BeforeHookCreation" }}
{{- $it := dict "root" . "component" "migrate" "suffix" "migrate" "own" .Values.migration "annotations" $hook
  "settings" (print $name "-settings")
}}
{{- if .Values.databases }}
{{- $_ := set $it "flags" (dict "check" "--skip-down" "migrate" "--skip-down") }}
{{- end }}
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
      {{- include "pg-supervisor.migrationContainers" $it | nindent 6 }}
{{- range $of := .Values.databases }}
{{- $it := dict "root" $ "of" $of "component" "migrate" "suffix" "migrate" "own" $.Values.migration "late" true
  "settings" (print $name "-settings") "flags" (dict "migrate" "--keep-newer")
}}
{{- /* Kubernetes cannot change a Job, so each release has new ones. A label holds the name, and takes 63 characters. */}}
{{- $digest := list $of $.Values $.Chart.Version $.Release.Revision | toJson | sha256sum | trunc 8 }}
{{- $own := printf "%s-%s" (include "pg-supervisor.objectName" $it | trunc 54 | trimSuffix "-") $digest }}
---
# Migrates one database if it was down for the Job above, and tries until it is back. Its new pods wait for that, and
# its old ones stay. This is no hook, so the other databases roll out meanwhile.
#
# `helm rollback` runs this Job of the previous release again, which leaves a newer schema as it is.
apiVersion: batch/v1
kind: Job
{{ include "pg-supervisor.metadata" (merge (dict "name" $own) $it) }}
spec:
  backoffLimit: 2147483647
  template:
    {{- include "pg-supervisor.podMetadata" $it | nindent 4 }}
    spec:
      {{- include "pg-supervisor.pod" $it | nindent 6 }}
      restartPolicy: OnFailure
      {{- include "pg-supervisor.migrationContainers" $it | nindent 6 }}
{{- end }}
{{- end }}
