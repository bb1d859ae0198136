# Written by `make manifests` from deploy/helm/pg-supervisor. Change the chart, or patch it in an overlay.
# Out to the broker, for relays and consumers: NATS, RabbitMQ with and without TLS, Kafka. Keep the port of yours.
apiVersion: networking.k8s.io/v1
kind: NetworkPolicy
metadata:
  name: supervisor-broker
  labels:
    app.kubernetes.io/name: pg-supervisor
    app.kubernetes.io/part-of: pg-supervisor
spec:
  podSelector:
    matchLabels:
      app.kubernetes.io/name: pg-supervisor
  policyTypes: [Egress]
  egress:
    - ports:
        - {protocol: TCP, port: 4222}
        - {protocol: TCP, port: 5671}
        - {protocol: TCP, port: 5672}
        - {protocol: TCP, port: 9092}
