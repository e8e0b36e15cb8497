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
      description: The RaftCluster
    - name: Schedule
      type: string
      jsonPath: .spec.schedule
      description: When
    - name: Ready
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      description: Whether backups are made
    - name: Reason
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].reason
      description: Why backups are made, or not
    - name: Last success
      type: date
      jsonPath: .status.lastSuccessTime
      description: When the last backup that succeeded was begun
    - name: Next
      type: string
      jsonPath: .status.nextScheduleTime
      description: When the next one is due
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    schema:
      openAPIV3Schema:
        type: object
        description: Makes a RaftBackup at the times of a schedule.
        required:
        - spec
        x-kubernetes-validations:
        - rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
          message: metadata.name must start with a letter and hold only lower-case letters, digits and dashes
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
                    description: Name of the RaftCluster, in this namespace.
                    maxLength: 40
                    minLength: 1
                    type: string
                required:
                - name
                type: object
                description: The RaftCluster that is backed up.
              destination:
                properties:
                  persistentVolumeClaim:
                    properties:
                      claimName:
                        description: Name of the PersistentVolumeClaim, in this namespace.
                        maxLength: 253
                        minLength: 1
                        type: string
                      path:
                        default: ''
                        description: Directory on it.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                    required:
                    - claimName
                    type: object
                    description: A volume.
                  s3:
                    properties:
                      bucket:
                        description: Bucket.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9.-]*$
                        type: string
                      prefix:
                        default: ''
                        description: What the names of the objects begin with, as a directory.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                      endpoint:
                        maxLength: 512
                        pattern: ^https?://[^/?#\s]+$
                        type: string
                        description: URL of the service, such as `https://minio.example.com`; that of Amazon when absent.
                      region:
                        default: us-east-1
                        description: Region.
                        maxLength: 64
                        minLength: 1
                        type: string
                      credentialsSecretName:
                        maxLength: 253
                        minLength: 1
                        type: string
                        description: Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, if need be AWS_SESSION_TOKEN,
                          and ca.crt for a service whose certificate is signed by an authority of yours. When absent, serviceAccountName
                          must name a ServiceAccount that has an AWS IAM role (Amazon EKS).
                      checksums:
                        default: true
                        description: Send a SHA-256 checksum with each upload, as a bucket with Object Lock requires. Set
                          it to false for a service that does not support checksums.
                        type: boolean
                      virtualHostedStyle:
                        default: false
                        description: Put the bucket's name into the host name of each request, and not into the path.
                        type: boolean
                    required:
                    - bucket
                    type: object
                    description: Storage that speaks S3.
                type: object
                description: Where backups are kept.
                x-kubernetes-validations:
                - message: 'name exactly one destination: persistentVolumeClaim or s3'
                  rule: has(self.persistentVolumeClaim) != has(self.s3)
              activeDeadlineSeconds:
                default: 3600
                description: The backup fails if it takes longer.
                format: int32
                maximum: 604800
                minimum: 60
                type: integer
              backoffLimit:
                default: 3
                description: How often it is tried again after a failure.
                format: int32
                maximum: 10
                minimum: 0
                type: integer
              serviceAccountName:
                maxLength: 253
                minLength: 1
                type: string
                description: ServiceAccount of the Job's pod, for the identity that your cloud gives it, and for its image
                  pull secrets. The Job needs no rights in Kubernetes.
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
                        description: What is reserved.
                      limits:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        maxProperties: 16
                        type: object
                        description: Upper limits.
                    type: object
                    description: Compute resources of the container. They replace the defaults as a whole (requests of 200m
                      CPU and 128Mi, limits of 500m and 384Mi); {} leaves them to a LimitRange.
                  labels:
                    additionalProperties:
                      type: string
                    maxProperties: 64
                    type: object
                    description: More labels of the pod. The operator's own take precedence.
                  annotations:
                    additionalProperties:
                      type: string
                    maxProperties: 64
                    type: object
                    description: Annotations of the pod.
                  nodeSelector:
                    additionalProperties:
                      type: string
                    maxProperties: 64
                    type: object
                    description: Labels of the Nodes that the pod may run on.
                  tolerations:
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                    description: Taints that the pod tolerates.
                  affinity:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    description: Affinity of the pod.
                  priorityClassName:
                    maxLength: 253
                    type: string
                    description: PriorityClass of the pod.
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
                    description: Secrets to pull the operator's image with.
                  securityContext:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    description: Security context of the pod. It replaces the operator's as a whole; {} leaves none.
                  containerSecurityContext:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    description: Security context of the container. It replaces the operator's as a whole; {} leaves none.
                  env:
                    items:
                      properties:
                        name:
                          description: Name of the variable.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: the operator sets POD_NAME, POD_UID, POD_IP and all OARLOCK_ variables but OARLOCK_MACHINE
                            rule: '!(self.startsWith(''OARLOCK_'') && self != ''OARLOCK_MACHINE'' || self in [''POD_NAME'',
                              ''POD_UID'', ''POD_IP''])'
                        value:
                          maxLength: 32768
                          type: string
                          description: Its value.
                        valueFrom:
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                          description: Where its value comes from, as in a pod.
                      required:
                      - name
                      type: object
                    maxItems: 32
                    type: array
                    description: More environment variables, such as HTTPS_PROXY for the S3 service.
                type: object
                description: Settings of the Jobs. Each field replaces the same field in spec.job of the RaftCluster. A change
                  also applies to Jobs that are waiting to start.
              schedule:
                description: 'When, as in a CronJob: minute, hour, day of the month, month, day of the week; or @hourly, @daily,
                  @weekly, @monthly or @yearly.'
                maxLength: 256
                minLength: 6
                type: string
              timeZone:
                default: Etc/UTC
                description: Time zone of the schedule.
                maxLength: 64
                minLength: 1
                type: string
              suspend:
                default: false
                description: Make no backups, and delete none.
                type: boolean
              concurrencyPolicy:
                default: Forbid
                description: 'When one is due while the last is under way: Forbid waits for that, Replace ends it, Allow takes
                  both.'
                enum:
                - Allow
                - Forbid
                - Replace
                type: string
              startingDeadlineSeconds:
                minimum: 10
                type: integer
                description: A backup that could not be begun for this long is left out. When absent, the last one that was
                  missed is always made up for.
                format: int64
              retention:
                description: Which backups are deleted.
                properties:
                  keepLast:
                    maximum: 10000
                    minimum: 1
                    type: integer
                    description: Keep this many; all when absent.
                    format: int32
                  maxAgeSeconds:
                    minimum: 60
                    type: integer
                    description: Delete those that are older; none when absent.
                    format: int64
                type: object
                default: {}
            required:
            - cluster
            - destination
            - schedule
            type: object
            description: What is backed up, when, and for how long backups are kept.
          status:
            properties:
              observedGeneration:
                description: Generation of the spec that this status describes.
                format: int64
                minimum: 0
                type: integer
              conditions:
                description: 'Ready: backups are made at the times of the schedule, and the last one did not fail.'
                items:
                  properties:
                    type:
                      description: Ready.
                      type: string
                    status:
                      description: Whether it holds.
                      enum:
                      - 'True'
                      - 'False'
                      - Unknown
                      type: string
                    reason:
                      description: Reason as one word, for programs.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    message:
                      description: Reason as a sentence.
                      maxLength: 32768
                      type: string
                    observedGeneration:
                      description: Generation of the spec that it describes.
                      format: int64
                      minimum: 0
                      type: integer
                    lastTransitionTime:
                      description: When the status last changed.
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
                description: spec.schedule as the operator evaluates it, in the syntax of Debian's cron.
                type: string
              lastScheduleTime:
                type: string
                description: The last time of the schedule that was kept.
                format: date-time
              lastSuccessTime:
                type: string
                description: When the last backup that succeeded was begun.
                format: date-time
              nextScheduleTime:
                type: string
                description: When the next one is due; empty while none is.
                format: date-time
            type: object
            description: What was made, and what is next.
