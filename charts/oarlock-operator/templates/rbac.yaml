{{- /* What the operator uses, and no more: Secrets by name (never listed or watched). With watchNamespace
       the same rights in that namespace alone; what belongs to no namespace is read by a role apart. */ -}}
{{- $one := .Values.watchNamespace -}}
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ ternary "Role" "ClusterRole" (ne $one "") }}
metadata:
  name: {{ include "oarlock-operator.name" . | quote }}
  {{- with $one }}
  namespace: {{ . | quote }}
  {{- end }}
  labels:
    {{- include "oarlock-operator.labels" . | nindent 4 }}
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
  {{- $owners := .Values.rbac.changeOwners | default "Auto" }}
  {{- if or (eq $owners "Always") (and (eq $owners "Auto") (.Capabilities.APIVersions.Has "security.openshift.io/v1")) }}
  # The operator deletes none of these. OpenShift requires this permission to change an object's owner references.
  - apiGroups: [""]
    resources: [secrets, configmaps]
    verbs: [delete]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [delete]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [delete]
  {{- end }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ ternary "RoleBinding" "ClusterRoleBinding" (ne $one "") }}
metadata:
  name: {{ include "oarlock-operator.name" . | quote }}
  {{- with $one }}
  namespace: {{ . | quote }}
  {{- end }}
  labels:
    {{- include "oarlock-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ ternary "Role" "ClusterRole" (ne $one "") }}
  name: {{ include "oarlock-operator.name" . | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ include "oarlock-operator.serviceAccount" . | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- if .Values.rbac.readNodes }}
---
# Whether the Node of a silent member is gone for good, and its disk with it. Without this, a person must say so.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "oarlock-operator.nodeReader" . | quote }}
  labels:
    {{- include "oarlock-operator.labels" . | nindent 4 }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list]
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "oarlock-operator.nodeReader" . | quote }}
  labels:
    {{- include "oarlock-operator.labels" . | nindent 4 }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ include "oarlock-operator.nodeReader" . | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ include "oarlock-operator.serviceAccount" . | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
