# Rendered from charts/oarlock-operator by tools/render.py. Do not edit.
#
#   kubectl apply -f install.yaml
#
# WARNING: do not uninstall with `kubectl delete -f install.yaml`. That deletes the CustomResourceDefinitions, and with
# them every RaftCluster, its pods and possibly its volumes. This command removes only the operator (docs/guides/helm.md):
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
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "oarlock-operator-0.2.0"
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
    app.kubernetes.io/version: 0.2.0
    helm.sh/chart: oarlock-operator-0.2.0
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
    - description: Members whose pod is Ready
      jsonPath: .status.readyReplicas
      name: Ready
      type: integer
    - description: Why clients are served, or not
      jsonPath: .status.conditions[?(@.type=="Available")].reason
      name: Status
      type: string
    - description: Pod of the leader
      jsonPath: .status.leader
      name: Leader
      type: string
    - description: Term of the leader
      jsonPath: .status.term
      name: Term
      type: integer
    - description: Lowest version that a voter runs
      jsonPath: .status.version
      name: Version
      type: string
    - description: What the operator does, or why it cannot
      jsonPath: .status.conditions[?(@.type=="Progressing")].reason
      name: Progress
      type: string
    - description: Why the cluster is degraded, or not
      jsonPath: .status.conditions[?(@.type=="Degraded")].reason
      name: Health
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: 'A Raft cluster: a linearizable, durable key-value store.'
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
              auth:
                description: Access rights of clients. When absent, the operator changes
                  nothing about them.
                properties:
                  enabled:
                    default: true
                    description: Whether clients need a token. While it is false,
                      RaftUsers get theirs all the same, so that applications can
                      have them before they need them.
                    type: boolean
                  userNamespaces:
                    default: []
                    description: Namespaces whose RaftUsers are accepted, besides
                      the cluster's own. Whoever may make a RaftUser there chooses
                      the keys that it may read and write.
                    items:
                      maxLength: 63
                      minLength: 1
                      type: string
                    maxItems: 256
                    type: array
                type: object
              bootstrap:
                description: How the cluster begins; empty when absent. Not read once
                  it exists.
                properties:
                  restore:
                    description: 'Begin with this backup: path or prefix are its own
                      directory, as status.location of the RaftBackup has it. Empty
                      volumes are needed.'
                    properties:
                      keepTokens:
                        default: false
                        description: Tokens of clients that are in the backup stay
                          valid. RaftUsers get theirs anew.
                        type: boolean
                      keyPrefix:
                        default: ""
                        description: Restore only keys that begin with this; all when
                          it is empty.
                        maxLength: 1536
                        type: string
                      persistentVolumeClaim:
                        description: A volume.
                        properties:
                          claimName:
                            description: Name of the PersistentVolumeClaim, in this
                              namespace.
                            maxLength: 253
                            minLength: 1
                            type: string
                          path:
                            default: ""
                            description: Directory on it.
                            maxLength: 512
                            pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                            type: string
                        required:
                        - claimName
                        type: object
                      s3:
                        description: Storage that speaks S3.
                        properties:
                          bucket:
                            description: Bucket.
                            maxLength: 63
                            minLength: 3
                            pattern: ^[a-z0-9][a-z0-9.-]*$
                            type: string
                          checksums:
                            default: true
                            description: Send a SHA-256 checksum with each upload,
                              as a bucket with Object Lock requires. Set it to false
                              for a service that does not support checksums.
                            type: boolean
                          credentialsSecretName:
                            description: Secret with the keys AWS_ACCESS_KEY_ID and
                              AWS_SECRET_ACCESS_KEY, if need be AWS_SESSION_TOKEN,
                              and ca.crt for a service whose certificate is signed
                              by an authority of yours. When absent, serviceAccountName
                              must name a ServiceAccount that has an AWS IAM role
                              (Amazon EKS).
                            maxLength: 253
                            minLength: 1
                            type: string
                          endpoint:
                            description: URL of the service, such as `https://minio.example.com`;
                              that of Amazon when absent.
                            maxLength: 512
                            pattern: ^https?://[^/?#\s]+$
                            type: string
                          prefix:
                            default: ""
                            description: What the names of the objects begin with,
                              as a directory.
                            maxLength: 512
                            pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                            type: string
                          region:
                            default: us-east-1
                            description: Region.
                            maxLength: 64
                            minLength: 1
                            type: string
                          virtualHostedStyle:
                            default: false
                            description: Put the bucket's name into the host name
                              of each request, and not into the path.
                            type: boolean
                        required:
                        - bucket
                        type: object
                      serviceAccountName:
                        description: 'As in a RaftBackup: for the identity that your
                          cloud gives it.'
                        maxLength: 253
                        minLength: 1
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: 'name exactly one destination: persistentVolumeClaim
                        or s3'
                      rule: has(self.persistentVolumeClaim) != has(self.s3)
                type: object
              finalBackup:
                default: None
                description: 'Required: when the RaftCluster is deleted, it stays
                  until a last backup has been stored and read back. None lets it
                  go at once, also while it waits.'
                enum:
                - None
                - Required
                type: string
              finalBackupDestination:
                description: Where the last backup goes.
                properties:
                  persistentVolumeClaim:
                    description: A volume.
                    properties:
                      claimName:
                        description: Name of the PersistentVolumeClaim, in this namespace.
                        maxLength: 253
                        minLength: 1
                        type: string
                      path:
                        default: ""
                        description: Directory on it.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                    required:
                    - claimName
                    type: object
                  s3:
                    description: Storage that speaks S3.
                    properties:
                      bucket:
                        description: Bucket.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9.-]*$
                        type: string
                      checksums:
                        default: true
                        description: Send a SHA-256 checksum with each upload, as
                          a bucket with Object Lock requires. Set it to false for
                          a service that does not support checksums.
                        type: boolean
                      credentialsSecretName:
                        description: Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY,
                          if need be AWS_SESSION_TOKEN, and ca.crt for a service whose
                          certificate is signed by an authority of yours. When absent,
                          serviceAccountName must name a ServiceAccount that has an
                          AWS IAM role (Amazon EKS).
                        maxLength: 253
                        minLength: 1
                        type: string
                      endpoint:
                        description: URL of the service, such as `https://minio.example.com`;
                          that of Amazon when absent.
                        maxLength: 512
                        pattern: ^https?://[^/?#\s]+$
                        type: string
                      prefix:
                        default: ""
                        description: What the names of the objects begin with, as
                          a directory.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                      region:
                        default: us-east-1
                        description: Region.
                        maxLength: 64
                        minLength: 1
                        type: string
                      virtualHostedStyle:
                        default: false
                        description: Put the bucket's name into the host name of each
                          request, and not into the path.
                        type: boolean
                    required:
                    - bucket
                    type: object
                  serviceAccountName:
                    description: 'As in a RaftBackup: for the identity that your cloud
                      gives it.'
                    maxLength: 253
                    minLength: 1
                    type: string
                type: object
                x-kubernetes-validations:
                - message: 'name exactly one destination: persistentVolumeClaim or
                    s3'
                  rule: has(self.persistentVolumeClaim) != has(self.s3)
              hibernated:
                default: false
                description: Stop all members, and keep their volumes and everything
                  else. Set it to false, and the same members resume.
                type: boolean
              image:
                description: Image of the members; the operator's default when absent.
                maxLength: 512
                minLength: 1
                type: string
              job:
                description: Settings of the Jobs that back up and restore this cluster,
                  including the final backup. Each field replaces what the Jobs would
                  take from spec.pod.
                properties:
                  affinity:
                    description: Affinity of the pod.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  annotations:
                    additionalProperties:
                      type: string
                    description: Annotations of the pod.
                    maxProperties: 64
                    type: object
                  containerSecurityContext:
                    description: Security context of the container. It replaces the
                      operator's as a whole; {} leaves none.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  env:
                    description: More environment variables, such as HTTPS_PROXY for
                      the S3 service.
                    items:
                      properties:
                        name:
                          description: Name of the variable.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: the operator sets POD_NAME, POD_UID, POD_IP and
                              all OARLOCK_ variables but OARLOCK_MACHINE
                            rule: '!(self.startsWith(''OARLOCK_'') && self != ''OARLOCK_MACHINE''
                              || self in [''POD_NAME'', ''POD_UID'', ''POD_IP''])'
                        value:
                          description: Its value.
                          maxLength: 32768
                          type: string
                        valueFrom:
                          description: Where its value comes from, as in a pod.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                      required:
                      - name
                      type: object
                    maxItems: 32
                    type: array
                  imagePullSecrets:
                    description: Secrets to pull the operator's image with.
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
                    description: More labels of the pod. The operator's own take precedence.
                    maxProperties: 64
                    type: object
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Labels of the Nodes that the pod may run on.
                    maxProperties: 64
                    type: object
                  priorityClassName:
                    description: PriorityClass of the pod.
                    maxLength: 253
                    type: string
                  resources:
                    description: Compute resources of the container. They replace
                      the defaults as a whole (requests of 200m CPU and 128Mi, limits
                      of 500m and 384Mi); {} leaves them to a LimitRange.
                    properties:
                      limits:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: Upper limits.
                        maxProperties: 16
                        type: object
                      requests:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: What is reserved.
                        maxProperties: 16
                        type: object
                    type: object
                  securityContext:
                    description: Security context of the pod. It replaces the operator's
                      as a whole; {} leaves none.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  tolerations:
                    description: Taints that the pod tolerates.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                type: object
              minReadySeconds:
                default: 30
                description: In a rolling update, each updated member must stay Ready
                  this long, without a restart, before the next one is updated. If
                  the first one crashes before that, the update is rolled back.
                format: int32
                maximum: 3600
                minimum: 0
                type: integer
              pod:
                description: Settings of the members' pods.
                properties:
                  affinity:
                    description: Affinity of the pods.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  annotations:
                    additionalProperties:
                      type: string
                    description: More annotations of the pods. Those of prometheus.io/
                      replace the operator's.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: the operator sets annotations of oarlock.dev/
                      rule: '!(self.exists(key, key.startsWith(''oarlock.dev/'')))'
                  containerSecurityContext:
                    description: Security context of the container. It replaces the
                      operator's as a whole; {} leaves none.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  env:
                    description: More environment variables.
                    items:
                      properties:
                        name:
                          description: Name of the variable.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: the operator sets POD_NAME, POD_UID, POD_IP and
                              all OARLOCK_ variables but OARLOCK_MACHINE
                            rule: '!(self.startsWith(''OARLOCK_'') && self != ''OARLOCK_MACHINE''
                              || self in [''POD_NAME'', ''POD_UID'', ''POD_IP''])'
                        value:
                          description: Its value.
                          maxLength: 32768
                          type: string
                        valueFrom:
                          description: Where its value comes from, as in a pod.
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
                  imagePullSecrets:
                    description: Secrets to pull the image with.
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
                    description: More labels of the pods.
                    maxProperties: 64
                    type: object
                    x-kubernetes-validations:
                    - message: the operator sets app.kubernetes.io/name, instance
                        and managed-by, and labels of oarlock.dev/
                      rule: '!(self.exists(key, key.startsWith(''oarlock.dev/'') ||
                        key in [''app.kubernetes.io/name'', ''app.kubernetes.io/instance'',
                        ''app.kubernetes.io/managed-by'', ''oarlock.dev/cluster'']))'
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Labels of the Nodes that members may run on.
                    maxProperties: 64
                    type: object
                  priorityClassName:
                    description: PriorityClass of the pods.
                    maxLength: 253
                    type: string
                  securityContext:
                    description: Security context of the pod. It replaces the operator's
                      as a whole; {} leaves none.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  serviceAccountName:
                    description: ServiceAccount of the pods. Its token is not mounted.
                    maxLength: 253
                    type: string
                  tolerations:
                    description: Taints that the pods tolerate.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                  topologySpreadConstraints:
                    description: 'How members spread, for instance over zones. It
                      replaces the operator''s own constraint: one member per Node
                      where there are enough. Where the labelSelector is absent, it
                      selects the members.'
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 16
                    type: array
                  volumeMounts:
                    description: Where the members' container mounts them, as in a
                      pod.
                    items:
                      properties:
                        mountPath:
                          description: Where it is mounted.
                          maxLength: 512
                          type: string
                          x-kubernetes-validations:
                          - message: the operator mounts /data and what is below /etc/oarlock
                            rule: '!(self.matches(''^/+(data|etc/oarlock)(/|$)''))'
                        name:
                          description: Name of the volume.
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
                    description: More volumes, as in a pod.
                    items:
                      properties:
                        name:
                          description: Name of the volume.
                          maxLength: 63
                          type: string
                          x-kubernetes-validations:
                          - message: 'the operator has volumes of these names: data,
                              token, tmp, certificate'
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
              replicas:
                default: 3
                description: 'Number of voters. Odd numbers tolerate the most failures:
                  3 tolerate one, 5 tolerate two.'
                format: int32
                maximum: 9
                minimum: 1
                type: integer
              resources:
                description: Compute resources of each member's container. When absent,
                  a new cluster requests 100m CPU and 128Mi unless a LimitRange supplies
                  requests; {} requests nothing.
                properties:
                  limits:
                    additionalProperties:
                      anyOf:
                      - type: integer
                      - type: string
                      pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                      x-kubernetes-int-or-string: true
                    description: Upper limits.
                    maxProperties: 16
                    type: object
                  requests:
                    additionalProperties:
                      anyOf:
                      - type: integer
                      - type: string
                      pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                      x-kubernetes-int-or-string: true
                    description: What is reserved.
                    maxProperties: 16
                    type: object
                type: object
              service:
                description: The Service for clients.
                properties:
                  annotations:
                    additionalProperties:
                      type: string
                    description: Annotations, such as those for a cloud's load balancer.
                    maxProperties: 64
                    type: object
                  ipFamilyPolicy:
                    description: PreferDualStack gives the Service an IPv4 and an
                      IPv6 address where Kubernetes has both.
                    enum:
                    - SingleStack
                    - PreferDualStack
                    type: string
                  perPod:
                    description: One more Service for each member, with the name of
                      its pod, so that clients outside Kubernetes can address each.
                      There are none when it is absent.
                    properties:
                      annotations:
                        additionalProperties:
                          type: string
                        description: Annotations, such as those for a cloud's load
                          balancer.
                        maxProperties: 64
                        type: object
                      ipFamilyPolicy:
                        description: PreferDualStack gives the Service an IPv4 and
                          an IPv6 address where Kubernetes has both.
                        enum:
                        - SingleStack
                        - PreferDualStack
                        type: string
                      type:
                        default: ClusterIP
                        description: Type of Service.
                        enum:
                        - ClusterIP
                        - NodePort
                        - LoadBalancer
                        type: string
                    type: object
                  type:
                    default: ClusterIP
                    description: Type of Service.
                    enum:
                    - ClusterIP
                    - NodePort
                    - LoadBalancer
                    type: string
                type: object
              snapshots:
                description: Additional snapshots. Each member also takes one by itself
                  when its log has grown.
                properties:
                  entries:
                    description: A member takes a snapshot once it has applied this
                      many entries since its last one, though not more often than
                      every 30 s.
                    format: int64
                    minimum: 100
                    type: integer
                  intervalSeconds:
                    description: Take a snapshot when the last one is this old, if
                      there are new log entries.
                    format: int32
                    minimum: 30
                    type: integer
                type: object
              storage:
                default: {}
                description: The volume of each member.
                properties:
                  retention:
                    default: {}
                    description: Whether volumes are kept after their member or their
                      cluster is deleted.
                    properties:
                      whenDeleted:
                        default: Retain
                        description: What happens to the volumes when the RaftCluster
                          is deleted.
                        enum:
                        - Retain
                        - Delete
                        type: string
                      whenScaled:
                        default: Retain
                        description: What happens to a member's volume when scaling
                          in removes the member. When the member is added again, what
                          a retained one holds is set aside in a quarantine directory,
                          and deleted when the disk runs short.
                        enum:
                        - Retain
                        - Delete
                        type: string
                    type: object
                  size:
                    default: 10Gi
                    description: Size of each member's volume. It can grow; a smaller
                      size than the volumes have is reported in the condition Degraded
                      and otherwise ignored.
                    maxLength: 32
                    type: string
                    x-kubernetes-validations:
                    - message: size must be a positive quantity such as 10Gi
                      rule: isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))
                  storageClassName:
                    description: StorageClass of the volumes; the default class of
                      Kubernetes when it is absent. On a running cluster, another
                      class replaces the volumes one by one.
                    maxLength: 253
                    type: string
                type: object
              tls:
                description: Encrypted connections; plain HTTP when absent.
                properties:
                  alternativeNames:
                    default: []
                    description: Further names and IP addresses for the operator's
                      certificate, such as a load balancer's.
                    items:
                      pattern: ^[A-Za-z0-9*:.-]{1,253}$
                      type: string
                    maxItems: 32
                    type: array
                  mode:
                    default: Required
                    description: 'Required: clients must speak TLS. Permissive: port
                      2379 answers plain HTTP too, while clients change over. Members
                      speak TLS with each other in both.'
                    enum:
                    - "Off"
                    - Permissive
                    - Required
                    type: string
                  opsPort:
                    default: false
                    description: 'Encrypt port 2381 as well: metrics and probes.'
                    type: boolean
                  secretName:
                    description: Secret with tls.crt, tls.key and ca.crt, as cert-manager
                      writes it. When it is absent, the operator keeps an authority
                      of its own, and renews the certificate.
                    maxLength: 253
                    type: string
                type: object
            type: object
            x-kubernetes-validations:
            - message: 'finalBackup: Required needs a finalBackupDestination'
              rule: '!has(self.finalBackup) || self.finalBackup != ''Required'' ||
                has(self.finalBackupDestination)'
          status:
            description: The observed state of the cluster.
            properties:
              bootstrap:
                description: How the cluster was bootstrapped.
                properties:
                  adopted:
                    default: false
                    description: True when the cluster existed before this object.
                    type: boolean
                  clusterID:
                    default: ""
                    description: Actual cluster id; empty until the seed leads.
                    type: string
                  minVoters:
                    default: 1
                    description: Writes are refused until the configuration has had
                      this many voters.
                    type: integer
                  nodeID:
                    description: Id of the seed's disk when it was chosen.
                    type: string
                  recoveredFrom:
                    default: ""
                    description: Id of the cluster that lost its quorum, if this one
                      goes on with its data.
                    type: string
                  requestID:
                    default: ""
                    description: Id of the bootstrap request, so that a repeat does
                      not bootstrap twice.
                    type: string
                  requestedClusterID:
                    default: ""
                    description: Requested cluster id.
                    type: string
                  seed:
                    description: Pod that bootstraps the cluster.
                    type: string
                required:
                - seed
                - nodeID
                type: object
              clusterID:
                description: Effective cluster id.
                type: string
              conditions:
                description: Available, Progressing, Degraded.
                items:
                  properties:
                    lastTransitionTime:
                      description: When the status last changed.
                      format: date-time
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
                    reason:
                      description: Reason as one word, for programs.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: Whether it holds.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: Available, Progressing or Degraded.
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
              finalBackup:
                description: The last backup of a RaftCluster that is being deleted.
                properties:
                  message:
                    default: ""
                    description: The same as a sentence.
                    type: string
                  name:
                    default: ""
                    description: The RaftBackup.
                    type: string
                  reason:
                    description: How far it is, as one word.
                    type: string
                required:
                - reason
                type: object
              lastBackup:
                description: The newest successful backup of this cluster's data.
                properties:
                  location:
                    description: Where it is stored.
                    type: string
                  name:
                    description: Name of the RaftBackup.
                    type: string
                  time:
                    description: When the backup started.
                    format: date-time
                    type: string
                required:
                - name
                - time
                - location
                type: object
              leader:
                description: Pod of the leader.
                type: string
              members:
                description: Who participates.
                items:
                  properties:
                    catchUp:
                      default: Unknown
                      description: How far it has copied the log, according to the
                        leader.
                      enum:
                      - CaughtUp
                      - Behind
                      - Snapshotting
                      - Unknown
                      type: string
                    lastRestart:
                      default: ""
                      description: How and when it last ended; empty if it never did.
                      type: string
                    lastSnapshot:
                      description: Its last snapshot.
                      properties:
                        failure:
                          default: ""
                          description: Why the last attempt failed; empty if it succeeded.
                          type: string
                        index:
                          default: 0
                          description: Index of its last log entry; 0 if there is
                            no snapshot yet.
                          format: int64
                          type: integer
                        request:
                          default: ""
                          description: Last value of oarlock.dev/snapshot-now for
                            which the member was asked to take a snapshot.
                          type: string
                        time:
                          description: When the operator saw the snapshot, or the
                            failure.
                          format: date-time
                          type: string
                      required:
                      - time
                      type: object
                    nodeID:
                      description: 'Id of the member: its name, and a part that changes
                        with each new disk.'
                      type: string
                    pod:
                      description: Name of its pod, as the member recorded it.
                      type: string
                    restarts:
                      default: 0
                      description: How often the container of its current pod was
                        restarted.
                      format: int32
                      type: integer
                    role:
                      description: leader, follower, candidate or pre-candidate; empty
                        if the member does not answer.
                      type: string
                    state:
                      description: State that the member reports; or Unreachable,
                        Lost or Hibernated.
                      type: string
                    suffrage:
                      description: Voter, Learner, or Outgoing (being removed).
                      type: string
                    updated:
                      default: false
                      description: Whether its pod has the current template.
                      type: boolean
                    version:
                      default: ""
                      description: Version that it runs.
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
                description: Generation of the spec that this status describes.
                format: int64
                minimum: 0
                type: integer
              operation:
                description: The operation in progress, if it takes several steps
                  or deletes something.
                properties:
                  startedTime:
                    description: When it began.
                    format: date-time
                    type: string
                  step:
                    description: Its first action.
                    type: string
                  target:
                    description: 'Its goal: a number of voters, a node id, a volume
                      claim, a storage class, or the hash of a pod template.'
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
              readyReplicas:
                description: Members whose pod is Ready.
                type: integer
              recovery:
                description: The recovery that the annotation oarlock.dev/recover
                  asks for.
                properties:
                  clusterID:
                    description: Id of the cluster that lost its quorum.
                    type: string
                  lost:
                    default: []
                    description: Members whose disks are lost. Writes that only they
                      had are lost.
                    items:
                      type: string
                    type: array
                  outcome:
                    default: ""
                    description: Recovered, or NotNeeded if there was a quorum. Empty
                      while it is under way.
                    type: string
                  requestID:
                    description: What the ids of its requests to members begin with.
                    type: string
                  startedTime:
                    description: When it began.
                    format: date-time
                    type: string
                required:
                - requestID
                - clusterID
                - startedTime
                type: object
              replicas:
                description: Voters in the committed configuration.
                type: integer
              restore:
                description: What became of spec.bootstrap.restore.
                properties:
                  contentHash:
                    default: ""
                    description: Hash of the restored keys; it was compared with that
                      of the backup.
                    type: string
                  keys:
                    default: 0
                    description: Keys that were restored.
                    format: int64
                    type: integer
                  location:
                    default: ""
                    description: Where the backup was read.
                    type: string
                  message:
                    default: ""
                    description: The same as a sentence.
                    type: string
                  reason:
                    description: How far it is, as one word.
                    type: string
                  revision:
                    default: 0
                    description: Revision of the new cluster, above all of the old
                      one.
                    format: int64
                    type: integer
                required:
                - reason
                type: object
              rollout:
                description: The last good pod template, and the last one that failed.
                properties:
                  failedHash:
                    default: ""
                    description: Hash of a template with which the first updated member
                      did not start.
                    type: string
                  failedReason:
                    default: ""
                    description: Why that member did not start.
                    type: string
                  goodHash:
                    default: ""
                    description: Hash of the last good template.
                    type: string
                  goodImage:
                    default: ""
                    description: Image in the last good template.
                    type: string
                  goodResources:
                    description: Compute resources in the last good template.
                    properties:
                      limits:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: Upper limits.
                        maxProperties: 16
                        type: object
                      requests:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: What is reserved.
                        maxProperties: 16
                        type: object
                    type: object
                  revision:
                    default: ""
                    description: Revision of the StatefulSet with the last good template.
                    type: string
                type: object
              rotateToken:
                description: Last value of the annotation oarlock.dev/rotate-token
                  for which the token was replaced.
                type: string
              selector:
                description: Label selector of the members' pods, for the scale subresource.
                type: string
              snapshotNow:
                description: Last value of the annotation oarlock.dev/snapshot-now
                  for which every participating member has taken a snapshot.
                type: string
              term:
                description: Term of the leader.
                format: int64
                type: integer
              tls:
                description: The members' certificate, where they have one.
                properties:
                  authority:
                    default: ""
                    description: Id of the certificate authority that has signed it.
                    type: string
                  expiresTime:
                    description: Until when the members' certificate is valid.
                    format: date-time
                    type: string
                  mode:
                    default: "Off"
                    description: 'What every pod does by now: Off, Permissive, Required;
                      Changing in between.'
                    type: string
                  nextAuthority:
                    default: ""
                    description: Id of a new certificate authority that is published,
                      and signs once applications have had a day to trust it. Sooner
                      if the annotation oarlock.dev/ca-trusted has this value.
                    type: string
                required:
                - expiresTime
                type: object
              version:
                description: The lowest version that a voter runs.
                type: string
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: metadata.name must start with a letter and hold only lower-case
            letters, digits and dashes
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
    app.kubernetes.io/version: 0.2.0
    helm.sh/chart: oarlock-operator-0.2.0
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
    - description: The RaftCluster
      jsonPath: .spec.cluster.name
      name: Cluster
      type: string
    - description: Whether its Secret holds a token
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Why it is ready, or not
      jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: 'A user of a RaftCluster: gets a Secret with a token for its
          own keys.'
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            description: The cluster, and what may be done there.
            properties:
              call:
                default: []
                description: Commands and queries of a state machine of your own;
                  `*` is all.
                items:
                  maxLength: 128
                  minLength: 1
                  type: string
                maxItems: 256
                type: array
              cluster:
                description: The RaftCluster that the user gets a token for.
                properties:
                  name:
                    description: Name of the RaftCluster.
                    maxLength: 40
                    minLength: 1
                    type: string
                  namespace:
                    description: Its namespace; that of the RaftUser when absent.
                    maxLength: 63
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              lock:
                default: []
                description: Locks and elections whose names begin so may be taken.
                items:
                  maxLength: 1536
                  type: string
                maxItems: 32
                type: array
              read:
                default: []
                description: Keys that begin so may be read, listed and watched; `''`
                  is all keys.
                items:
                  maxLength: 1536
                  type: string
                maxItems: 32
                type: array
              write:
                default: []
                description: Keys that begin so may be written, deleted, and locked.
                items:
                  maxLength: 1536
                  type: string
                maxItems: 32
                type: array
            required:
            - cluster
            type: object
          status:
            description: Whether it has its token.
            properties:
              conditions:
                description: 'Ready: its Secret holds a token with these rights.'
                items:
                  properties:
                    lastTransitionTime:
                      description: When the status last changed.
                      format: date-time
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
                    reason:
                      description: Reason as one word, for programs.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: Whether it holds.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: Ready.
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
                description: Generation of the spec that this status describes.
                format: int64
                minimum: 0
                type: integer
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: metadata.name must start with a letter and hold only lower-case
            letters, digits and dashes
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
    app.kubernetes.io/version: 0.2.0
    helm.sh/chart: oarlock-operator-0.2.0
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
    - description: The RaftCluster
      jsonPath: .spec.cluster.name
      name: Cluster
      type: string
    - description: Whether it is stored, and was read back
      jsonPath: .status.conditions[?(@.type=="Succeeded")].status
      name: Succeeded
      type: string
    - description: Why it stands as it does
      jsonPath: .status.conditions[?(@.type=="Succeeded")].reason
      name: Reason
      type: string
    - description: Bytes sent so far
      jsonPath: .status.transferredBytes
      name: Bytes
      type: integer
    - description: When the backup started
      jsonPath: .status.startTime
      name: Taken
      type: date
    - description: Why its Job cannot run
      jsonPath: .status.conditions[?(@.type=="Stalled")].message
      name: Problem
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: A backup of a RaftCluster, taken once.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            description: What is backed up, and where to.
            properties:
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
              cluster:
                description: The RaftCluster that is backed up.
                properties:
                  name:
                    description: Name of the RaftCluster, in this namespace.
                    maxLength: 40
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              deletionPolicy:
                default: Retain
                description: What happens to the stored backup when the RaftBackup
                  is deleted.
                enum:
                - Retain
                - Delete
                type: string
              destination:
                description: Where backups are kept.
                properties:
                  persistentVolumeClaim:
                    description: A volume.
                    properties:
                      claimName:
                        description: Name of the PersistentVolumeClaim, in this namespace.
                        maxLength: 253
                        minLength: 1
                        type: string
                      path:
                        default: ""
                        description: Directory on it.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                    required:
                    - claimName
                    type: object
                  s3:
                    description: Storage that speaks S3.
                    properties:
                      bucket:
                        description: Bucket.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9.-]*$
                        type: string
                      checksums:
                        default: true
                        description: Send a SHA-256 checksum with each upload, as
                          a bucket with Object Lock requires. Set it to false for
                          a service that does not support checksums.
                        type: boolean
                      credentialsSecretName:
                        description: Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY,
                          if need be AWS_SESSION_TOKEN, and ca.crt for a service whose
                          certificate is signed by an authority of yours. When absent,
                          serviceAccountName must name a ServiceAccount that has an
                          AWS IAM role (Amazon EKS).
                        maxLength: 253
                        minLength: 1
                        type: string
                      endpoint:
                        description: URL of the service, such as `https://minio.example.com`;
                          that of Amazon when absent.
                        maxLength: 512
                        pattern: ^https?://[^/?#\s]+$
                        type: string
                      prefix:
                        default: ""
                        description: What the names of the objects begin with, as
                          a directory.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                      region:
                        default: us-east-1
                        description: Region.
                        maxLength: 64
                        minLength: 1
                        type: string
                      virtualHostedStyle:
                        default: false
                        description: Put the bucket's name into the host name of each
                          request, and not into the path.
                        type: boolean
                    required:
                    - bucket
                    type: object
                type: object
                x-kubernetes-validations:
                - message: 'name exactly one destination: persistentVolumeClaim or
                    s3'
                  rule: has(self.persistentVolumeClaim) != has(self.s3)
              job:
                description: Settings of the Jobs. Each field replaces the same field
                  in spec.job of the RaftCluster. A change also applies to Jobs that
                  are waiting to start.
                properties:
                  affinity:
                    description: Affinity of the pod.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  annotations:
                    additionalProperties:
                      type: string
                    description: Annotations of the pod.
                    maxProperties: 64
                    type: object
                  containerSecurityContext:
                    description: Security context of the container. It replaces the
                      operator's as a whole; {} leaves none.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  env:
                    description: More environment variables, such as HTTPS_PROXY for
                      the S3 service.
                    items:
                      properties:
                        name:
                          description: Name of the variable.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: the operator sets POD_NAME, POD_UID, POD_IP and
                              all OARLOCK_ variables but OARLOCK_MACHINE
                            rule: '!(self.startsWith(''OARLOCK_'') && self != ''OARLOCK_MACHINE''
                              || self in [''POD_NAME'', ''POD_UID'', ''POD_IP''])'
                        value:
                          description: Its value.
                          maxLength: 32768
                          type: string
                        valueFrom:
                          description: Where its value comes from, as in a pod.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                      required:
                      - name
                      type: object
                    maxItems: 32
                    type: array
                  imagePullSecrets:
                    description: Secrets to pull the operator's image with.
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
                    description: More labels of the pod. The operator's own take precedence.
                    maxProperties: 64
                    type: object
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Labels of the Nodes that the pod may run on.
                    maxProperties: 64
                    type: object
                  priorityClassName:
                    description: PriorityClass of the pod.
                    maxLength: 253
                    type: string
                  resources:
                    description: Compute resources of the container. They replace
                      the defaults as a whole (requests of 200m CPU and 128Mi, limits
                      of 500m and 384Mi); {} leaves them to a LimitRange.
                    properties:
                      limits:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: Upper limits.
                        maxProperties: 16
                        type: object
                      requests:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: What is reserved.
                        maxProperties: 16
                        type: object
                    type: object
                  securityContext:
                    description: Security context of the pod. It replaces the operator's
                      as a whole; {} leaves none.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  tolerations:
                    description: Taints that the pod tolerates.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                type: object
              serviceAccountName:
                description: ServiceAccount of the Job's pod, for the identity that
                  your cloud gives it, and for its image pull secrets. The Job needs
                  no rights in Kubernetes.
                maxLength: 253
                minLength: 1
                type: string
            required:
            - cluster
            - destination
            type: object
            x-kubernetes-validations:
            - message: 'a RaftBackup is a record: only spec.job can change; create
                another one'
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
            description: How far it is, and where it is.
            properties:
              clusterID:
                description: Id of the cluster that it was taken of.
                type: string
              completionTime:
                description: When it ended.
                format: date-time
                type: string
              conditions:
                description: 'Succeeded: the backup is stored and has been read back.
                  Removed: the stored backup is deleted with the RaftBackup; False
                  says what prevents it. Stalled: present while a Job cannot run.
                  Owned: False if the stored backup belongs to a RaftBackup elsewhere,
                  and is never deleted from here.'
                items:
                  properties:
                    lastTransitionTime:
                      description: When the status last changed.
                      format: date-time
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
                    reason:
                      description: Reason as one word, for programs.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: Whether it holds.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: Succeeded, Removed, Stalled or Owned.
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
                description: Index of its last log entry.
                format: int64
                type: integer
              location:
                description: 'Where it is: what a restore is told.'
                type: string
              observedGeneration:
                description: Generation of the spec that this status describes.
                format: int64
                minimum: 0
                type: integer
              revision:
                description: The last revision in it; 0 if the member was too old
                  to tell.
                format: int64
                type: integer
              sha256:
                description: SHA-256 of the snapshot.
                type: string
              sizeBytes:
                description: Size of the snapshot.
                format: int64
                type: integer
              source:
                description: Node id of that member.
                type: string
              startTime:
                description: When the backup started.
                format: date-time
                type: string
              term:
                description: Term of that entry.
                format: int64
                type: integer
              transferredBytes:
                description: Bytes sent so far.
                format: int64
                type: integer
              version:
                description: Version of the member that gave it.
                type: string
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: metadata.name must start with a letter and hold only lower-case
            letters, digits and dashes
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
    app.kubernetes.io/version: 0.2.0
    helm.sh/chart: oarlock-operator-0.2.0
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
    - description: The RaftCluster
      jsonPath: .spec.cluster.name
      name: Cluster
      type: string
    - description: When
      jsonPath: .spec.schedule
      name: Schedule
      type: string
    - description: Whether backups are made
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      name: Ready
      type: string
    - description: Why backups are made, or not
      jsonPath: .status.conditions[?(@.type=="Ready")].reason
      name: Reason
      type: string
    - description: When the last backup that succeeded was begun
      jsonPath: .status.lastSuccessTime
      name: Last success
      type: date
    - description: When the next one is due
      jsonPath: .status.nextScheduleTime
      name: Next
      type: string
    - jsonPath: .metadata.creationTimestamp
      name: Age
      type: date
    name: v1alpha1
    schema:
      openAPIV3Schema:
        description: Makes a RaftBackup at the times of a schedule.
        properties:
          apiVersion:
            type: string
          kind:
            type: string
          metadata:
            type: object
          spec:
            description: What is backed up, when, and for how long backups are kept.
            properties:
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
              cluster:
                description: The RaftCluster that is backed up.
                properties:
                  name:
                    description: Name of the RaftCluster, in this namespace.
                    maxLength: 40
                    minLength: 1
                    type: string
                required:
                - name
                type: object
              concurrencyPolicy:
                default: Forbid
                description: 'When one is due while the last is under way: Forbid
                  waits for that, Replace ends it, Allow takes both.'
                enum:
                - Allow
                - Forbid
                - Replace
                type: string
              destination:
                description: Where backups are kept.
                properties:
                  persistentVolumeClaim:
                    description: A volume.
                    properties:
                      claimName:
                        description: Name of the PersistentVolumeClaim, in this namespace.
                        maxLength: 253
                        minLength: 1
                        type: string
                      path:
                        default: ""
                        description: Directory on it.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                    required:
                    - claimName
                    type: object
                  s3:
                    description: Storage that speaks S3.
                    properties:
                      bucket:
                        description: Bucket.
                        maxLength: 63
                        minLength: 3
                        pattern: ^[a-z0-9][a-z0-9.-]*$
                        type: string
                      checksums:
                        default: true
                        description: Send a SHA-256 checksum with each upload, as
                          a bucket with Object Lock requires. Set it to false for
                          a service that does not support checksums.
                        type: boolean
                      credentialsSecretName:
                        description: Secret with the keys AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY,
                          if need be AWS_SESSION_TOKEN, and ca.crt for a service whose
                          certificate is signed by an authority of yours. When absent,
                          serviceAccountName must name a ServiceAccount that has an
                          AWS IAM role (Amazon EKS).
                        maxLength: 253
                        minLength: 1
                        type: string
                      endpoint:
                        description: URL of the service, such as `https://minio.example.com`;
                          that of Amazon when absent.
                        maxLength: 512
                        pattern: ^https?://[^/?#\s]+$
                        type: string
                      prefix:
                        default: ""
                        description: What the names of the objects begin with, as
                          a directory.
                        maxLength: 512
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._-]*(/[A-Za-z0-9_-][A-Za-z0-9._-]*)*/?)?$
                        type: string
                      region:
                        default: us-east-1
                        description: Region.
                        maxLength: 64
                        minLength: 1
                        type: string
                      virtualHostedStyle:
                        default: false
                        description: Put the bucket's name into the host name of each
                          request, and not into the path.
                        type: boolean
                    required:
                    - bucket
                    type: object
                type: object
                x-kubernetes-validations:
                - message: 'name exactly one destination: persistentVolumeClaim or
                    s3'
                  rule: has(self.persistentVolumeClaim) != has(self.s3)
              job:
                description: Settings of the Jobs. Each field replaces the same field
                  in spec.job of the RaftCluster. A change also applies to Jobs that
                  are waiting to start.
                properties:
                  affinity:
                    description: Affinity of the pod.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  annotations:
                    additionalProperties:
                      type: string
                    description: Annotations of the pod.
                    maxProperties: 64
                    type: object
                  containerSecurityContext:
                    description: Security context of the container. It replaces the
                      operator's as a whole; {} leaves none.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  env:
                    description: More environment variables, such as HTTPS_PROXY for
                      the S3 service.
                    items:
                      properties:
                        name:
                          description: Name of the variable.
                          maxLength: 253
                          minLength: 1
                          type: string
                          x-kubernetes-validations:
                          - message: the operator sets POD_NAME, POD_UID, POD_IP and
                              all OARLOCK_ variables but OARLOCK_MACHINE
                            rule: '!(self.startsWith(''OARLOCK_'') && self != ''OARLOCK_MACHINE''
                              || self in [''POD_NAME'', ''POD_UID'', ''POD_IP''])'
                        value:
                          description: Its value.
                          maxLength: 32768
                          type: string
                        valueFrom:
                          description: Where its value comes from, as in a pod.
                          type: object
                          x-kubernetes-preserve-unknown-fields: true
                      required:
                      - name
                      type: object
                    maxItems: 32
                    type: array
                  imagePullSecrets:
                    description: Secrets to pull the operator's image with.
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
                    description: More labels of the pod. The operator's own take precedence.
                    maxProperties: 64
                    type: object
                  nodeSelector:
                    additionalProperties:
                      type: string
                    description: Labels of the Nodes that the pod may run on.
                    maxProperties: 64
                    type: object
                  priorityClassName:
                    description: PriorityClass of the pod.
                    maxLength: 253
                    type: string
                  resources:
                    description: Compute resources of the container. They replace
                      the defaults as a whole (requests of 200m CPU and 128Mi, limits
                      of 500m and 384Mi); {} leaves them to a LimitRange.
                    properties:
                      limits:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: Upper limits.
                        maxProperties: 16
                        type: object
                      requests:
                        additionalProperties:
                          anyOf:
                          - type: integer
                          - type: string
                          pattern: ^(\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))(([KMGTPE]i)|[numkMGTPE]|([eE](\+|-)?(([0-9]+(\.[0-9]*)?)|(\.[0-9]+))))?$
                          x-kubernetes-int-or-string: true
                        description: What is reserved.
                        maxProperties: 16
                        type: object
                    type: object
                  securityContext:
                    description: Security context of the pod. It replaces the operator's
                      as a whole; {} leaves none.
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                  tolerations:
                    description: Taints that the pod tolerates.
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                type: object
              retention:
                default: {}
                description: Which backups are deleted.
                properties:
                  keepLast:
                    description: Keep this many; all when absent.
                    format: int32
                    maximum: 10000
                    minimum: 1
                    type: integer
                  maxAgeSeconds:
                    description: Delete those that are older; none when absent.
                    format: int64
                    minimum: 60
                    type: integer
                type: object
              schedule:
                description: 'When, as in a CronJob: minute, hour, day of the month,
                  month, day of the week; or @hourly, @daily, @weekly, @monthly or
                  @yearly.'
                maxLength: 256
                minLength: 6
                type: string
              serviceAccountName:
                description: ServiceAccount of the Job's pod, for the identity that
                  your cloud gives it, and for its image pull secrets. The Job needs
                  no rights in Kubernetes.
                maxLength: 253
                minLength: 1
                type: string
              startingDeadlineSeconds:
                description: A backup that could not be begun for this long is left
                  out. When absent, the last one that was missed is always made up
                  for.
                format: int64
                minimum: 10
                type: integer
              suspend:
                default: false
                description: Make no backups, and delete none.
                type: boolean
              timeZone:
                default: Etc/UTC
                description: Time zone of the schedule.
                maxLength: 64
                minLength: 1
                type: string
            required:
            - cluster
            - destination
            - schedule
            type: object
          status:
            description: What was made, and what is next.
            properties:
              conditions:
                description: 'Ready: backups are made at the times of the schedule,
                  and the last one did not fail.'
                items:
                  properties:
                    lastTransitionTime:
                      description: When the status last changed.
                      format: date-time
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
                    reason:
                      description: Reason as one word, for programs.
                      maxLength: 1024
                      minLength: 1
                      pattern: ^[A-Za-z]([A-Za-z0-9_,:]*[A-Za-z0-9_])?$
                      type: string
                    status:
                      description: Whether it holds.
                      enum:
                      - "True"
                      - "False"
                      - Unknown
                      type: string
                    type:
                      description: Ready.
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
                description: spec.schedule as the operator evaluates it, in the syntax
                  of Debian's cron.
                type: string
              lastScheduleTime:
                description: The last time of the schedule that was kept.
                format: date-time
                type: string
              lastSuccessTime:
                description: When the last backup that succeeded was begun.
                format: date-time
                type: string
              nextScheduleTime:
                description: When the next one is due; empty while none is.
                format: date-time
                type: string
              observedGeneration:
                description: Generation of the spec that this status describes.
                format: int64
                minimum: 0
                type: integer
            type: object
        required:
        - spec
        type: object
        x-kubernetes-validations:
        - message: metadata.name must start with a letter and hold only lower-case
            letters, digits and dashes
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
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "oarlock-operator-0.2.0"
rules:
  - apiGroups: [oarlock.dev]
    resources: [raftclusters]
    verbs: [get, list, watch]
  # A finalizer holds one whose spec.finalBackup asks for it. Nothing else of it is written.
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
  # Its schedules make and delete them; a finalizer holds one until what is stored has been deleted.
  - apiGroups: [oarlock.dev]
    resources: [raftbackups]
    verbs: [list, watch, create, patch, delete]
  - apiGroups: [oarlock.dev]
    resources: [raftbackupschedules]
    verbs: [list, watch]
  - apiGroups: [oarlock.dev]
    resources: [raftbackups/status, raftbackupschedules/status]
    verbs: [patch]
  # That take backups, with the operator's image and without rights.
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [list, create, delete]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch, delete]
  # The last good pod template, to roll back to.
  - apiGroups: [apps]
    resources: [controllerrevisions]
    verbs: [get]
  # Deleted only when they are not Ready; else evicted. Created as a dry run alone, which makes none: to hear whether
  # Kubernetes would refuse new pods, before a running one is given up for them. (Who may write StatefulSets can make pods
  # anyway.)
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
    verbs: [get, list, create, patch, delete]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch, update]
  # The authority that signs members' certificates, for applications.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, create, patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [list, create]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, list, create, patch, delete]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, create, patch]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, update]

