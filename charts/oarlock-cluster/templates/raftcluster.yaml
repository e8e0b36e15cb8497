apiVersion: oarlock.dev/v1alpha1
kind: RaftCluster
metadata:
  name: {{ include "oarlock-cluster.name" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-cluster.labels" . | nindent 4 }}
  {{- $annotations := dict "oarlock.dev/tool-repository" (include "oarlock-cluster.repositories" . | fromYaml).tools }}
  {{- if and .Values.image.tag (not .Values.image.repository) }}
  {{- /* With `helm template`, only the operator can tell which repository the members use. */}}
  {{- $_ := set $annotations "oarlock.dev/keep-repository" "true" }}
  {{- end }}
  {{- include "oarlock-cluster.annotations" (list (merge $annotations (.Values.annotations | default dict)) $) }}
spec:
  {{- $fields := omit .Values "global" "name" "annotations" "test" "users" "backupSchedule" "backupVolume" "metrics" }}
  {{- if include "oarlock-cluster.ownMonitor" . }}
  {{- $pod := deepCopy (.Values.pod | default dict) }}
  {{- $labels := set ($pod.labels | default dict) "monitoring.oarlock.dev/own-monitor" "true" }}
  {{- $_ := set $fields "pod" (set $pod "labels" $labels) }}
  {{- end }}
  {{- if and .Values.archive (not (.Values.archive).job) }}
  {{- /* Server-side apply rejects null for a field that has no default. */}}
  {{- $_ := set $fields "archive" (omit .Values.archive "job") }}
  {{- end }}
  {{- /* These fields are copied unchanged. An unset field is omitted, so that `kubectl scale` can own `replicas`. */}}
  {{- range $key, $value := omit $fields "image" "storage" "etcdMetrics" "tls" "snapshots" "auth" }}
  {{- if not (has (toJson $value) (list "null" "{}" `""`)) }}
  {{- toYaml (dict $key $value) | nindent 2 }}
  {{- end }}
  {{- end }}
  {{- with include "oarlock-cluster.image" . }}
  image: {{ . | quote }}
  {{- end }}
  storage:
    size: {{ .Values.storage.size | quote }}
    {{- with .Values.storage.storageClassName }}
    storageClassName: {{ . | quote }}
    {{- end }}
    {{- with .Values.storage.retention }}
    retention:
      {{- toYaml . | nindent 6 }}
    {{- end }}
  {{- if .Values.etcdMetrics }}
  etcdMetrics: true
  {{- end }}
  {{- if gt (mul 3 (.Values.heartbeatIntervalMilliseconds | default 0)) (int64 (.Values.electionTimeoutMilliseconds | default 1000)) }}
  {{- fail "heartbeatIntervalMilliseconds must be at most a third of electionTimeoutMilliseconds, which defaults to 1000" }}
  {{- end }}
  {{- /* The operator adds tls and auth to a new cluster. Rendering them by default would change existing clusters. */}}
  {{- with include "oarlock-cluster.tlsMode" . }}
  tls:
    mode: {{ . | quote }}
    {{- with $.Values.tls.secretName }}
    secretName: {{ . | quote }}
    {{- end }}
    {{- with $.Values.tls.alternativeNames }}
    alternativeNames:
      {{- toYaml . | nindent 6 }}
    {{- end }}
    {{- if kindIs "bool" $.Values.tls.opsPort }}
    opsPort: {{ $.Values.tls.opsPort }}
    {{- end }}
    {{- if $.Values.tls.userCertificates }}
    userCertificates: true
    {{- end }}
    {{- if include "oarlock-cluster.hasClientCA" $ }}
    clientCA:
      {{- toYaml (omit $.Values.tls.clientCA "enabled") | nindent 6 }}
    {{- else if $.Values.tls.clientCA }}
    clientCA:
      enabled: false
    {{- end }}
  {{- end }}
  {{- $snapshots := dict }}
  {{- range $key, $value := .Values.snapshots }}
  {{- if not (kindIs "invalid" $value) }}
  {{- $_ := set $snapshots $key (int $value) }}
  {{- end }}
  {{- end }}
  {{- with $snapshots }}
  snapshots:
    {{- toYaml . | nindent 4 }}
  {{- end }}
  {{- if not (kindIs "invalid" (.Values.auth).enabled) }}
  auth:
    enabled: {{ (.Values.auth).enabled }}
    {{- with (.Values.auth).userNamespaces }}
    userNamespaces:
      {{- toYaml . | nindent 6 }}
    {{- end }}
  {{- end }}
