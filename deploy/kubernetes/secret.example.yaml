# The Secrets that the pods mount. No overlay includes them: create them manually, or with your secret store.
#
#   kubectl -n supervisor create secret generic supervisor-database --from-literal=url='postgresql://...'
#   kubectl -n supervisor create secret generic supervisor-dashboard --from-literal=token="$(openssl rand -hex 24)"
#   kubectl -n supervisor create secret generic supervisor-broker --from-literal=url='nats://...'      (component relay)
apiVersion: v1
kind: Secret
metadata:
  name: supervisor-database
  namespace: supervisor
stringData:
  url: postgresql://supervisor:CHANGE-ME@postgres.database.svc:5432/app
---
apiVersion: v1
kind: Secret
metadata:
  name: supervisor-dashboard
  namespace: supervisor
stringData:
  token: CHANGE-ME-openssl-rand-hex-24
