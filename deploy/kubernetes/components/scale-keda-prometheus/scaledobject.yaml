# Written by `make manifests` from deploy/helm/pg-supervisor. Change the chart, or patch it in an overlay.
apiVersion: keda.sh/v1alpha1
kind: ScaledObject
metadata:
  name: supervisor
  labels:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/part-of: pg-supervisor
  annotations:
    argocd.argoproj.io/sync-wave: "1"  # after the migration
spec:
  scaleTargetRef:
    name: supervisor
  minReplicaCount: 2
  maxReplicaCount: 10
  pollingInterval: 15
  cooldownPeriod: 300
  advanced:
    horizontalPodAutoscalerConfig:
      behavior:
        scaleDown:
          policies:
          - periodSeconds: 60
            type: Pods
            value: 1
          stabilizationWindowSeconds: 300
        scaleUp:
          policies:
          - periodSeconds: 60
            type: Pods
            value: 2
          stabilizationWindowSeconds: 30
  # Without an answer, keep the current pods, and at least so many.
  fallback:
    failureThreshold: 4
    replicas: 3
    behavior: currentReplicasIfHigher
  triggers:
    - type: prometheus
      metricType: Value
      metadata:
        serverAddress: "http://prometheus-operated.monitoring.svc:9090"
        query: "max(max by (queue) (supervisor_queue_oldest_seconds{status=\"due\"}) unless max by (queue) (supervisor_queue_paused{queue!=\"other\"}) == 1 unless sum by (queue) (max by (queue, reason) (supervisor_queue_held_jobs)) >= max by (queue) (supervisor_queue_jobs{status=\"due\"})) or 0 * max(supervisor_queue_oldest_seconds)"
        # Seconds that due jobs may wait.
        threshold: "30"
        activationThreshold: "1"
