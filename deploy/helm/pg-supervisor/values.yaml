# See docs/kubernetes.md#install-with-helm. values.schema.json rejects any key that is not in this file.

# Your image, which contains pg-supervisor and your handlers (docs/kubernetes.md).
image:
  repository: pg-supervisor
  tag: ""  # empty: the chart's appVersion
  digest: ""  # sha256:...
  pullPolicy: IfNotPresent
imagePullSecrets: []
# Replaces the image's entry point in all pods. For Django: [python, manage.py, supervisor] (docs/django.md#deploy).
command: []
# The preStop hook of the pods that run jobs. Empty: [supervisor, drain, --wait], which also works with manage.py. If
# `command` is like [/path/to/python, ..., supervisor], the hook uses that Python (docs/reference/kubernetes.md#the-prestop-hook).
drainCommand: []

# An existing Secret that contains the database URL.
database:
  secret: supervisor-database  # with `command`, it may be empty: manage.py then uses the project's database
  key: url
# To serve several databases, list their names (docs/reference/multiple-databases.md). Each gets its own pods and its own scaler. The Secret's
# key above must then contain the list of named URLs, in the format of SUPERVISOR_DATABASES.
databases: []

# Any setting from docs/reference/settings.md, except secrets. Changing one restarts the pods.
settings:
  SUPERVISOR_LOG_FORMAT: json
  SUPERVISOR_PROCESSES: 1
  SUPERVISOR_DRAIN_TIMEOUT_S: 25
# null: SUPERVISOR_DRAIN_TIMEOUT_S + 20. The chart rejects a period that is too short for the drain.
terminationGracePeriodSeconds: null

# The pods that run jobs.
replicas: 2  # without autoscaling
args: [run]
resources:
  # No CPU limit, because a throttled parent process renews its leases late.
  requests: {cpu: 100m, memory: 256Mi}
  limits: {memory: 512Mi}
tmpSize: 256Mi

# The Job that migrates the schema before each install and upgrade. With `databases`, it skips databases that are down
# (--skip-down), and each database gets an extra Job that retries until the migration succeeds. The chart
# adds these flags to args.
migration:
  enabled: true
  command: []  # a different command. [python, manage.py] runs all migrations of a Django project.
  args: [migrate]
  database: {}  # a different secret or key, for example to connect as the schema's owner. Not for `manage.py migrate`.
  envFrom: []  # overrides `envFrom` but not `env`, for example with the owner's credentials for Django's DATABASES
  resources:
    requests: {cpu: 100m, memory: 128Mi}
    limits: {memory: 256Mi}

# Checks the new handlers against the queued jobs, before the migration. A problem stops the deploy.
# Add --import-network to args if your code needs the network at import.
# A database that was down is checked when it recovers. A problem then fails only that database's migration Job.
check:
  enabled: false
  args: [check, --if-migrated, --fail-on, problem]
  resources:
    requests: {cpu: 500m, memory: 256Mi}
    limits: {memory: 1Gi}

# Sends the events of the outbox to a broker.
relay:
  enabled: false
  replicas: 2
  broker:
    secret: supervisor-broker
    key: url
  database: {}
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 256Mi}

dashboard:
  enabled: false
  replicas: 1
  token:
    secret: supervisor-dashboard
    key: token
  database: {}
  resources:
    requests: {cpu: 50m, memory: 128Mi}
    limits: {memory: 256Mi}
  ingress:
    host: ""  # empty: no Ingress. Its path is SUPERVISOR_DASHBOARD_ROOT_PATH.
    className: ""
    tlsSecret: ""
    annotations: {}

# Scales the pods that run jobs by the age of the oldest due job. Queues blocked by a pause or a limit are ignored.
autoscaling:
  scaler: none  # or keda-postgres, keda-prometheus, hpa
  minReplicas: 2
  maxReplicas: 10
  targetAgeSeconds: 30
  # While KEDA cannot read the metric, it keeps the current number of pods, but at least this many.
  fallbackReplicas: 3
  # For keda-postgres. KEDA connects from its own namespace, so the URL needs a fully qualified host name.
  database:
    secret: ""  # empty: the Secret of the pods
    key: url  # with `databases`, each database's name is used as the key
  prometheus:
    address: http://prometheus-operated.monitoring.svc:9090
    # If this Prometheus scrapes other installations too, add a label that selects yours to each metric.
    # With `databases`, the chart adds the label database.
    query: >-
      max(max by (queue) (supervisor_queue_oldest_seconds{status="due"})
      unless max by (queue) (supervisor_queue_paused{queue!="other"}) == 1
      unless sum by (queue) (max by (queue, reason) (supervisor_queue_held_jobs))
      >= max by (queue) (supervisor_queue_jobs{status="due"}))
      or 0 * max(supervisor_queue_oldest_seconds)
  behavior:
    scaleUp:
      stabilizationWindowSeconds: 30
      policies:
        - {type: Pods, value: 2, periodSeconds: 60}
    scaleDown:
      stabilizationWindowSeconds: 300
      policies:
        - {type: Pods, value: 1, periodSeconds: 60}

# Objects for the Prometheus operator.
monitoring:
  monitor: none  # or PodMonitor, ServiceMonitor
  interval: 15s
  labels:
    # kube-prometheus-stack only finds objects that carry the name of its own Helm release.
    release: kube-prometheus-stack
  # A PrometheusRule: --set-file monitoring.rules=deploy/prometheus/supervisor.rules.yml
  rules: ""

networkPolicy:
  enabled: true
  monitoringNamespace: monitoring  # may read the metrics
  ingressNamespace: ingress  # may reach the dashboard
  # DNS, PostgreSQL, and HTTPS for handlers. Add your database's port if it is not listed.
  egress:
    - ports:
        - {protocol: UDP, port: 53}
        - {protocol: TCP, port: 53}
    - ports:
        - {protocol: TCP, port: 5432}
        - {protocol: TCP, port: 6432}
    - ports:
        - {protocol: TCP, port: 443}
  brokerPorts: [4222, 5671, 5672, 9092]  # open with relay.enabled or the setting SUPERVISOR_CONSUME

podDisruptionBudget:
  enabled: true
  maxUnavailable: 1

serviceAccount:
  existing: ""  # empty: the chart creates one
  annotations: {}

# Applied to all pods, in the usual Kubernetes format.
env: []
envFrom: []
volumes: []
volumeMounts: []
podLabels: {}
podAnnotations: {}
nodeSelector: {}
tolerations: []
affinity: {}
priorityClassName: ""
podSecurityContext:
  runAsNonRoot: true
  runAsUser: 10001
  runAsGroup: 10001
  fsGroup: 10001
  fsGroupChangePolicy: OnRootMismatch
  seccompProfile:
    type: RuntimeDefault
securityContext:
  allowPrivilegeEscalation: false
  readOnlyRootFilesystem: true
  runAsNonRoot: true
  capabilities:
    drop: [ALL]

# Empty: the name of the Helm release, with "-supervisor" added unless it contains "supervisor".
fullnameOverride: ""
# Selectors include the release name, so that releases can share a namespace. Set to false to take over from kustomize.
selectByInstance: true
# Only for deploy/kubernetes/generate.py: leaves out Helm's labels and hooks, the namespace and the image's tag.
kustomize: false
