# Written by `make manifests` from deploy/helm/pg-supervisor. Change the chart, or patch it in an overlay.
apiVersion: v1
kind: Service
metadata:
  name: supervisor-dashboard
  labels:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/component: dashboard
    app.kubernetes.io/part-of: pg-supervisor
spec:
  selector:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/component: dashboard
  ports:
    - name: http
      port: 80
      targetPort: http
