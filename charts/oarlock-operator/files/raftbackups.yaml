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
      description: The RaftCluster
    - name: Succeeded
      type: string
      jsonPath: .status.conditions[?(@.type=="Succeeded")].status
      description: Whether it is stored, and was read back
    - name: Reason
      type: string
      jsonPath: .status.conditions[?(@.type=="Succeeded")].reason
      description: Why it stands as it does
    - name: Bytes
      type: integer
      jsonPath: .status.transferredBytes
      description: Bytes sent so far
    - name: Taken
      type: date
      jsonPath: .status.startTime
      description: When the backup started
    - name: Problem
      type: string
      jsonPath: .status.conditions[?(@.type=="Stalled")].message
      description: Why its Job cannot run
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    schema:
      openAPIV3Schema:
        type: object
        description: A backup of a RaftCluster, taken once.
        required:
        - spec
        x-kubernetes-validations:
        - rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
          message: metadata.name must start with a letter and hold only lower-case letters, digits and dashes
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
              deletionPolicy:
                default: Retain
                description: What happens to the stored backup when the RaftBackup is deleted.
                enum:
                - Retain
                - Delete
                type: string
            required:
            - cluster
            - destination
            type: object
            description: What is backed up, and where to.
            x-kubernetes-validations:
            - rule: has(self.cluster) == has(oldSelf.cluster) && (!has(self.cluster) || self.cluster == oldSelf.cluster) &&
                has(self.destination) == has(oldSelf.destination) && (!has(self.destination) || self.destination == oldSelf.destination)
                && has(self.activeDeadlineSeconds) == has(oldSelf.activeDeadlineSeconds) && (!has(self.activeDeadlineSeconds)
                || self.activeDeadlineSeconds == oldSelf.activeDeadlineSeconds) && has(self.backoffLimit) == has(oldSelf.backoffLimit)
                && (!has(self.backoffLimit) || self.backoffLimit == oldSelf.backoffLimit) && has(self.serviceAccountName)
                == has(oldSelf.serviceAccountName) && (!has(self.serviceAccountName) || self.serviceAccountName == oldSelf.serviceAccountName)
                && has(self.deletionPolicy) == has(oldSelf.deletionPolicy) && (!has(self.deletionPolicy) || self.deletionPolicy
                == oldSelf.deletionPolicy)
              message: 'a RaftBackup is a record: only spec.job can change; create another one'
          status:
            properties:
              observedGeneration:
                description: Generation of the spec that this status describes.
                format: int64
                minimum: 0
                type: integer
              conditions:
                description: 'Succeeded: the backup is stored and has been read back. Removed: the stored backup is deleted
                  with the RaftBackup; False says what prevents it. Stalled: present while a Job cannot run. Owned: False
                  if the stored backup belongs to a RaftBackup elsewhere, and is never deleted from here.'
                items:
                  properties:
                    type:
                      description: Succeeded, Removed, Stalled or Owned.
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
              startTime:
                type: string
                description: When the backup started.
                format: date-time
              completionTime:
                type: string
                description: When it ended.
                format: date-time
              transferredBytes:
                description: Bytes sent so far.
                format: int64
                type: integer
              location:
                description: 'Where it is: what a restore is told.'
                type: string
              sizeBytes:
                description: Size of the snapshot.
                format: int64
                type: integer
              sha256:
                description: SHA-256 of the snapshot.
                type: string
              index:
                description: Index of its last log entry.
                format: int64
                type: integer
              term:
                description: Term of that entry.
                format: int64
                type: integer
              revision:
                description: The last revision in it; 0 if the member was too old to tell.
                format: int64
                type: integer
              clusterID:
                description: Id of the cluster that it was taken of.
                type: string
              version:
                description: Version of the member that gave it.
                type: string
              source:
                description: Node id of that member.
                type: string
            type: object
            description: How far it is, and where it is.
