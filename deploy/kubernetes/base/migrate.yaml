# Written by `make manifests` from deploy/helm/pg-supervisor. Change the chart, or patch it in an overlay.
# Migrates the schema while the pods of the previous release run: migrations only add (docs/upgrades.md).
#
# Kubernetes cannot change a Job. Helm and Argo CD replace it; before `kubectl apply`, delete it.
# For Argo CD it is in wave 0, together with a Secret that your application may bring. Deployments, and the objects
# that count their pods, are in wave 1.
apiVersion: batch/v1
kind: Job
metadata:
  name: supervisor-migrate
  labels:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/component: migrate
    app.kubernetes.io/part-of: pg-supervisor
  annotations:
    argocd.argoproj.io/hook: Sync
    argocd.argoproj.io/hook-delete-policy: BeforeHookCreation
spec:
  backoffLimit: 10
  ttlSecondsAfterFinished: 3600
  template:
    metadata:
      labels:
        app.kubernetes.io/name: pg-supervisor
        app.kubernetes.io/component: migrate
        app.kubernetes.io/part-of: pg-supervisor
      annotations:
        kubectl.kubernetes.io/default-container: migrate
    spec:
      serviceAccountName: supervisor
      automountServiceAccountToken: false
      # Otherwise Kubernetes sets variables SUPERVISOR_... for a Service of this name.
      enableServiceLinks: false
      securityContext:
        fsGroup: 10001
        fsGroupChangePolicy: OnRootMismatch
        runAsGroup: 10001
        runAsNonRoot: true
        runAsUser: 10001
        seccompProfile:
          type: RuntimeDefault
      restartPolicy: Never
      containers:
        - name: migrate
          image: pg-supervisor
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          args: ["migrate"]
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 100m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
            runAsNonRoot: true
          envFrom:
            - configMapRef:
                name: supervisor-settings
          env:
            - name: SUPERVISOR_DATABASE_URL_FILE
              value: /run/secrets/supervisor/url
          volumeMounts:
            - {name: database, mountPath: /run/secrets/supervisor, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: database
          secret:
            secretName: supervisor-database
            defaultMode: 0440
        - name: tmp
          emptyDir: {sizeLimit: 64Mi}
