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
    - type: postgresql
      metricType: Value
      authenticationRef:
        name: supervisor-database
      metadata:
        # Seconds that the oldest due job of any lane has waited. One index entry per lane, however long the queue.
        # A queue that is paused or at its limit does not count: more pods would not start its jobs.
        query: |-
          select coalesce(max(extract(epoch from clock_timestamp() - due.run_at)), 0)::float8
          from "supervisor".lane l
          cross join lateral (
            select j.run_at from "supervisor".job j
            where j.queue = l.queue and j.priority = l.priority and j.lease is null and j.run_at <= now()
              and (j.run_at, j.id + 0) >= (l.mark_at, l.mark_id)
            order by j.run_at, j.id + 0 limit 1
          ) due
          where not exists (
            select from "supervisor".queue q where q.name = l.queue and "supervisor".free_places(q.name) = 0
          )
        targetQueryValue: "30"
        activationTargetQueryValue: "1"
---
apiVersion: keda.sh/v1alpha1
kind: TriggerAuthentication
metadata:
  name: supervisor-database
  labels:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/part-of: pg-supervisor
spec:
  secretTargetRef:
    - parameter: connection
      name: supervisor-database
      key: url
