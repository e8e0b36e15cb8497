# Rendered from charts/oarlock-operator by tools/render.py. Do not edit.
#
#   kubectl apply -f install.yaml
#
# WARNING: do not uninstall with `kubectl delete -f install.yaml`. That deletes the CustomResourceDefinitions, and with
# them every RaftCluster, its pods and possibly its volumes. This command removes only the operator
# (docs/run/kubernetes.md#uninstall):
#
#   kubectl -n oarlock-system delete deployment,service,serviceaccount,clusterrole,clusterrolebinding -l app.kubernetes.io/name=oarlock-operator,app.kubernetes.io/instance=oarlock-operator
#
apiVersion: v1
kind: Namespace
metadata:
  name: oarlock-system
  labels:
    pod-security.kubernetes.io/enforce: restricted
---
# Source: oarlock-operator/templates/serviceaccount.yaml
apiVersion: v1
kind: ServiceAccount
metadata:
  name: "oarlock-operator"
  namespace: "oarlock-system"
  labels:
    app.kubernetes.io/name: oarlock-operator
    app.kubernetes.io/instance: "oarlock-operator"
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "oarlock-operator-0.8.0"
automountServiceAccountToken: false

---
# Source: oarlock-operator/templates/crd.yaml
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: oarlock-operator
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: oarlock-operator
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: oarlock-operator-0.8.0
  name: raftclusters.oarlock.dev
