# Generated from operator/oarlock_operator/api by `python -m oarlock_operator.crd`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: raftbackupschedules.oarlock.dev
spec:
  group: oarlock.dev
  scope: Namespaced
  names:
    kind: RaftBackupSchedule
    listKind: RaftBackupScheduleList
    plural: raftbackupschedules
    singular: raftbackupschedule
    shortNames:
    - rbks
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
    - name: Schedule
      type: string
      jsonPath: .spec.schedule
      description: Schedule in cron format
    - name: Ready
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      description: Whether backups are taken on schedule
    - name: Reason
      type: string
      jsonPath: .status.conditions[0].reason
      description: Reason of the conditions
    - name: Last success
      type: date
      jsonPath: .status.lastSuccessTime
      description: Time when the last successful backup started
    - name: Next
      type: string
      jsonPath: .status.nextScheduleTime
      description: Time when the next backup is due
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    schema:
      openAPIV3Schema:
        type: object
        description: RaftBackupSchedule creates RaftBackups on a cron schedule and deletes the backups that have expired.
        required:
        - spec
        x-kubernetes-validations:
        - rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
          message: metadata.name must consist of lowercase letters, digits and dashes, and must start with a letter
        - rule: size(self.metadata.name) <= 40
          message: metadata.name must have at most 40 characters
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
              schedule:
                description: 'Schedule in the cron format of a CronJob: minute, hour, day of the month, month and day of the
                  week. The macros @hourly, @daily, @weekly, @monthly and @yearly are also supported.'
                maxLength: 256
                minLength: 6
                type: string
              timeZone:
                default: Etc/UTC
                description: Name of the time zone that the schedule uses, such as Europe/Berlin.
                maxLength: 64
                minLength: 1
                type: string
              suspend:
                default: false
                description: If true, the schedule neither creates new backups nor deletes expired backups.
                type: boolean
              concurrencyPolicy:
                default: Forbid
                description: What to do when a backup is due while the previous backup is still running. Forbid waits for
                  the previous backup to finish. Replace cancels the previous backup. Allow runs both backups concurrently.
                enum:
                - Allow
                - Forbid
                - Replace
                type: string
              startingDeadlineSeconds:
                minimum: 10
                type: integer
                description: Deadline, in seconds, for starting a backup that has missed its scheduled time. After the deadline,
                  that backup is skipped. If unset, the most recently missed backup is always started, no matter how late
                  it is.
                format: int64
              retention:
                description: Retention policy for this schedule's backups. An expired RaftBackup is deleted together with
                  its stored backup. The newest verified backup is always kept, and an unchecked backup never displaces a
                  verified backup.
                properties:
                  keepLast:
                    maximum: 10000
                    minimum: 1
                    type: integer
                    description: Number of successful backups to keep. Older backups are deleted. If unset, the number is
                      not limited.
                    format: int32
                  maxAgeSeconds:
                    minimum: 60
                    type: integer
                    description: Maximum age of a backup, in seconds. Older backups are deleted. If unset, the age is not
                      limited.
                    format: int64
                type: object
                default: {}
            required:
            - cluster
            - destination
            - schedule
            type: object
            description: The cluster to back up, the schedule, the destination and the retention policy.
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
                description: Conditions of the schedule. Ready is True if backups are taken on schedule and the last backup
                  did not fail. It is also True while the schedule is inactive on purpose.
                items:
                  properties:
                    type:
                      description: 'Type of the condition: Ready, Degraded, Reconciling or Stalled.'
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
              effectiveSchedule:
                description: The value of spec.schedule, translated to the syntax of Debian's cron. The operator uses this
                  expression to compute when backups are due.
                type: string
              lastScheduleTime:
                type: string
                description: Most recent scheduled time for which a backup was created.
                format: date-time
              lastSuccessTime:
                type: string
                description: Time when the last successful backup started.
                format: date-time
              nextScheduleTime:
                type: string
                description: Time when the next backup is due. It is unset while the schedule is suspended or otherwise inactive.
                format: date-time
            type: object
            description: The observed state of the schedule.
            default:
              observedGeneration: 0
