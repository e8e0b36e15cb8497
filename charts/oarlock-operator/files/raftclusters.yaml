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
      description: Number of members whose Pod is Ready
    - name: Status
      type: string
      jsonPath: .status.conditions[?(@.type=="Available")].reason
      description: Reason of the Available condition
    - name: Leader
      type: string
      jsonPath: .status.leader
      description: Name of the leader's Pod
    - name: Term
      type: integer
      jsonPath: .status.term
      description: Raft term of the leader
    - name: Version
      type: string
      jsonPath: .status.version
      description: Lowest Oarlock version among the voters
    - name: Progress
      type: string
      jsonPath: .status.conditions[?(@.type=="Progressing")].reason
      description: Reason of the Progressing condition
    - name: Health
      type: string
      jsonPath: .status.conditions[?(@.type=="Degraded")].reason
      description: Reason of the Degraded condition
    - name: Machine
      type: integer
      jsonPath: .status.machineVersion
      description: Active version of the custom state machine
      priority: 1
    - name: Archive
      type: string
      jsonPath: .status.conditions[?(@.type=="Archiving")].reason
      description: Reason of the Archiving condition
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    schema:
      openAPIV3Schema:
        type: object
        description: RaftCluster describes an Oarlock cluster, which is a linearizable, durable key-value store based on Raft.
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
              replicas:
                default: 3
                description: 'Number of voting members. Use an odd number: 3 members tolerate one failure, and 5 members tolerate
                  two.'
                format: int32
                maximum: 9
                minimum: 1
                type: integer
              hibernated:
                default: false
                description: If true, the operator stops all members but keeps their volumes, Secrets and Services. Set it
                  to false to resume the cluster with the same members.
                type: boolean
              image:
                maxLength: 512
                minLength: 1
                type: string
                description: Container image of the members. Defaults to the image that the operator is configured with. A
                  change starts a rolling update.
              storage:
                properties:
                  size:
                    default: 10Gi
                    description: Size of each member's volume. Increasing the size expands the existing volumes. Volumes cannot
                      shrink. If you decrease the size, the operator only reports this in the Degraded condition.
                    maxLength: 32
                    type: string
                    x-kubernetes-validations:
                    - message: size must be a positive quantity such as 10Gi
                      rule: isQuantity(self) && quantity(self).isGreaterThan(quantity('0'))
                  storageClassName:
                    maxLength: 253
                    type: string
                    description: Name of the StorageClass for the volumes. If unset, the default StorageClass is used. If
                      you change it on a running cluster, the operator replaces the volumes one at a time.
                  retention:
                    description: Whether volumes are kept after their member is removed or the RaftCluster is deleted.
                    properties:
                      whenDeleted:
                        default: Retain
                        description: Whether the members' volumes are kept (Retain) or deleted (Delete) when the RaftCluster
                          is deleted. Delete includes their quarantines.
                        enum:
                        - Retain
                        - Delete
                        type: string
                      whenScaled:
                        default: Retain
                        description: Whether a member's volume is kept (Retain) or deleted (Delete) when the member is removed
                          by a scale-in. If a later scale-out reuses a retained volume, the new member moves the old data
                          to a quarantine directory. The member may delete that directory when disk space runs low. A volume
                          is kept while it holds a quarantine that is not expendable.
                        enum:
                        - Retain
                        - Delete
                        type: string
                    type: object
                    default: {}
                type: object
                default: {}
                description: Settings for each member's persistent volume.
              resources:
                description: Compute resources of each member's container. If unset, a new cluster requests 100m CPU and 128Mi
                  memory, unless a LimitRange supplies default requests. Set this field to {} to request no resources.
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
              minReadySeconds:
                default: 30
                description: Number of seconds for which an updated member must stay Ready without a restart. A rolling update
                  continues with the next member only after this time. If the first updated member crashes during this time,
                  the update is rolled back.
                format: int32
                maximum: 3600
                minimum: 0
                type: integer
              dnsCacheSeconds:
                maximum: 3600
                minimum: 0
                type: integer
                description: Number of seconds for which clients may cache the DNS record of a Pod. A rolling update restarts
                  a member only when clients have had this time, and at least 30 more seconds, to reconnect to another member.
                  If unset, the time is 30 seconds. Set this field to 0 to skip the wait if no client uses Pod names or etcd's
                  endpoint sync.
                format: int32
              etcdMetrics:
                type: boolean
                description: If true, the members also export etcd's most important metrics under their etcd names. The PodMonitor
                  of the operator's Helm chart then sets the members' job label to etcd/NAMESPACE/NAME, so that etcd's standard
                  alerts apply to them. A change starts a rolling update.
              commandTimeoutSeconds:
                maximum: 86400
                minimum: 1
                type: integer
                description: Number of seconds after which the leader aborts a running command of a custom state machine.
                  If unset, the timeout is 30 seconds. A change starts a rolling update.
                format: int32
              queryTimeoutSeconds:
                maximum: 86400
                minimum: 1
                type: integer
                description: Number of seconds after which a member aborts a running query of a custom state machine. If unset,
                  the timeout is 5 seconds. A change starts a rolling update.
                format: int32
              requestMemoryMib:
                maximum: 1048576
                minimum: 32
                type: integer
                description: Memory that all requests and responses of a member may use together, in MiB. It must be below
                  the memory limit in `resources`. If unset, it is a third of that limit, or 512 MiB without a limit. A change
                  starts a rolling update.
                format: int32
              keepRevisions:
                anyOf:
                - type: integer
                - type: string
                maximum: 1000000000
                minimum: 0
                pattern: ^all$
                x-kubernetes-int-or-string: true
                description: Number of recent revisions that automatic compaction keeps. The last five minutes of history
                  are kept regardless of this number. Set this field to `all` if the clients compact the history themselves,
                  as the Kubernetes API server does. If unset, the members keep 10,000 revisions. A change starts a rolling
                  update.
              keepHistorySeconds:
                maximum: 1000000000
                minimum: 300
                type: integer
                description: Period for which automatic compaction keeps all history, regardless of `keepRevisions`, if the
                  volumes have enough space. If unset, it is 300 seconds. A change starts a rolling update.
                format: int32
              maxRequestBytes:
                maximum: 16777216
                minimum: 1572864
                type: integer
                description: Maximum size of a request to the key-value store. If unset, it is 1.5 MiB. It can be at most
                  an eighth of `requestMemoryMib`. Do not set it for a custom state machine. A change starts a rolling update.
                format: int32
              maxTxnOps:
                maximum: 16384
                minimum: 128
                type: integer
                description: Maximum number of operations in a transaction. If unset, it is 128. Each operation needs 8 KiB
                  of `requestMemoryMib`. Do not set it for a custom state machine. A change starts a rolling update.
                format: int32
              retainSnapshots:
                enum:
                - always
                - auto
                - never
                type: string
                description: Whether each member keeps two snapshots, from which it can repair its state without a peer. They
                  need a larger volume. If unset or `auto`, a member keeps them if it is the only voter or its state is small
                  (up to 256 to 384 MiB). A change starts a rolling update.
              autoDefragment:
                type: boolean
                description: Whether a member defragments its state file automatically when most of the file is free. If unset,
                  it does. A requested defragmentation is not affected. Disabling or re-enabling it starts a rolling update.
              holdClusterVersion:
                type: boolean
                description: If true, the cluster keeps its active cluster version after an upgrade, so that the members can
                  return to the previous image. Set this field before or together with the new image, and remove it to make
                  the upgrade final. A change starts a rolling update.
              holdClassVersion:
                type: boolean
                description: If true, a new version of the custom state machine is not activated, so that the members can
                  return to the previous image. Set this field before or together with the new image, and remove it to activate
                  the version. A change starts a rolling update.
              console:
                type: boolean
                description: Whether the members serve the web console at /console on the client port. If unset, the console
                  is enabled. Disabling or re-enabling the console starts a rolling update.
              electionTimeoutMilliseconds:
                maximum: 10000
                minimum: 300
                type: integer
                description: Election timeout T in milliseconds. A follower starts an election if it receives nothing from
                  the leader for a time between T and 2T. If unset, the timeout is 1000. A change starts a rolling update.
                format: int32
              heartbeatIntervalMilliseconds:
                maximum: 1000
                minimum: 10
                type: integer
                description: Interval between the leader's heartbeats in milliseconds. It must be at most a third of the election
                  timeout. If unset, the interval is 100. A change starts a rolling update.
                format: int32
              requestTimeoutMilliseconds:
                maximum: 30000
                minimum: 500
                type: integer
                description: Timeout for a client's read or write in milliseconds. If unset, the timeout is 5000. A longer
                  timeout also extends the Pods' termination grace period. A change starts a rolling update.
                format: int32
              maxConnections:
                maximum: 1000000
                minimum: 64
                type: integer
                description: Maximum number of connections on each port of a member. A low open file limit in the container
                  reduces this number. If unset, the limit is 4096. A change starts a rolling update.
                format: int32
              logLevel:
                enum:
                - debug
                - info
                - warning
                - error
                type: string
                description: 'Minimum level of the events that the members log: debug, info, warning or error. If unset, the
                  level is info. A change starts a rolling update.'
              commonLabels:
                additionalProperties:
                  maxLength: 63
                  pattern: ^([A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?)?$
                  type: string
                maxProperties: 64
                type: object
                description: Labels for every object of the cluster, including its Pods, PVCs, Secrets and Jobs. More specific
                  labels take precedence. A change starts a rolling update, and keeps all volumes.
                x-kubernetes-validations:
                - message: the labels app.kubernetes.io/name, app.kubernetes.io/instance and app.kubernetes.io/managed-by,
                    and labels with the prefix oarlock.dev/, are reserved for the operator
                  rule: '!(self.exists(key, key.startsWith(''oarlock.dev/'') || key in [''app.kubernetes.io/name'', ''app.kubernetes.io/instance'',
                    ''app.kubernetes.io/managed-by'', ''oarlock.dev/cluster'']))'
                - message: a key must have up to 63 letters, digits, '-', '_' or '.', after an optional prefix such as example.com/
                  rule: '!(self.exists(key, !key.matches(''^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'')))'
              commonAnnotations:
                additionalProperties:
                  type: string
                maxProperties: 64
                type: object
                description: Annotations for the same objects as commonLabels. More specific annotations and those of the
                  operator take precedence. A change starts a rolling update, and keeps all volumes.
                x-kubernetes-validations:
                - message: annotations with the prefix oarlock.dev/ are reserved for the operator
                  rule: '!(self.exists(key, key.startsWith(''oarlock.dev/'')))'
                - message: a key must have up to 63 letters, digits, '-', '_' or '.', after an optional prefix such as example.com/
                  rule: '!(self.exists(key, !key.matches(''^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$'')))'
              pod:
                description: Settings for the members' Pods. A change starts a rolling update.
                properties:
                  labels:
                    additionalProperties:
                      type: string
                    maxProperties: 64
                    type: object
                    description: Additional labels for the members' Pods.
                    x-kubernetes-validations:
                    - message: the labels app.kubernetes.io/name, app.kubernetes.io/instance and app.kubernetes.io/managed-by,
                        and labels with the prefix oarlock.dev/, are reserved for the operator
                      rule: '!(self.exists(key, key.startsWith(''oarlock.dev/'') || key in [''app.kubernetes.io/name'', ''app.kubernetes.io/instance'',
                        ''app.kubernetes.io/managed-by'', ''oarlock.dev/cluster'']))'
                  annotations:
                    additionalProperties:
                      type: string
                    maxProperties: 64
                    type: object
                    description: Additional annotations for the members' Pods. They can override the prometheus.io/ annotations
                      that the operator sets.
                    x-kubernetes-validations:
                    - message: annotations with the prefix oarlock.dev/ are reserved for the operator
                      rule: '!(self.exists(key, key.startsWith(''oarlock.dev/'')))'
                  nodeSelector:
                    additionalProperties:
                      type: string
                    maxProperties: 64
                    type: object
                    description: Labels that a Node must have to run a member.
                  tolerations:
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 64
                    type: array
                    description: Tolerations of the members' Pods.
                  affinity:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    description: Affinity rules of the members' Pods. A preferred rule replaces the default preference for
                      different zones.
                  topologySpreadConstraints:
                    items:
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 16
                    type: array
                    description: Constraints that spread the members across topology domains, such as zones. If set, they
                      replace the default preferences for different Nodes and zones. If a constraint has no labelSelector,
                      it selects the members of this cluster.
                  priorityClassName:
                    maxLength: 253
                    type: string
                    description: Name of the PriorityClass for the members' Pods.
                  serviceAccountName:
                    maxLength: 253
                    type: string
                    description: Name of the ServiceAccount that the members' Pods run as. The ServiceAccount's token is not
                      mounted.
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
                    description: Secrets for pulling the members' image.
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                  securityContext:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    description: Security context of the members' Pods. If set, it completely replaces the default. Set it
                      to {} for no security context.
                  containerSecurityContext:
                    type: object
                    x-kubernetes-preserve-unknown-fields: true
                    description: Security context of each member's container. If set, it completely replaces the default.
                      Set it to {} for no security context.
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
                    maxItems: 128
                    type: array
                    description: Additional environment variables for each member's container.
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
                          - message: 'these volume names are reserved for the operator: data, token, tmp, certificate'
                            rule: '!(self in [''data'', ''token'', ''tmp'', ''certificate''])'
                      required:
                      - name
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 32
                    type: array
                    description: Additional volumes for the members' Pods, as in a Pod spec.
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                  volumeMounts:
                    items:
                      properties:
                        name:
                          description: Name of the volume to mount.
                          maxLength: 63
                          type: string
                        mountPath:
                          description: Path in the container at which the volume is mounted.
                          maxLength: 512
                          type: string
                          x-kubernetes-validations:
                          - message: the paths /data and /etc/oarlock, and all paths below them, are reserved for the operator
                            rule: '!(self.matches(''^/+(data|etc/oarlock)(/|$)''))'
                      required:
                      - name
                      - mountPath
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 32
                    type: array
                    description: Additional volume mounts for each member's container, as in a Pod spec.
                    x-kubernetes-list-map-keys:
                    - mountPath
                    x-kubernetes-list-type: map
                  extraContainers:
                    items:
                      description: A container, as in a Pod spec. The schema lists only the fields that the operator checks
                        or reads.
                      properties:
                        name:
                          description: Name of the container.
                          maxLength: 63
                          pattern: ^[a-z0-9]([-a-z0-9]*[a-z0-9])?$
                          type: string
                          x-kubernetes-validations:
                          - message: the container name oarlock is reserved for the member
                            rule: '!(self == ''oarlock'')'
                        image:
                          description: Image of the container.
                          maxLength: 512
                          minLength: 1
                          type: string
                        ports:
                          items:
                            properties:
                              containerPort:
                                description: Number of the port.
                                maximum: 65535
                                minimum: 1
                                type: integer
                                x-kubernetes-validations:
                                - message: the ports 2379, 2380 and 2381 are reserved for the member
                                  rule: '!(self in [2379, 2380, 2381])'
                              name:
                                maxLength: 15
                                minLength: 1
                                type: string
                                description: Name of the port.
                                x-kubernetes-validations:
                                - message: the port names client, peer and ops are reserved for the member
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
                          description: Ports of the container. The operator's NetworkPolicy does not admit traffic to them.
                          x-kubernetes-list-map-keys:
                          - containerPort
                          - protocol
                          x-kubernetes-list-type: map
                        env:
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
                          description: Environment variables of the container.
                          x-kubernetes-list-map-keys:
                          - name
                          x-kubernetes-list-type: map
                        volumeMounts:
                          items:
                            properties:
                              name:
                                description: Name of the volume to mount.
                                maxLength: 63
                                type: string
                              mountPath:
                                description: Path in the container at which the volume is mounted.
                                maxLength: 512
                                type: string
                              readOnly:
                                type: boolean
                                description: Whether the volume is mounted read-only.
                            required:
                            - name
                            - mountPath
                            type: object
                            x-kubernetes-preserve-unknown-fields: true
                          maxItems: 32
                          type: array
                          description: Volume mounts of the container. Declare the volumes in spec.pod.volumes.
                          x-kubernetes-list-map-keys:
                          - mountPath
                          x-kubernetes-list-type: map
                          x-kubernetes-validations:
                          - message: only the member may write to the volume data, so a mount of that volume must set readOnly
                              to true
                            rule: '!(self.exists(mount, mount.name == ''data'' && !(has(mount.readOnly) && mount.readOnly)))'
                      required:
                      - name
                      - image
                      type: object
                      x-kubernetes-preserve-unknown-fields: true
                    maxItems: 8
                    type: array
                    description: Additional containers (sidecars) for the members' Pods, with any field of a container in
                      a Pod spec. A Pod receives traffic from the client Service only while all of its containers are ready.
                    x-kubernetes-list-map-keys:
                    - name
                    x-kubernetes-list-type: map
                    x-kubernetes-validations:
                    - message: two containers cannot use the same port number or port name
                      rule: '!(self.exists(a, has(a.ports) && self.exists(b, a.name != b.name && has(b.ports) && a.ports.exists(p,
                        b.ports.exists(q, p.containerPort == q.containerPort && p.protocol == q.protocol || has(p.name) &&
                        has(q.name) && p.name == q.name)))))'
                type: object
              service:
                description: Settings for the Service that clients connect to. A change does not restart any member.
                properties:
                  type:
                    default: ClusterIP
                    description: Type of the Service.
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
                    description: Annotations for the Service, for example to configure a cloud load balancer.
                  ipFamilyPolicy:
                    enum:
                    - SingleStack
                    - PreferDualStack
                    type: string
                    description: IP family policy of the Service. PreferDualStack assigns both an IPv4 and an IPv6 address
                      if the Kubernetes cluster supports dual-stack networking.
                  appProtocol:
                    pattern: ^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$
                    type: string
                    description: The appProtocol of the client port. If TLS is required, the default is https. Otherwise the
                      default is tcp, because the port carries both HTTP/1.1 and gRPC. If a service mesh or gateway must parse
                      the traffic, set this field to kubernetes.io/h2c (for all APIs) or http (if no client uses gRPC).
                  perPod:
                    properties:
                      type:
                        default: ClusterIP
                        description: Type of the Service.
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
                        description: Annotations for the Service, for example to configure a cloud load balancer.
                      ipFamilyPolicy:
                        enum:
                        - SingleStack
                        - PreferDualStack
                        type: string
                        description: IP family policy of the Service. PreferDualStack assigns both an IPv4 and an IPv6 address
                          if the Kubernetes cluster supports dual-stack networking.
                      appProtocol:
                        pattern: ^([a-z0-9]([-a-z0-9.]{0,251}[a-z0-9])?/)?[A-Za-z0-9]([-A-Za-z0-9_.]{0,61}[A-Za-z0-9])?$
                        type: string
                        description: The appProtocol of the client port. If TLS is required, the default is https. Otherwise
                          the default is tcp, because the port carries both HTTP/1.1 and gRPC. If a service mesh or gateway
                          must parse the traffic, set this field to kubernetes.io/h2c (for all APIs) or http (if no client
                          uses gRPC).
                    type: object
                    description: If set, the operator creates an additional Service for each member, named after the member's
                      Pod. These Services let clients outside Kubernetes connect to individual members.
                type: object
              networkPolicy:
                properties:
                  enabled:
                    default: true
                    description: Whether the operator maintains the NetworkPolicy NAME-members. If false, the operator deletes
                      its policy and ignores clientsFrom and metricsFrom.
                    type: boolean
                  clientsFrom:
                    items:
                      properties:
                        podSelector:
                          properties:
                            matchLabels:
                              additionalProperties:
                                type: string
                              type: object
                              description: Labels that must all be present.
                            matchExpressions:
                              items:
                                properties:
                                  key:
                                    description: Key of the label.
                                    type: string
                                  operator:
                                    description: How the label is compared.
                                    enum: &id001
                                    - In
                                    - NotIn
                                    - Exists
                                    - DoesNotExist
                                    type: string
                                  values:
                                    items:
                                      type: string
                                    type: array
                                    description: Values for the operators In and NotIn.
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                              description: Requirements that must all be met.
                          type: object
                          description: Pods to admit. Without namespaceSelector, it selects Pods in the cluster's namespace.
                        namespaceSelector:
                          properties:
                            matchLabels:
                              additionalProperties:
                                type: string
                              type: object
                              description: Labels that must all be present.
                            matchExpressions:
                              items:
                                properties:
                                  key:
                                    description: Key of the label.
                                    type: string
                                  operator:
                                    description: How the label is compared.
                                    enum: *id001
                                    type: string
                                  values:
                                    items:
                                      type: string
                                    type: array
                                    description: Values for the operators In and NotIn.
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                              description: Requirements that must all be met.
                          type: object
                          description: Namespaces whose Pods are admitted. The selector {} selects all namespaces.
                        ipBlock:
                          properties:
                            cidr:
                              description: Address range, such as 192.0.2.0/24.
                              maxLength: 49
                              pattern: ^[0-9A-Fa-f:.]+/[0-9]{1,3}$
                              type: string
                            except:
                              items:
                                maxLength: 49
                                pattern: ^[0-9A-Fa-f:.]+/[0-9]{1,3}$
                                type: string
                              type: array
                              description: Parts of the range that are not admitted.
                          required:
                          - cidr
                          type: object
                          description: IP addresses to admit.
                        everyone:
                          enum:
                          - true
                          type: boolean
                          description: Removes the restriction, as if the list had never been set.
                      type: object
                    maxItems: 64
                    type: array
                    description: 'Sources that may connect to the client port (2379). If it was never set, every source may
                      connect. The members, the operator, the cluster''s Jobs, and Pods in the cluster''s namespace with the
                      label oarlock.dev/client-of=NAME may always connect. An empty list admits no other source. Omitting
                      the field keeps the earlier list, and the source `everyone: true` removes it.'
                    x-kubernetes-validations:
                    - message: each source must have either everyone, or an ipBlock, or at least one of podSelector and namespaceSelector
                      rule: self.all(source, [has(source.everyone), has(source.ipBlock), has(source.podSelector) || has(source.namespaceSelector)].exists_one(kind,
                        kind))
                  metricsFrom:
                    items:
                      properties:
                        podSelector:
                          properties:
                            matchLabels:
                              additionalProperties:
                                type: string
                              type: object
                              description: Labels that must all be present.
                            matchExpressions:
                              items:
                                properties:
                                  key:
                                    description: Key of the label.
                                    type: string
                                  operator:
                                    description: How the label is compared.
                                    enum: *id001
                                    type: string
                                  values:
                                    items:
                                      type: string
                                    type: array
                                    description: Values for the operators In and NotIn.
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                              description: Requirements that must all be met.
                          type: object
                          description: Pods to admit. Without namespaceSelector, it selects Pods in the cluster's namespace.
                        namespaceSelector:
                          properties:
                            matchLabels:
                              additionalProperties:
                                type: string
                              type: object
                              description: Labels that must all be present.
                            matchExpressions:
                              items:
                                properties:
                                  key:
                                    description: Key of the label.
                                    type: string
                                  operator:
                                    description: How the label is compared.
                                    enum: *id001
                                    type: string
                                  values:
                                    items:
                                      type: string
                                    type: array
                                    description: Values for the operators In and NotIn.
                                required:
                                - key
                                - operator
                                type: object
                              type: array
                              description: Requirements that must all be met.
                          type: object
                          description: Namespaces whose Pods are admitted. The selector {} selects all namespaces.
                        ipBlock:
                          properties:
                            cidr:
                              description: Address range, such as 192.0.2.0/24.
                              maxLength: 49
                              pattern: ^[0-9A-Fa-f:.]+/[0-9]{1,3}$
                              type: string
                            except:
                              items:
                                maxLength: 49
                                pattern: ^[0-9A-Fa-f:.]+/[0-9]{1,3}$
                                type: string
                              type: array
                              description: Parts of the range that are not admitted.
                          required:
                          - cidr
                          type: object
                          description: IP addresses to admit.
                        everyone:
                          enum:
                          - true
                          type: boolean
                          description: Removes the restriction, as if the list had never been set.
                      type: object
                    maxItems: 64
                    type: array
                    description: 'Sources that may connect to the metrics port (2381). If it was never set, Pods in all namespaces
                      may connect. An empty list admits no source. The kubelet''s probes are not affected. Omitting the field
                      keeps the earlier list, and the source `everyone: true` removes it.'
                    x-kubernetes-validations:
                    - message: each source must have either everyone, or an ipBlock, or at least one of podSelector and namespaceSelector
                      rule: self.all(source, [has(source.everyone), has(source.ipBlock), has(source.podSelector) || has(source.namespaceSelector)].exists_one(kind,
                        kind))
                type: object
                description: Settings for the members' NetworkPolicy. If unset, earlier restrictions stay in effect. A change
                  does not restart any member.
              tls:
                description: TLS settings. If unset, a new cluster requires TLS, and an existing cluster keeps its earlier
                  settings. You can enable or disable TLS on a running cluster without an outage.
                properties:
                  mode:
                    default: Required
                    description: TLS mode of the client port (2379). With Required, the port accepts only TLS. With Permissive,
                      it also accepts plaintext HTTP, so that clients can migrate. In both of these modes, the members use
                      TLS with each other. With Off, TLS is disabled.
                    enum:
                    - 'Off'
                    - Permissive
                    - Required
                    type: string
                  secretName:
                    maxLength: 253
                    type: string
                    description: Name of a Secret with the keys tls.crt, tls.key and ca.crt, such as a Secret that cert-manager
                      creates. If unset, the operator creates its own CA. The operator then also issues and renews the certificate.
                  alternativeNames:
                    default: []
                    description: Additional DNS names and IP addresses, such as the address of a load balancer. The operator
                      adds them to the certificate that it issues.
                    items:
                      pattern: ^[A-Za-z0-9*:.-]{1,253}$
                      type: string
                    maxItems: 32
                    type: array
                  opsPort:
                    type: boolean
                    description: Whether the port for metrics and probes (2381) uses TLS. If unset, the port keeps its earlier
                      setting, which is false in a new cluster.
                  clientCA:
                    description: The CAs that sign client certificates. They must differ from the CAs of the members' certificate.
                      If this field is set and authentication is disabled, every client must present a certificate. If authentication
                      is enabled, a client can present a certificate instead of a token. A change to this field starts a rolling
                      update. A change to the contents of the Secret or ConfigMap takes effect without a restart.
                    properties:
                      enabled:
                        type: boolean
                        description: Set this field to false to remove the client CA. Omitting clientCA keeps the earlier
                          CA.
                      secretName:
                        maxLength: 253
                        minLength: 1
                        type: string
                        description: Name of a Secret that contains the CA certificates.
                      configMapName:
                        maxLength: 253
                        minLength: 1
                        type: string
                        description: Name of a ConfigMap that contains the CA certificates.
                      key:
                        default: ca.crt
                        description: Key in the Secret or ConfigMap that holds the CA certificates in PEM format. Only this
                          key is mounted in the members' Pods.
                        pattern: ^[A-Za-z0-9._-]{1,253}$
                        type: string
                    type: object
                    x-kubernetes-validations:
                    - message: exactly one of secretName and configMapName must be set
                      rule: (has(self.enabled) && !self.enabled) || has(self.secretName) != has(self.configMapName)
                  userCertificates:
                    type: boolean
                    description: Whether the operator issues client certificates to the RaftUsers that set spec.clientCertificate.
                      It signs them with a separate CA, which grants access only while authentication is enabled. A change
                      to this field starts a rolling update, and turning it off revokes the certificates.
                type: object
                x-kubernetes-validations:
                - message: clientCA requires the mode Permissive or Required
                  rule: '!has(self.clientCA) || self.mode != ''Off'' || (has(self.clientCA.enabled) && !self.clientCA.enabled)'
              snapshots:
                description: Triggers for additional snapshots. Regardless of this field, each member truncates its log automatically.
                  A member that does not retain snapshots (see `retainSnapshots`) deletes each additional snapshot after two
                  minutes.
                properties:
                  entries:
                    minimum: 100
                    type: integer
                    description: Number of applied log entries after which a member takes another snapshot. This setting triggers
                      at most one snapshot every 30 seconds on each member.
                    format: int64
                  intervalSeconds:
                    minimum: 30
                    type: integer
                    description: Interval between a member's snapshots, in seconds. When the last snapshot reaches this age,
                      the member takes another snapshot if there are new log entries.
                    format: int32
                type: object
              auth:
                description: Client authentication settings. If unset, a new cluster requires a token unless it has tls.clientCA,
                  and an existing cluster keeps its earlier settings. For an open cluster without this field, the operator
                  issues no tokens.
                properties:
                  enabled:
                    default: true
                    description: Whether clients must present a token. The operator issues tokens for RaftUsers even while
                      this field is false. You can therefore distribute the tokens before you enable authentication.
                    type: boolean
                  userNamespaces:
                    default: []
                    description: Namespaces whose RaftUsers may access this cluster, in addition to the cluster's own namespace.
                      If someone can create a RaftUser in one of these namespaces, they can give that RaftUser access to any
                      key.
                    items:
                      maxLength: 63
                      minLength: 1
                      type: string
                    maxItems: 256
                    type: array
                type: object
              bootstrap:
                description: Initial data of the cluster. If unset, the cluster starts empty. This field is ignored after
                  the cluster has been bootstrapped.
                properties:
                  restore:
                    description: The stored backup to restore into the new cluster. The path or prefix must name the directory
                      of a single backup, as in a RaftBackup's status.location, or an archive if target is set. The members'
                      volumes must be empty.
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
                            description: URL of the S3-compatible service, such as `https://minio.example.com`. Defaults to
                              Amazon S3.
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
                              can also contain AWS_SESSION_TOKEN. If a private CA signed the service's certificate, add that
                              CA as ca.crt. If this field is unset, serviceAccountName must name a ServiceAccount that has
                              an AWS IAM role (Amazon EKS).
                          checksums:
                            default: true
                            description: Whether to send a SHA-256 checksum with each upload. The checksum is required if
                              the bucket uses Object Lock. Set this field to false for a service that does not support checksums.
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
                              ca.crt for a private CA. If this field is unset, serviceAccountName must name a ServiceAccount
                              that has a workload identity (AKS).
                        required:
                        - account
                        - container
                        type: object
                        description: A location in Azure Blob Storage.
                      file:
                        default: ''
                        description: Name of a snapshot file in the specified directory. If set, this file is restored instead
                          of a backup that the operator has taken. The file can be a snapshot of etcd 3.4 to 3.7, or the output
                          of `oarlock snapshot save`.
                        maxLength: 255
                        pattern: ^([A-Za-z0-9_-][A-Za-z0-9._:+-]*)?$
                        type: string
                      target:
                        properties:
                          time:
                            type: string
                            description: Time to restore, with an offset, such as `2027-01-31T14:05:00Z`.
                            format: date-time
                          revision:
                            maximum: 9007199254740991
                            minimum: 0
                            type: integer
                            description: Revision to restore.
                            format: int64
                          latest:
                            default: false
                            description: Whether to restore the latest archived point.
                            type: boolean
                          timeline:
                            maxLength: 512
                            minLength: 1
                            type: string
                            description: Timeline to use, as `oarlock archive list` shows it. It is needed only if several
                              match.
                          identitySecretName:
                            maxLength: 253
                            minLength: 1
                            type: string
                            description: Name of a Secret whose key `identity` holds the age private keys for an encrypted
                              archive.
                        type: object
                        description: The point to restore. If set, the location is an archive (see spec.archive), not a backup.
                        x-kubernetes-validations:
                        - message: exactly one of time, revision and latest must be set
                          rule: '[has(self.time), has(self.revision), has(self.latest) && self.latest].exists_one(given, given)'
                      keyPrefix:
                        default: ''
                        description: If set, only keys with this prefix are restored. By default, all keys are restored.
                        maxLength: 1536
                        type: string
                      keepTokens:
                        default: false
                        description: Whether the client tokens, users and roles in the backup remain valid after the restore.
                          The operator issues tokens for RaftUsers in either case.
                        type: boolean
                      keepRevision:
                        default: false
                        description: Whether the new cluster keeps the revision and the history of the backup. By default,
                          the new cluster starts at a much higher revision than the backup has. Keeping the revision is safe
                          only if all writers were stopped before the backup was taken, and the old cluster is never used
                          again.
                        type: boolean
                      bumpRevision:
                        maximum: 9007199254740991
                        minimum: 1
                        type: integer
                        description: Exact amount by which the revision is raised. It must exceed the number of writes since
                          the backup. By default, the amount depends on the time, so that two restores issue different revisions.
                        format: int64
                      minRevision:
                        maximum: 9007199254740991
                        minimum: 1
                        type: integer
                        description: Highest revision that clients may have seen. The revision jump starts from this number
                          if the backup has a lower revision. Set it if the cluster was restored or recovered after the backup
                          was taken.
                        format: int64
                      serviceAccountName:
                        maxLength: 253
                        minLength: 1
                        type: string
                        description: Name of the ServiceAccount that the restore Job runs as. Use it to give the Job a cloud
                          identity, such as an AWS IAM role.
                    type: object
                    x-kubernetes-validations:
                    - message: exactly one of persistentVolumeClaim, s3 and azure must be set
                      rule: '[has(self.persistentVolumeClaim), has(self.s3), has(self.azure)].exists_one(isSet, isSet)'
                    - message: keepRevision cannot be combined with bumpRevision or minRevision
                      rule: '!(has(self.keepRevision) && self.keepRevision && (has(self.bumpRevision) || has(self.minRevision)))'
                    - message: target cannot be combined with keepRevision or file
                      rule: '!has(self.target) || !((has(self.keepRevision) && self.keepRevision) || (has(self.file) && size(self.file)
                        > 0))'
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
                description: Pod settings for the Jobs that back up and restore this cluster, including the final backup.
                  By default, the Jobs inherit some settings from spec.pod. If you set a field here, it replaces the inherited
                  value.
              archive:
                properties:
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
                            description: URL of the S3-compatible service, such as `https://minio.example.com`. Defaults to
                              Amazon S3.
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
                              can also contain AWS_SESSION_TOKEN. If a private CA signed the service's certificate, add that
                              CA as ca.crt. If this field is unset, serviceAccountName must name a ServiceAccount that has
                              an AWS IAM role (Amazon EKS).
                          checksums:
                            default: true
                            description: Whether to send a SHA-256 checksum with each upload. The checksum is required if
                              the bucket uses Object Lock. Set this field to false for a service that does not support checksums.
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
                              ca.crt for a private CA. If this field is unset, serviceAccountName must name a ServiceAccount
                              that has a workload identity (AKS).
                        required:
                        - account
                        - container
                        type: object
                        description: A location in Azure Blob Storage.
                    type: object
                    description: Location of the archive. Give each cluster its own prefix or path, apart from its backups.
                    x-kubernetes-validations:
                    - message: exactly one of persistentVolumeClaim, s3 and azure must be set
                      rule: '[has(self.persistentVolumeClaim), has(self.s3), has(self.azure)].exists_one(isSet, isSet)'
                  intervalSeconds:
                    default: 5
                    description: Interval between uploads, in seconds. If every member is lost, about one interval of writes
                      is lost.
                    format: int32
                    maximum: 60
                    minimum: 1
                    type: integer
                  keep:
                    default: 7d
                    description: How far back every point stays restorable, in hours or days, such as `36h` or `30d`.
                    pattern: ^[1-9][0-9]{0,3}[hd]$
                    type: string
                  encryptTo:
                    items:
                      pattern: ^age1[a-z0-9]{58}$
                      type: string
                    maxItems: 16
                    type: array
                    description: Public keys from `age-keygen`. If set, new objects are encrypted, and a restore needs one
                      of the private keys. Omitting the field keeps the previous keys. Only an empty list ends the encryption.
                  serviceAccountName:
                    maxLength: 253
                    minLength: 1
                    type: string
                    description: Name of the archiver's ServiceAccount. Use it to give the archiver a cloud identity.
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
                        description: Compute resources of the Job's container. By default, the container requests 200m CPU
                          and 128Mi memory, and is limited to 500m CPU and 384Mi memory. If this field is set, it replaces
                          all of these defaults. Set this field to {} to let a LimitRange supply the values.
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
                            description: If set, the scratch space is an ephemeral volume of this StorageClass. Otherwise,
                              it is on the Node's disk.
                        required:
                        - size
                        type: object
                        description: Temporary space for restoring a backup, and for checking a new backup in S3 or Azure.
                          By default, the Job uses the free space on the Node's disk. A new backup that does not fit is kept,
                          and is reported as Unchecked.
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
                        description: Security context of the Job's Pod. If set, it completely replaces the default. Set it
                          to {} for no security context.
                      containerSecurityContext:
                        type: object
                        x-kubernetes-preserve-unknown-fields: true
                        description: Security context of the Job's container. If set, it completely replaces the default.
                          Set it to {} for no security context.
                      env:
                        items:
                          properties:
                            name:
                              description: Name of the environment variable.
                              maxLength: 253
                              minLength: 1
                              type: string
                              x-kubernetes-validations:
                              - message: the names POD_NAME, POD_UID and POD_IP, and names that start with OARLOCK_ (except
                                  OARLOCK_MACHINE), are reserved for the operator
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
                    description: Settings for the archiver's Pod, which override those of spec.job. The scratch space must
                      hold twice the size of the data, plus 1 GiB.
                required:
                - destination
                type: object
                description: Continuous backup. If set, the Deployment NAME-archiver copies every write to an archive, from
                  which any point can be restored. A change does not restart any member. Removing the field keeps the archive.
              finalBackup:
                default: None
                description: Whether to back up the cluster before it is deleted. With Required, the deletion of the RaftCluster
                  waits until a final backup has been stored and verified. With None, the deletion proceeds immediately. Changing
                  the value to None also unblocks a deletion that is already waiting. A deletion in the foreground stops the
                  members first, so Required then keeps the volumes instead.
                enum:
                - None
                - Required
                type: string
              finalBackupDestination:
                description: Where the final backup is stored. This field must be set if finalBackup is Required.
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
                  serviceAccountName:
                    maxLength: 253
                    minLength: 1
                    type: string
                    description: Name of the ServiceAccount for the Job that takes the final backup. Use it to give the Job
                      a cloud identity.
                type: object
                x-kubernetes-validations:
                - message: exactly one of persistentVolumeClaim, s3 and azure must be set
                  rule: '[has(self.persistentVolumeClaim), has(self.s3), has(self.azure)].exists_one(isSet, isSet)'
            type: object
            description: The desired state of the cluster.
            x-kubernetes-validations:
            - rule: '!has(self.finalBackup) || self.finalBackup != ''Required'' || has(self.finalBackupDestination)'
              message: finalBackupDestination must be set when finalBackup is Required
            - rule: '!has(self.heartbeatIntervalMilliseconds) || 3 * self.heartbeatIntervalMilliseconds <= (has(self.electionTimeoutMilliseconds)
                ? self.electionTimeoutMilliseconds : 1000)'
              message: heartbeatIntervalMilliseconds must be at most a third of electionTimeoutMilliseconds, which defaults
                to 1000
            default: {}
          status:
            properties:
              observedGeneration:
                description: The metadata.generation that this status is based on. It is 0 until the operator has processed
                  the object.
                format: int64
                minimum: 0
                type: integer
                default: 0
              selector:
                description: Label selector for the members' Pods. The scale subresource uses it.
                type: string
              replicas:
                description: Number of voters in the committed Raft configuration.
                type: integer
              readyReplicas:
                description: Number of members whose Pod is Ready.
                type: integer
              version:
                description: Lowest Oarlock version among the voters. It does not rise while a voter does not respond.
                type: string
              clusterVersion:
                type: integer
                description: Active cluster version, which determines the formats that the members write.
                format: int32
              heldClusterVersion:
                type: integer
                description: Newer cluster version that `spec.holdClusterVersion` holds back, if there is one.
                format: int32
              machineVersion:
                type: integer
                description: Active version of the custom state machine. It is unset for the key-value store.
                format: int64
              heldClassVersion:
                type: integer
                description: Newer version of the custom state machine that `spec.holdClassVersion` holds back.
                format: int64
              restrictedTables:
                items:
                  type: string
                type: array
                description: Tables with an index that the new version of the custom state machine changes or removes. Until
                  that version is active, a leader that runs it may reject writes to these tables.
              failedTimers:
                type: integer
                description: Number of failed timers of the custom state machine. It is unset if there are none.
                format: int64
              clusterID:
                description: Current cluster ID.
                type: string
              leader:
                description: Name of the leader's Pod. It is empty if the operator has found no leader.
                type: string
              term:
                description: Raft term of the leader.
                format: int64
                type: integer
              outageHash:
                type: string
                description: Hash of the Pod template that the spec requested when the operator found no leader. Only a different
                  template is applied without a leader. It is unset while the cluster has a leader.
              knownRevision:
                type: integer
                description: Highest revision that the operator has observed, rounded up to the next million. A quorum recovery
                  and `kubectl raft restore` continue above it.
                format: int64
              bootstrap:
                properties:
                  seed:
                    description: Name of the Pod of the seed member, which is the first member of the new cluster.
                    type: string
                  nodeID:
                    description: Node ID that the seed member had when the operator chose it as the seed.
                    type: string
                  requestID:
                    default: ''
                    description: ID of the bootstrap request. It ensures that a retried request does not bootstrap a second
                      cluster.
                    type: string
                  requestedClusterID:
                    default: ''
                    description: Cluster ID that the operator sends in the bootstrap request.
                    type: string
                  minVoters:
                    default: 1
                    description: Number of voters that the new cluster must reach before it starts to accept writes.
                    type: integer
                  clusterID:
                    default: ''
                    description: Cluster ID of the bootstrapped cluster. It is empty until the seed member has become the
                      leader.
                    type: string
                  adopted:
                    default: false
                    description: True if this RaftCluster adopted an existing cluster from its volumes instead of bootstrapping
                      a new cluster.
                    type: boolean
                  recoveredFrom:
                    default: ''
                    description: ID of the previous cluster from which the data was recovered. It is set only after a quorum
                      recovery.
                    type: string
                required:
                - seed
                - nodeID
                type: object
                description: Record of how the cluster was bootstrapped.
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
                    description: Target of the operation. Depending on the operation's type, the target is a number of voters,
                      a node ID, a PersistentVolumeClaim name, a StorageClass name, or the hash of a Pod template.
                    type: string
                  step:
                    description: Description of the operation's first step. It is not updated as the operation proceeds.
                    type: string
                  startedTime:
                    description: Time when the operation started.
                    format: date-time
                    type: string
                required:
                - type
                - target
                - step
                - startedTime
                type: object
                description: The operation in progress. Only operations that have several steps, or that delete something,
                  are recorded here.
              progress:
                properties:
                  stuckReason:
                    type: string
                    description: The reason that Progressing would have if it were not Stuck.
                  repeatsStep:
                    type: boolean
                    description: True if Progressing is Stuck because a step has no lasting effect.
                  waitingFor:
                    items:
                      type: string
                    type: array
                    description: Names of the Pods that requests wait for.
                  waitsForFault:
                    type: boolean
                    description: True if one of these Pods has a fault, so that the wait may last forever.
                  suspectsTemplate:
                    type: boolean
                    description: True if the Pod template of the current update may have caused that fault.
                type: object
                description: Details of the condition Progressing for programs. It is unset if there are none.
              restore:
                properties:
                  reason:
                    description: Machine-readable state of the restore, in CamelCase.
                    type: string
                  message:
                    default: ''
                    description: Human-readable description of the state of the restore.
                    type: string
                  location:
                    default: ''
                    description: Location of the restored backup.
                    type: string
                  keys:
                    default: 0
                    description: Number of restored keys.
                    format: int64
                    type: integer
                  revision:
                    default: 0
                    description: Revision of the new cluster after the restore. Unless keepRevision is set, it is higher than
                      every revision of the cluster that was backed up.
                    format: int64
                    type: integer
                  contentHash:
                    default: ''
                    description: Hash of the restored keys. It is verified against the content of the backup.
                    type: string
                required:
                - reason
                type: object
                description: Progress and result of the restore that is requested in spec.bootstrap.restore.
              rollout:
                description: 'Rollback information for rolling updates: the last working Pod template and the last template
                  that failed.'
                properties:
                  revision:
                    default: ''
                    description: StatefulSet revision that contains the last working Pod template.
                    type: string
                  goodImage:
                    default: ''
                    description: Container image in the last working Pod template.
                    type: string
                  goodResources:
                    description: Compute resources in the last working Pod template.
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
                  goodHash:
                    default: ''
                    description: Hash of the last working Pod template.
                    type: string
                  goodTlsStage:
                    type: string
                    description: TLS mode of the last working Pod template.
                  goodClusterVersion:
                    type: integer
                    description: Highest cluster version that the last working Pod template is known to read.
                    format: int32
                  suspendedHash:
                    type: string
                    description: Hash of the requested Pod template while its update is suspended for an outage.
                  failedHash:
                    default: ''
                    description: Hash of the Pod template that was rolled back because the first updated member failed.
                    type: string
                  failedReason:
                    default: ''
                    description: Why the first updated member failed.
                    type: string
                  earlierFaults:
                    additionalProperties:
                      type: string
                    type: object
                    description: Faults that the current rolling update has not caused, by Pod name.
                  scaleOutWithdrawn:
                    type: boolean
                    description: Whether an unfinished scale-out is withdrawn until the rolling update has finished.
                type: object
              recovery:
                description: Progress and result of the quorum recovery that was requested with the oarlock.dev/recover annotation.
                properties:
                  requestID:
                    description: Prefix of the request IDs that the operator uses for this recovery.
                    type: string
                  clusterID:
                    description: ID of the cluster that lost its quorum.
                    type: string
                  lost:
                    default: []
                    description: Node IDs of the members whose disks are lost. If a write was stored only on these members,
                      it cannot be recovered.
                    items:
                      type: string
                    type: array
                  startedTime:
                    description: Time when the recovery started.
                    format: date-time
                    type: string
                  outcome:
                    default: ''
                    description: 'Result of the recovery: Recovered, or NotNeeded if the cluster still had a quorum. It is
                      empty while the recovery is in progress.'
                    type: string
                required:
                - requestID
                - clusterID
                - startedTime
                type: object
              finalBackup:
                properties:
                  reason:
                    description: Machine-readable state of the final backup, in CamelCase.
                    type: string
                  message:
                    default: ''
                    description: Human-readable description of the state of the final backup.
                    type: string
                  name:
                    default: ''
                    description: Name of the RaftBackup for the final backup.
                    type: string
                required:
                - reason
                type: object
                description: Progress of the final backup while the RaftCluster is being deleted.
              lastBackup:
                properties:
                  name:
                    description: Name of the RaftBackup.
                    type: string
                  time:
                    description: Time when the backup started.
                    format: date-time
                    type: string
                  location:
                    description: Location of the stored backup.
                    type: string
                required:
                - name
                - time
                - location
                type: object
                description: The newest successful backup of this cluster's data.
              failingSchedules:
                items:
                  type: string
                type: array
                description: The cluster's RaftBackupSchedules that are invalid, or whose backups fail or cannot start.
              archive:
                properties:
                  location:
                    description: Location of the archive.
                    type: string
                  timeline:
                    default: ''
                    description: Timeline that the archiver writes. A restore or a quorum recovery starts a new one.
                    type: string
                  earliestTime:
                    type: string
                    description: Earliest restorable time of this timeline.
                    format: date-time
                  latestTime:
                    type: string
                    description: Latest restorable time. It is updated once a minute, so the archive usually reaches further.
                    format: date-time
                  gaps:
                    default: 0
                    description: Number of periods of this timeline that cannot be restored.
                    type: integer
                required:
                - location
                type: object
                description: The restorable times of spec.archive.
              snapshotNow:
                description: The most recent snapshot request that has completed. The operator copies the value of the oarlock.dev/snapshot-now
                  annotation here once every participating member has taken a snapshot.
                type: string
              rotateToken:
                description: The most recent value of the oarlock.dev/rotate-token annotation that caused a rotation of the
                  cluster token.
                type: string
              security:
                description: The effective tls, auth and networkPolicy, in the same form as in the spec. They include the
                  earlier protections that the spec omits.
                type: object
                x-kubernetes-preserve-unknown-fields: true
              authLeftEnabled:
                type: boolean
                description: True if authentication, which an earlier operator enabled, is still enabled although spec.auth
                  has been removed. To disable authentication, set spec.auth.enabled to false.
              tls:
                properties:
                  mode:
                    default: 'Off'
                    description: 'TLS mode that all Pods currently use: Off, Permissive or Required. During a transition between
                      modes, the value is Changing.'
                    type: string
                  expiresTime:
                    description: Time when the members' certificate expires.
                    format: date-time
                    type: string
                  authority:
                    default: ''
                    description: ID of the CA that signed the members' certificate.
                    type: string
                  nextAuthority:
                    default: ''
                    description: ID of the new CA during a CA rotation. The operator publishes the new CA, and then waits
                      one day before it signs the members' certificate with that CA. This gives applications time to trust
                      the new CA. To skip the wait, set the oarlock.dev/ca-trusted annotation to this ID.
                    type: string
                required:
                - expiresTime
                type: object
                description: State of TLS and of the members' certificate. It is unset if the cluster has no certificate.
              members:
                description: Members of the cluster, including learners.
                items:
                  properties:
                    nodeID:
                      description: Node ID of the member. It consists of the member's name and a suffix. The suffix changes
                        whenever the member gets a new data directory.
                      type: string
                    pod:
                      description: Name of the member's Pod.
                      type: string
                    suffrage:
                      description: 'Voting status of the member: Voter, Learner, or Outgoing for a voter that is being removed.'
                      type: string
                    role:
                      description: 'Raft role of the member: leader, follower, candidate or pre-candidate. It is empty if
                        the member does not respond.'
                      type: string
                    state:
                      description: State that the member reports, such as Participating. The operator can also set this field
                        to Unreachable, Lost or Hibernated.
                      type: string
                    fault:
                      type: string
                      description: 'The member''s lasting fault, if it has one: NodeNotReady, PodMissing, PodTerminating,
                        Unschedulable, ImageNotPulled, NotRunning, ProcessBlocked, BlockedByDisk, Disabled, Impaired, StorageFailing
                        or CutOff.'
                    catchUp:
                      enum:
                      - CaughtUp
                      - Behind
                      - Snapshotting
                      - Unknown
                      type: string
                      default: Unknown
                      description: Replication progress of the member, as reported by the leader.
                    version:
                      default: ''
                      description: Oarlock version that the member runs.
                      type: string
                    classVersion:
                      type: integer
                      description: Version of the custom state machine's class that the member runs.
                      format: int64
                    lastSnapshot:
                      properties:
                        index:
                          default: 0
                          description: Log index of the last entry in the snapshot. It is 0 if the member has no snapshot
                            yet.
                          format: int64
                          type: integer
                        time:
                          description: Time when the operator observed the snapshot or the failed attempt.
                          format: date-time
                          type: string
                        failure:
                          default: ''
                          description: Error message of the last snapshot attempt. It is empty if the attempt succeeded.
                          type: string
                        request:
                          default: ''
                          description: The last snapshot request that the operator passed on to this member. A request is
                            identified by the value of the oarlock.dev/snapshot-now annotation.
                          type: string
                        pendingRequest:
                          type: string
                          description: The request for which this member is still taking a snapshot.
                      required:
                      - time
                      type: object
                      description: The member's most recent snapshot.
                    updated:
                      default: false
                      description: Whether the member's Pod uses the current Pod template.
                      type: boolean
                    restarts:
                      default: 0
                      description: Number of times that the container in the member's current Pod has restarted.
                      format: int32
                      type: integer
                    lastRestart:
                      default: ''
                      description: Cause and time of the container's last termination. It is empty if the container has not
                        restarted.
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
                description: Conditions of the cluster. Available is True when the cluster serves clients. Progressing is
                  True while the operator is changing the cluster. Degraded is True when the cluster tolerates fewer failures
                  than it should, or when another part of its spec is not met. Reconciling is True until the spec is in effect.
                  Stalled is True instead if the spec could not be applied. Secure is True if clients need TLS and a credential.
                  With spec.archive, Archiving is True while new writes reach the archive.
                items:
                  properties:
                    type:
                      description: Type of the condition, such as Available, Reconciling or Stalled.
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
            type: object
            description: The observed state of the cluster.
            default:
              observedGeneration: 0
