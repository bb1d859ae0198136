# Written by `make manifests` from deploy/helm/pg-supervisor. Change the chart, or patch it in an overlay.
# In from your ingress controller. Policies do not apply to `kubectl port-forward`.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: supervisor-dashboard
  labels:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/component: dashboard
    app.kubernetes.io/part-of: pg-supervisor
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: pg-supervisor
      app.kubernetes.io/component: dashboard
  policyTypes: [Ingress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: ingress
      ports:
        - {protocol: TCP, port: 9180}
