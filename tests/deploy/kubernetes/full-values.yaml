# Values that make the chart render its optional objects and fields.
image: {repository: "registry.example.com:5000/shop", tag: "1.10"}
imagePullSecrets: [{name: registry}]
database: {secret: shop-app, key: uri}
settings:
  SUPERVISOR_DRAIN_TIMEOUT_S: 90.5
  SUPERVISOR_DASHBOARD_ROOT_PATH: /ops/jobs
migration:
  args: [migrate, --roles]
  database: {secret: shop-owner}
relay: {enabled: true}
dashboard:
  enabled: true
  database: {secret: "2024", key: operator}
  ingress: {host: "*.example.com", className: nginx, tlsSecret: tls, annotations: {example.com/internal: "true"}}
autoscaling: {scaler: hpa}
monitoring: {monitor: ServiceMonitor}
podDisruptionBudget: {maxUnavailable: 25%}
serviceAccount: {annotations: {example.com/role: jobs}}
env: [{name: SUPERVISOR_PAYLOAD_KEYS_FILE, value: /keys/all}]
envFrom: [{secretRef: {name: shop}}]
volumes: [{name: keys, secret: {secretName: keys}}]
volumeMounts: [{name: keys, mountPath: /keys}]
podLabels: {team: shop}
podAnnotations: {prometheus.io/scrape: "false"}
nodeSelector: {pool: jobs}
tolerations: [{key: jobs, operator: Exists}]
affinity:
  podAntiAffinity:
    requiredDuringSchedulingIgnoredDuringExecution:
      - {topologyKey: kubernetes.io/hostname, labelSelector: {matchLabels: {app: db}}}
priorityClassName: jobs
