# A single-member cluster for experiments. It tolerates no failure, and draining its Node causes an outage.
apiVersion: oarlock.dev/v1alpha1
kind: RaftCluster
metadata:
  name: single
spec:
  replicas: 1
  storage:
    size: 1Gi
    retention:
      whenDeleted: Delete
      whenScaled: Delete