spec:
  group: oarlock.dev
  names:
    kind: RaftCluster
    listKind: RaftClusterList
    plural: raftclusters
    shortNames:
    - raft
    singular: raftcluster
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: Number of members whose Pod is Ready
      jsonPath: .status.readyReplicas
      name: Ready
      type: integer
    - description: Reason of the Available condition
      jsonPath: .status.conditions[?(@.type=="Available")].reason
      name: Status
      type: string
    - description: Name of the leader's Pod
      jsonPath: .status.leader
      name: Leader
      type: string
    - description: Raft term of the leader
      jsonPath: .status.term
      name: Term
      type: integer
    - description: Lowest Oarlock version among the voters
      jsonPath: .status.version
      name: Version
      type: string
    - description: Reason of the Progressing condition
      jsonPath: .status.conditions[?(@.type=="Progressing")].reason
      name: Progress
      type: string
    - description: Reason of the Degraded condition
      jsonPath: .status.conditions[?(@.type=="Degraded")].reason
      name: Health
      type: string
    - description: Active version of the custom state machine
      jsonPath: .status.machineVersion
      name: Machine
      priority: 1
      type: integer
    - description: Reason of the Archiving condition
      jsonPath: .status.conditions[?(@.type=="Archiving")].reason
      name: Archive
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: RaftCluster describes an Oarlock cluster, which is a linearizable,
          durable key-value store based on Raft.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            default: {}
            description: The desired state of the cluster.
            properties:
              archive:
                description: Continuous backup. If set, the Deployment NAME-archiver
                  copies every write to an archive, from which any point can be restored.
                  A change does not restart any member. Removing the field keeps the
                  archive.
                properties:
                  destination:
                    description: Location of the archive. Give each cluster its own
                      prefix or path, apart from its backups.
                    properties:
                      azure:
                        description: A location in Azure Blob Storage.
                        properties:
                          account:
                            description: Name of the storage account.
                            maxLength: 24
                            minLength: 3
                            pattern: ^[a-z0-9]+$
                            type: string
                          container:
                            description: Name of the container.
                            maxLength: 63
                            minLength: 3
                            pattern: ^[a-z0-9][a-z0-9-]*$
                            type: string
                          credentialsSecretName:
                            description: Name of a Secret with the key AZURE_STORAGE_KEY
                              or AZURE_STORAGE_SAS_TOKEN, and with ca.crt for a private
                              CA. If this field is unset, serviceAccountName must
                              name a ServiceAccount that has a workload identity (AKS).
                            maxLength: 253
                            minLength: 1
                            type: string
                          endpoint:
                            description: URL of the account's Blob service. Defaults
                              to `https://ACCOUNT.blob.core.windows.net`.
                            maxLength: 512
                            pattern: ^https?://[^/?#\s]+(/[a-z0-9]+)?/?$
                            type: string
                          prefix:
                            default: ""
                            description: Directory in the container.
                            maxLength: 512
                            pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                            type: string
                        required:
                        - account
                        - container
                        type: object
                      persistentVolumeClaim:
                        description: A directory on a PersistentVolumeClaim.
                        properties:
                          claimName:
                            description: Name of the PersistentVolumeClaim, which
                              must be in the same namespace.
                            maxLength: 253
                            minLength: 1
                            type: string
                          path:
                            default: ""
                            description: Directory on the volume, relative to its
                              root.
                            maxLength: 512
                            pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                            type: string
                        required:
                        - claimName
                        type: object
                      s3:
                        description: A location in Amazon S3 or in S3-compatible object
                          storage.
                        properties:
                          bucket:
                            description: Name of the bucket.
                            maxLength: 63
                            minLength: 3
                            pattern: ^[a-z0-9][a-z0-9.-]*$
                            type: string
                          checksums:
                            default: true
                            description: Whether to send a SHA-256 checksum with each
                              upload. The checksum is required if the bucket uses
                              Object Lock. Set this field to false for a service that
                              does not support checksums.
                            type: boolean
                          credentialsSecretName:
                            description: Name of a Secret with the keys AWS_ACCESS_KEY_ID
                              and AWS_SECRET_ACCESS_KEY. The Secret can also contain
                              AWS_SESSION_TOKEN. If a private CA signed the service's
                              certificate, add that CA as ca.crt. If this field is
                              unset, serviceAccountName must name a ServiceAccount
                              that has an AWS IAM role (Amazon EKS).
                            maxLength: 253
                            minLength: 1
                            type: string
                          endpoint:
                            description: URL of the S3-compatible service, such as
                              `https://minio.example.com`. Defaults to Amazon S3.
                            maxLength: 512
                            pattern: ^https?://[^/?#\s]+$
                            type: string
                          prefix:
                            default: ""
                            description: Prefix of the object keys. It is treated
                              as a directory in the bucket.
                            maxLength: 512
                            pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                            type: string
                          region:
                            default: us-east-1
                            description: Region of the bucket.
                            maxLength: 64
                            minLength: 1
                            type: string
                          virtualHostedStyle:
                            default: false
                            description: Whether to use virtual-hosted-style requests,
                              which have the bucket name in the host name instead
                              of the path.
                            type: boolean
                        required:
                        - bucket
                        type: object
                    type: object
                    x-kubernetes-validations:
                    - message: exactly one of persistentVolumeClaim, s3 and azure
                        must be set
                      rule: '[has(self.persistentVolumeClaim), has(self.s3), has(self.azure)].exists_one(isSet,
                        isSet)'
                  encryptTo:
                    description: Public keys from `age-keygen`. If set, new objects
                      are encrypted, and a restore needs one of the private keys.
                      Omitting the field keeps the previous keys. Only an empty list
                      ends the encryption.
                    items:
                      pattern: ^age1[a-z0-9]{58}$
                      type: string
                    maxItems: 16
                    type: array
                  intervalSeconds:
                    default: 5
                    description: Interval between uploads, in seconds. If every member
                      is lost, about one interval of writes is lost.
                    format: int32
                    maximum: 60
                    minimum: 1
                    type: integer
                  job:
                    description: Settings for the archiver's Pod, which override those
                      of spec.job. The scratch space must hold twice the size of the
                      data, plus 1 GiB.
                    properties:
                      affinity:
                        description: Affinity rules of the Job's Pod.
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      annotations:
                        additionalProperties:
                          type: string
                        description: Annotations for the Job's Pod.
                        maxProperties: 64
                        type: object
                      containerSecurityContext:
                        description: Security context of the Job's container. If set,
                          it completely replaces the default. Set it to {} for no
                          security context.
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      env:
                        description: Additional environment variables for the Job's
                          container, such as HTTPS_PROXY for access to S3 or Azure.
                        items:
                          properties:
                            name:
                              description: Name of the environment variable.
                              maxLength: 253
                              minLength: 1
                              type: string
                              x-kubernetes-validations:
                              - message: the names POD_NAME, POD_UID and POD_IP, and
                                  names that start with OARLOCK_ (except OARLOCK_MACHINE),
                                  are reserved for the operator
                                rule: '!(self.startsWith(''OARLOCK_'') && self !=
                                  ''OARLOCK_MACHINE'' || self in [''POD_NAME'', ''POD_UID'',
                                  ''POD_IP''])'
                            value:
                              description: Value of the environment variable.
                              maxLength: 32768
                              type: string
                            valueFrom:
                              description: Source of the environment variable's value,
                                as in a Pod spec.
                              type: object
                              x-kubernetes-preserve-unknown-fields: true
                          required:
                          - name
                          type: object
                        maxItems: 32
                        type: array
                      imagePullSecrets:
                        description: Secrets for pulling the Job's image, which is
                          the operator's image.
                        items:
                          properties:
                            name:
                              description: Name of the Secret.
                              maxLength: 253
                              type: string
                          required:
                          - name
                          type: object
                        maxItems: 16
                        type: array
                      labels:
                        additionalProperties:
                          type: string
                        description: Additional labels for the Job's Pod. The operator's
                          own labels take precedence.
                        maxProperties: 64
                        type: object
                      nodeSelector:
                        additionalProperties:
                          type: string
                        description: Labels that a Node must have to run the Job's
                          Pod.
                        maxProperties: 64
                        type: object
                      priorityClassName:
                        description: Name of the PriorityClass for the Job's Pod.
                        maxLength: 253
                        type: string
                      resources:
                        description: Compute resources of the Job's container. By
                          default, the container requests 200m CPU and 128Mi memory,
                          and is limited to 500m CPU and 384Mi memory. If this field
                          is set, it replaces all of these defaults. Set this field
                          to {} to let a LimitRange supply the values.
                        properties:
                          limits:
                            additionalProperties:
                              anyOf:
                              - type: integer
                              - type: string
                              pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                              x-kubernetes-int-or-string: true
                            description: Maximum amount of compute resources allowed.
                            maxProperties: 16
                            type: object
                          requests:
                            additionalProperties:
                              anyOf:
                              - type: integer
                              - type: string
                              pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                              x-kubernetes-int-or-string: true
                            description: Minimum amount of compute resources required.
                            maxProperties: 16
                            type: object
                        type: object
                      scratch:
                        description: Temporary space for restoring a backup, and for
                          checking a new backup in S3 or Azure. By default, the Job
                          uses the free space on the Node's disk. A new backup that
                          does not fit is kept, and is reported as Unchecked.
                        properties:
                          size:
                            anyOf:
                            - type: integer
                            - type: string
                            description: Size of the scratch space. It must exceed
                              the size of a backup.
                            pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                            x-kubernetes-int-or-string: true
                          storageClassName:
                            description: If set, the scratch space is an ephemeral
                              volume of this StorageClass. Otherwise, it is on the
                              Node's disk.
                            maxLength: 253
                            minLength: 1
                            type: string
                        required:
                        - size
                        type: object
                      securityContext:
                        description: Security context of the Job's Pod. If set, it
                          completely replaces the default. Set it to {} for no security
                          context.
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                      tolerations:
                        description: Tolerations of the Job's Pod.
                        items:
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                        maxItems: 64
                        type: array
                    type: object
                  keep:
                    default: 7d
                    description: How far back every point stays restorable, in hours
                      or days, such as `36h` or `30d`.
                    pattern: ^[1-9][0-9]{0,3}[hd]$
                    type: string
                  serviceAccountName:
                    description: Name of the archiver's ServiceAccount. Use it to
                      give the archiver a cloud identity.
                    maxLength: 253
                    minLength: 1
                    type: string
                required:
                - destination
                type: object
              auth:
                description: Client authentication settings. If unset, a new cluster
                  requires a token unless it has tls.clientCA, and an existing cluster
                  keeps its earlier settings. For an open cluster without this field,
                  the operator issues no tokens.
                properties:
                  enabled:
                    default: true
                    description: Whether clients must present a token. The operator
                      issues tokens for RaftUsers even while this field is false.
                      You can therefore distribute the tokens before you enable authentication.
                    type: boolean
                  userNamespaces:
                    default: []
                    description: Namespaces whose RaftUsers may access this cluster,
                      in addition to the cluster's own namespace. If someone can create
                      a RaftUser in one of these namespaces, they can give that RaftUser
                      access to any key.
                    items:
                      maxLength: 63
                      minLength: 1
                      type: string
                    maxItems: 256
                    type: array
                type: object
              autoDefragment:
                description: Whether a member defragments its state file automatically
                  when most of the file is free. If unset, it does. A requested defragmentation
                  is not affected. Disabling or re-enabling it starts a rolling update.
                type: boolean
              bootstrap:
                description: Initial data of the cluster. If unset, the cluster starts
                  empty. This field is ignored after the cluster has been bootstrapped.
                properties:
                  restore:
                    description: The stored backup to restore into the new cluster.
                      The path or prefix must name the directory of a single backup,
                      as in a RaftBackup's status.location, or an archive if target
                      is set. The members' volumes must be empty.
                    properties:
                      azure:
                        description: A location in Azure Blob Storage.
                        properties:
                          account:
                            description: Name of the storage account.
                            maxLength: 24
                            minLength: 3
                            pattern: ^[a-z0-9]+$
                            type: string
                          container:
                            description: Name of the container.
                            maxLength: 63
                            minLength: 3
                            pattern: ^[a-z0-9][a-z0-9-]*$
                            type: string
                          credentialsSecretName:
                            description: Name of a Secret with the key AZURE_STORAGE_KEY
                              or AZURE_STORAGE_SAS_TOKEN, and with ca.crt for a private
                              CA. If this field is unset, serviceAccountName must
                              name a ServiceAccount that has a workload identity (AKS).
                            maxLength: 253
                            minLength: 1
                            type: string
                          endpoint:
                            description: URL of the account's Blob service. Defaults
                              to `https://ACCOUNT.blob.core.windows.net`.
                            maxLength: 512
                            pattern: ^https?://[^/?#\s]+(/[a-z0-9]+)?/?$
                            type: string
                          prefix:
                            default: ""
                            description: Directory in the container.
                            maxLength: 512
                            pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                            type: string
                        required:
                        - account
                        - container
                        type: object
                      bumpRevision:
                        description: Exact amount by which the revision is raised.
                          It must exceed the number of writes since the backup. By
                          default, the amount depends on the time, so that two restores
                          issue different revisions.
                        format: int64
                        maximum: 9007199254740991
                        minimum: 1
                        type: integer
                      file:
                        default: ""
                        description: Name of a snapshot file in the specified directory.
                          If set, this file is restored instead of a backup that the
                          operator has taken. The file can be a snapshot of etcd 3.4
                          to 3.7, or the output of `oarlock snapshot save`.
                        maxLength: 255
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._:+-]*)?$
                        type: string
                      keepRevision:
                        default: false
                        description: Whether the new cluster keeps the revision and
                          the history of the backup. By default, the new cluster starts
                          at a much higher revision than the backup has. Keeping the
                          revision is safe only if all writers were stopped before
                          the backup was taken, and the old cluster is never used
                          again.
                        type: boolean
                      keepTokens:
                        default: false
                        description: Whether the client tokens, users and roles in
                          the backup remain valid after the restore. The operator
                          issues tokens for RaftUsers in either case.
                        type: boolean
                      keyPrefix:
                        default: ""
                        description: If set, only keys with this prefix are restored.
                          By default, all keys are restored.
                        maxLength: 1536
                        type: string
                      minRevision:
                        description: Highest revision that clients may have seen.
                          The revision jump starts from this number if the backup
                          has a lower revision. Set it if the cluster was restored
                          or recovered after the backup was taken.
                        format: int64
                        maximum: 9007199254740991
                        minimum: 1
                        type: integer
                      persistentVolumeClaim:
                        description: A directory on a PersistentVolumeClaim.
                        properties:
                          claimName:
                            description: Name of the PersistentVolumeClaim, which
                              must be in the same namespace.
                            maxLength: 253
                            minLength: 1
                            type: string
                          path:
                            default: ""
                            description: Directory on the volume, relative to its
                              root.
                            maxLength: 512
                            pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                            type: string
                        required:
                        - claimName
                        type: object
                      s3:
                        description: A location in Amazon S3 or in S3-compatible object
                          storage.
                        properties:
                          bucket:
                            description: Name of the bucket.
                            maxLength: 63
                            minLength: 3
                            pattern: ^[a-z0-9][a-z0-9.-]*$
                            type: string
                          checksums:
                            default: true
                            description: Whether to send a SHA-256 checksum with each
                              upload. The checksum is required if the bucket uses
                              Object Lock. Set this field to false for a service that
                              does not support checksums.
                            type: boolean
                          credentialsSecretName:
                            description: Name of a Secret with the keys AWS_ACCESS_KEY_ID
                              and AWS_SECRET_ACCESS_KEY. The Secret can also contain
                              AWS_SESSION_TOKEN. If a private CA signed the service's
                              certificate, add that CA as ca.crt. If this field is
                              unset, serviceAccountName must name a ServiceAccount
                              that has an AWS IAM role (Amazon EKS).
                            maxLength: 253
                            minLength: 1
                            type: string
                          endpoint:
                            description: URL of the S3-compatible service, such as
                              `https://minio.example.com`. Defaults to Amazon S3.
                            maxLength: 512
                            pattern: ^https?://[^/?#\s]+$
                            type: string
                          prefix:
                            default: ""
                            description: Prefix of the object keys. It is treated
                              as a directory in the bucket.
                            maxLength: 512
                            pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                            type: string
                          region:
                            default: us-east-1
                            description: Region of the bucket.
                            maxLength: 64
                            minLength: 1
                            type: string
                          virtualHostedStyle:
                            default: false
                            description: Whether to use virtual-hosted-style requests,
                              which have the bucket name in the host name instead
                              of the path.
                            type: boolean
                        required:
                        - bucket
                        type: object
                      serviceAccountName:
                        description: Name of the ServiceAccount that the restore Job
                          runs as. Use it to give the Job a cloud identity, such as
                          an AWS IAM role.
                        maxLength: 253
                        minLength: 1
                        type: string
                      target:
                        description: The point to restore. If set, the location is
                          an archive (see spec.archive), not a backup.
                        properties:
                          identitySecretName:
                            description: Name of a Secret whose key `identity` holds
                              the age private keys for an encrypted archive.
                            maxLength: 253
                            minLength: 1
                            type: string
                          latest:
                            default: false
                            description: Whether to restore the latest archived point.
                            type: boolean
                          revision:
                            description: Revision to restore.
                            format: int64
                            maximum: 9007199254740991
                            minimum: 0
                            type: integer
                          time:
                            description: Time to restore, with an offset, such as
                              `2027-01-31T14:05:00Z`.
                            format: date-time
                            type: string
                          timeline:
                            description: Timeline to use, as `oarlock archive list`
                              shows it. It is needed only if several match.
                            maxLength: 512
                            minLength: 1
                            type: string
                        type: object
                        x-kubernetes-validations:
                        - message: exactly one of time, revision and latest must be
                            set
                          rule: '[has(self.time), has(self.revision), has(self.latest)
                            && self.latest].exists_one(given, given)'
                    type: object
                    x-kubernetes-validations:
                    - message: exactly one of persistentVolumeClaim, s3 and azure
                        must be set
                      rule: '[has(self.persistentVolumeClaim), has(self.s3), has(self.azure)].exists_one(isSet,
                        isSet)'
                    - message: keepRevision cannot be combined with bumpRevision or
                        minRevision
                      rule: '!(has(self.keepRevision) && self.keepRevision && (has(self.bumpRevision)
                        || has(self.minRevision)))'
                    - message: target cannot be combined with keepRevision or file
                      rule: '!has(self.target) || !((has(self.keepRevision) && self.keepRevision)
                        || (has(self.file) && size(self.file) > 0))'
                type: object
              commandTimeoutSeconds:
                description: Number of seconds after which the leader aborts a running
                  command of a custom state machine. If unset, the timeout is 30 seconds.
                  A change starts a rolling update.
                format: int32
                maximum: 86400
                minimum: 1
                type: integer
              commonAnnotations:
                additionalProperties:
                  type: string
                description: Annotations for the same objects as commonLabels. More
                  specific annotations and those of the operator take precedence.
                  A change starts a rolling update, and keeps all volumes.
                maxProperties: 64
                type: object
                x-kubernetes-validations:
                - message: annotations with the prefix oarlock.dev/ are reserved for
                    the operator
                  rule: '!(self.exists(key, key.startsWith(''oarlock.dev/'')))'
                - message: a key must have up to 63 letters, digits, '-', '_' or '.',
                    after an optional prefix such as example.com/
                  rule: '!(self.exists(key, !key.matches(''^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'')))'
              commonLabels:
                additionalProperties:
                  maxLength: 63
                  pattern: ^([A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?)?$
                  type: string
                description: Labels for every object of the cluster, including its
                  Pods, PVCs, Secrets and Jobs. More specific labels take precedence.
                  A change starts a rolling update, and keeps all volumes.
                maxProperties: 64
                type: object
                x-kubernetes-validations:
                - message: the labels app.kubernetes.io/name, app.kubernetes.io/instance
                    and app.kubernetes.io/managed-by, and labels with the prefix oarlock.dev/,
                    are reserved for the operator
                  rule: '!(self.exists(key, key.startsWith(''oarlock.dev/'') || key
                    in [''app.kubernetes.io/name'', ''app.kubernetes.io/instance'',
                    ''app.kubernetes.io/managed-by'', ''oarlock.dev/cluster'']))'
                - message: a key must have up to 63 letters, digits, '-', '_' or '.',
                    after an optional prefix such as example.com/
                  rule: '!(self.exists(key, !key.matches(''^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'')))'
              console:
                description: Whether the members serve the web console at /console
                  on the client port. If unset, the console is enabled. Disabling
                  or re-enabling the console starts a rolling update.
                type: boolean
              dnsCacheSeconds:
                description: Number of seconds for which clients may cache the DNS
                  record of a Pod. A rolling update restarts a member only when clients
                  have had this time, and at least 30 more seconds, to reconnect to
                  another member. If unset, the time is 30 seconds. Set this field
                  to 0 to skip the wait if no client uses Pod names or etcd's endpoint
                  sync.
                format: int32
                maximum: 3600
                minimum: 0
                type: integer
              electionTimeoutMilliseconds:
                description: Election timeout T in milliseconds. A follower starts
                  an election if it receives nothing from the leader for a time between
                  T and 2T. If unset, the timeout is 1000. A change starts a rolling
                  update.
                format: int32
                maximum: 10000
                minimum: 300
                type: integer
              etcdMetrics:
                description: If true, the members also export etcd's most important
                  metrics under their etcd names. The PodMonitor of the operator's
                  Helm chart then sets the members' job label to etcd/NAMESPACE/NAME,
                  so that etcd's standard alerts apply to them. A change starts a
                  rolling update.
                type: boolean
              finalBackup:
                default: None
                description: Whether to back up the cluster before it is deleted.
                  With Required, the deletion of the RaftCluster waits until a final
                  backup has been stored and verified. With None, the deletion proceeds
                  immediately. Changing the value to None also unblocks a deletion
                  that is already waiting. A deletion in the foreground stops the
                  members first, so Required then keeps the volumes instead.
                enum:
                - None
                - Required
                type: string
              finalBackupDestination:
                description: Where the final backup is stored. This field must be
                  set if finalBackup is Required.
                properties:
                  azure:
                    description: A location in Azure Blob Storage.
                    properties:
                      account:
                        description: Name of the storage account.
                        maxLength: 24
                        minLength: 3
                        pattern: ^[a-z0-9]+$
                        type: string
                      container:
                        description: Name of the container.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9-]*$
                        type: string
                      credentialsSecretName:
                        description: Name of a Secret with the key AZURE_STORAGE_KEY
                          or AZURE_STORAGE_SAS_TOKEN, and with ca.crt for a private
                          CA. If this field is unset, serviceAccountName must name
                          a ServiceAccount that has a workload identity (AKS).
                        maxLength: 253
                        minLength: 1
                        type: string
                      endpoint:
                        description: URL of the account's Blob service. Defaults to
                          `https://ACCOUNT.blob.core.windows.net`.
                        maxLength: 512
                        pattern: ^https?://[^/?#\s]+(/[a-z0-9]+)?/?$
                        type: string
                      prefix:
                        default: ""
                        description: Directory in the container.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                    required:
                    - account
                    - container
                    type: object
                  persistentVolumeClaim:
                    description: A directory on a PersistentVolumeClaim.
                    properties:
                      claimName:
                        description: Name of the PersistentVolumeClaim, which must
                          be in the same namespace.
                        maxLength: 253
                        minLength: 1
                        type: string
                      path:
                        default: ""
                        description: Directory on the volume, relative to its root.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                    required:
                    - claimName
                    type: object
                  s3:
                    description: A location in Amazon S3 or in S3-compatible object
                      storage.
                    properties:
                      bucket:
                        description: Name of the bucket.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9.-]*$
                        type: string
                      checksums:
                        default: true
                        description: Whether to send a SHA-256 checksum with each
                          upload. The checksum is required if the bucket uses Object
                          Lock. Set this field to false for a service that does not
                          support checksums.
                        type: boolean
                      credentialsSecretName:
                        description: Name of a Secret with the keys AWS_ACCESS_KEY_ID
                          and AWS_SECRET_ACCESS_KEY. The Secret can also contain AWS_SESSION_TOKEN.
                          If a private CA signed the service's certificate, add that
                          CA as ca.crt. If this field is unset, serviceAccountName
                          must name a ServiceAccount that has an AWS IAM role (Amazon
                          EKS).
                        maxLength: 253
                        minLength: 1
                        type: string
                      endpoint:
                        description: URL of the S3-compatible service, such as `https://minio.example.com`.
                          Defaults to Amazon S3.
                        maxLength: 512
                        pattern: ^https?://[^/?#\s]+$
                        type: string
                      prefix:
                        default: ""
                        description: Prefix of the object keys. It is treated as a
                          directory in the bucket.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                      region:
                        default: us-east-1
                        description: Region of the bucket.
                        maxLength: 64
                        minLength: 1
                        type: string
                      virtualHostedStyle:
                        default: false
                        description: Whether to use virtual-hosted-style requests,
                          which have the bucket name in the host name instead of the
                          path.
                        type: boolean
                    required:
                    - bucket
                    type: object
                  serviceAccountName:
                    description: Name of the ServiceAccount for the Job that takes
                      the final backup. Use it to give the Job a cloud identity.
                    maxLength: 253
                    minLength: 1
                    type: string
                type: object
                x-kubernetes-validations:
                - message: exactly one of persistentVolumeClaim, s3 and azure must
                    be set
                  rule: '[has(self.persistentVolumeClaim), has(self.s3), has(self.azure)].exists_one(isSet,
                    isSet)'
              heartbeatIntervalMilliseconds:
                description: Interval between the leader's heartbeats in milliseconds.
                  It must be at most a third of the election timeout. If unset, the
                  interval is 100. A change starts a rolling update.
                format: int32
                maximum: 1000
                minimum: 10
                type: integer
              hibernated:
                default: false
                description: If true, the operator stops all members but keeps their
                  volumes, Secrets and Services. Set it to false to resume the cluster
                  with the same members.
                type: boolean
              holdClassVersion:
                description: If true, a new version of the custom state machine is
                  not activated, so that the members can return to the previous image.
                  Set this field before or together with the new image, and remove
                  it to activate the version. A change starts a rolling update.
                type: boolean
              holdClusterVersion:
                description: If true, the cluster keeps its active cluster version
                  after an upgrade, so that the members can return to the previous
                  image. Set this field before or together with the new image, and
                  remove it to make the upgrade final. A change starts a rolling update.
                type: boolean
              image:
                description: Container image of the members. Defaults to the image
                  that the operator is configured with. A change starts a rolling
                  update.
                maxLength: 512
                minLength: 1
                type: string
              job:
                description: Pod settings for the Jobs that back up and restore this
                  cluster, including the final backup. By default, the Jobs inherit
                  some settings from spec.pod. If you set a field here, it replaces
                  the inherited value.
                properties:
                  affinity:
                    description: Affinity rules of the Job's Pod.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  annotations:
                    additionalProperties:
                      type: string
                    description: Annotations for the Job's Pod.
                    maxProperties: 64
                    type: object
                  containerSecurityContext:
                    description: Security context of the Job's container. If set,
                      it completely replaces the default. Set it to {} for no security
                      context.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  env:
                    description: Additional environment variables for the Job's container,
                      such as HTTPS_PROXY for access to S3 or Azure.
                    items:
                      properties:
                        name:
                          description: Name of the environment variable.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: the names POD_NAME, POD_UID and POD_IP, and names
                              that start with OARLOCK_ (except OARLOCK_MACHINE), are
                              reserved for the operator
                            rule: '!(self.startsWith(''OARLOCK_'') && self != ''OARLOCK_MACHINE''
                              || self in [''POD_NAME'', ''POD_UID'', ''POD_IP''])'
                        value:
                          description: Value of the environment variable.
                          maxLength: 32768
                          type: string
                        valueFrom:
                          description: Source of the environment variable's value,
                            as in a Pod spec.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                      required:
                      - name
                      type: object
                    maxItems: 32
                    type: array
                  imagePullSecrets:
                    description: Secrets for pulling the Job's image, which is the
                      operator's image.
                    items:
                      properties:
                        name:
                          description: Name of the Secret.
                          maxLength: 253
                          type: string
                      required:
                      - name
                      type: object
                    maxItems: 16
                    type: array
                  labels:
                    additionalProperties:
                      type: string
                    description: Additional labels for the Job's Pod. The operator's
                      own labels take precedence.
                    maxProperties: 64
                    type: object
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Labels that a Node must have to run the Job's Pod.
                    maxProperties: 64
                    type: object
                  priorityClassName:
                    description: Name of the PriorityClass for the Job's Pod.
                    maxLength: 253
                    type: string
                  resources:
                    description: Compute resources of the Job's container. By default,
                      the container requests 200m CPU and 128Mi memory, and is limited
                      to 500m CPU and 384Mi memory. If this field is set, it replaces
                      all of these defaults. Set this field to {} to let a LimitRange
                      supply the values.
                    properties:
                      limits:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: Maximum amount of compute resources allowed.
                        maxProperties: 16
                        type: object
                      requests:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: Minimum amount of compute resources required.
                        maxProperties: 16
                        type: object
                    type: object
                  scratch:
                    description: Temporary space for restoring a backup, and for checking
                      a new backup in S3 or Azure. By default, the Job uses the free
                      space on the Node's disk. A new backup that does not fit is
                      kept, and is reported as Unchecked.
                    properties:
                      size:
                        anyOf:
                        - type: integer
                        - type: string
                        description: Size of the scratch space. It must exceed the
                          size of a backup.
                        pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                        x-kubernetes-int-or-string: true
                      storageClassName:
                        description: If set, the scratch space is an ephemeral volume
                          of this StorageClass. Otherwise, it is on the Node's disk.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - size
                    type: object
                  securityContext:
                    description: Security context of the Job's Pod. If set, it completely
                      replaces the default. Set it to {} for no security context.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  tolerations:
                    description: Tolerations of the Job's Pod.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                type: object
              keepHistorySeconds:
                description: Period for which automatic compaction keeps all history,
                  regardless of `keepRevisions`, if the volumes have enough space.
                  If unset, it is 300 seconds. A change starts a rolling update.
                format: int32
                maximum: 1000000000
                minimum: 300
                type: integer
              keepRevisions:
                anyOf:
                - type: integer
                - type: string
                description: Number of recent revisions that automatic compaction
                  keeps. The last five minutes of history are kept regardless of this
                  number. Set this field to `all` if the clients compact the history
                  themselves, as the Kubernetes API server does. If unset, the members
                  keep 10,000 revisions. A change starts a rolling update.
                maximum: 1000000000
                minimum: 0
                pattern: ^all$
                x-kubernetes-int-or-string: true
              logLevel:
                description: 'Minimum level of the events that the members log: debug,
                  info, warning or error. If unset, the level is info. A change starts
                  a rolling update.'
                enum:
                - debug
                - info
                - warning
                - error
                type: string
              maxConnections:
                description: Maximum number of connections on each port of a member.
                  A low open file limit in the container reduces this number. If unset,
                  the limit is 4096. A change starts a rolling update.
                format: int32
                maximum: 1000000
                minimum: 64
                type: integer
              maxRequestBytes:
                description: Maximum size of a request to the key-value store. If
                  unset, it is 1.5 MiB. It can be at most an eighth of `requestMemoryMib`.
                  Do not set it for a custom state machine. A change starts a rolling
                  update.
                format: int32
                maximum: 16777216
                minimum: 1572864
                type: integer
              maxTxnOps:
                description: Maximum number of operations in a transaction. If unset,
                  it is 128. Each operation needs 8 KiB of `requestMemoryMib`. Do
                  not set it for a custom state machine. A change starts a rolling
                  update.
                format: int32
                maximum: 16384
                minimum: 128
                type: integer
              minReadySeconds:
                default: 30
                description: Number of seconds for which an updated member must stay
                  Ready without a restart. A rolling update continues with the next
                  member only after this time. If the first updated member crashes
                  during this time, the update is rolled back.
                format: int32
                maximum: 3600
                minimum: 0
                type: integer
              networkPolicy:
                description: Settings for the members' NetworkPolicy. If unset, earlier
                  restrictions stay in effect. A change does not restart any member.
                properties:
                  clientsFrom:
                    description: 'Sources that may connect to the client port (2379).
                      If it was never set, every source may connect. The members,
                      the operator, the cluster''s Jobs, and Pods in the cluster''s
                      namespace with the label oarlock.dev/client-of=NAME may always
                      connect. An empty list admits no other source. Omitting the
                      field keeps the earlier list, and the source `everyone: true`
                      removes it.'
                    items:
                      properties:
                        everyone:
                          description: Removes the restriction, as if the list had
                            never been set.
                          enum:
                          - true
                          type: boolean
                        ipBlock:
                          description: IP addresses to admit.
                          properties:
                            cidr:
                              description: Address range, such as 192.0.2.0/24.
                              maxLength: 49
                              pattern: ^[0-9A-Fa-f:.]+/[0-9]{1,3}$
                              type: string
                            except:
                              description: Parts of the range that are not admitted.
                              items:
                                maxLength: 49
                                pattern: ^[0-9A-Fa-f:.]+/[0-9]{1,3}$
                                type: string
                              type: array
                          required:
                          - cidr
                          type: object
                        namespaceSelector:
                          description: Namespaces whose Pods are admitted. The selector
                            {} selects all namespaces.
                          properties:
                            matchExpressions:
                              description: Requirements that must all be met.
                              items:
                                properties:
                                  key:
                                    description: Key of the label.
                                    type: string
                                  operator:
                                    description: How the label is compared.
                                    enum:
                                    - In
                                    - NotIn
                                    - Exists
                                    - DoesNotExist
                                    type: string
                                  values:
                                    description: Values for the operators In and NotIn.
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              description: Labels that must all be present.
                              type: object
                          type: object
                        podSelector:
                          description: Pods to admit. Without namespaceSelector, it
                            selects Pods in the cluster's namespace.
                          properties:
                            matchExpressions:
                              description: Requirements that must all be met.
                              items:
                                properties:
                                  key:
                                    description: Key of the label.
                                    type: string
                                  operator:
                                    description: How the label is compared.
                                    enum:
                                    - In
                                    - NotIn
                                    - Exists
                                    - DoesNotExist
                                    type: string
                                  values:
                                    description: Values for the operators In and NotIn.
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              description: Labels that must all be present.
                              type: object
                          type: object
                      type: object
                    maxItems: 64
                    type: array
                    x-kubernetes-validations:
                    - message: each source must have either everyone, or an ipBlock,
                        or at least one of podSelector and namespaceSelector
                      rule: self.all(source, [has(source.everyone), has(source.ipBlock),
                        has(source.podSelector) || has(source.namespaceSelector)].exists_one(kind,
                        kind))
                  enabled:
                    default: true
                    description: Whether the operator maintains the NetworkPolicy
                      NAME-members. If false, the operator deletes its policy and
                      ignores clientsFrom and metricsFrom.
                    type: boolean
                  metricsFrom:
                    description: 'Sources that may connect to the metrics port (2381).
                      If it was never set, Pods in all namespaces may connect. An
                      empty list admits no source. The kubelet''s probes are not affected.
                      Omitting the field keeps the earlier list, and the source `everyone:
                      true` removes it.'
                    items:
                      properties:
                        everyone:
                          description: Removes the restriction, as if the list had
                            never been set.
                          enum:
                          - true
                          type: boolean
                        ipBlock:
                          description: IP addresses to admit.
                          properties:
                            cidr:
                              description: Address range, such as 192.0.2.0/24.
                              maxLength: 49
                              pattern: ^[0-9A-Fa-f:.]+/[0-9]{1,3}$
                              type: string
                            except:
                              description: Parts of the range that are not admitted.
                              items:
                                maxLength: 49
                                pattern: ^[0-9A-Fa-f:.]+/[0-9]{1,3}$
                                type: string
                              type: array
                          required:
                          - cidr
                          type: object
                        namespaceSelector:
                          description: Namespaces whose Pods are admitted. The selector
                            {} selects all namespaces.
                          properties:
                            matchExpressions:
                              description: Requirements that must all be met.
                              items:
                                properties:
                                  key:
                                    description: Key of the label.
                                    type: string
                                  operator:
                                    description: How the label is compared.
                                    enum:
                                    - In
                                    - NotIn
                                    - Exists
                                    - DoesNotExist
                                    type: string
                                  values:
                                    description: Values for the operators In and NotIn.
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              description: Labels that must all be present.
                              type: object
                          type: object
                        podSelector:
                          description: Pods to admit. Without namespaceSelector, it
                            selects Pods in the cluster's namespace.
                          properties:
                            matchExpressions:
                              description: Requirements that must all be met.
                              items:
                                properties:
                                  key:
                                    description: Key of the label.
                                    type: string
                                  operator:
                                    description: How the label is compared.
                                    enum:
                                    - In
                                    - NotIn
                                    - Exists
                                    - DoesNotExist
                                    type: string
                                  values:
                                    description: Values for the operators In and NotIn.
                                    items:
                                      type: string
                                    type: array
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                            matchLabels:
                              additionalProperties:
                                type: string
                              description: Labels that must all be present.
                              type: object
                          type: object
                      type: object
                    maxItems: 64
                    type: array
                    x-kubernetes-validations:
                    - message: each source must have either everyone, or an ipBlock,
                        or at least one of podSelector and namespaceSelector
                      rule: self.all(source, [has(source.everyone), has(source.ipBlock),
                        has(source.podSelector) || has(source.namespaceSelector)].exists_one(kind,
                        kind))
                type: object
              pod:
                description: Settings for the members' Pods. A change starts a rolling
                  update.
                properties:
                  affinity:
                    description: Affinity rules of the members' Pods. A preferred
                      rule replaces the default preference for different zones.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  annotations:
                    additionalProperties:
                      type: string
                    description: Additional annotations for the members' Pods. They
                      can override the prometheus.io/ annotations that the operator
                      sets.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: annotations with the prefix oarlock.dev/ are reserved
                        for the operator
                      rule: '!(self.exists(key, key.startsWith(''oarlock.dev/'')))'
                  containerSecurityContext:
                    description: Security context of each member's container. If set,
                      it completely replaces the default. Set it to {} for no security
                      context.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  env:
                    description: Additional environment variables for each member's
                      container.
                    items:
                      properties:
                        name:
                          description: Name of the environment variable.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: the names POD_NAME, POD_UID and POD_IP, and names
                              that start with OARLOCK_ (except OARLOCK_MACHINE), are
                              reserved for the operator
                            rule: '!(self.startsWith(''OARLOCK_'') && self != ''OARLOCK_MACHINE''
                              || self in [''POD_NAME'', ''POD_UID'', ''POD_IP''])'
                        value:
                          description: Value of the environment variable.
                          maxLength: 32768
                          type: string
                        valueFrom:
                          description: Source of the environment variable's value,
                            as in a Pod spec.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                      required:
                      - name
                      type: object
                    maxItems: 128
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                  extraContainers:
                    description: Additional containers (sidecars) for the members'
                      Pods, with any field of a container in a Pod spec. A Pod receives
                      traffic from the client Service only while all of its containers
                      are ready.
                    items:
                      description: A container, as in a Pod spec. The schema lists
                        only the fields that the operator checks or reads.
                      properties:
                        env:
                          description: Environment variables of the container.
                          items:
                            properties:
                              name:
                                description: Name of the environment variable.
                                maxLength: 253
                                minLength: 1
                                type: string
                            required:
                            - name
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                          maxItems: 128
                          type: array
                          x-kubernetes-list-map-keys:
                          - name
                          x-kubernetes-list-type: map
                        image:
                          description: Image of the container.
                          maxLength: 512
                          minLength: 1
                          type: string
                        name:
                          description: Name of the container.
                          maxLength: 63
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                          x-kubernetes-validations:
                          - message: the container name oarlock is reserved for the
                              member
                            rule: '!(self == ''oarlock'')'
                        ports:
                          description: Ports of the container. The operator's NetworkPolicy
                            does not admit traffic to them.
                          items:
                            properties:
                              containerPort:
                                description: Number of the port.
                                maximum: 65535
                                minimum: 1
                                type: integer
                                x-kubernetes-validations:
                                - message: the ports 2379, 2380 and 2381 are reserved
                                    for the member
                                  rule: '!(self in [2379, 2380, 2381])'
                              name:
                                description: Name of the port.
                                maxLength: 15
                                minLength: 1
                                type: string
                                x-kubernetes-validations:
                                - message: the port names client, peer and ops are
                                    reserved for the member
                                  rule: '!(self in [''client'', ''peer'', ''ops''])'
                              protocol:
                                default: TCP
                                description: Protocol of the port.
                                enum:
                                - TCP
                                - UDP
                                - SCTP
                                type: string
                            required:
                            - containerPort
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                          maxItems: 16
                          type: array
                          x-kubernetes-list-map-keys:
                          - containerPort
                          - protocol
                          x-kubernetes-list-type: map
                        volumeMounts:
                          description: Volume mounts of the container. Declare the
                            volumes in spec.pod.volumes.
                          items:
                            properties:
                              mountPath:
                                description: Path in the container at which the volume
                                  is mounted.
                                maxLength: 512
                                type: string
                              name:
                                description: Name of the volume to mount.
                                maxLength: 63
                                type: string
                              readOnly:
                                description: Whether the volume is mounted read-only.
                                type: boolean
                            required:
                            - name
                            - mountPath
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                          maxItems: 32
                          type: array
                          x-kubernetes-list-map-keys:
                          - mountPath
                          x-kubernetes-list-type: map
                          x-kubernetes-validations:
                          - message: only the member may write to the volume data,
                              so a mount of that volume must set readOnly to true
                            rule: '!(self.exists(mount, mount.name == ''data'' &&
                              !(has(mount.readOnly) && mount.readOnly)))'
                      required:
                      - name
                      - image
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 8
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                    x-kubernetes-validations:
                    - message: two containers cannot use the same port number or port
                        name
                      rule: '!(self.exists(a, has(a.ports) && self.exists(b, a.name
                        != b.name && has(b.ports) && a.ports.exists(p, b.ports.exists(q,
                        p.containerPort == q.containerPort && p.protocol == q.protocol
                        || has(p.name) && has(q.name) && p.name == q.name)))))'
                  imagePullSecrets:
                    description: Secrets for pulling the members' image.
                    items:
                      properties:
                        name:
                          description: Name of the Secret.
                          maxLength: 253
                          type: string
                      required:
                      - name
                      type: object
                    maxItems: 16
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                  labels:
                    additionalProperties:
                      type: string
                    description: Additional labels for the members' Pods.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: the labels app.kubernetes.io/name, app.kubernetes.io/instance
                        and app.kubernetes.io/managed-by, and labels with the prefix
                        oarlock.dev/, are reserved for the operator
                      rule: '!(self.exists(key, key.startsWith(''oarlock.dev/'') ||
                        key in [''app.kubernetes.io/name'', ''app.kubernetes.io/instance'',
                        ''app.kubernetes.io/managed-by'', ''oarlock.dev/cluster'']))'
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Labels that a Node must have to run a member.
                    maxProperties: 64
                    type: object
                  priorityClassName:
                    description: Name of the PriorityClass for the members' Pods.
                    maxLength: 253
                    type: string
                  securityContext:
                    description: Security context of the members' Pods. If set, it
                      completely replaces the default. Set it to {} for no security
                      context.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  serviceAccountName:
                    description: Name of the ServiceAccount that the members' Pods
                      run as. The ServiceAccount's token is not mounted.
                    maxLength: 253
                    type: string
                  tolerations:
                    description: Tolerations of the members' Pods.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                  topologySpreadConstraints:
                    description: Constraints that spread the members across topology
                      domains, such as zones. If set, they replace the default preferences
                      for different Nodes and zones. If a constraint has no labelSelector,
                      it selects the members of this cluster.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 16
                    type: array
                  volumeMounts:
                    description: Additional volume mounts for each member's container,
                      as in a Pod spec.
                    items:
                      properties:
                        mountPath:
                          description: Path in the container at which the volume is
                            mounted.
                          maxLength: 512
                          type: string
                          x-kubernetes-validations:
                          - message: the paths /data and /etc/oarlock, and all paths
                              below them, are reserved for the operator
                            rule: '!(self.matches(''^/+(data|etc/oarlock)(/|$)''))'
                        name:
                          description: Name of the volume to mount.
                          maxLength: 63
                          type: string
                      required:
                      - name
                      - mountPath
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 32
                    type: array
                    x-kubernetes-list-map-keys:
                    - mountPath
                    x-kubernetes-list-type: map
                  volumes:
                    description: Additional volumes for the members' Pods, as in a
                      Pod spec.
                    items:
                      properties:
                        name:
                          description: Name of the volume.
                          maxLength: 63
                          type: string
                          x-kubernetes-validations:
                          - message: 'these volume names are reserved for the operator:
                              data, token, tmp, certificate'
                            rule: '!(self in [''data'', ''token'', ''tmp'', ''certificate''])'
                      required:
                      - name
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 32
                    type: array
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                type: object
              queryTimeoutSeconds:
                description: Number of seconds after which a member aborts a running
                  query of a custom state machine. If unset, the timeout is 5 seconds.
                  A change starts a rolling update.
                format: int32
                maximum: 86400
                minimum: 1
                type: integer
              replicas:
                default: 3
                description: 'Number of voting members. Use an odd number: 3 members
                  tolerate one failure, and 5 members tolerate two.'
                format: int32
                maximum: 9
                minimum: 1
                type: integer
              requestMemoryMib:
                description: Memory that all requests and responses of a member may
                  use together, in MiB. It must be below the memory limit in `resources`.
                  If unset, it is a third of that limit, or 512 MiB without a limit.
                  A change starts a rolling update.
                format: int32
                maximum: 1048576
                minimum: 32
                type: integer
              requestTimeoutMilliseconds:
                description: Timeout for a client's read or write in milliseconds.
                  If unset, the timeout is 5000. A longer timeout also extends the
                  Pods' termination grace period. A change starts a rolling update.
                format: int32
                maximum: 30000
                minimum: 500
                type: integer
              resources:
                description: Compute resources of each member's container. If unset,
                  a new cluster requests 100m CPU and 128Mi memory, unless a LimitRange
                  supplies default requests. Set this field to {} to request no resources.
                properties:
                  limits:
                    additionalProperties:
                      anyOf:
                      - type: integer
                      - type: string
                      pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                      x-kubernetes-int-or-string: true
                    description: Maximum amount of compute resources allowed.
                    maxProperties: 16
                    type: object
                  requests:
                    additionalProperties:
                      anyOf:
                      - type: integer
                      - type: string
                      pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                      x-kubernetes-int-or-string: true
                    description: Minimum amount of compute resources required.
                    maxProperties: 16
                    type: object
                type: object
              retainSnapshots:
                description: Whether each member keeps two snapshots, from which it
                  can repair its state without a peer. They need a larger volume.
                  If unset or `auto`, a member keeps them if it is the only voter
                  or its state is small (up to 256 to 384 MiB). A change starts a
                  rolling update.
                enum:
                - always
                - auto
                - never
                type: string
              service:
                description: Settings for the Service that clients connect to. A change
                  does not restart any member.
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    description: Annotations for the Service, for example to configure
                      a cloud load balancer.
                    maxProperties: 64
                    type: object
                  appProtocol:
                    description: The appProtocol of the client port. If TLS is required,
                      the default is https. Otherwise the default is tcp, because
                      the port carries both HTTP/1.1 and gRPC. If a service mesh or
                      gateway must parse the traffic, set this field to kubernetes.io/h2c
                      (for all APIs) or http (if no client uses gRPC).
                    pattern: ^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$
                    type: string
                  ipFamilyPolicy:
                    description: IP family policy of the Service. PreferDualStack
                      assigns both an IPv4 and an IPv6 address if the Kubernetes cluster
                      supports dual-stack networking.
                    enum:
                    - SingleStack
                    - PreferDualStack
                    type: string
                  perPod:
                    description: If set, the operator creates an additional Service
                      for each member, named after the member's Pod. These Services
                      let clients outside Kubernetes connect to individual members.
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        description: Annotations for the Service, for example to configure
                          a cloud load balancer.
                        maxProperties: 64
                        type: object
                      appProtocol:
                        description: The appProtocol of the client port. If TLS is
                          required, the default is https. Otherwise the default is
                          tcp, because the port carries both HTTP/1.1 and gRPC. If
                          a service mesh or gateway must parse the traffic, set this
                          field to kubernetes.io/h2c (for all APIs) or http (if no
                          client uses gRPC).
                        pattern: ^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$
                        type: string
                      ipFamilyPolicy:
                        description: IP family policy of the Service. PreferDualStack
                          assigns both an IPv4 and an IPv6 address if the Kubernetes
                          cluster supports dual-stack networking.
                        enum:
                        - SingleStack
                        - PreferDualStack
                        type: string
                      type:
                        default: ClusterIP
                        description: Type of the Service.
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        type: string
                    type: object
                  type:
                    default: ClusterIP
                    description: Type of the Service.
                    enum:
                    - ClusterIP
                    - NodePort
                    - LoadBalancer
                    type: string
                type: object
              snapshots:
                description: Triggers for additional snapshots. Regardless of this
                  field, each member truncates its log automatically. A member that
                  does not retain snapshots (see `retainSnapshots`) deletes each additional
                  snapshot after two minutes.
                properties:
                  entries:
                    description: Number of applied log entries after which a member
                      takes another snapshot. This setting triggers at most one snapshot
                      every 30 seconds on each member.
                    format: int64
                    minimum: 100
                    type: integer
                  intervalSeconds:
                    description: Interval between a member's snapshots, in seconds.
                      When the last snapshot reaches this age, the member takes another
                      snapshot if there are new log entries.
                    format: int32
                    minimum: 30
                    type: integer
                type: object
              storage:
                default: {}
                description: Settings for each member's persistent volume.
                properties:
                  retention:
                    default: {}
                    description: Whether volumes are kept after their member is removed
                      or the RaftCluster is deleted.
                    properties:
                      whenDeleted:
                        default: Retain
                        description: Whether the members' volumes are kept (Retain)
                          or deleted (Delete) when the RaftCluster is deleted. Delete
                          includes their quarantines.
                        enum:
                        - Retain
                        - Delete
                        type: string
                      whenScaled:
                        default: Retain
                        description: Whether a member's volume is kept (Retain) or
                          deleted (Delete) when the member is removed by a scale-in.
                          If a later scale-out reuses a retained volume, the new member
                          moves the old data to a quarantine directory. The member
                          may delete that directory when disk space runs low. A volume
                          is kept while it holds a quarantine that is not expendable.
                        enum:
                        - Retain
                        - Delete
                        type: string
                    type: object
                  size:
                    default: 10Gi
                    description: Size of each member's volume. Increasing the size
                      expands the existing volumes. Volumes cannot shrink. If you
                      decrease the size, the operator only reports this in the Degraded
                      condition.
                    maxLength: 32
                    type: string
                    x-kubernetes-validations:
                    - message: size must be a positive quantity such as 10Gi
                      rule: isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))
                  storageClassName:
                    description: Name of the StorageClass for the volumes. If unset,
                      the default StorageClass is used. If you change it on a running
                      cluster, the operator replaces the volumes one at a time.
                    maxLength: 253
                    type: string
                type: object
              tls:
                description: TLS settings. If unset, a new cluster requires TLS, and
                  an existing cluster keeps its earlier settings. You can enable or
                  disable TLS on a running cluster without an outage.
                properties:
                  alternativeNames:
                    default: []
                    description: Additional DNS names and IP addresses, such as the
                      address of a load balancer. The operator adds them to the certificate
                      that it issues.
                    items:
                      pattern: ^[A-Za-z0-9*:.-]{1,253}$
                      type: string
                    maxItems: 32
                    type: array
                  clientCA:
                    description: The CAs that sign client certificates. They must
                      differ from the CAs of the members' certificate. If this field
                      is set and authentication is disabled, every client must present
                      a certificate. If authentication is enabled, a client can present
                      a certificate instead of a token. A change to this field starts
                      a rolling update. A change to the contents of the Secret or
                      ConfigMap takes effect without a restart.
                    properties:
                      configMapName:
                        description: Name of a ConfigMap that contains the CA certificates.
                        maxLength: 253
                        minLength: 1
                        type: string
                      enabled:
                        description: Set this field to false to remove the client
                          CA. Omitting clientCA keeps the earlier CA.
                        type: boolean
                      key:
                        default: ca.crt
                        description: Key in the Secret or ConfigMap that holds the
                          CA certificates in PEM format. Only this key is mounted
                          in the members' Pods.
                        pattern: ^[A-Za-z0-9._-]{1,253}$
                        type: string
                      secretName:
                        description: Name of a Secret that contains the CA certificates.
                        maxLength: 253
                        minLength: 1
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: exactly one of secretName and configMapName must be
                        set
                      rule: (has(self.enabled) && !self.enabled) || has(self.secretName)
                        != has(self.configMapName)
                  mode:
                    default: Required
                    description: TLS mode of the client port (2379). With Required,
                      the port accepts only TLS. With Permissive, it also accepts
                      plaintext HTTP, so that clients can migrate. In both of these
                      modes, the members use TLS with each other. With Off, TLS is
                      disabled.
                    enum:
                    - "Off"
                    - Permissive
                    - Required
                    type: string
                  opsPort:
                    description: Whether the port for metrics and probes (2381) uses
                      TLS. If unset, the port keeps its earlier setting, which is
                      false in a new cluster.
                    type: boolean
                  secretName:
                    description: Name of a Secret with the keys tls.crt, tls.key and
                      ca.crt, such as a Secret that cert-manager creates. If unset,
                      the operator creates its own CA. The operator then also issues
                      and renews the certificate.
                    maxLength: 253
                    type: string
                  userCertificates:
                    description: Whether the operator issues client certificates to
                      the RaftUsers that set spec.clientCertificate. It signs them
                      with a separate CA, which grants access only while authentication
                      is enabled. A change to this field starts a rolling update,
                      and turning it off revokes the certificates.
                    type: boolean
                type: object
                x-kubernetes-validations:
                - message: clientCA requires the mode Permissive or Required
                  rule: '!has(self.clientCA) || self.mode != ''Off'' || (has(self.clientCA.enabled)
                    && !self.clientCA.enabled)'
            type: object
            x-kubernetes-validations:
            - message: finalBackupDestination must be set when finalBackup is Required
              rule: '!has(self.finalBackup) || self.finalBackup != ''Required'' ||
                has(self.finalBackupDestination)'
            - message: heartbeatIntervalMilliseconds must be at most a third of electionTimeoutMilliseconds,
                which defaults to 1000
              rule: '!has(self.heartbeatIntervalMilliseconds) || 3 * self.heartbeatIntervalMilliseconds
                <= (has(self.electionTimeoutMilliseconds) ? self.electionTimeoutMilliseconds
                : 1000)'
          status:
            default:
              observedGeneration: 0
            description: The observed state of the cluster.
            properties:
              archive:
                description: The restorable times of spec.archive.
                properties:
                  earliestTime:
                    description: Earliest restorable time of this timeline.
                    format: date-time
                    type: string
                  gaps:
                    default: 0
                    description: Number of periods of this timeline that cannot be
                      restored.
                    type: integer
                  latestTime:
                    description: Latest restorable time. It is updated once a minute,
                      so the archive usually reaches further.
                    format: date-time
                    type: string
                  location:
                    description: Location of the archive.
                    type: string
                  timeline:
                    default: ""
                    description: Timeline that the archiver writes. A restore or a
                      quorum recovery starts a new one.
                    type: string
                required:
                - location
                type: object
              authLeftEnabled:
                description: True if authentication, which an earlier operator enabled,
                  is still enabled although spec.auth has been removed. To disable
                  authentication, set spec.auth.enabled to false.
                type: boolean
              bootstrap:
                description: Record of how the cluster was bootstrapped.
                properties:
                  adopted:
                    default: false
                    description: True if this RaftCluster adopted an existing cluster
                      from its volumes instead of bootstrapping a new cluster.
                    type: boolean
                  clusterID:
                    default: ""
                    description: Cluster ID of the bootstrapped cluster. It is empty
                      until the seed member has become the leader.
                    type: string
                  minVoters:
                    default: 1
                    description: Number of voters that the new cluster must reach
                      before it starts to accept writes.
                    type: integer
                  nodeID:
                    description: Node ID that the seed member had when the operator
                      chose it as the seed.
                    type: string
                  recoveredFrom:
                    default: ""
                    description: ID of the previous cluster from which the data was
                      recovered. It is set only after a quorum recovery.
                    type: string
                  requestID:
                    default: ""
                    description: ID of the bootstrap request. It ensures that a retried
                      request does not bootstrap a second cluster.
                    type: string
                  requestedClusterID:
                    default: ""
                    description: Cluster ID that the operator sends in the bootstrap
                      request.
                    type: string
                  seed:
                    description: Name of the Pod of the seed member, which is the
                      first member of the new cluster.
                    type: string
                required:
                - seed
                - nodeID
                type: object
              clusterID:
                description: Current cluster ID.
                type: string
              clusterVersion:
                description: Active cluster version, which determines the formats
                  that the members write.
                format: int32
                type: integer
              conditions:
                description: Conditions of the cluster. Available is True when the
                  cluster serves clients. Progressing is True while the operator is
                  changing the cluster. Degraded is True when the cluster tolerates
                  fewer failures than it should, or when another part of its spec
                  is not met. Reconciling is True until the spec is in effect. Stalled
                  is True instead if the spec could not be applied. Secure is True
                  if clients need TLS and a credential. With spec.archive, Archiving
                  is True while new writes reach the archive.
                items:
                  properties:
                    lastTransitionTime:
                      description: Time when the condition last changed from one status
                        to another.
                      format: date-time
                      type: string
                    message:
                      description: Human-readable explanation of the condition's status.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: The metadata.generation that the condition is based
                        on.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: Machine-readable reason for the condition's status,
                        in CamelCase.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: Status of the condition.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: Type of the condition, such as Available, Reconciling
                        or Stalled.
                      type: string
                  required:
                  - type
                  - status
                  - reason
                  - message
                  - observedGeneration
                  - lastTransitionTime
                  type: object
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              failedTimers:
                description: Number of failed timers of the custom state machine.
                  It is unset if there are none.
                format: int64
                type: integer
              failingSchedules:
                description: The cluster's RaftBackupSchedules that are invalid, or
                  whose backups fail or cannot start.
                items:
                  type: string
                type: array
              finalBackup:
                description: Progress of the final backup while the RaftCluster is
                  being deleted.
                properties:
                  message:
                    default: ""
                    description: Human-readable description of the state of the final
                      backup.
                    type: string
                  name:
                    default: ""
                    description: Name of the RaftBackup for the final backup.
                    type: string
                  reason:
                    description: Machine-readable state of the final backup, in CamelCase.
                    type: string
                required:
                - reason
                type: object
              heldClassVersion:
                description: Newer version of the custom state machine that `spec.holdClassVersion`
                  holds back.
                format: int64
                type: integer
              heldClusterVersion:
                description: Newer cluster version that `spec.holdClusterVersion`
                  holds back, if there is one.
                format: int32
                type: integer
              knownRevision:
                description: Highest revision that the operator has observed, rounded
                  up to the next million. A quorum recovery and `kubectl raft restore`
                  continue above it.
                format: int64
                type: integer
              lastBackup:
                description: The newest successful backup of this cluster's data.
                properties:
                  location:
                    description: Location of the stored backup.
                    type: string
                  name:
                    description: Name of the RaftBackup.
                    type: string
                  time:
                    description: Time when the backup started.
                    format: date-time
                    type: string
                required:
                - name
                - time
                - location
                type: object
              leader:
                description: Name of the leader's Pod. It is empty if the operator
                  has found no leader.
                type: string
              machineVersion:
                description: Active version of the custom state machine. It is unset
                  for the key-value store.
                format: int64
                type: integer
              members:
                description: Members of the cluster, including learners.
                items:
                  properties:
                    catchUp:
                      default: Unknown
                      description: Replication progress of the member, as reported
                        by the leader.
                      enum:
                      - CaughtUp
                      - Behind
                      - Snapshotting
                      - Unknown
                      type: string
                    classVersion:
                      description: Version of the custom state machine's class that
                        the member runs.
                      format: int64
                      type: integer
                    fault:
                      description: 'The member''s lasting fault, if it has one: NodeNotReady,
                        PodMissing, PodTerminating, Unschedulable, ImageNotPulled,
                        NotRunning, ProcessBlocked, BlockedByDisk, Disabled, Impaired,
                        StorageFailing or CutOff.'
                      type: string
                    lastRestart:
                      default: ""
                      description: Cause and time of the container's last termination.
                        It is empty if the container has not restarted.
                      type: string
                    lastSnapshot:
                      description: The member's most recent snapshot.
                      properties:
                        failure:
                          default: ""
                          description: Error message of the last snapshot attempt.
                            It is empty if the attempt succeeded.
                          type: string
                        index:
                          default: 0
                          description: Log index of the last entry in the snapshot.
                            It is 0 if the member has no snapshot yet.
                          format: int64
                          type: integer
                        pendingRequest:
                          description: The request for which this member is still
                            taking a snapshot.
                          type: string
                        request:
                          default: ""
                          description: The last snapshot request that the operator
                            passed on to this member. A request is identified by the
                            value of the oarlock.dev/snapshot-now annotation.
                          type: string
                        time:
                          description: Time when the operator observed the snapshot
                            or the failed attempt.
                          format: date-time
                          type: string
                      required:
                      - time
                      type: object
                    nodeID:
                      description: Node ID of the member. It consists of the member's
                        name and a suffix. The suffix changes whenever the member
                        gets a new data directory.
                      type: string
                    pod:
                      description: Name of the member's Pod.
                      type: string
                    restarts:
                      default: 0
                      description: Number of times that the container in the member's
                        current Pod has restarted.
                      format: int32
                      type: integer
                    role:
                      description: 'Raft role of the member: leader, follower, candidate
                        or pre-candidate. It is empty if the member does not respond.'
                      type: string
                    state:
                      description: State that the member reports, such as Participating.
                        The operator can also set this field to Unreachable, Lost
                        or Hibernated.
                      type: string
                    suffrage:
                      description: 'Voting status of the member: Voter, Learner, or
                        Outgoing for a voter that is being removed.'
                      type: string
                    updated:
                      default: false
                      description: Whether the member's Pod uses the current Pod template.
                      type: boolean
                    version:
                      default: ""
                      description: Oarlock version that the member runs.
                      type: string
                  required:
                  - nodeID
                  - pod
                  - suffrage
                  - role
                  - state
                  type: object
                maxItems: 32
                type: array
                x-kubernetes-list-map-keys:
                - nodeID
                x-kubernetes-list-type: map
              observedGeneration:
                default: 0
                description: The metadata.generation that this status is based on.
                  It is 0 until the operator has processed the object.
                format: int64
                minimum: 0
                type: integer
              operation:
                description: The operation in progress. Only operations that have
                  several steps, or that delete something, are recorded here.
                properties:
                  startedTime:
                    description: Time when the operation started.
                    format: date-time
                    type: string
                  step:
                    description: Description of the operation's first step. It is
                      not updated as the operation proceeds.
                    type: string
                  target:
                    description: Target of the operation. Depending on the operation's
                      type, the target is a number of voters, a node ID, a PersistentVolumeClaim
                      name, a StorageClass name, or the hash of a Pod template.
                    type: string
                  type:
                    description: Type of the operation.
                    enum:
                    - Bootstrap
                    - ScaleOut
                    - ScaleIn
                    - Replace
                    - RollingUpdate
                    - ResetMember
                    - DeleteVolume
                    - ChangeURLs
                    - ChangeStorageClass
                    type: string
                required:
                - type
                - target
                - step
                - startedTime
                type: object
              outageHash:
                description: Hash of the Pod template that the spec requested when
                  the operator found no leader. Only a different template is applied
                  without a leader. It is unset while the cluster has a leader.
                type: string
              progress:
                description: Details of the condition Progressing for programs. It
                  is unset if there are none.
                properties:
                  repeatsStep:
                    description: True if Progressing is Stuck because a step has no
                      lasting effect.
                    type: boolean
                  stuckReason:
                    description: The reason that Progressing would have if it were
                      not Stuck.
                    type: string
                  suspectsTemplate:
                    description: True if the Pod template of the current update may
                      have caused that fault.
                    type: boolean
                  waitingFor:
                    description: Names of the Pods that requests wait for.
                    items:
                      type: string
                    type: array
                  waitsForFault:
                    description: True if one of these Pods has a fault, so that the
                      wait may last forever.
                    type: boolean
                type: object
              readyReplicas:
                description: Number of members whose Pod is Ready.
                type: integer
              recovery:
                description: Progress and result of the quorum recovery that was requested
                  with the oarlock.dev/recover annotation.
                properties:
                  clusterID:
                    description: ID of the cluster that lost its quorum.
                    type: string
                  lost:
                    default: []
                    description: Node IDs of the members whose disks are lost. If
                      a write was stored only on these members, it cannot be recovered.
                    items:
                      type: string
                    type: array
                  outcome:
                    default: ""
                    description: 'Result of the recovery: Recovered, or NotNeeded
                      if the cluster still had a quorum. It is empty while the recovery
                      is in progress.'
                    type: string
                  requestID:
                    description: Prefix of the request IDs that the operator uses
                      for this recovery.
                    type: string
                  startedTime:
                    description: Time when the recovery started.
                    format: date-time
                    type: string
                required:
                - requestID
                - clusterID
                - startedTime
                type: object
              replicas:
                description: Number of voters in the committed Raft configuration.
                type: integer
              restore:
                description: Progress and result of the restore that is requested
                  in spec.bootstrap.restore.
                properties:
                  contentHash:
                    default: ""
                    description: Hash of the restored keys. It is verified against
                      the content of the backup.
                    type: string
                  keys:
                    default: 0
                    description: Number of restored keys.
                    format: int64
                    type: integer
                  location:
                    default: ""
                    description: Location of the restored backup.
                    type: string
                  message:
                    default: ""
                    description: Human-readable description of the state of the restore.
                    type: string
                  reason:
                    description: Machine-readable state of the restore, in CamelCase.
                    type: string
                  revision:
                    default: 0
                    description: Revision of the new cluster after the restore. Unless
                      keepRevision is set, it is higher than every revision of the
                      cluster that was backed up.
                    format: int64
                    type: integer
                required:
                - reason
                type: object
              restrictedTables:
                description: Tables with an index that the new version of the custom
                  state machine changes or removes. Until that version is active,
                  a leader that runs it may reject writes to these tables.
                items:
                  type: string
                type: array
              rollout:
                description: 'Rollback information for rolling updates: the last working
                  Pod template and the last template that failed.'
                properties:
                  earlierFaults:
                    additionalProperties:
                      type: string
                    description: Faults that the current rolling update has not caused,
                      by Pod name.
                    type: object
                  failedHash:
                    default: ""
                    description: Hash of the Pod template that was rolled back because
                      the first updated member failed.
                    type: string
                  failedReason:
                    default: ""
                    description: Why the first updated member failed.
                    type: string
                  goodClusterVersion:
                    description: Highest cluster version that the last working Pod
                      template is known to read.
                    format: int32
                    type: integer
                  goodHash:
                    default: ""
                    description: Hash of the last working Pod template.
                    type: string
                  goodImage:
                    default: ""
                    description: Container image in the last working Pod template.
                    type: string
                  goodResources:
                    description: Compute resources in the last working Pod template.
                    properties:
                      limits:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: Maximum amount of compute resources allowed.
                        maxProperties: 16
                        type: object
                      requests:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: Minimum amount of compute resources required.
                        maxProperties: 16
                        type: object
                    type: object
                  goodTlsStage:
                    description: TLS mode of the last working Pod template.
                    type: string
                  revision:
                    default: ""
                    description: StatefulSet revision that contains the last working
                      Pod template.
                    type: string
                  scaleOutWithdrawn:
                    description: Whether an unfinished scale-out is withdrawn until
                      the rolling update has finished.
                    type: boolean
                  suspendedHash:
                    description: Hash of the requested Pod template while its update
                      is suspended for an outage.
                    type: string
                type: object
              rotateToken:
                description: The most recent value of the oarlock.dev/rotate-token
                  annotation that caused a rotation of the cluster token.
                type: string
              security:
                description: The effective tls, auth and networkPolicy, in the same
                  form as in the spec. They include the earlier protections that the
                  spec omits.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              selector:
                description: Label selector for the members' Pods. The scale subresource
                  uses it.
                type: string
              snapshotNow:
                description: The most recent snapshot request that has completed.
                  The operator copies the value of the oarlock.dev/snapshot-now annotation
                  here once every participating member has taken a snapshot.
                type: string
              term:
                description: Raft term of the leader.
                format: int64
                type: integer
              tls:
                description: State of TLS and of the members' certificate. It is unset
                  if the cluster has no certificate.
                properties:
                  authority:
                    default: ""
                    description: ID of the CA that signed the members' certificate.
                    type: string
                  expiresTime:
                    description: Time when the members' certificate expires.
                    format: date-time
                    type: string
                  mode:
                    default: "Off"
                    description: 'TLS mode that all Pods currently use: Off, Permissive
                      or Required. During a transition between modes, the value is
                      Changing.'
                    type: string
                  nextAuthority:
                    default: ""
                    description: ID of the new CA during a CA rotation. The operator
                      publishes the new CA, and then waits one day before it signs
                      the members' certificate with that CA. This gives applications
                      time to trust the new CA. To skip the wait, set the oarlock.dev/ca-trusted
                      annotation to this ID.
                    type: string
                required:
                - expiresTime
                type: object
              version:
                description: Lowest Oarlock version among the voters. It does not
                  rise while a voter does not respond.
                type: string
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: metadata.name must consist of lowercase letters, digits and dashes,
            and must start with a letter
          rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
        - message: metadata.name must have at most 40 characters
          rule: size(self.metadata.name) <= 40
    served: true
    storage: true
    subresources:
      scale:
        labelSelectorPath: .status.selector
        specReplicasPath: .spec.replicas
        statusReplicasPath: .status.replicas
      status: {}

