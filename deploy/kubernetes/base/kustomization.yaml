# The service, without a namespace, an image or sizes: overlays bring those.
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - serviceaccount.yaml
  - migrate.yaml
  - deployment.yaml
  - relay.yaml
  - service.yaml
  - poddisruptionbudget.yaml
  - networkpolicy.yaml
# The name of the ConfigMap depends on its content, so a changed setting starts a rollout.
configMapGenerator:
  - name: supervisor-settings
    envs: [settings.env]
labels:
  - pairs:
      app.kubernetes.io/name: pg-supervisor
      app.kubernetes.io/part-of: pg-supervisor
    includeSelectors: false
    includeTemplates: true
