# The base for k8s_rollout.py. It differs from what is shipped by its sizes, and by handlers that are mounted (the
# ConfigMap test-handlers, made by the script).
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
resources:
  - ../../../deploy/kubernetes/base
configMapGenerator:
  - name: supervisor-settings
    behavior: merge
    literals:
      - SUPERVISOR_CONCURRENCY=200
      - SUPERVISOR_PREFETCH=20
patches:
  - target: {kind: Deployment, name: supervisor}
    patch: |-
      - op: add
        path: /spec/template/spec/volumes/-
        value: {name: handlers, configMap: {name: test-handlers}}
      - op: add
        path: /spec/template/spec/containers/0/volumeMounts/-
        value: {name: handlers, mountPath: /app/handlers, readOnly: true}