---
# Source: oarlock-operator/templates/crd.yaml
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: oarlock-operator
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: oarlock-operator
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: oarlock-operator-0.8.0
  name: raftusers.oarlock.dev
spec:
  group: oarlock.dev
  names:
    kind: RaftUser
    listKind: RaftUserList
    plural: raftusers
    singular: raftuser
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: Name of the RaftCluster
      jsonPath: .spec.cluster.name
      name: Cluster
      type: string
    - description: Whether the Secret has a valid token
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Reason of the conditions
      jsonPath: .status.conditions[0].reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: RaftUser describes a client of a RaftCluster and its permissions.
          The operator issues a token for the client and stores it in a Secret that
          has the same name as the RaftUser.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            description: The cluster that the user accesses, and the user's permissions
              in that cluster.
            properties:
              call:
                default: []
                description: Names of the commands and queries of a custom state machine
                  that the user may call. `*` allows all of them.
                items:
                  maxLength: 128
                  minLength: 1
                  type: string
                maxItems: 256
                type: array
              clientCertificate:
                default: false
                description: Whether the user's Secret also contains a client certificate,
                  in the keys tls.crt and tls.key. The certificate has the same permissions
                  as the token, and the operator renews it. The RaftCluster must set
                  spec.tls.userCertificates. Turning this field off revokes the certificate.
                type: boolean
              cluster:
                description: The RaftCluster for which the operator issues the user's
                  token.
                properties:
                  name:
                    description: Name of the RaftCluster.
                    maxLength: 40
                    minLength: 1
                    type: string
                  namespace:
                    description: Namespace of the RaftCluster. Defaults to the RaftUser's
                      namespace. A RaftCluster in a different namespace must list
                      the RaftUser's namespace in spec.auth.userNamespaces.
                    maxLength: 63
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              lock:
                default: []
                description: Name prefixes of the locks that the user may acquire
                  and of the elections that the user may lead.
                items:
                  maxLength: 1536
                  type: string
                maxItems: 32
                type: array
              read:
                default: []
                description: Key prefixes that the user may read, list and watch.
                  An empty prefix matches all keys.
                items:
                  maxLength: 1536
                  type: string
                maxItems: 32
                type: array
              write:
                default: []
                description: Key prefixes that the user may write, delete and lock.
                  An empty prefix matches all keys.
                items:
                  maxLength: 1536
                  type: string
                maxItems: 32
                type: array
            required:
            - cluster
            type: object
          status:
            default:
              observedGeneration: 0
            description: The observed state of the user's token.
            properties:
              conditions:
                description: Conditions of the user. Ready is True when the user's
                  Secret contains a token that has the permissions in the spec.
                items:
                  properties:
                    lastTransitionTime:
                      description: Time when the condition last changed from one status
                        to another.
                      format: date-time
                      type: string
                    message:
                      description: Human-readable explanation of the condition's status.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: The metadata.generation that the condition is based
                        on.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: Machine-readable reason for the condition's status,
                        in CamelCase.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: Status of the condition.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: 'Type of the condition: Ready, Reconciling or Stalled.'
                      type: string
                  required:
                  - type
                  - status
                  - reason
                  - message
                  - observedGeneration
                  - lastTransitionTime
                  type: object
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              observedGeneration:
                default: 0
                description: The metadata.generation that this status is based on.
                  It is 0 until the operator has processed the object.
                format: int64
                minimum: 0
                type: integer
              rotateToken:
                description: The last value of the oarlock.dev/rotate-token annotation
                  that the Secret's token reflects.
                type: string
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: metadata.name must consist of lowercase letters, digits and dashes,
            and must start with a letter
          rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
        - message: metadata.name must have at most 50 characters
          rule: size(self.metadata.name) <= 50
    served: true
    storage: true
    subresources:
      status: {}

