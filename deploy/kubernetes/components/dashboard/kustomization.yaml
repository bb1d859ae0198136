# The dashboard in its own pod. It needs only the database, and a token protects it. Open it with
#   kubectl -n supervisor port-forward service/supervisor-dashboard 9180:80
# or through your own Ingress: see SUPERVISOR_DASHBOARD_ROOT_PATH and _ALLOWED_HOSTS.
apiVersion: kustomize.config.k8s.io/v1alpha1
kind: Component
resources:
  - deployment.yaml
  - service.yaml
  - networkpolicy.yaml
