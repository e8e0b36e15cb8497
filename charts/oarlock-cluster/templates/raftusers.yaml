{{- $keys := dict }}
{{- range $key, $user := .Values.users }}
{{- if kindIs "map" $user }}
{{- if not (regexMatch "^[a-z0-9]([-a-z0-9]*[a-z0-9])?$" $key) }}
{{- fail (printf "The key %q in users is invalid. Use only lowercase letters, digits and hyphens, and start and end with a letter or digit." $key) }}
{{- end }}
{{- $name := include "oarlock-cluster.userName" (list $key $) }}
{{- $namespace := $user.namespace | default $.Release.Namespace }}
{{- $id := printf "%s/%s" $namespace $name }}
{{- if gt (len $name) 50 }}
{{- fail (printf "The RaftUser name %q has more than 50 characters. Set users.%s.name to a shorter name." $name $key) }}
{{- end }}
{{- if hasKey $keys $id }}
{{- fail (printf "users.%s and users.%s both define the RaftUser %s. Give them different names." (get $keys $id) $key $id) }}
{{- end }}
{{- $_ := set $keys $id $key }}
{{- if and $user.clientCertificate (not (and ($.Values.tls).userCertificates (has (include "oarlock-cluster.tlsMode" $) (list "Permissive" "Required")))) }}
{{- fail (printf "users.%s.clientCertificate requires tls.userCertificates to be true, and tls.mode to be Permissive or Required" $key) }}
{{- end }}
{{- $cluster := dict "name" (include "oarlock-cluster.name" $) }}
{{- if ne $namespace $.Release.Namespace }}
{{- if not (has $namespace (($.Values.auth).userNamespaces | default list)) }}
{{- fail (printf "users.%s is in the namespace %s. Add that namespace to auth.userNamespaces, and set auth.enabled." $key $namespace) }}
{{- end }}
{{- $_ := set $cluster "namespace" $.Release.Namespace }}
{{- end }}
{{- $spec := set (omit $user "name" "namespace") "cluster" $cluster }}
{{- include "oarlock-cluster.removeNulls" $spec }}
---
apiVersion: oarlock.dev/v1alpha1
kind: RaftUser
metadata:
  name: {{ $name | quote }}
  namespace: {{ $namespace | quote }}
  labels:
    {{- include "oarlock-cluster.labels" $ | nindent 4 }}
  {{- include "oarlock-cluster.annotations" (list (dict) $) }}
spec:
  {{- toYaml $spec | nindent 2 }}
{{- end }}
{{- end }}