---
# Source: oarlock-operator/templates/crd.yaml
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: oarlock-operator
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: oarlock-operator
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: oarlock-operator-0.8.0
  name: raftbackups.oarlock.dev
spec:
  group: oarlock.dev
  names:
    kind: RaftBackup
    listKind: RaftBackupList
    plural: raftbackups
    shortNames:
    - rbk
    singular: raftbackup
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: Name of the RaftCluster
      jsonPath: .spec.cluster.name
      name: Cluster
      type: string
    - description: Whether the backup is stored
      jsonPath: .status.conditions[?(@.type=="Succeeded")].status
      name: Succeeded
      type: string
    - description: Reason of the Succeeded condition
      jsonPath: .status.conditions[?(@.type=="Succeeded")].reason
      name: Reason
      type: string
    - description: Number of bytes transferred so far
      jsonPath: .status.transferredBytes
      name: Bytes
      type: integer
    - description: Time when the backup started
      jsonPath: .status.startTime
      name: Taken
      type: date
    - description: Why the backup failed or cannot run
      jsonPath: .status.conditions[?(@.type=="Stalled")].message
      name: Problem
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: RaftBackup describes a single backup of a RaftCluster. The operator
          takes the backup once.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            description: The cluster to back up and the destination of the backup.
              Only spec.job can be changed.
            properties:
              activeDeadlineSeconds:
                default: 3600
                description: Maximum duration of a backup, in seconds. A backup that
                  takes longer fails.
                format: int32
                maximum: 604800
                minimum: 60
                type: integer
              backoffLimit:
                default: 3
                description: Number of retries before a backup is marked as failed.
                format: int32
                maximum: 10
                minimum: 0
                type: integer
              cluster:
                description: The RaftCluster to back up.
                properties:
                  name:
                    description: Name of the RaftCluster, which must be in the same
                      namespace.
                    maxLength: 40
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              deletionPolicy:
                default: Retain
                description: Whether the stored backup is kept (Retain) or deleted
                  (Delete) when the RaftBackup is deleted.
                enum:
                - Retain
                - Delete
                type: string
              destination:
                description: Where the backup is stored.
                properties:
                  azure:
                    description: A location in Azure Blob Storage.
                    properties:
                      account:
                        description: Name of the storage account.
                        maxLength: 24
                        minLength: 3
                        pattern: ^[a-z0-9]+$
                        type: string
                      container:
                        description: Name of the container.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9-]*$
                        type: string
                      credentialsSecretName:
                        description: Name of a Secret with the key AZURE_STORAGE_KEY
                          or AZURE_STORAGE_SAS_TOKEN, and with ca.crt for a private
                          CA. If this field is unset, serviceAccountName must name
                          a ServiceAccount that has a workload identity (AKS).
                        maxLength: 253
                        minLength: 1
                        type: string
                      endpoint:
                        description: URL of the account's Blob service. Defaults to
                          `https://ACCOUNT.blob.core.windows.net`.
                        maxLength: 512
                        pattern: ^https?://[^/?#\s]+(/[a-z0-9]+)?/?$
                        type: string
                      prefix:
                        default: ""
                        description: Directory in the container.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                    required:
                    - account
                    - container
                    type: object
                  persistentVolumeClaim:
                    description: A directory on a PersistentVolumeClaim.
                    properties:
                      claimName:
                        description: Name of the PersistentVolumeClaim, which must
                          be in the same namespace.
                        maxLength: 253
                        minLength: 1
                        type: string
                      path:
                        default: ""
                        description: Directory on the volume, relative to its root.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                    required:
                    - claimName
                    type: object
                  s3:
                    description: A location in Amazon S3 or in S3-compatible object
                      storage.
                    properties:
                      bucket:
                        description: Name of the bucket.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9.-]*$
                        type: string
                      checksums:
                        default: true
                        description: Whether to send a SHA-256 checksum with each
                          upload. The checksum is required if the bucket uses Object
                          Lock. Set this field to false for a service that does not
                          support checksums.
                        type: boolean
                      credentialsSecretName:
                        description: Name of a Secret with the keys AWS_ACCESS_KEY_ID
                          and AWS_SECRET_ACCESS_KEY. The Secret can also contain AWS_SESSION_TOKEN.
                          If a private CA signed the service's certificate, add that
                          CA as ca.crt. If this field is unset, serviceAccountName
                          must name a ServiceAccount that has an AWS IAM role (Amazon
                          EKS).
                        maxLength: 253
                        minLength: 1
                        type: string
                      endpoint:
                        description: URL of the S3-compatible service, such as `https://minio.example.com`.
                          Defaults to Amazon S3.
                        maxLength: 512
                        pattern: ^https?://[^/?#\s]+$
                        type: string
                      prefix:
                        default: ""
                        description: Prefix of the object keys. It is treated as a
                          directory in the bucket.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                      region:
                        default: us-east-1
                        description: Region of the bucket.
                        maxLength: 64
                        minLength: 1
                        type: string
                      virtualHostedStyle:
                        default: false
                        description: Whether to use virtual-hosted-style requests,
                          which have the bucket name in the host name instead of the
                          path.
                        type: boolean
                    required:
                    - bucket
                    type: object
                type: object
                x-kubernetes-validations:
                - message: exactly one of persistentVolumeClaim, s3 and azure must
                    be set
                  rule: '[has(self.persistentVolumeClaim), has(self.s3), has(self.azure)].exists_one(isSet,
                    isSet)'
              job:
                description: Pod settings for the backup Jobs. Each field that is
                  set replaces the same field in the RaftCluster's spec.job. A change
                  to these settings also applies to Jobs that have not started yet.
                properties:
                  affinity:
                    description: Affinity rules of the Job's Pod.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  annotations:
                    additionalProperties:
                      type: string
                    description: Annotations for the Job's Pod.
                    maxProperties: 64
                    type: object
                  containerSecurityContext:
                    description: Security context of the Job's container. If set,
                      it completely replaces the default. Set it to {} for no security
                      context.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  env:
                    description: Additional environment variables for the Job's container,
                      such as HTTPS_PROXY for access to S3 or Azure.
                    items:
                      properties:
                        name:
                          description: Name of the environment variable.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: the names POD_NAME, POD_UID and POD_IP, and names
                              that start with OARLOCK_ (except OARLOCK_MACHINE), are
                              reserved for the operator
                            rule: '!(self.startsWith(''OARLOCK_'') && self != ''OARLOCK_MACHINE''
                              || self in [''POD_NAME'', ''POD_UID'', ''POD_IP''])'
                        value:
                          description: Value of the environment variable.
                          maxLength: 32768
                          type: string
                        valueFrom:
                          description: Source of the environment variable's value,
                            as in a Pod spec.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                      required:
                      - name
                      type: object
                    maxItems: 32
                    type: array
                  imagePullSecrets:
                    description: Secrets for pulling the Job's image, which is the
                      operator's image.
                    items:
                      properties:
                        name:
                          description: Name of the Secret.
                          maxLength: 253
                          type: string
                      required:
                      - name
                      type: object
                    maxItems: 16
                    type: array
                  labels:
                    additionalProperties:
                      type: string
                    description: Additional labels for the Job's Pod. The operator's
                      own labels take precedence.
                    maxProperties: 64
                    type: object
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Labels that a Node must have to run the Job's Pod.
                    maxProperties: 64
                    type: object
                  priorityClassName:
                    description: Name of the PriorityClass for the Job's Pod.
                    maxLength: 253
                    type: string
                  resources:
                    description: Compute resources of the Job's container. By default,
                      the container requests 200m CPU and 128Mi memory, and is limited
                      to 500m CPU and 384Mi memory. If this field is set, it replaces
                      all of these defaults. Set this field to {} to let a LimitRange
                      supply the values.
                    properties:
                      limits:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: Maximum amount of compute resources allowed.
                        maxProperties: 16
                        type: object
                      requests:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: Minimum amount of compute resources required.
                        maxProperties: 16
                        type: object
                    type: object
                  scratch:
                    description: Temporary space for restoring a backup, and for checking
                      a new backup in S3 or Azure. By default, the Job uses the free
                      space on the Node's disk. A new backup that does not fit is
                      kept, and is reported as Unchecked.
                    properties:
                      size:
                        anyOf:
                        - type: integer
                        - type: string
                        description: Size of the scratch space. It must exceed the
                          size of a backup.
                        pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                        x-kubernetes-int-or-string: true
                      storageClassName:
                        description: If set, the scratch space is an ephemeral volume
                          of this StorageClass. Otherwise, it is on the Node's disk.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - size
                    type: object
                  securityContext:
                    description: Security context of the Job's Pod. If set, it completely
                      replaces the default. Set it to {} for no security context.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  tolerations:
                    description: Tolerations of the Job's Pod.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                type: object
              serviceAccountName:
                description: Name of the ServiceAccount that the backup Jobs run as.
                  Use it to give the Jobs a cloud identity or image pull secrets.
                  The Jobs need no Kubernetes permissions.
                maxLength: 253
                minLength: 1
                type: string
            required:
            - cluster
            - destination
            type: object
            x-kubernetes-validations:
            - message: only spec.job can be changed; to use different settings, create
                a new RaftBackup
              rule: has(self.cluster) == has(oldSelf.cluster) && (!has(self.cluster)
                || self.cluster == oldSelf.cluster) && has(self.destination) == has(oldSelf.destination)
                && (!has(self.destination) || self.destination == oldSelf.destination)
                && has(self.activeDeadlineSeconds) == has(oldSelf.activeDeadlineSeconds)
                && (!has(self.activeDeadlineSeconds) || self.activeDeadlineSeconds
                == oldSelf.activeDeadlineSeconds) && has(self.backoffLimit) == has(oldSelf.backoffLimit)
                && (!has(self.backoffLimit) || self.backoffLimit == oldSelf.backoffLimit)
                && has(self.serviceAccountName) == has(oldSelf.serviceAccountName)
                && (!has(self.serviceAccountName) || self.serviceAccountName == oldSelf.serviceAccountName)
                && has(self.deletionPolicy) == has(oldSelf.deletionPolicy) && (!has(self.deletionPolicy)
                || self.deletionPolicy == oldSelf.deletionPolicy)
          status:
            default:
              observedGeneration: 0
            description: The progress and the location of the backup.
            properties:
              clusterID:
                description: ID of the cluster that was backed up.
                type: string
              completionTime:
                description: Time when the backup finished.
                format: date-time
                type: string
              conditions:
                description: Conditions of the backup. The condition Succeeded is
                  True when the backup is stored. Its reason is then Verified, or
                  Unchecked if the checks of a restore could not run. If it is False
                  with the reason NotTaken, the status describes an earlier backup
                  with the same name. The condition Removed is present while the stored
                  backup is being deleted together with the RaftBackup. If Removed
                  is False, its message explains what prevents the deletion. The condition
                  Stalled is present if the backup has failed or one of its Jobs cannot
                  run. Otherwise, the condition Reconciling is present until the backup
                  is stored. The condition Owned is False if the stored backup may
                  belong to a different RaftBackup. In that case, this RaftBackup
                  never deletes the stored backup.
                items:
                  properties:
                    lastTransitionTime:
                      description: Time when the condition last changed from one status
                        to another.
                      format: date-time
                      type: string
                    message:
                      description: Human-readable explanation of the condition's status.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: The metadata.generation that the condition is based
                        on.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: Machine-readable reason for the condition's status,
                        in CamelCase.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: Status of the condition.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: 'Type of the condition: Succeeded, Removed, Reconciling,
                        Stalled or Owned.'
                      type: string
                  required:
                  - type
                  - status
                  - reason
                  - message
                  - observedGeneration
                  - lastTransitionTime
                  type: object
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              index:
                description: Log index of the last entry that the backup includes.
                format: int64
                type: integer
              location:
                description: Location of the stored backup, as a pvc://, s3:// or
                  azure:// URL. Use it for a restore.
                type: string
              observedGeneration:
                default: 0
                description: The metadata.generation that this status is based on.
                  It is 0 until the operator has processed the object.
                format: int64
                minimum: 0
                type: integer
              revision:
                description: Latest revision in the backup. It is 0 if the member
                  did not report the revision.
                format: int64
                type: integer
              sha256:
                description: SHA-256 checksum of the snapshot file.
                type: string
              sizeBytes:
                description: Size of the backup's snapshot file, in bytes.
                format: int64
                type: integer
              source:
                description: Node ID of the member that provided the snapshot.
                type: string
              startTime:
                description: Time when the backup started.
                format: date-time
                type: string
              term:
                description: Raft term of the last log entry that the backup includes.
                format: int64
                type: integer
              transferredBytes:
                description: Number of bytes transferred to the destination so far.
                format: int64
                type: integer
              version:
                description: Oarlock version of the member that provided the snapshot.
                type: string
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: metadata.name must consist of lowercase letters, digits and dashes,
            and must start with a letter
          rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
        - message: metadata.name must have at most 52 characters
          rule: size(self.metadata.name) <= 52
    served: true
    storage: true
    subresources:
      status: {}

