{{- define "oarlock-cluster.name" -}}
{{- $name := default .Release.Name .Values.name -}}
{{- if or (gt (len $name) 40) (not (regexMatch "^[a-z]([-a-z0-9]*[a-z0-9])?$" $name)) -}}
{{- fail (printf "%q is not a valid RaftCluster name: it must consist of at most 40 lowercase letters, digits and dashes, start with a letter, and not end with a dash. Use --set name=NAME, or choose a different release name." $name) -}}
{{- end -}}
{{- $name -}}
{{- end -}}

{{- define "oarlock-cluster.ownLabels" -}}
app.kubernetes.io/name: oarlock-cluster
app.kubernetes.io/instance: {{ .Release.Name | quote }}
app.kubernetes.io/version: {{ regexReplaceAll "[-_.]+$" (.Chart.AppVersion | replace "+" "_" | trunc 63) "" | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- /* Flux appends +REVISION to the version, but a label value cannot contain a plus sign. */}}
helm.sh/chart: {{ regexReplaceAll "[-_.]+$" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63) "" | quote }}
{{- end -}}

{{- define "oarlock-cluster.labels" -}}
{{- include "oarlock-cluster.ownLabels" . }}
{{- with omit (.Values.commonLabels | default dict) "app.kubernetes.io/version" "helm.sh/chart" }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- /* Takes a list of additional labels and the root context. The chart's own labels take precedence. */ -}}
{{- define "oarlock-cluster.labelsWith" -}}
{{- $root := index . 1 -}}
{{- merge (include "oarlock-cluster.ownLabels" $root | fromYaml) (index . 0 | default dict) ($root.Values.commonLabels | default dict) | toYaml -}}
{{- end -}}

{{- /* Takes a list of an object's own annotations, which take precedence, and the root context. Returns the indented
       field `annotations` of the object's metadata, or nothing. */ -}}
{{- define "oarlock-cluster.annotations" -}}
{{- with merge (dict) (index . 0 | default dict) ((index . 1).Values.commonAnnotations | default dict) }}
  annotations:
    {{- toYaml . | nindent 4 }}
{{- end }}
{{- end -}}

{{- /* Returns YAML with the repositories that apply if image.repository is empty:

       default   for a new cluster, and with `helm template`, which cannot look anything up
       tools     for the chart's own Pods, if the values do not set the members' image
       members   for the members, if the values set only a tag

       An existing cluster keeps its repositories, because the Nodes may not have the image under any other name. The
       RaftCluster records `tools` in an annotation. Charts up to 0.4.0 recorded nothing, and used oarlock/node. */ -}}
{{- define "oarlock-cluster.repositories" -}}
{{- $default := "localhost/oarlock/node" -}}
{{- $cluster := include "oarlock-cluster.existing" . | fromJson -}}
{{- $image := ($cluster.spec).image | default "" -}}
{{- if and $cluster (not $image) .Values.image.tag (not .Values.image.repository) -}}
{{- /* The members run the operator's default image. */ -}}
{{- $statefulSet := lookup "apps/v1" "StatefulSet" .Release.Namespace $cluster.metadata.name -}}
{{- range ((($statefulSet.spec).template).spec).containers -}}
{{- if eq .name "oarlock" }}{{ $image = .image }}{{ end -}}
{{- end -}}
{{- end -}}
{{- $members := regexReplaceAll "(:[^:/@]+)?(@.*)?$" $image "" -}}
{{- $tools := $default -}}
{{- if and $cluster (ne $members $default) -}}
{{- /* Releases up to 0.4.0 have no annotation. They used oarlock/node only if the values named no repository. */ -}}
{{- $earlier := .Values.image.repository | empty | ternary "oarlock/node" $default -}}
{{- $tools = dig "metadata" "annotations" "oarlock.dev/tool-repository" $earlier $cluster -}}
{{- end -}}
{{- toYaml (dict "default" $default "tools" $tools "members" ($members | default $tools)) -}}
{{- end -}}

{{- /* The members' image. An empty result selects the operator's default image. */ -}}
{{- define "oarlock-cluster.image" -}}
{{- if or .Values.image.repository .Values.image.tag -}}
{{ .Values.image.repository | default (include "oarlock-cluster.repositories" . | fromYaml).members }}:{{ .Values.image.tag | default .Chart.AppVersion }}
{{- end -}}
{{- end -}}

{{- define "oarlock-cluster.testName" -}}
{{ include "oarlock-cluster.name" . }}-helm-test
{{- end -}}

{{- /* Returns tls.mode, or an empty string if it is unset. YAML parses an unquoted Off in a values file as false. */ -}}
{{- define "oarlock-cluster.tlsMode" -}}
{{- $mode := (.Values.tls).mode -}}
{{- kindIs "bool" $mode | ternary "Off" ($mode | default "") -}}
{{- end -}}

{{- /* Returns "yes" if the values name a client CA and do not disable it, and an empty string otherwise. */ -}}
{{- define "oarlock-cluster.hasClientCA" -}}
{{- if and (.Values.tls).clientCA (ne (toString .Values.tls.clientCA.enabled) "false") -}}
yes
{{- end -}}
{{- end -}}

{{- /* Returns the existing RaftCluster as JSON. It is empty for a new cluster, and with `helm template`. */ -}}
{{- define "oarlock-cluster.existing" -}}
{{- if .Capabilities.APIVersions.Has "oarlock.dev/v1alpha1/RaftCluster" -}}
{{- lookup "oarlock.dev/v1alpha1" "RaftCluster" .Release.Namespace (include "oarlock-cluster.name" .) | toJson -}}
{{- else -}}
{}
{{- end -}}
{{- end -}}

{{- /* The image of the chart's own Pods: the test, and the Job that binds the backup volume. */ -}}
{{- define "oarlock-cluster.toolImage" -}}
{{ .Values.test.image | default (include "oarlock-cluster.image" .) | default (printf "%s:%s" (include "oarlock-cluster.repositories" . | fromYaml).tools .Chart.AppVersion) }}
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
