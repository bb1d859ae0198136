# Scales by the age of the oldest due job, read from the database. Needs KEDA 2.18 or newer, and no Prometheus.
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