---
# Source: oarlock-operator/templates/crd.yaml
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  annotations:
    argocd.argoproj.io/sync-options: Prune=false,Delete=false
    helm.sh/resource-policy: keep
    kustomize.toolkit.fluxcd.io/prune: disabled
  labels:
    app.kubernetes.io/instance: oarlock-operator
    app.kubernetes.io/managed-by: Helm
    app.kubernetes.io/name: oarlock-operator
    app.kubernetes.io/version: 0.8.0
    helm.sh/chart: oarlock-operator-0.8.0
  name: raftbackupschedules.oarlock.dev
spec:
  group: oarlock.dev
  names:
    kind: RaftBackupSchedule
    listKind: RaftBackupScheduleList
    plural: raftbackupschedules
    shortNames:
    - rbks
    singular: raftbackupschedule
  scope: Namespaced
  versions:
  - additionalPrinterColumns:
    - description: Name of the RaftCluster
      jsonPath: .spec.cluster.name
      name: Cluster
      type: string
    - description: Schedule in cron format
      jsonPath: .spec.schedule
      name: Schedule
      type: string
    - description: Whether backups are taken on schedule
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Reason of the conditions
      jsonPath: .status.conditions[0].reason
      name: Reason
      type: string
    - description: Time when the last successful backup started
      jsonPath: .status.lastSuccessTime
      name: Last success
      type: date
    - description: Time when the next backup is due
      jsonPath: .status.nextScheduleTime
      name: Next
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: RaftBackupSchedule creates RaftBackups on a cron schedule and
          deletes the backups that have expired.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            description: The cluster to back up, the schedule, the destination and
              the retention policy.
            properties:
              activeDeadlineSeconds:
                default: 3600
                description: Maximum duration of a backup, in seconds. A backup that
                  takes longer fails.
                format: int32
                maximum: 604800
                minimum: 60
                type: integer
              backoffLimit:
                default: 3
                description: Number of retries before a backup is marked as failed.
                format: int32
                maximum: 10
                minimum: 0
                type: integer
              cluster:
                description: The RaftCluster to back up.
                properties:
                  name:
                    description: Name of the RaftCluster, which must be in the same
                      namespace.
                    maxLength: 40
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              concurrencyPolicy:
                default: Forbid
                description: What to do when a backup is due while the previous backup
                  is still running. Forbid waits for the previous backup to finish.
                  Replace cancels the previous backup. Allow runs both backups concurrently.
                enum:
                - Allow
                - Forbid
                - Replace
                type: string
              destination:
                description: Where the backup is stored.
                properties:
                  azure:
                    description: A location in Azure Blob Storage.
                    properties:
                      account:
                        description: Name of the storage account.
                        maxLength: 24
                        minLength: 3
                        pattern: ^[a-z0-9]+$
                        type: string
                      container:
                        description: Name of the container.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9-]*$
                        type: string
                      credentialsSecretName:
                        description: Name of a Secret with the key AZURE_STORAGE_KEY
                          or AZURE_STORAGE_SAS_TOKEN, and with ca.crt for a private
                          CA. If this field is unset, serviceAccountName must name
                          a ServiceAccount that has a workload identity (AKS).
                        maxLength: 253
                        minLength: 1
                        type: string
                      endpoint:
                        description: URL of the account's Blob service. Defaults to
                          `https://ACCOUNT.blob.core.windows.net`.
                        maxLength: 512
                        pattern: ^https?://[^/?#\s]+(/[a-z0-9]+)?/?$
                        type: string
                      prefix:
                        default: ""
                        description: Directory in the container.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                    required:
                    - account
                    - container
                    type: object
                  persistentVolumeClaim:
                    description: A directory on a PersistentVolumeClaim.
                    properties:
                      claimName:
                        description: Name of the PersistentVolumeClaim, which must
                          be in the same namespace.
                        maxLength: 253
                        minLength: 1
                        type: string
                      path:
                        default: ""
                        description: Directory on the volume, relative to its root.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                    required:
                    - claimName
                    type: object
                  s3:
                    description: A location in Amazon S3 or in S3-compatible object
                      storage.
                    properties:
                      bucket:
                        description: Name of the bucket.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9.-]*$
                        type: string
                      checksums:
                        default: true
                        description: Whether to send a SHA-256 checksum with each
                          upload. The checksum is required if the bucket uses Object
                          Lock. Set this field to false for a service that does not
                          support checksums.
                        type: boolean
                      credentialsSecretName:
                        description: Name of a Secret with the keys AWS_ACCESS_KEY_ID
                          and AWS_SECRET_ACCESS_KEY. The Secret can also contain AWS_SESSION_TOKEN.
                          If a private CA signed the service's certificate, add that
                          CA as ca.crt. If this field is unset, serviceAccountName
                          must name a ServiceAccount that has an AWS IAM role (Amazon
                          EKS).
                        maxLength: 253
                        minLength: 1
                        type: string
                      endpoint:
                        description: URL of the S3-compatible service, such as `https://minio.example.com`.
                          Defaults to Amazon S3.
                        maxLength: 512
                        pattern: ^https?://[^/?#\s]+$
                        type: string
                      prefix:
                        default: ""
                        description: Prefix of the object keys. It is treated as a
                          directory in the bucket.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                      region:
                        default: us-east-1
                        description: Region of the bucket.
                        maxLength: 64
                        minLength: 1
                        type: string
                      virtualHostedStyle:
                        default: false
                        description: Whether to use virtual-hosted-style requests,
                          which have the bucket name in the host name instead of the
                          path.
                        type: boolean
                    required:
                    - bucket
                    type: object
                type: object
                x-kubernetes-validations:
                - message: exactly one of persistentVolumeClaim, s3 and azure must
                    be set
                  rule: '[has(self.persistentVolumeClaim), has(self.s3), has(self.azure)].exists_one(isSet,
                    isSet)'
              job:
                description: Pod settings for the backup Jobs. Each field that is
                  set replaces the same field in the RaftCluster's spec.job. A change
                  to these settings also applies to Jobs that have not started yet.
                properties:
                  affinity:
                    description: Affinity rules of the Job's Pod.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  annotations:
                    additionalProperties:
                      type: string
                    description: Annotations for the Job's Pod.
                    maxProperties: 64
                    type: object
                  containerSecurityContext:
                    description: Security context of the Job's container. If set,
                      it completely replaces the default. Set it to {} for no security
                      context.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  env:
                    description: Additional environment variables for the Job's container,
                      such as HTTPS_PROXY for access to S3 or Azure.
                    items:
                      properties:
                        name:
                          description: Name of the environment variable.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: the names POD_NAME, POD_UID and POD_IP, and names
                              that start with OARLOCK_ (except OARLOCK_MACHINE), are
                              reserved for the operator
                            rule: '!(self.startsWith(''OARLOCK_'') && self != ''OARLOCK_MACHINE''
                              || self in [''POD_NAME'', ''POD_UID'', ''POD_IP''])'
                        value:
                          description: Value of the environment variable.
                          maxLength: 32768
                          type: string
                        valueFrom:
                          description: Source of the environment variable's value,
                            as in a Pod spec.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                      required:
                      - name
                      type: object
                    maxItems: 32
                    type: array
                  imagePullSecrets:
                    description: Secrets for pulling the Job's image, which is the
                      operator's image.
                    items:
                      properties:
                        name:
                          description: Name of the Secret.
                          maxLength: 253
                          type: string
                      required:
                      - name
                      type: object
                    maxItems: 16
                    type: array
                  labels:
                    additionalProperties:
                      type: string
                    description: Additional labels for the Job's Pod. The operator's
                      own labels take precedence.
                    maxProperties: 64
                    type: object
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Labels that a Node must have to run the Job's Pod.
                    maxProperties: 64
                    type: object
                  priorityClassName:
                    description: Name of the PriorityClass for the Job's Pod.
                    maxLength: 253
                    type: string
                  resources:
                    description: Compute resources of the Job's container. By default,
                      the container requests 200m CPU and 128Mi memory, and is limited
                      to 500m CPU and 384Mi memory. If this field is set, it replaces
                      all of these defaults. Set this field to {} to let a LimitRange
                      supply the values.
                    properties:
                      limits:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: Maximum amount of compute resources allowed.
                        maxProperties: 16
                        type: object
                      requests:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: Minimum amount of compute resources required.
                        maxProperties: 16
                        type: object
                    type: object
                  scratch:
                    description: Temporary space for restoring a backup, and for checking
                      a new backup in S3 or Azure. By default, the Job uses the free
                      space on the Node's disk. A new backup that does not fit is
                      kept, and is reported as Unchecked.
                    properties:
                      size:
                        anyOf:
                        - type: integer
                        - type: string
                        description: Size of the scratch space. It must exceed the
                          size of a backup.
                        pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                        x-kubernetes-int-or-string: true
                      storageClassName:
                        description: If set, the scratch space is an ephemeral volume
                          of this StorageClass. Otherwise, it is on the Node's disk.
                        maxLength: 253
                        minLength: 1
                        type: string
                    required:
                    - size
                    type: object
                  securityContext:
                    description: Security context of the Job's Pod. If set, it completely
                      replaces the default. Set it to {} for no security context.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  tolerations:
                    description: Tolerations of the Job's Pod.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                type: object
              retention:
                default: {}
                description: Retention policy for this schedule's backups. An expired
                  RaftBackup is deleted together with its stored backup. The newest
                  verified backup is always kept, and an unchecked backup never displaces
                  a verified backup.
                properties:
                  keepLast:
                    description: Number of successful backups to keep. Older backups
                      are deleted. If unset, the number is not limited.
                    format: int32
                    maximum: 10000
                    minimum: 1
                    type: integer
                  maxAgeSeconds:
                    description: Maximum age of a backup, in seconds. Older backups
                      are deleted. If unset, the age is not limited.
                    format: int64
                    minimum: 60
                    type: integer
                type: object
              schedule:
                description: 'Schedule in the cron format of a CronJob: minute, hour,
                  day of the month, month and day of the week. The macros @hourly,
                  @daily, @weekly, @monthly and @yearly are also supported.'
                maxLength: 256
                minLength: 6
                type: string
              serviceAccountName:
                description: Name of the ServiceAccount that the backup Jobs run as.
                  Use it to give the Jobs a cloud identity or image pull secrets.
                  The Jobs need no Kubernetes permissions.
                maxLength: 253
                minLength: 1
                type: string
              startingDeadlineSeconds:
                description: Deadline, in seconds, for starting a backup that has
                  missed its scheduled time. After the deadline, that backup is skipped.
                  If unset, the most recently missed backup is always started, no
                  matter how late it is.
                format: int64
                minimum: 10
                type: integer
              suspend:
                default: false
                description: If true, the schedule neither creates new backups nor
                  deletes expired backups.
                type: boolean
              timeZone:
                default: Etc/UTC
                description: Name of the time zone that the schedule uses, such as
                  Europe/Berlin.
                maxLength: 64
                minLength: 1
                type: string
            required:
            - cluster
            - destination
            - schedule
            type: object
          status:
            default:
              observedGeneration: 0
            description: The observed state of the schedule.
            properties:
              conditions:
                description: Conditions of the schedule. Ready is True if backups
                  are taken on schedule and the last backup did not fail. It is also
                  True while the schedule is inactive on purpose.
                items:
                  properties:
                    lastTransitionTime:
                      description: Time when the condition last changed from one status
                        to another.
                      format: date-time
                      type: string
                    message:
                      description: Human-readable explanation of the condition's status.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: The metadata.generation that the condition is based
                        on.
                      format: int64
                      minimum: 0
                      type: integer
                    reason:
                      description: Machine-readable reason for the condition's status,
                        in CamelCase.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: Status of the condition.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: 'Type of the condition: Ready, Degraded, Reconciling
                        or Stalled.'
                      type: string
                  required:
                  - type
                  - status
                  - reason
                  - message
                  - observedGeneration
                  - lastTransitionTime
                  type: object
                maxItems: 16
                type: array
                x-kubernetes-list-map-keys:
                - type
                x-kubernetes-list-type: map
              effectiveSchedule:
                description: The value of spec.schedule, translated to the syntax
                  of Debian's cron. The operator uses this expression to compute when
                  backups are due.
                type: string
              lastScheduleTime:
                description: Most recent scheduled time for which a backup was created.
                format: date-time
                type: string
              lastSuccessTime:
                description: Time when the last successful backup started.
                format: date-time
                type: string
              nextScheduleTime:
                description: Time when the next backup is due. It is unset while the
                  schedule is suspended or otherwise inactive.
                format: date-time
                type: string
              observedGeneration:
                default: 0
                description: The metadata.generation that this status is based on.
                  It is 0 until the operator has processed the object.
                format: int64
                minimum: 0
                type: integer
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: metadata.name must consist of lowercase letters, digits and dashes,
            and must start with a letter
          rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
        - message: metadata.name must have at most 40 characters
          rule: size(self.metadata.name) <= 40
    served: true
    storage: true
    subresources:
      status: {}

