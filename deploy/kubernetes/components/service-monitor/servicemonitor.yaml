# Written by `make manifests` from deploy/helm/pg-supervisor. Change the chart, or patch it in an overlay.
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: supervisor
  labels:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/component: supervisor
    app.kubernetes.io/part-of: pg-supervisor
    release: kube-prometheus-stack
spec:
  selector:
    matchLabels:
      app.kubernetes.io/name: pg-supervisor
      app.kubernetes.io/component: supervisor
  endpoints:
    - port: health
      path: /metrics
      interval: 15s
