# Written by `make manifests` from deploy/helm/pg-supervisor. Change the chart, or patch it in an overlay.
# In: Prometheus; policies do not apply to the kubelet's probes. Out: DNS, PostgreSQL, and HTTPS for handlers.
# Narrow the last two to your addresses.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: supervisor
  labels:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/part-of: pg-supervisor
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: pg-supervisor
  policyTypes: [Ingress, Egress]
  ingress:
    - from:
        - namespaceSelector:
            matchLabels:
              kubernetes.io/metadata.name: monitoring
      ports:
        - {protocol: TCP, port: 9090}
  egress:
    - ports:
      - port: 53
        protocol: UDP
      - port: 53
        protocol: TCP
    - ports:
      - port: 5432
        protocol: TCP
      - port: 6432
        protocol: TCP
    - ports:
      - port: 443
        protocol: TCP
