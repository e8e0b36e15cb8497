# Generated from operator/oarlock_operator/api by `python -m oarlock_operator.crd`. Do not edit.
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: raftusers.oarlock.dev
spec:
  group: oarlock.dev
  scope: Namespaced
  names:
    kind: RaftUser
    listKind: RaftUserList
    plural: raftusers
    singular: raftuser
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
    - name: Ready
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      description: Whether the Secret has a valid token
    - name: Reason
      type: string
      jsonPath: .status.conditions[0].reason
      description: Reason of the conditions
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    schema:
      openAPIV3Schema:
        type: object
        description: RaftUser describes a client of a RaftCluster and its permissions. The operator issues a token for the
          client and stores it in a Secret that has the same name as the RaftUser.
        required:
        - spec
        x-kubernetes-validations:
        - rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
          message: metadata.name must consist of lowercase letters, digits and dashes, and must start with a letter
        - rule: size(self.metadata.name) <= 50
          message: metadata.name must have at most 50 characters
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
                    description: Name of the RaftCluster.
                    maxLength: 40
                    minLength: 1
                    type: string
                  namespace:
                    maxLength: 63
                    minLength: 1
                    type: string
                    description: Namespace of the RaftCluster. Defaults to the RaftUser's namespace. A RaftCluster in a different
                      namespace must list the RaftUser's namespace in spec.auth.userNamespaces.
                required:
                - name
                type: object
                description: The RaftCluster for which the operator issues the user's token.
              read:
                default: []
                description: Key prefixes that the user may read, list and watch. An empty prefix matches all keys.
                items:
                  maxLength: 1536
                  type: string
                maxItems: 32
                type: array
              write:
                default: []
                description: Key prefixes that the user may write, delete and lock. An empty prefix matches all keys.
                items:
                  maxLength: 1536
                  type: string
                maxItems: 32
                type: array
              lock:
                default: []
                description: Name prefixes of the locks that the user may acquire and of the elections that the user may lead.
                items:
                  maxLength: 1536
                  type: string
                maxItems: 32
                type: array
              call:
                default: []
                description: Names of the commands and queries of a custom state machine that the user may call. `*` allows
                  all of them.
                items:
                  maxLength: 128
                  minLength: 1
                  type: string
                maxItems: 256
                type: array
              clientCertificate:
                default: false
                description: Whether the user's Secret also contains a client certificate, in the keys tls.crt and tls.key.
                  The certificate has the same permissions as the token, and the operator renews it. The RaftCluster must
                  set spec.tls.userCertificates. Turning this field off revokes the certificate.
                type: boolean
            required:
            - cluster
            type: object
            description: The cluster that the user accesses, and the user's permissions in that cluster.
          status:
            properties:
              observedGeneration:
                description: The metadata.generation that this status is based on. It is 0 until the operator has processed
                  the object.
                format: int64
                minimum: 0
                type: integer
                default: 0
              rotateToken:
                type: string
                description: The last value of the oarlock.dev/rotate-token annotation that the Secret's token reflects.
              conditions:
                description: Conditions of the user. Ready is True when the user's Secret contains a token that has the permissions
                  in the spec.
                items:
                  properties:
                    type:
                      description: 'Type of the condition: Ready, Reconciling or Stalled.'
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
            description: The observed state of the user's token.
            default:
              observedGeneration: 0
