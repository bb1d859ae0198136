# Written by `make manifests` from deploy/helm/pg-supervisor. Change the chart, or patch it in an overlay.
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: supervisor-relay
  labels:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/component: relay
    app.kubernetes.io/part-of: pg-supervisor
    release: kube-prometheus-stack
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: pg-supervisor
      app.kubernetes.io/component: relay
  podMetricsEndpoints:
    - port: health
      path: /metrics
      interval: 15s
