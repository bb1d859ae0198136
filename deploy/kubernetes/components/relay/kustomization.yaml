# Turns the relay of the base on. Two relays share the 64 parts of the outbox; one that stops gives its parts to the
# other. The image needs the broker's client: build it with EXTRAS=...,nats (or rabbitmq, kafka).
#   kubectl -n supervisor create secret generic supervisor-broker --from-literal=url='nats://user:password@nats:4222'
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - networkpolicy.yaml
  - poddisruptionbudget.yaml
replicas:
  - name: supervisor-relay
    count: 2
