{{- if include "oarlock-operator.replicated" . }}
{{- $role := printf "%s-election" (include "oarlock-operator.name" .) }}
apiVersion: policy/v1
kind: PodDisruptionBudget
metadata:
  name: {{ include "oarlock-operator.name" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-operator.labels" . | nindent 4 }}
  {{- include "oarlock-operator.annotations" (list (dict) $) }}
spec:
  maxUnavailable: 1
  unhealthyPodEvictionPolicy: AlwaysAllow
  selector:
    matchLabels:
      {{- include "oarlock-operator.selector" . | nindent 6 }}
---
# The Lease for leader election is in the operator's namespace, which need not be one of the managed namespaces.
apiVersion: rbac.authorization.k8s.io/v1
kind: Role
metadata:
  name: {{ $role | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-operator.labels" . | nindent 4 }}
  {{- include "oarlock-operator.annotations" (list (dict) $) }}
rules:
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [create]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    resourceNames: [{{ printf "leader.%s" .Release.Name | quote }}]
    verbs: [get, update]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: RoleBinding
metadata:
  name: {{ $role | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-operator.labels" . | nindent 4 }}
  {{- include "oarlock-operator.annotations" (list (dict) $) }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: Role
  name: {{ $role | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ include "oarlock-operator.serviceAccount" . | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
