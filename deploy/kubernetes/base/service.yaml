# Written by `make manifests` from deploy/helm/pg-supervisor. Change the chart, or patch it in an overlay.
# For scraping each pod. Work comes through the database, so nothing is balanced here.
apiVersion: v1
kind: Service
metadata:
  name: supervisor
  labels:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/component: supervisor
    app.kubernetes.io/part-of: pg-supervisor
spec:
  clusterIP: None
  publishNotReadyAddresses: true
  selector:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/component: supervisor
  ports:
    - name: health
      port: 9090
      targetPort: health
