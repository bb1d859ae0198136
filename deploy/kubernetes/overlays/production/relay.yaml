apiVersion: apps/v1
kind: Deployment
metadata:
  name: supervisor-relay
spec:
  template:
    spec:
      # The drain is longer in this overlay, so a relay also has more time for its events in flight.
      terminationGracePeriodSeconds: 80
