# A three-member cluster, which tolerates the failure of one member.
apiVersion: oarlock.dev/v1alpha1
kind: RaftCluster
metadata:
  name: three
spec:
  replicas: 3
  storage:
    size: 1Gi # enough for about 170 MB of data; see docs/run/sizing.md
