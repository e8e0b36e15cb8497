{{- define "oarlock-cluster.name" -}}
{{- $name := default .Release.Name .Values.name -}}
{{- if or (gt (len $name) 40) (not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" $name)) -}}
{{- fail (printf "%q is not a valid RaftCluster name: it must consist of at most 40 lowercase letters, digits and dashes, start with a letter, and not end with a dash. Use --set name=NAME, or choose a different release name." $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "oarlock-cluster.labels" -}}
app.kubernetes.io/name: oarlock-cluster
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ regexReplaceAll "[-_.]+$" (.Chart.AppVersion | replace "+" "_" | trunc 63) "" | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- /* Flux appends +REVISION to the version, but a label value cannot contain a plus sign. */}}
helm.sh/chart: {{ regexReplaceAll "[-_.]+$" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63) "" | quote }}
{{- end -}}

{{- /* The members' image. An empty result selects the operator's default image. */ -}}
{{- define "oarlock-cluster.image" -}}
{{- if or .Values.image.repository .Values.image.tag -}}
{{ .Values.image.repository | default "oarlock/node" }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end -}}
{{- end -}}

{{- define "oarlock-cluster.testName" -}}
{{ include "oarlock-cluster.name" . }}-helm-test
{{- end -}}

{{- /* The scheme of the client URL. */}}
{{- define "oarlock-cluster.scheme" -}}
{{ ternary "https" "http" (has ((.Values.tls).mode | default "") (list "Permissive" "Required")) }}
{{- end }}

{{- /* The image of the chart's own Pods: the test, and the Job that binds the backup volume. */ -}}
{{- define "oarlock-cluster.toolImage" -}}
{{ .Values.test.image | default (include "oarlock-cluster.image" .) | default (printf "oarlock/node:%s" .Chart.AppVersion) }}
{{- end -}}

{{- define "oarlock-cluster.toolSecurityContext" -}}
runAsNonRoot: true
{{- /* The chart's own Pods run as the members' user. OpenShift assigns one, and rejects any other. */}}
{{- $members := (.Values.pod).securityContext }}
{{- if and (kindIs "map" $members) (ne (toString $members.runAsUser) "0") }}
{{- with pick $members "runAsUser" "runAsGroup" }}
{{- toYaml . | nindent 0 }}
{{- end }}
{{- else if not (.Capabilities.APIVersions.Has "security.openshift.io/v1") }}
runAsUser: 65532
runAsGroup: 65532
{{- end }}
seccompProfile:
  type: RuntimeDefault
{{- end -}}

{{- /* Takes a list of a key of `users` and the root context. The infix keeps a user such as "admin" from getting the
       name of one of the operator's Secrets. */ -}}
{{- define "oarlock-cluster.userName" -}}
{{- $key := index . 0 -}}
{{- $root := index . 1 -}}
{{- (index $root.Values.users $key).name | default (printf "%s-user-%s" (include "oarlock-cluster.name" $root) $key) -}}
{{- end -}}

{{- define "oarlock-cluster.backupClaim" -}}
{{ include "oarlock-cluster.name" . }}-backups
{{- end -}}

{{- /* Returns "yes" if the release has its own PodMonitor, and an empty string otherwise. */ -}}
{{- define "oarlock-cluster.ownMonitor" -}}
{{- $mode := (.Values.metrics).podMonitor | default "Never" -}}
{{- if or (eq $mode "Always") (and (eq $mode "Auto") (.Capabilities.APIVersions.Has "monitoring.coreos.com/v1")) -}}
yes
{{- end -}}
{{- end -}}

{{- /* Removes the null values from a map and its nested maps, in place. */ -}}
{{- define "oarlock-cluster.removeNulls" -}}
{{- range $key, $value := . -}}
{{- if kindIs "invalid" $value -}}
{{- $_ := unset $ $key -}}
{{- else if kindIs "map" $value -}}
{{- include "oarlock-cluster.removeNulls" $value -}}
{{- end -}}
{{- end -}}
{{- end -}}
