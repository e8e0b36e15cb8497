# Backs up the cluster from three.yaml to a volume every night, and keeps the last 14 backups.
# List the backups with `kubectl get raftbackups`.
apiVersion: oarlock.dev/v1alpha1
kind: RaftBackupSchedule
metadata:
  name: nightly
spec:
  cluster:
    name: three
  schedule: "30 2 * * *"
  timeZone: Europe/Berlin
  destination:
    persistentVolumeClaim:
      claimName: backups
  retention:
    keepLast: 14
---
apiVersion: v1
kind: PersistentVolumeClaim
metadata:
  name: backups
spec:
  accessModes: [ReadWriteOnce]
  resources:
    requests:
      storage: 20Gi
