# The chart for k8s_rollout.py.
dashboard: {enabled: true}
settings:
  SUPERVISOR_CONCURRENCY: 200
  SUPERVISOR_PREFETCH: 20
volumes: [{name: handlers, configMap: {name: test-handlers}}]
volumeMounts: [{name: handlers, mountPath: /app/handlers, readOnly: true}]
