# Scales by the age of the oldest due job, read from Prometheus. Needs KEDA 2.18 or newer.
#
# The age says what a count of jobs cannot: whether work waits longer than it should. Every replica reports the same
# queues, hence the max.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - scaledobject.yaml
# The scaler sets the number of replicas. Remove `replicas` from the overlay too: each apply would reset it.
patches:
  - target: {kind: Deployment, name: supervisor}
    patch: |-
      - op: remove
        path: /spec/replicas
