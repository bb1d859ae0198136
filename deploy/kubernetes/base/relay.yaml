# Written by `make manifests` from deploy/helm/pg-supervisor. Change the chart, or patch it in an overlay.
# The relay sends the events of the outbox to a broker (docs/outbox.md). It has no replicas until you turn it on.
#
# Relays have their own pods: they scale with events, and an outage of the broker leaves the other pods ready.
# A stopping relay sends what is on its way, for SUPERVISOR_DRAIN_TIMEOUT_S at most, and gives its parts to the others.
apiVersion: apps/v1
kind: Deployment
metadata:
  name: supervisor-relay
  labels:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/component: relay
    app.kubernetes.io/part-of: pg-supervisor
  annotations:
    argocd.argoproj.io/sync-wave: "1"  # after the migration
spec:
  replicas: 0
  revisionHistoryLimit: 5
  selector:
    matchLabels:
      app.kubernetes.io/name: pg-supervisor
      app.kubernetes.io/component: relay
  strategy:
    type: RollingUpdate
    rollingUpdate:
      maxUnavailable: 0
      maxSurge: 1
  template:
    metadata:
      labels:
        app.kubernetes.io/name: pg-supervisor
        app.kubernetes.io/component: relay
        app.kubernetes.io/part-of: pg-supervisor
      annotations:
        kubectl.kubernetes.io/default-container: relay
        prometheus.io/path: /metrics
        prometheus.io/port: "9090"
        prometheus.io/scrape: "true"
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
      topologySpreadConstraints:
        - maxSkew: 1
          topologyKey: kubernetes.io/hostname
          whenUnsatisfiable: ScheduleAnyway
          labelSelector:
            matchLabels:
              app.kubernetes.io/name: pg-supervisor
              app.kubernetes.io/component: relay
      terminationGracePeriodSeconds: 45
      containers:
        - name: relay
          image: pg-supervisor
          imagePullPolicy: IfNotPresent
          terminationMessagePolicy: FallbackToLogsOnError
          args: ["relay"]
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
          envFrom:
            - configMapRef:
                name: supervisor-settings
          env:
            - name: SUPERVISOR_DATABASE_URL_FILE
              value: /run/secrets/supervisor/url
            - name: SUPERVISOR_OUTBOX_URL_FILE
              value: /run/secrets/broker/url
            - name: SUPERVISOR_NAME
              valueFrom:
                fieldRef:
                  fieldPath: metadata.name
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
          volumeMounts:
            - {name: database, mountPath: /run/secrets/supervisor, readOnly: true}
            - {name: broker, mountPath: /run/secrets/broker, readOnly: true}
            - {name: run, mountPath: /run/supervisor}
            - {name: tmp, mountPath: /tmp}
      volumes:
        - name: database
          secret:
            secretName: supervisor-database
            defaultMode: 0440
        - name: broker
          secret:
            secretName: supervisor-broker
            defaultMode: 0440
        - name: run
          emptyDir: {medium: Memory, sizeLimit: 64Mi}
        - name: tmp
          emptyDir: {sizeLimit: 64Mi}
