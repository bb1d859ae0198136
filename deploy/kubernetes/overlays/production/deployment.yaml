apiVersion: apps/v1
kind: Deployment
metadata:
  name: supervisor
spec:
  template:
    spec:
      terminationGracePeriodSeconds: 80
      containers:
        - name: supervisor
          resources:
            # No limit on processor time: a throttled parent renews its leases late. SUPERVISOR_PROCESSES limits the
            # load.
            requests: {cpu: "2", memory: 1Gi}
            limits: {memory: 1Gi}
