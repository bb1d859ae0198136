# Scraping by the Prometheus operator, by the Service. Needs its CRDs.
#
# kube-prometheus-stack only finds monitors whose label `release` is the name of its Helm release. If that name is not
# kube-prometheus-stack, add to the overlay:
#   labels:
#     - pairs: {release: NAME}
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - servicemonitor.yaml
  - relay.yaml
