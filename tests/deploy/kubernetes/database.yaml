# A PostgreSQL that is gone with its pod.
apiVersion: v1
kind: Service
metadata:
  name: db
spec:
  selector: {app: db}
  ports:
    - port: 5432
---
apiVersion: apps/v1
kind: Deployment
metadata:
  name: db
spec:
  selector:
    matchLabels: {app: db}
  template:
    metadata:
      labels: {app: db}
    spec:
      enableServiceLinks: false
      containers:
        - name: postgres
          image: postgres:18
          imagePullPolicy: IfNotPresent
          args: [postgres, -c, autovacuum_naptime=10s, -c, max_connections=200]
          env:
            - {name: POSTGRES_USER, value: supervisor}
            - {name: POSTGRES_DB, value: supervisor}
            - name: POSTGRES_PASSWORD
              valueFrom:
                secretKeyRef: {name: db, key: password}
          # Without a request, a busy node gives it so little processor time that leases expire.
          resources:
            requests: {cpu: "1"}
          readinessProbe:
            exec:
              command: [pg_isready, --quiet, --host=127.0.0.1, --username=supervisor]
            periodSeconds: 3
            timeoutSeconds: 10
