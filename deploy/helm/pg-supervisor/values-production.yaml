# Three larger pods with a longer drain, the dashboard, and scraping by the Prometheus operator.
replicas: 3
settings:
  SUPERVISOR_PROCESSES: 2
  SUPERVISOR_CONCURRENCY: 20
  SUPERVISOR_DRAIN_TIMEOUT_S: 60
resources:
  requests: {cpu: "2", memory: 1Gi}
  limits: {memory: 1Gi}
dashboard:
  enabled: true
monitoring:
  monitor: PodMonitor