---
# Source: oarlock-operator/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: "oarlock-operator"
  labels:
    app.kubernetes.io/name: oarlock-operator
    app.kubernetes.io/instance: "oarlock-operator"
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "oarlock-operator-0.8.0"
rules:
  - apiGroups: [oarlock.dev]
    resources: [raftclusters]
    verbs: [get, list, watch]
  # Needed to add a new cluster's security defaults, and to add and remove the finalizer for spec.finalBackup.
  - apiGroups: [oarlock.dev]
    resources: [raftclusters]
    verbs: [patch]
  - apiGroups: [oarlock.dev]
    resources: [raftclusters/status]
    verbs: [patch]
  - apiGroups: [oarlock.dev]
    resources: [raftusers]
    verbs: [list, watch]
  - apiGroups: [oarlock.dev]
    resources: [raftusers/status]
    verbs: [patch]
  # Schedules create and delete RaftBackups. A finalizer keeps a RaftBackup until its stored backup has been deleted.
  - apiGroups: [oarlock.dev]
    resources: [raftbackups]
    verbs: [list, watch, create, patch, delete]
  - apiGroups: [oarlock.dev]
    resources: [raftbackupschedules]
    verbs: [list, watch]
  - apiGroups: [oarlock.dev]
    resources: [raftbackups/status, raftbackupschedules/status]
    verbs: [patch]
  # The backup and restore Jobs, which run the operator's image and have no Kubernetes permissions.
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [list, create, delete]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch, delete]
  # The archiver of spec.archive, which also has no Kubernetes permissions.
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [get, create, patch, delete]
  # A rollback reads the last working Pod template from its ControllerRevision.
  - apiGroups: [apps]
    resources: [controllerrevisions]
    verbs: [get]
  # The operator only deletes Pods that are not Ready, and evicts the others. It uses `create` only for dry runs, which
  # check that Kubernetes would accept the new Pods before a running Pod is removed. This adds no privilege, because
  # permission to write StatefulSets already allows creating Pods.
  - apiGroups: [""]
    resources: [pods]
    verbs: [list, watch, create, delete]
  - apiGroups: [""]
    resources: [pods/eviction]
    verbs: [create]
  - apiGroups: [""]
    resources: [persistentvolumeclaims]
    verbs: [list, watch, patch, delete]
  - apiGroups: [""]
    resources: [services]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch, update]
  # The operator watches the metadata of Secrets, so that it does not have to read them again while they are unchanged.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [list, watch]
  # A ConfigMap publishes the cluster's CA certificate for applications.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, list, watch, create, patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [list, watch, create]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, update]

