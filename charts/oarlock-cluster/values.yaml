# Name of the RaftCluster and of its Service; the release's name when empty. At most 40 characters.
name: ""

# Number of voters, 1 to 9; the operator's default (3) when null. Leave it null to change it with `kubectl scale`: a
# number given here is Helm's, and an upgrade after a scale is refused as a conflict.
replicas: null

# true stops all members and keeps their volumes; false lets them resume. The operator changes nothing when null.
hibernated: null

# Image of the members; the operator's own default when both are empty.
image:
  # oarlock/node when empty and a tag is given.
  repository: ""
  # The chart's appVersion when empty and a repository is given.
  tag: ""

storage:
  # Size of each member's volume. It can grow, not shrink.
  size: 10Gi
  # The default class of Kubernetes when empty. Another class replaces the volumes one by one.
  storageClassName: ""
  retention:
    # What becomes of the volumes when the RaftCluster is deleted (so by `helm uninstall`): Retain or Delete.
    whenDeleted: Retain
    # What becomes of a member's volume after it was removed by scaling in: Retain or Delete.
    whenScaled: Retain

# Compute resources of each member's container, as in a pod. No CPU limit: throttling looks like a dead leader. When
# empty, a new cluster gets default requests.
resources: {}

# In a rolling update each updated member must stay Ready so long, in seconds, before the next one is updated; the
# operator's default (30) when null.
minReadySeconds: null

# Settings of the members' pods, as spec.pod of a RaftCluster has them: labels, annotations, nodeSelector, tolerations,
# affinity, topologySpreadConstraints, priorityClassName, serviceAccountName, imagePullSecrets, securityContext,
# containerSecurityContext, env, volumes, volumeMounts.
pod: {}

# The Service for clients: type (ClusterIP, NodePort or LoadBalancer), annotations and ipFamilyPolicy; under perPod the
# same for one more Service for each member.
service: {}

# Begin with a backup, as spec.bootstrap of a RaftCluster has it (docs/backup.md). Not read once the cluster exists.
bootstrap: {}

# Required: a deleted cluster (so by `helm uninstall`) stays until a last backup has been stored and read back. None when empty.
finalBackup: ""

# Where that goes, as spec.finalBackupDestination of a RaftCluster has it (docs/backup.md).
finalBackupDestination: {}

# Resources and pod settings of the Jobs that back up and restore the cluster, as spec.job of a RaftCluster (docs/backup.md).
job: {}

tls:
  # Off, Permissive (clients may still speak plain HTTP) or Required; plain HTTP when empty. It can change at any time.
  mode: ""
  # Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it; the operator's own authority when empty.
  secretName: ""
  # Further names and IP addresses for the operator's certificate.
  alternativeNames: []
  # Encrypt port 2381 as well: metrics and probes.
  opsPort: false

snapshots:
  # A snapshot after so many log entries, at least 100; the member's default when null.
  entries: null
  # A snapshot at least this often, in seconds, at least 30; none by time when null.
  intervalSeconds: null

auth:
  # true: clients need a token. false: they do not, and each RaftUser gets one all the same. The operator changes nothing
  # about access rights when null.
  enabled: null
  # Namespaces whose RaftUsers are accepted besides the cluster's own. Not read where enabled is null.
  userNamespaces: []

# Annotations of the RaftCluster, such as oarlock.dev/paused: "true".
annotations: {}

test:
  # Image of the pod that `helm test` runs; the members' when empty, and oarlock/node of the chart's appVersion where the
  # members' is the operator's default.
  image: ""
  # Secrets to pull it with: [{name: ...}]; those of `pod` when empty.
  pullSecrets: []
