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
      description: The RaftCluster
    - name: Ready
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].status
      description: Whether its Secret holds a token
    - name: Reason
      type: string
      jsonPath: .status.conditions[?(@.type=="Ready")].reason
      description: Why it is ready, or not
    - name: Age
      type: date
      jsonPath: .metadata.creationTimestamp
    schema:
      openAPIV3Schema:
        type: object
        description: 'A user of a RaftCluster: gets a Secret with a token for its own keys.'
        required:
        - spec
        x-kubernetes-validations:
        - rule: self.metadata.name.matches('^[a-z]([-a-z0-9]*[a-z0-9])?$')
          message: metadata.name must start with a letter and hold only lower-case letters, digits and dashes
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
                    description: Its namespace; that of the RaftUser when absent.
                required:
                - name
                type: object
                description: The RaftCluster that the user gets a token for.
              read:
                default: []
                description: Keys that begin so may be read, listed and watched; `''` is all keys.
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
              lock:
                default: []
                description: Locks and elections whose names begin so may be taken.
                items:
                  maxLength: 1536
                  type: string
                maxItems: 32
                type: array
              call:
                default: []
                description: Commands and queries of a state machine of your own; `*` is all.
                items:
                  maxLength: 128
                  minLength: 1
                  type: string
                maxItems: 256
                type: array
            required:
            - cluster
            type: object
            description: The cluster, and what may be done there.
          status:
            properties:
              observedGeneration:
                description: Generation of the spec that this status describes.
                format: int64
                minimum: 0
                type: integer
              conditions:
                description: 'Ready: its Secret holds a token with these rights.'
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
            type: object
            description: Whether it has its token.
