# Written by `make manifests` from deploy/helm/pg-supervisor. Change the chart, or patch it in an overlay.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: supervisor-dashboard
  labels:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/component: dashboard
    app.kubernetes.io/part-of: pg-supervisor
  annotations:
    argocd.argoproj.io/sync-wave: "1"  # after the migration
spec:
  replicas: 1
  revisionHistoryLimit: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: pg-supervisor
      app.kubernetes.io/component: dashboard
  template:
    metadata:
      labels:
        app.kubernetes.io/name: pg-supervisor
        app.kubernetes.io/component: dashboard
        app.kubernetes.io/part-of: pg-supervisor
      annotations:
        kubectl.kubernetes.io/default-container: dashboard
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
      terminationGracePeriodSeconds: 10
      containers:
        - name: dashboard
          image: pg-supervisor
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          args: ["dashboard"]
          resources:
            limits:
              memory: 256Mi
            requests:
              cpu: 50m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            capabilities:
              drop:
              - ALL
            readOnlyRootFilesystem: true
            runAsNonRoot: true
          env:
            - name: SUPERVISOR_DATABASE_URL_FILE
              value: /run/secrets/supervisor/url
            - name: SUPERVISOR_DASHBOARD_TOKEN_FILE
              value: /run/secrets/dashboard/token
            - name: SUPERVISOR_DASHBOARD_HOST
              value: 0.0.0.0
            - name: SUPERVISOR_DASHBOARD_PORT
              value: "9180"
            - name: SUPERVISOR_LOG_FORMAT
              value: "json"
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
          volumeMounts:
            - {name: database, mountPath: /run/secrets/supervisor, readOnly: true}
            - {name: token, mountPath: /run/secrets/dashboard, readOnly: true}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: database
          secret:
            secretName: supervisor-database
            defaultMode: 0440
        - name: token
          secret:
            secretName: supervisor-dashboard
            defaultMode: 0440
        - name: tmp
          emptyDir: {sizeLimit: 64Mi}
