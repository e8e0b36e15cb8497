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
