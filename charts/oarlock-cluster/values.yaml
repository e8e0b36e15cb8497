# Name of the RaftCluster and of its Service, with at most 40 characters. Defaults to the release name.
name: ""

# Number of voting members, from 1 to 9. If null, a new cluster has 3 members. Leave it null if you want to use
# `kubectl scale`. If you set a number, Helm manages the field. If you then also use `kubectl scale`, the next Helm
# upgrade fails with a conflict.
replicas: null

# Set it to true to stop all members and keep their volumes. Set it to false to resume the cluster. If null, Helm does
# not set the field.
hibernated: null

# Container image of the members. If both the repository and the tag are empty, the operator's default image is used.
image:
  # Image repository. Defaults to oarlock/node if only the tag is set.
  repository: ""
  # Image tag. Defaults to the chart's appVersion if only the repository is set.
  tag: ""

storage:
  # Size of each member's volume. You can increase the size later, but you cannot decrease it.
  size: 10Gi
  # StorageClass of the volumes. If empty, the default StorageClass is used. If you change the class on a running
  # cluster, the operator replaces the volumes one at a time.
  storageClassName: ""
  retention:
    # Whether the volumes are kept (Retain) or deleted (Delete) when the RaftCluster is deleted, for example by
    # `helm uninstall`.
    whenDeleted: Retain
    # Whether a member's volume is kept (Retain) or deleted (Delete) when the member is removed by a scale-in.
    whenScaled: Retain

# Compute resources of each member's container. If empty, a new cluster gets the operator's default requests. Avoid a
# CPU limit, because the other members can mistake a throttled leader for a failed leader.
resources: {}

# Number of seconds for which an updated member must stay Ready. Only then does a rolling update continue with the next
# member. If null, the default of 30 seconds applies.
minReadySeconds: null

# If true, the members also export etcd's most important metrics under their etcd names, so that etcd's standard alerts
# work.
etcdMetrics: false

# Number of seconds after which the leader aborts a running command of a custom state machine. If null, the default of
# 30 seconds applies.
commandTimeoutSeconds: null

# Number of recent revisions that automatic compaction keeps. The last five minutes of history are kept regardless of
# this number. Set it to `all` if the clients compact the history themselves, as the Kubernetes API server does. If
# null, the members keep 10,000 revisions.
keepRevisions: null

# Whether the members serve the web console at /console on the client port. If null, the console is enabled.
console: null

# Settings for the members' Pods, as in spec.pod of a RaftCluster. The supported fields are labels, annotations,
# nodeSelector, tolerations, affinity, topologySpreadConstraints, priorityClassName, serviceAccountName,
# imagePullSecrets, securityContext, containerSecurityContext, env, volumes and volumeMounts.
pod: {}

# Settings for the client Service: type (ClusterIP, NodePort or LoadBalancer), annotations, ipFamilyPolicy and
# appProtocol. To create an additional Service for each member, set the same fields under perPod.
service: {}

# The backup to restore into a new cluster, as in spec.bootstrap of a RaftCluster. This value is ignored after the
# cluster has been bootstrapped.
bootstrap: {}

# If set to Required, the RaftCluster is deleted only after a final backup has been stored and verified. This also
# applies to `helm uninstall`. If the value is empty or None, no final backup is taken.
finalBackup: ""

# Where the final backup is stored, as in spec.finalBackupDestination of a RaftCluster.
finalBackupDestination: {}

# Resources, scratch space and Pod settings for the backup and restore Jobs, as in spec.job of a RaftCluster.
job: {}

tls:
  # TLS mode: Off, Permissive (clients can use TLS or plaintext HTTP) or Required. If empty, the cluster uses plaintext
  # HTTP. You can change the mode on a running cluster.
  mode: ""
  # Name of a Secret with the keys tls.crt, tls.key and ca.crt, such as a Secret that cert-manager creates. If empty,
  # the operator issues the certificate from its own CA.
  secretName: ""
  # Additional DNS names and IP addresses for the certificate that the operator issues.
  alternativeNames: []
  # Whether the metrics port (2381) uses TLS. This port also serves the probes.
  opsPort: false
  # The CAs that sign client certificates, as in spec.tls.clientCA of a RaftCluster. Set either `secretName` or
  # `configMapName`. You can also set `key`, which defaults to ca.crt. This value requires tls.mode to be Permissive or
  # Required.
  clientCA: {}

snapshots:
  # Number of applied log entries after which a member takes an additional snapshot. The minimum is 100. If null, no
  # additional snapshots are taken based on the number of entries.
  entries: null
  # Interval in seconds between a member's additional snapshots. The minimum is 30. A member takes such a snapshot only
  # if there are new log entries. If null, no periodic snapshots are taken.
  intervalSeconds: null

auth:
  # Whether clients must present a token. The operator issues tokens for RaftUsers even if this value is false. If null,
  # the operator does not manage authentication.
  enabled: null
  # Namespaces whose RaftUsers may access the cluster, in addition to the cluster's own namespace. This value is ignored
  # if auth.enabled is null.
  userNamespaces: []

# Annotations for the RaftCluster, such as `oarlock.dev/paused: "true"`.
annotations: {}

test:
  # Image of the Pod that `helm test` runs. If you set the members' image, that image is the default. Otherwise, the
  # default is oarlock/node with the chart's appVersion as the tag.
  image: ""
  # Secrets for pulling the test image, in the form `[{name: my-secret}]`. Defaults to pod.imagePullSecrets.
  pullSecrets: []
  # Name of a Secret with a client certificate in the keys tls.crt and tls.key. If tls.clientCA is set and auth.enabled
  # is not true, the test can write a key only with this certificate. If the Secret is not set in that case, the test
  # checks only the cluster's status.
  certificateSecretName: ""
