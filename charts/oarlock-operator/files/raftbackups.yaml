# Generated from operator/oarlock_operator/api by `python -m oarlock_operator.crd`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: raftbackups.oarlock.dev
spec:
  group: oarlock.dev
  scope: Namespaced
  names:
    kind: RaftBackup
    listKind: RaftBackupList
    plural: raftbackups
    singular: raftbackup
    shortNames:
    - rbk
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources:
      status: {}
    additionalPrinterColumns:
    - name: Cluster
      type: string
      jsonPath: .spec.cluster.name
      description: Name of the RaftCluster
    - name: Succeeded
      type: string
      jsonPath: .status.conditions[?(@.type=="Succeeded")].status
      description: Whether the backup is stored
    - name: Reason
      type: string
      jsonPath: .status.conditions[?(@.type=="Succeeded")].reason
      description: Reason of the Succeeded condition
    - name: Bytes
      type: integer
      jsonPath: .status.transferredBytes
      description: Number of bytes transferred so far
    - name: Taken
      type: date
      jsonPath: .status.startTime
      description: Time when the backup started
    - name: Problem
      type: string
      jsonPath: .status.conditions[?(@.type=="Stalled")].message
      description: Why the backup failed or cannot run
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    schema:
      openAPIV3Schema:
        type: object
        description: RaftBackup describes a single backup of a RaftCluster. The operator takes the backup once.
        required:
        - spec
        x-kubernetes-validations:
        - rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
          message: metadata.name must consist of lowercase letters, digits and dashes, and must start with a letter
        - rule: size(self.metadata.name) <= 52
          message: metadata.name must have at most 52 characters
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            properties:
              cluster:
                properties:
                  name:
                    description: Name of the RaftCluster, which must be in the same namespace.
                    maxLength: 40
                    minLength: 1
                    type: string
                required:
                - name
                type: object
                description: The RaftCluster to back up.
              destination:
                properties:
                  persistentVolumeClaim:
                    properties:
                      claimName:
                        description: Name of the PersistentVolumeClaim, which must be in the same namespace.
                        maxLength: 253
                        minLength: 1
                        type: string
                      path:
                        default: ''
                        description: Directory on the volume, relative to its root.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                    required:
                    - claimName
                    type: object
                    description: A directory on a PersistentVolumeClaim.
                  s3:
                    properties:
                      bucket:
                        description: Name of the bucket.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9.-]*$
                        type: string
                      prefix:
                        default: ''
                        description: Prefix of the object keys. It is treated as a directory in the bucket.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                      endpoint:
                        maxLength: 512
                        pattern: ^https?://[^/?#\s]+$
                        type: string
                        description: URL of the S3-compatible service, such as `https://minio.example.com`. Defaults to Amazon
                          S3.
                      region:
                        default: us-east-1
                        description: Region of the bucket.
                        maxLength: 64
                        minLength: 1
                        type: string
                      credentialsSecretName:
                        maxLength: 253
                        minLength: 1
                        type: string
                        description: Name of a Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. The Secret
                          can also contain AWS_SESSION_TOKEN. If a private CA signed the service's certificate, add that CA
                          as ca.crt. If this field is unset, serviceAccountName must name a ServiceAccount that has an AWS
                          IAM role (Amazon EKS).
                      checksums:
                        default: true
                        description: Whether to send a SHA-256 checksum with each upload. The checksum is required if the
                          bucket uses Object Lock. Set this field to false for a service that does not support checksums.
                        type: boolean
                      virtualHostedStyle:
                        default: false
                        description: Whether to use virtual-hosted-style requests, which have the bucket name in the host
                          name instead of the path.
                        type: boolean
                    required:
                    - bucket
                    type: object
                    description: A location in Amazon S3 or in S3-compatible object storage.
                  azure:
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
                      prefix:
                        default: ''
                        description: Directory in the container.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                      endpoint:
                        maxLength: 512
                        pattern: ^https?://[^/?#\s]+(/[a-z0-9]+)?/?$
                        type: string
                        description: URL of the account's Blob service. Defaults to `https://ACCOUNT.blob.core.windows.net`.
                      credentialsSecretName:
                        maxLength: 253
                        minLength: 1
                        type: string
                        description: Name of a Secret with the key AZURE_STORAGE_KEY or AZURE_STORAGE_SAS_TOKEN, and with
                          ca.crt for a private CA. If this field is unset, serviceAccountName must name a ServiceAccount that
                          has a workload identity (AKS).
                    required:
                    - account
                    - container
                    type: object
                    description: A location in Azure Blob Storage.
                type: object
                description: Where the backup is stored.
                x-kubernetes-validations:
                - message: exactly one of persistentVolumeClaim, s3 and azure must be set
                  rule: '[has(self.persistentVolumeClaim), has(self.s3), has(self.azure)].exists_one(isSet, isSet)'
              activeDeadlineSeconds:
                default: 3600
                description: Maximum duration of a backup, in seconds. A backup that takes longer fails.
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
              serviceAccountName:
                maxLength: 253
                minLength: 1
                type: string
                description: Name of the ServiceAccount that the backup Jobs run as. Use it to give the Jobs a cloud identity
                  or image pull secrets. The Jobs need no Kubernetes permissions.
              job:
                properties:
                  resources:
                    properties:
                      requests:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        maxProperties: 16
                        type: object
                        description: Minimum amount of compute resources required.
                      limits:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        maxProperties: 16
                        type: object
                        description: Maximum amount of compute resources allowed.
                    type: object
                    description: Compute resources of the Job's container. By default, the container requests 200m CPU and
                      128Mi memory, and is limited to 500m CPU and 384Mi memory. If this field is set, it replaces all of
                      these defaults. Set this field to {} to let a LimitRange supply the values.
                  scratch:
                    properties:
                      size:
                        anyOf:
                        - type: integer
                        - type: string
                        description: Size of the scratch space. It must exceed the size of a backup.
                        pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                        x-kubernetes-int-or-string: true
                      storageClassName:
                        maxLength: 253
                        minLength: 1
                        type: string
                        description: If set, the scratch space is an ephemeral volume of this StorageClass. Otherwise, it
                          is on the Node's disk.
                    required:
                    - size
                    type: object
                    description: Temporary space for restoring a backup, and for checking a new backup in S3 or Azure. By
                      default, the Job uses the free space on the Node's disk. A new backup that does not fit is kept, and
                      is reported as Unchecked.
                  labels:
                    additionalProperties:
                      type: string
                    maxProperties: 64
                    type: object
                    description: Additional labels for the Job's Pod. The operator's own labels take precedence.
                  annotations:
                    additionalProperties:
                      type: string
                    maxProperties: 64
                    type: object
                    description: Annotations for the Job's Pod.
                  nodeSelector:
                    additionalProperties:
                      type: string
                    maxProperties: 64
                    type: object
                    description: Labels that a Node must have to run the Job's Pod.
                  tolerations:
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                    description: Tolerations of the Job's Pod.
                  affinity:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    description: Affinity rules of the Job's Pod.
                  priorityClassName:
                    maxLength: 253
                    type: string
                    description: Name of the PriorityClass for the Job's Pod.
                  imagePullSecrets:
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
                    description: Secrets for pulling the Job's image, which is the operator's image.
                  securityContext:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    description: Security context of the Job's Pod. If set, it completely replaces the default. Set it to
                      {} for no security context.
                  containerSecurityContext:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    description: Security context of the Job's container. If set, it completely replaces the default. Set
                      it to {} for no security context.
                  env:
                    items:
                      properties:
                        name:
                          description: Name of the environment variable.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: the names POD_NAME, POD_UID and POD_IP, and names that start with OARLOCK_ (except OARLOCK_MACHINE),
                              are reserved for the operator
                            rule: '!(self.startsWith(''OARLOCK_'') && self != ''OARLOCK_MACHINE'' || self in [''POD_NAME'',
                              ''POD_UID'', ''POD_IP''])'
                        value:
                          maxLength: 32768
                          type: string
                          description: Value of the environment variable.
                        valueFrom:
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                          description: Source of the environment variable's value, as in a Pod spec.
                      required:
                      - name
                      type: object
                    maxItems: 32
                    type: array
                    description: Additional environment variables for the Job's container, such as HTTPS_PROXY for access
                      to S3 or Azure.
                type: object
                description: Pod settings for the backup Jobs. Each field that is set replaces the same field in the RaftCluster's
                  spec.job. A change to these settings also applies to Jobs that have not started yet.
              deletionPolicy:
                default: Retain
                description: Whether the stored backup is kept (Retain) or deleted (Delete) when the RaftBackup is deleted.
                enum:
                - Retain
                - Delete
                type: string
            required:
            - cluster
            - destination
            type: object
            description: The cluster to back up and the destination of the backup. Only spec.job can be changed.
            x-kubernetes-validations:
            - rule: has(self.cluster) == has(oldSelf.cluster) && (!has(self.cluster) || self.cluster == oldSelf.cluster) &&
                has(self.destination) == has(oldSelf.destination) && (!has(self.destination) || self.destination == oldSelf.destination)
                && has(self.activeDeadlineSeconds) == has(oldSelf.activeDeadlineSeconds) && (!has(self.activeDeadlineSeconds)
                || self.activeDeadlineSeconds == oldSelf.activeDeadlineSeconds) && has(self.backoffLimit) == has(oldSelf.backoffLimit)
                && (!has(self.backoffLimit) || self.backoffLimit == oldSelf.backoffLimit) && has(self.serviceAccountName)
                == has(oldSelf.serviceAccountName) && (!has(self.serviceAccountName) || self.serviceAccountName == oldSelf.serviceAccountName)
                && has(self.deletionPolicy) == has(oldSelf.deletionPolicy) && (!has(self.deletionPolicy) || self.deletionPolicy
                == oldSelf.deletionPolicy)
              message: only spec.job can be changed; to use different settings, create a new RaftBackup
          status:
            properties:
              observedGeneration:
                description: The metadata.generation that this status is based on. It is 0 until the operator has processed
                  the object.
                format: int64
                minimum: 0
                type: integer
                default: 0
              conditions:
                description: Conditions of the backup. The condition Succeeded is True when the backup is stored. Its reason
                  is then Verified, or Unchecked if the checks of a restore could not run. If it is False with the reason
                  NotTaken, the status describes an earlier backup with the same name. The condition Removed is present while
                  the stored backup is being deleted together with the RaftBackup. If Removed is False, its message explains
                  what prevents the deletion. The condition Stalled is present if the backup has failed or one of its Jobs
                  cannot run. Otherwise, the condition Reconciling is present until the backup is stored. The condition Owned
                  is False if the stored backup may belong to a different RaftBackup. In that case, this RaftBackup never
                  deletes the stored backup.
                items:
                  properties:
                    type:
                      description: 'Type of the condition: Succeeded, Removed, Reconciling, Stalled or Owned.'
                      type: string
                    status:
                      description: Status of the condition.
                      enum:
                      - 'True'
                      - 'False'
                      - Unknown
                      type: string
                    reason:
                      description: Machine-readable reason for the condition's status, in CamelCase.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    message:
                      description: Human-readable explanation of the condition's status.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: The metadata.generation that the condition is based on.
                      format: int64
                      minimum: 0
                      type: integer
                    lastTransitionTime:
                      description: Time when the condition last changed from one status to another.
                      format: date-time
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
              startTime:
                type: string
                description: Time when the backup started.
                format: date-time
              completionTime:
                type: string
                description: Time when the backup finished.
                format: date-time
              transferredBytes:
                description: Number of bytes transferred to the destination so far.
                format: int64
                type: integer
              location:
                description: Location of the stored backup, as a pvc://, s3:// or azure:// URL. Use it for a restore.
                type: string
              sizeBytes:
                description: Size of the backup's snapshot file, in bytes.
                format: int64
                type: integer
              sha256:
                description: SHA-256 checksum of the snapshot file.
                type: string
              index:
                description: Log index of the last entry that the backup includes.
                format: int64
                type: integer
              term:
                description: Raft term of the last log entry that the backup includes.
                format: int64
                type: integer
              revision:
                description: Latest revision in the backup. It is 0 if the member did not report the revision.
                format: int64
                type: integer
              clusterID:
                description: ID of the cluster that was backed up.
                type: string
              version:
                description: Oarlock version of the member that provided the snapshot.
                type: string
              source:
                description: Node ID of the member that provided the snapshot.
                type: string
            type: object
            description: The progress and the location of the backup.
            default:
              observedGeneration: 0
