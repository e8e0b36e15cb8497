# A production cluster with users, backups, monitoring and a NetworkPolicy. TLS and authentication are the default.
# Copy this file and adapt it as docs/run/kubernetes.md describes. Then run:
#
#   helm install db charts/oarlock-cluster -n shop --create-namespace -f production.yaml --wait

# Use your own registry. With a fixed image, an upgrade of the operator does not change the members' version.
image:
  repository: localhost/oarlock/node
  tag: "0.8.0"

replicas: 3

storage:
  size: 10Gi

# There is no CPU limit, because the other members can mistake a throttled leader for a failed leader.
resources:
  requests: {cpu: 500m, memory: 1Gi}
  limits: {memory: 1Gi}

# The credentials are in the Secrets db-user-app and db-user-reports.
users:
  app:
    read: [app/]
    write: [app/]
  reports:
    read: [app/]

backupSchedule:
  schedule: "30 */6 * * *"
  retention:
    keepLast: 28
  # A bucket also survives the loss of the namespace or of Kubernetes. To use one, remove backupVolume and add:
  # destination:
  #   s3: {bucket: backups, prefix: oarlock, credentialsSecretName: s3}

# Helm never deletes this volume.
backupVolume:
  size: 50Gi

metrics:
  podMonitor: Auto
  # Your Prometheus must select these labels. kube-prometheus-stack selects the name of its own Helm release.
  monitorLabels:
    release: kube-prometheus-stack

networkPolicy:
  # Only Pods in the cluster's own namespace can connect as clients.
  clientsFrom:
    - podSelector: {}
  metricsFrom:
    - namespaceSelector:
        matchLabels:
          kubernetes.io/metadata.name: monitoring