---
# Source: oarlock-operator/templates/rbac.yaml
# Lets the operator detect that an unresponsive member's Node, and the disk on it, are permanently gone. Without this
# role, a user must report the loss with the oarlock.dev/replace annotation.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: "oarlock-operator-nodes"
  labels:
    app.kubernetes.io/name: oarlock-operator
    app.kubernetes.io/instance: "oarlock-operator"
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "oarlock-operator-0.8.0"
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch]

---
# Source: oarlock-operator/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: "oarlock-operator"
  labels:
    app.kubernetes.io/name: oarlock-operator
    app.kubernetes.io/instance: "oarlock-operator"
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "oarlock-operator-0.8.0"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: "oarlock-operator"
subjects:
  - kind: ServiceAccount
    name: "oarlock-operator"
    namespace: "oarlock-system"

---
# Source: oarlock-operator/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: "oarlock-operator-nodes"
  labels:
    app.kubernetes.io/name: oarlock-operator
    app.kubernetes.io/instance: "oarlock-operator"
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "oarlock-operator-0.8.0"
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: "oarlock-operator-nodes"
subjects:
  - kind: ServiceAccount
    name: "oarlock-operator"
    namespace: "oarlock-system"

---
# Source: oarlock-operator/templates/service.yaml
apiVersion: v1
kind: Service
metadata:
  name: "oarlock-operator-metrics"
  namespace: "oarlock-system"
  labels:
    app.kubernetes.io/name: oarlock-operator
    app.kubernetes.io/instance: "oarlock-operator"
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "oarlock-operator-0.8.0"
spec:
  selector:
    app.kubernetes.io/name: oarlock-operator
    app.kubernetes.io/instance: "oarlock-operator"
  ports:
    - name: metrics
      port: 8080
      targetPort: metrics
      protocol: TCP
      appProtocol: http