---
# Source: oarlock-operator/templates/rbac.yaml
# Whether the Node of a silent member is gone for good, and its disk with it. Without this, a person must say so.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: "oarlock-operator-nodes"
  labels:
    app.kubernetes.io/name: oarlock-operator
    app.kubernetes.io/instance: "oarlock-operator"
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "oarlock-operator-0.2.0"
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list]
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get]

---
# Source: oarlock-operator/templates/rbac.yaml
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: "oarlock-operator"
  labels:
    app.kubernetes.io/name: oarlock-operator
    app.kubernetes.io/instance: "oarlock-operator"
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "oarlock-operator-0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "oarlock-operator-0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "oarlock-operator-0.2.0"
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
    app.kubernetes.io/version: "0.2.0"
    app.kubernetes.io/managed-by: Helm
    helm.sh/chart: "oarlock-operator-0.2.0"
spec:
  replicas: 1
  # Two would only wait for each other's Leases.
  strategy:
    type: Recreate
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
        app.kubernetes.io/version: 0.2.0
        helm.sh/chart: oarlock-operator-0.2.0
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
          image: "oarlock/operator:0.2.0"
          imagePullPolicy: IfNotPresent
          env:
            - name: OARLOCK_OPERATOR_NODE_IMAGE
              value: "oarlock/node:0.2.0"
            # Jobs that take backups run it, too.
            - name: OARLOCK_OPERATOR_IMAGE
              value: "oarlock/operator:0.2.0"
            - name: OARLOCK_OPERATOR_NAMESPACE
              valueFrom:
                fieldRef:
                  # As the API server has it: without this, whoever applies it next conflicts with whoever did before.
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
              # As /readyz. An older image, which image.tag may name, does not have that, and answers this as /healthz.
              path: /healthz?ready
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
        # A node that does not answer is left after 20 s: nothing heals while the operator is on it.
        - key: node.kubernetes.io/unreachable
          operator: Exists
          effect: NoExecute
          tolerationSeconds: 20
        - key: node.kubernetes.io/not-ready
          operator: Exists
          effect: NoExecute
          tolerationSeconds: 20
