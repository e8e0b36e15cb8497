# Who asked for what, and what was answered: service accounts alone, and not those of Kubernetes' own controllers.
# And whoever gives or takes a right: what an account asks for after it lost its rights is no lack of any.
apiVersion: audit.k8s.io/v1
kind: Policy
omitStages: [RequestReceived]
rules:
  - level: Metadata
    verbs: [create, update, patch, delete]
    resources:
      - group: rbac.authorization.k8s.io
        resources: [rolebindings, clusterrolebindings]
  - level: None
    userGroups: [system:serviceaccounts:kube-system]
  - level: Metadata
    userGroups: [system:serviceaccounts]
