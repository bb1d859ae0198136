# Written by `make manifests` from deploy/helm/pg-supervisor. Change the chart, or patch it in an overlay.
# maxUnavailable, not minAvailable: a node can be drained even if there is only one replica.
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: supervisor
  labels:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/component: supervisor
    app.kubernetes.io/part-of: pg-supervisor
  annotations:
    argocd.argoproj.io/sync-wave: "1"  # after the migration
spec:
  maxUnavailable: 1
  # A pod that is not ready does no work, so it may go.
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      app.kubernetes.io/name: pg-supervisor
      app.kubernetes.io/component: supervisor
