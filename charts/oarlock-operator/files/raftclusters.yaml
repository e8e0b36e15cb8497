# Generated from operator/oarlock_operator/api by `python -m oarlock_operator.crd`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: raftclusters.oarlock.dev
spec:
  group: oarlock.dev
  scope: Namespaced
  names:
    kind: RaftCluster
    listKind: RaftClusterList
    plural: raftclusters
    singular: raftcluster
    shortNames:
    - raft
  versions:
  - name: v1alpha1
    served: true
    storage: true
    subresources:
      status: {}
      scale:
        specReplicasPath: .spec.replicas
        statusReplicasPath: .status.replicas
        labelSelectorPath: .status.selector
    additionalPrinterColumns:
    - name: Ready
      type: integer
      jsonPath: .status.readyReplicas
      description: Members whose pod is Ready
    - name: Status
      type: string
      jsonPath: .status.conditions[?(@.type=="Available")].reason
      description: Why clients are served, or not
    - name: Leader
      type: string
      jsonPath: .status.leader
      description: Pod of the leader
    - name: Term
      type: integer
      jsonPath: .status.term
      description: Term of the leader
    - name: Version
      type: string
      jsonPath: .status.version
      description: Lowest version that a voter runs
    - name: Progress
      type: string
      jsonPath: .status.conditions[?(@.type=="Progressing")].reason
      description: What the operator does, or why it cannot
    - name: Health
      type: string
      jsonPath: .status.conditions[?(@.type=="Degraded")].reason
      description: Why the cluster is degraded, or not
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    schema:
      openAPIV3Schema:
        type: object
        description: 'A Raft cluster: a linearizable, durable key-value store.'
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
              replicas:
                default: 3
                description: 'Number of voters. Odd numbers tolerate the most failures: 3 tolerate one, 5 tolerate two.'
                format: int32
                maximum: 9
                minimum: 1
                type: integer
              hibernated:
                default: false
                description: Stop all members, and keep their volumes and everything else. Set it to false, and the same members
                  resume.
                type: boolean
              image:
                maxLength: 512
                minLength: 1
                type: string
                description: Image of the members; the operator's default when absent.
              storage:
                properties:
                  size:
                    default: 10Gi
                    description: Size of each member's volume. It can grow; a smaller size than the volumes have is reported
                      in the condition Degraded and otherwise ignored.
                    maxLength: 32
                    type: string
                    x-kubernetes-validations:
                    - message: size must be a positive quantity such as 10Gi
                      rule: isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))
                  storageClassName:
                    maxLength: 253
                    type: string
                    description: StorageClass of the volumes; the default class of Kubernetes when it is absent. On a running
                      cluster, another class replaces the volumes one by one.
                  retention:
                    description: Whether volumes are kept after their member or their cluster is deleted.
                    properties:
                      whenDeleted:
                        default: Retain
                        description: What happens to the volumes when the RaftCluster is deleted.
                        enum:
                        - Retain
                        - Delete
                        type: string
                      whenScaled:
                        default: Retain
                        description: What happens to a member's volume when scaling in removes the member. When the member
                          is added again, what a retained one holds is set aside in a quarantine directory, and deleted when
                          the disk runs short.
                        enum:
                        - Retain
                        - Delete
                        type: string
                    type: object
                    default: {}
                type: object
                default: {}
                description: The volume of each member.
              resources:
                description: Compute resources of each member's container. When absent, a new cluster requests 100m CPU and
                  128Mi unless a LimitRange supplies requests; {} requests nothing.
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
              minReadySeconds:
                default: 30
                description: In a rolling update, each updated member must stay Ready this long, without a restart, before
                  the next one is updated. If the first one crashes before that, the update is rolled back.
                format: int32
                maximum: 3600
                minimum: 0
                type: integer
              pod:
                description: Settings of the members' pods.
                properties:
                  labels:
                    additionalProperties:
                      type: string
                    maxProperties: 64
                    type: object
                    description: More labels of the pods.
                    x-kubernetes-validations:
                    - message: the operator sets app.kubernetes.io/name, instance and managed-by, and labels of oarlock.dev/
                      rule: '!(self.exists(key, key.startsWith(''oarlock.dev/'') || key in [''app.kubernetes.io/name'', ''app.kubernetes.io/instance'',
                        ''app.kubernetes.io/managed-by'', ''oarlock.dev/cluster'']))'
                  annotations:
                    additionalProperties:
                      type: string
                    maxProperties: 64
                    type: object
                    description: More annotations of the pods. Those of prometheus.io/ replace the operator's.
                    x-kubernetes-validations:
                    - message: the operator sets annotations of oarlock.dev/
                      rule: '!(self.exists(key, key.startsWith(''oarlock.dev/'')))'
                  nodeSelector:
                    additionalProperties:
                      type: string
                    maxProperties: 64
                    type: object
                    description: Labels of the Nodes that members may run on.
                  tolerations:
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                    description: Taints that the pods tolerate.
                  affinity:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    description: Affinity of the pods.
                  topologySpreadConstraints:
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 16
                    type: array
                    description: 'How members spread, for instance over zones. It replaces the operator''s own constraint:
                      one member per Node where there are enough. Where the labelSelector is absent, it selects the members.'
                  priorityClassName:
                    maxLength: 253
                    type: string
                    description: PriorityClass of the pods.
                  serviceAccountName:
                    maxLength: 253
                    type: string
                    description: ServiceAccount of the pods. Its token is not mounted.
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
                    description: Secrets to pull the image with.
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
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
                    maxItems: 128
                    type: array
                    description: More environment variables.
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                  volumes:
                    items:
                      properties:
                        name:
                          description: Name of the volume.
                          maxLength: 63
                          type: string
                          x-kubernetes-validations:
                          - message: 'the operator has volumes of these names: data, token, tmp, certificate'
                            rule: '!(self in [''data'', ''token'', ''tmp'', ''certificate''])'
                      required:
                      - name
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 32
                    type: array
                    description: More volumes, as in a pod.
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                  volumeMounts:
                    items:
                      properties:
                        name:
                          description: Name of the volume.
                          maxLength: 63
                          type: string
                        mountPath:
                          description: Where it is mounted.
                          maxLength: 512
                          type: string
                          x-kubernetes-validations:
                          - message: the operator mounts /data and what is below /etc/oarlock
                            rule: '!(self.matches(''^/+(data|etc/oarlock)(/|$)''))'
                      required:
                      - name
                      - mountPath
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 32
                    type: array
                    description: Where the members' container mounts them, as in a pod.
                    x-kubernetes-list-map-keys:
                    - mountPath
                    x-kubernetes-list-type: map
                type: object
              service:
                description: The Service for clients.
                properties:
                  type:
                    default: ClusterIP
                    description: Type of Service.
                    enum:
                    - ClusterIP
                    - NodePort
                    - LoadBalancer
                    type: string
                  annotations:
                    additionalProperties:
                      type: string
                    maxProperties: 64
                    type: object
                    description: Annotations, such as those for a cloud's load balancer.
                  ipFamilyPolicy:
                    enum:
                    - SingleStack
                    - PreferDualStack
                    type: string
                    description: PreferDualStack gives the Service an IPv4 and an IPv6 address where Kubernetes has both.
                  perPod:
                    properties:
                      type:
                        default: ClusterIP
                        description: Type of Service.
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        type: string
                      annotations:
                        additionalProperties:
                          type: string
                        maxProperties: 64
                        type: object
                        description: Annotations, such as those for a cloud's load balancer.
                      ipFamilyPolicy:
                        enum:
                        - SingleStack
                        - PreferDualStack
                        type: string
                        description: PreferDualStack gives the Service an IPv4 and an IPv6 address where Kubernetes has both.
                    type: object
                    description: One more Service for each member, with the name of its pod, so that clients outside Kubernetes
                      can address each. There are none when it is absent.
                type: object
              tls:
                description: Encrypted connections; plain HTTP when absent.
                properties:
                  mode:
                    default: Required
                    description: 'Required: clients must speak TLS. Permissive: port 2379 answers plain HTTP too, while clients
                      change over. Members speak TLS with each other in both.'
                    enum:
                    - 'Off'
                    - Permissive
                    - Required
                    type: string
                  secretName:
                    maxLength: 253
                    type: string
                    description: Secret with tls.crt, tls.key and ca.crt, as cert-manager writes it. When it is absent, the
                      operator keeps an authority of its own, and renews the certificate.
                  alternativeNames:
                    default: []
                    description: Further names and IP addresses for the operator's certificate, such as a load balancer's.
                    items:
                      pattern: ^[A-Za-z0-9*:.-]{1,253}$
                      type: string
                    maxItems: 32
                    type: array
                  opsPort:
                    default: false
                    description: 'Encrypt port 2381 as well: metrics and probes.'
                    type: boolean
                type: object
              snapshots:
                description: Additional snapshots. Each member also takes one by itself when its log has grown.
                properties:
                  entries:
                    minimum: 100
                    type: integer
                    description: A member takes a snapshot once it has applied this many entries since its last one, though
                      not more often than every 30 s.
                    format: int64
                  intervalSeconds:
                    minimum: 30
                    type: integer
                    description: Take a snapshot when the last one is this old, if there are new log entries.
                    format: int32
                type: object
              auth:
                description: Access rights of clients. When absent, the operator changes nothing about them.
                properties:
                  enabled:
                    default: true
                    description: Whether clients need a token. While it is false, RaftUsers get theirs all the same, so that
                      applications can have them before they need them.
                    type: boolean
                  userNamespaces:
                    default: []
                    description: Namespaces whose RaftUsers are accepted, besides the cluster's own. Whoever may make a RaftUser
                      there chooses the keys that it may read and write.
                    items:
                      maxLength: 63
                      minLength: 1
                      type: string
                    maxItems: 256
                    type: array
                type: object
              bootstrap:
                description: How the cluster begins; empty when absent. Not read once it exists.
                properties:
                  restore:
                    description: 'Begin with this backup: path or prefix are its own directory, as status.location of the
                      RaftBackup has it. Empty volumes are needed.'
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
                              and ca.crt for a service whose certificate is signed by an authority of yours. When absent,
                              serviceAccountName must name a ServiceAccount that has an AWS IAM role (Amazon EKS).
                          checksums:
                            default: true
                            description: Send a SHA-256 checksum with each upload, as a bucket with Object Lock requires.
                              Set it to false for a service that does not support checksums.
                            type: boolean
                          virtualHostedStyle:
                            default: false
                            description: Put the bucket's name into the host name of each request, and not into the path.
                            type: boolean
                        required:
                        - bucket
                        type: object
                        description: Storage that speaks S3.
                      keyPrefix:
                        default: ''
                        description: Restore only keys that begin with this; all when it is empty.
                        maxLength: 1536
                        type: string
                      keepTokens:
                        default: false
                        description: Tokens of clients that are in the backup stay valid. RaftUsers get theirs anew.
                        type: boolean
                      serviceAccountName:
                        maxLength: 253
                        minLength: 1
                        type: string
                        description: 'As in a RaftBackup: for the identity that your cloud gives it.'
                    type: object
                    x-kubernetes-validations:
                    - message: 'name exactly one destination: persistentVolumeClaim or s3'
                      rule: has(self.persistentVolumeClaim) != has(self.s3)
                type: object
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
                description: Settings of the Jobs that back up and restore this cluster, including the final backup. Each
                  field replaces what the Jobs would take from spec.pod.
              finalBackup:
                default: None
                description: 'Required: when the RaftCluster is deleted, it stays until a last backup has been stored and
                  read back. None lets it go at once, also while it waits.'
                enum:
                - None
                - Required
                type: string
              finalBackupDestination:
                description: Where the last backup goes.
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
                  serviceAccountName:
                    maxLength: 253
                    minLength: 1
                    type: string
                    description: 'As in a RaftBackup: for the identity that your cloud gives it.'
                type: object
                x-kubernetes-validations:
                - message: 'name exactly one destination: persistentVolumeClaim or s3'
                  rule: has(self.persistentVolumeClaim) != has(self.s3)
            type: object
            description: The desired state of the cluster.
            x-kubernetes-validations:
            - rule: '!has(self.finalBackup) || self.finalBackup != ''Required'' || has(self.finalBackupDestination)'
              message: 'finalBackup: Required needs a finalBackupDestination'
            default: {}
          status:
            properties:
              observedGeneration:
                description: Generation of the spec that this status describes.
                format: int64
                minimum: 0
                type: integer
              selector:
                description: Label selector of the members' pods, for the scale subresource.
                type: string
              replicas:
                description: Voters in the committed configuration.
                type: integer
              readyReplicas:
                description: Members whose pod is Ready.
                type: integer
              version:
                description: The lowest version that a voter runs.
                type: string
              clusterID:
                description: Effective cluster id.
                type: string
              leader:
                description: Pod of the leader.
                type: string
              term:
                description: Term of the leader.
                format: int64
                type: integer
              bootstrap:
                properties:
                  seed:
                    description: Pod that bootstraps the cluster.
                    type: string
                  nodeID:
                    description: Id of the seed's disk when it was chosen.
                    type: string
                  requestID:
                    default: ''
                    description: Id of the bootstrap request, so that a repeat does not bootstrap twice.
                    type: string
                  requestedClusterID:
                    default: ''
                    description: Requested cluster id.
                    type: string
                  minVoters:
                    default: 1
                    description: Writes are refused until the configuration has had this many voters.
                    type: integer
                  clusterID:
                    default: ''
                    description: Actual cluster id; empty until the seed leads.
                    type: string
                  adopted:
                    default: false
                    description: True when the cluster existed before this object.
                    type: boolean
                  recoveredFrom:
                    default: ''
                    description: Id of the cluster that lost its quorum, if this one goes on with its data.
                    type: string
                required:
                - seed
                - nodeID
                type: object
                description: How the cluster was bootstrapped.
              operation:
                properties:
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
                  target:
                    description: 'Its goal: a number of voters, a node id, a volume claim, a storage class, or the hash of
                      a pod template.'
                    type: string
                  step:
                    description: Its first action.
                    type: string
                  startedTime:
                    description: When it began.
                    format: date-time
                    type: string
                required:
                - type
                - target
                - step
                - startedTime
                type: object
                description: The operation in progress, if it takes several steps or deletes something.
              restore:
                properties:
                  reason:
                    description: How far it is, as one word.
                    type: string
                  message:
                    default: ''
                    description: The same as a sentence.
                    type: string
                  location:
                    default: ''
                    description: Where the backup was read.
                    type: string
                  keys:
                    default: 0
                    description: Keys that were restored.
                    format: int64
                    type: integer
                  revision:
                    default: 0
                    description: Revision of the new cluster, above all of the old one.
                    format: int64
                    type: integer
                  contentHash:
                    default: ''
                    description: Hash of the restored keys; it was compared with that of the backup.
                    type: string
                required:
                - reason
                type: object
                description: What became of spec.bootstrap.restore.
              rollout:
                description: The last good pod template, and the last one that failed.
                properties:
                  revision:
                    default: ''
                    description: Revision of the StatefulSet with the last good template.
                    type: string
                  goodImage:
                    default: ''
                    description: Image in the last good template.
                    type: string
                  goodResources:
                    description: Compute resources in the last good template.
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
                  goodHash:
                    default: ''
                    description: Hash of the last good template.
                    type: string
                  failedHash:
                    default: ''
                    description: Hash of a template with which the first updated member did not start.
                    type: string
                  failedReason:
                    default: ''
                    description: Why that member did not start.
                    type: string
                type: object
              recovery:
                description: The recovery that the annotation oarlock.dev/recover asks for.
                properties:
                  requestID:
                    description: What the ids of its requests to members begin with.
                    type: string
                  clusterID:
                    description: Id of the cluster that lost its quorum.
                    type: string
                  lost:
                    default: []
                    description: Members whose disks are lost. Writes that only they had are lost.
                    items:
                      type: string
                    type: array
                  startedTime:
                    description: When it began.
                    format: date-time
                    type: string
                  outcome:
                    default: ''
                    description: Recovered, or NotNeeded if there was a quorum. Empty while it is under way.
                    type: string
                required:
                - requestID
                - clusterID
                - startedTime
                type: object
              finalBackup:
                properties:
                  reason:
                    description: How far it is, as one word.
                    type: string
                  message:
                    default: ''
                    description: The same as a sentence.
                    type: string
                  name:
                    default: ''
                    description: The RaftBackup.
                    type: string
                required:
                - reason
                type: object
                description: The last backup of a RaftCluster that is being deleted.
              lastBackup:
                properties:
                  name:
                    description: Name of the RaftBackup.
                    type: string
                  time:
                    description: When the backup started.
                    format: date-time
                    type: string
                  location:
                    description: Where it is stored.
                    type: string
                required:
                - name
                - time
                - location
                type: object
                description: The newest successful backup of this cluster's data.
              snapshotNow:
                description: Last value of the annotation oarlock.dev/snapshot-now for which every participating member has
                  taken a snapshot.
                type: string
              rotateToken:
                description: Last value of the annotation oarlock.dev/rotate-token for which the token was replaced.
                type: string
              tls:
                properties:
                  mode:
                    default: 'Off'
                    description: 'What every pod does by now: Off, Permissive, Required; Changing in between.'
                    type: string
                  expiresTime:
                    description: Until when the members' certificate is valid.
                    format: date-time
                    type: string
                  authority:
                    default: ''
                    description: Id of the certificate authority that has signed it.
                    type: string
                  nextAuthority:
                    default: ''
                    description: Id of a new certificate authority that is published, and signs once applications have had
                      a day to trust it. Sooner if the annotation oarlock.dev/ca-trusted has this value.
                    type: string
                required:
                - expiresTime
                type: object
                description: The members' certificate, where they have one.
              members:
                description: Who participates.
                items:
                  properties:
                    nodeID:
                      description: 'Id of the member: its name, and a part that changes with each new disk.'
                      type: string
                    pod:
                      description: Name of its pod, as the member recorded it.
                      type: string
                    suffrage:
                      description: Voter, Learner, or Outgoing (being removed).
                      type: string
                    role:
                      description: leader, follower, candidate or pre-candidate; empty if the member does not answer.
                      type: string
                    state:
                      description: State that the member reports; or Unreachable, Lost or Hibernated.
                      type: string
                    catchUp:
                      enum:
                      - CaughtUp
                      - Behind
                      - Snapshotting
                      - Unknown
                      type: string
                      default: Unknown
                      description: How far it has copied the log, according to the leader.
                    version:
                      default: ''
                      description: Version that it runs.
                      type: string
                    lastSnapshot:
                      properties:
                        index:
                          default: 0
                          description: Index of its last log entry; 0 if there is no snapshot yet.
                          format: int64
                          type: integer
                        time:
                          description: When the operator saw the snapshot, or the failure.
                          format: date-time
                          type: string
                        failure:
                          default: ''
                          description: Why the last attempt failed; empty if it succeeded.
                          type: string
                        request:
                          default: ''
                          description: Last value of oarlock.dev/snapshot-now for which the member was asked to take a snapshot.
                          type: string
                      required:
                      - time
                      type: object
                      description: Its last snapshot.
                    updated:
                      default: false
                      description: Whether its pod has the current template.
                      type: boolean
                    restarts:
                      default: 0
                      description: How often the container of its current pod was restarted.
                      format: int32
                      type: integer
                    lastRestart:
                      default: ''
                      description: How and when it last ended; empty if it never did.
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
              conditions:
                description: Available, Progressing, Degraded.
                items:
                  properties:
                    type:
                      description: Available, Progressing or Degraded.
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
            type: object
            description: The observed state of the cluster.
