# Written by `make manifests` from deploy/helm/pg-supervisor. Change the chart, or patch it in an overlay.
# The service asks the API server for nothing.
apiVersion: v1
kind: ServiceAccount
metadata:
  name: supervisor
  labels:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/part-of: pg-supervisor
automountServiceAccountToken: false
