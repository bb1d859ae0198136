# Scales by the age of the oldest due job, with a plain HorizontalPodAutoscaler. Needs an external metrics API that
# knows the metric, as the Prometheus adapter does with
#
#   externalRules:
#     - seriesQuery: supervisor_queue_oldest_seconds{status="due"}
#       name: {as: supervisor_queue_oldest_due_seconds}
#       metricsQuery: >-
#         max(max by (queue) (supervisor_queue_oldest_seconds{status="due",<<.LabelMatchers>>})
#         unless max by (queue) (supervisor_queue_paused{queue!="other",<<.LabelMatchers>>}) == 1
#         unless sum by (queue) (max by (queue, reason) (supervisor_queue_held_jobs{<<.LabelMatchers>>}))
#         >= max by (queue) (supervisor_queue_jobs{status="due",<<.LabelMatchers>>}))
#         or 0 * max(supervisor_queue_oldest_seconds{<<.LabelMatchers>>})
#       resources: {namespaced: false}
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - horizontalpodautoscaler.yaml
# The scaler sets the number of replicas. Remove `replicas` from the overlay too: each apply would reset it.
patches:
  - target: {kind: Deployment, name: supervisor}
    patch: |-
      - op: remove
        path: /spec/replicas