---
# Source: oarlock-operator/templates/deployment.yaml
apiVersion: apps/v1
kind: Deployment
metadata:
  name: "oarlock-operator"
  namespace: "oarlock-system"
  labels:
    app.kubernetes.io/name: oarlock-operator
    app.kubernetes.io/instance: "oarlock-operator"
    app.kubernetes.io/version: "0.8.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "oarlock-operator-0.8.0"
spec:
  replicas: 1
  strategy:
    type: RollingUpdate
    rollingUpdate:
      # This manifest may replace one with another repository. The old Pod keeps running if the Nodes lack this image.
      maxSurge: 1
      maxUnavailable: 0
  selector:
    matchLabels:
      app.kubernetes.io/name: oarlock-operator
      app.kubernetes.io/instance: "oarlock-operator"
  template:
    metadata:
      labels:
        app.kubernetes.io/instance: oarlock-operator
        app.kubernetes.io/managed-by: Helm
        app.kubernetes.io/name: oarlock-operator
        app.kubernetes.io/version: 0.8.0
        helm.sh/chart: oarlock-operator-0.8.0
      annotations:
        prometheus.io/path: /metrics
        prometheus.io/port: "8080"
        prometheus.io/scrape: "true"
    spec:
      serviceAccountName: "oarlock-operator"
      automountServiceAccountToken: true
      enableServiceLinks: false
      terminationGracePeriodSeconds: 30
      securityContext:
        runAsNonRoot: true
        seccompProfile:
          type: RuntimeDefault
      containers:
        - name: operator
          image: "localhost/oarlock/operator:0.8.0"
          imagePullPolicy: IfNotPresent
          env:
            - name: OARLOCK_OPERATOR_NODE_IMAGE
              value: "localhost/oarlock/node:0.8.0"
            # The backup and restore Jobs run this image too.
            - name: OARLOCK_OPERATOR_IMAGE
              value: "localhost/oarlock/operator:0.8.0"
            - name: OARLOCK_OPERATOR_NAMESPACE
              valueFrom:
                fieldRef:
                  # The API server adds this default. Omitting it causes a conflict when another field manager applies.
                  apiVersion: v1
                  fieldPath: metadata.namespace
            - name: OARLOCK_OPERATOR_LOG_FORMAT
              value: "json"
            - name: OARLOCK_OPERATOR_LOG_LEVEL
              value: "INFO"
          ports:
            - name: metrics
              containerPort: 8080
              protocol: TCP
          livenessProbe:
            httpGet:
              path: /healthz
              port: metrics
            initialDelaySeconds: 10
            periodSeconds: 20
            timeoutSeconds: 5
            failureThreshold: 3
          readinessProbe:
            httpGet:
              path: /readyz
              port: metrics
            periodSeconds: 5
            timeoutSeconds: 5
          resources:
            limits:
              memory: 512Mi
            requests:
              cpu: 50m
              memory: 128Mi
          securityContext:
            allowPrivilegeEscalation: false
            readOnlyRootFilesystem: true
            capabilities:
              drop: [ALL]
          volumeMounts:
            - name: tmp
              mountPath: /tmp
      volumes:
        - name: tmp
          emptyDir: {}
      tolerations:
        # Leave a failed Node after 20 seconds, because no cluster is repaired while the operator is stuck there.
        - key: node.kubernetes.io/unreachable
          operator: Exists
          effect: NoExecute
          tolerationSeconds: 20
        - key: node.kubernetes.io/not-ready
          operator: Exists
          effect: NoExecute
          tolerationSeconds: 20
