{{- /* Grants only the permissions that the operator uses. With watchNamespaces, the permissions are limited to those
       namespaces. Cluster-scoped objects have their own role. */ -}}
{{- $missing := include "oarlock-operator.missingNamespaces" . | splitList "," | compact }}
{{- range $one := include "oarlock-operator.namespaces" . | splitList "," }}
{{- with and (not (has $one $missing)) $ }}
---
apiVersion: rbac.authorization.k8s.io/v1
kind: {{ ternary "Role" "ClusterRole" (ne $one "") }}
metadata:
  name: {{ include "oarlock-operator.name" . | quote }}
  {{- with $one }}
  namespace: {{ . | quote }}
  {{- end }}
  labels:
    {{- include "oarlock-operator.labels" . | nindent 4 }}
  {{- include "oarlock-operator.annotations" (list (dict) $) }}
rules:
  - apiGroups: [oarlock.dev]
    resources: [raftclusters]
    verbs: [get, list, watch]
  # Needed to add a new cluster's security defaults, and to add and remove the finalizer for spec.finalBackup.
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
  # Schedules create and delete RaftBackups. A finalizer keeps a RaftBackup until its stored backup has been deleted.
  - apiGroups: [oarlock.dev]
    resources: [raftbackups]
    verbs: [list, watch, create, patch, delete]
  - apiGroups: [oarlock.dev]
    resources: [raftbackupschedules]
    verbs: [list, watch]
  - apiGroups: [oarlock.dev]
    resources: [raftbackups/status, raftbackupschedules/status]
    verbs: [patch]
  # The backup and restore Jobs, which run the operator's image and have no Kubernetes permissions.
  - apiGroups: [batch]
    resources: [jobs]
    verbs: [list, create, delete]
  - apiGroups: [apps]
    resources: [statefulsets]
    verbs: [get, list, watch, create, patch, delete]
  # The archiver of spec.archive, which also has no Kubernetes permissions.
  - apiGroups: [apps]
    resources: [deployments]
    verbs: [get, create, patch, delete]
  # A rollback reads the last working Pod template from its ControllerRevision.
  - apiGroups: [apps]
    resources: [controllerrevisions]
    verbs: [get]
  # The operator only deletes Pods that are not Ready, and evicts the others. It uses `create` only for dry runs, which
  # check that Kubernetes would accept the new Pods before a running Pod is removed. This adds no privilege, because
  # permission to write StatefulSets already allows creating Pods.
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
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [""]
    resources: [secrets]
    verbs: [get, create, patch, update]
  {{- if ne (toString .Values.rbac.watchSecrets) "false" }}
  # The operator watches the metadata of Secrets, so that it does not have to read them again while they are unchanged.
  - apiGroups: [""]
    resources: [secrets]
    verbs: [list, watch]
  {{- end }}
  # A ConfigMap publishes the cluster's CA certificate for applications.
  - apiGroups: [""]
    resources: [configmaps]
    verbs: [get, list, watch, create, patch]
  - apiGroups: [""]
    resources: [events]
    verbs: [list, watch, create]
  - apiGroups: [policy]
    resources: [poddisruptionbudgets]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [networking.k8s.io]
    resources: [networkpolicies]
    verbs: [get, list, watch, create, patch, delete]
  - apiGroups: [coordination.k8s.io]
    resources: [leases]
    verbs: [get, create, update]
  {{- $owners := .Values.rbac.changeOwners | default "Auto" }}
  {{- if or (eq $owners "Always") (and (eq $owners "Auto") (.Capabilities.APIVersions.Has "security.openshift.io/v1")) }}
  # The operator deletes none of these. OpenShift requires this permission to change an object's owner references.
  - apiGroups: [""]
    resources: [secrets, configmaps]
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
  {{- include "oarlock-operator.annotations" (list (dict) $) }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: {{ ternary "Role" "ClusterRole" (ne $one "") }}
  name: {{ include "oarlock-operator.name" . | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ include "oarlock-operator.serviceAccount" . | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
{{- end }}
{{- if .Values.rbac.readNodes }}
---
# Lets the operator detect that an unresponsive member's Node, and the disk on it, are permanently gone. Without this
# role, a user must report the loss with the oarlock.dev/replace annotation.
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRole
metadata:
  name: {{ include "oarlock-operator.nodeReader" . | quote }}
  labels:
    {{- include "oarlock-operator.labels" . | nindent 4 }}
  {{- include "oarlock-operator.annotations" (list (dict) $) }}
rules:
  - apiGroups: [""]
    resources: [nodes]
    verbs: [list, watch]
  - apiGroups: [""]
    resources: [persistentvolumes]
    verbs: [get, list, watch]
---
apiVersion: rbac.authorization.k8s.io/v1
kind: ClusterRoleBinding
metadata:
  name: {{ include "oarlock-operator.nodeReader" . | quote }}
  labels:
    {{- include "oarlock-operator.labels" . | nindent 4 }}
  {{- include "oarlock-operator.annotations" (list (dict) $) }}
roleRef:
  apiGroup: rbac.authorization.k8s.io
  kind: ClusterRole
  name: {{ include "oarlock-operator.nodeReader" . | quote }}
subjects:
  - kind: ServiceAccount
    name: {{ include "oarlock-operator.serviceAccount" . | quote }}
    namespace: {{ .Release.Namespace | quote }}
{{- end }}
