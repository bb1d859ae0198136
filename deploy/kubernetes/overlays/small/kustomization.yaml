# Two small pods: a first installation, a test cluster.
#
#   kubectl apply -f deploy/kubernetes/overlays/small/namespace.yaml
#   kubectl -n supervisor create secret generic supervisor-database --from-literal=url='postgresql://...'
#   kubectl apply -k deploy/kubernetes/overlays/small
apiVersion: kustomize.config.k8s.io/v1beta1
kind: Kustomization
namespace: supervisor
resources:
  - namespace.yaml
  - ../../base
# components:
#   - ../../components/dashboard
images:
  - name: pg-supervisor
    newName: pg-supervisor
    newTag: 0.12.0
