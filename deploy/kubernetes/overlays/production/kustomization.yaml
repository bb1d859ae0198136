# Production: sized pods with a longer drain, spread over zones, the dashboard, metrics by the Prometheus operator.
#
# Choose at most one way of scaling below; without one, `replicas` is what you get.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: supervisor
resources:
  - namespace.yaml
  - ../../base
components:
  - ../../components/dashboard
  - ../../components/pod-monitor
# - ../../components/relay                   the outbox to a broker: turns the base's relay on
# - ../../components/service-monitor          instead of pod-monitor
# - ../../components/scale-keda-prometheus    by the age of the oldest due job, as Prometheus knows it
# - ../../components/scale-keda-postgres      the same, asked of the database
# - ../../components/scale-hpa                a plain HPA on an external metric of the Prometheus adapter
images:
  - name: pg-supervisor
    newName: pg-supervisor
    newTag: 0.12.0
replicas:
  - name: supervisor
    count: 3
configMapGenerator:
  - name: supervisor-settings
    behavior: merge
    envs: [settings.env]
patches:
  - path: deployment.yaml
  - path: relay.yaml
