{{- define "oarlock-operator.name" -}}
{{- if contains .Chart.Name .Release.Name -}}
{{- .Release.Name | trunc 63 | trimSuffix "-" -}}
{{- else -}}
{{- printf "%s-%s" .Release.Name .Chart.Name | trunc 63 | trimSuffix "-" -}}
{{- end -}}
{{- end -}}

{{- /* The name of a release may contain dots and start with a digit, but the name of a Service may not. */ -}}
{{- define "oarlock-operator.service" -}}
{{- regexReplaceAll "^([0-9])" (include "oarlock-operator.name" . | replace "." "-") "oarlock-${1}" | trunc 55 | trimSuffix "-" -}}-metrics
{{- end -}}

{{- /* Returns the repositories of the installed operator as YAML, with the keys image and nodeImage. The result is empty
       for a new installation, and with `helm template`, which cannot look anything up. */ -}}
{{- define "oarlock-operator.installedRepositories" -}}
{{- $deployment := lookup "apps/v1" "Deployment" .Release.Namespace (include "oarlock-operator.name" .) -}}
{{- $images := dict -}}
{{- range ((($deployment.spec).template).spec).containers -}}
{{- if eq .name "operator" -}}
{{- $_ := set $images "image" .image -}}
{{- range .env -}}
{{- if and (eq .name "OARLOCK_OPERATOR_NODE_IMAGE") .value }}{{ $_ := set $images "nodeImage" .value }}{{ end -}}
{{- end -}}
{{- end -}}
{{- end -}}
{{- range $key, $image := $images }}
{{ $key }}: {{ regexReplaceAll "(:[^:/@]+)?(@.*)?$" $image "" | quote }}
{{- end -}}
{{- end -}}

{{- define "oarlock-operator.defaultRepositories" -}}
image: localhost/oarlock/operator
nodeImage: localhost/oarlock/node
{{- end -}}

{{- /* Takes a list of a key (image or nodeImage) and the root context. An upgrade keeps the installed repository unless
       the values name one, because the Nodes may not have the image under any other name. */ -}}
{{- define "oarlock-operator.repository" -}}
{{- $key := index . 0 -}}
{{- $root := index . 1 -}}
{{- $installed := include "oarlock-operator.installedRepositories" $root | fromYaml -}}
{{- $defaults := include "oarlock-operator.defaultRepositories" $root | fromYaml -}}
{{- coalesce (get $root.Values $key).repository (get $installed $key) (get $defaults $key) -}}
{{- end -}}

{{- define "oarlock-operator.image" -}}
{{ include "oarlock-operator.repository" (list "image" .) }}{{ if .Values.image.digest }}@{{ .Values.image.digest }}{{ else }}:{{ .Values.image.tag | default .Chart.AppVersion }}{{ end }}
{{- end -}}

{{- /* Takes a list of a setting (Auto, Always or Never) and the root context. Returns "yes" if the monitoring object
       should be created, and an empty string otherwise. */ -}}
{{- define "oarlock-operator.monitored" -}}
{{- $wanted := index . 0 -}}
{{- $root := index . 1 -}}
{{- if or (eq $wanted "Always") (and (eq $wanted "Auto") ($root.Capabilities.APIVersions.Has "monitoring.coreos.com/v1")) -}}
yes
{{- end -}}
{{- end -}}

{{- define "oarlock-operator.selector" -}}
app.kubernetes.io/name: oarlock-operator
app.kubernetes.io/instance: {{ .Release.Name | quote }}
{{- end -}}

{{- define "oarlock-operator.ownLabels" -}}
{{ include "oarlock-operator.selector" . }}
app.kubernetes.io/version: {{ regexReplaceAll "[-_.]+$" (.Chart.AppVersion | replace "+" "_" | trunc 63) "" | quote }}
app.kubernetes.io/managed-by: {{ .Release.Service }}
{{- /* Flux appends +REVISION to the version, but a label value cannot contain a plus sign. */}}
helm.sh/chart: {{ regexReplaceAll "[-_.]+$" (printf "%s-%s" .Chart.Name .Chart.Version | replace "+" "_" | trunc 63) "" | quote }}
{{- end -}}

{{- define "oarlock-operator.labels" -}}
{{- include "oarlock-operator.ownLabels" . }}
{{- with omit (.Values.commonLabels | default dict) "app.kubernetes.io/version" "helm.sh/chart" }}
{{ toYaml . }}
{{- end }}
{{- end -}}

{{- /* Takes a list of additional labels and the root context. The chart's own labels take precedence. */ -}}
{{- define "oarlock-operator.labelsWith" -}}
{{- $root := index . 1 -}}
{{- merge (include "oarlock-operator.ownLabels" $root | fromYaml) (index . 0 | default dict) ($root.Values.commonLabels | default dict) | toYaml -}}
{{- end -}}

{{- /* Takes a list of an object's own annotations, which take precedence, and the root context. Returns the indented
       field `annotations` of the object's metadata, or nothing. */ -}}
{{- define "oarlock-operator.annotations" -}}
{{- with merge (dict) (index . 0 | default dict) ((index . 1).Values.commonAnnotations | default dict) }}
  annotations:
    {{- toYaml . | nindent 4 }}
{{- end }}
{{- end -}}

{{- /* The default sets no user ID, because the image defines a user and OpenShift assigns a different one. */ -}}
{{- define "oarlock-operator.podSecurityContext" -}}
{{- .Values.podSecurityContext | default (dict "runAsNonRoot" true "seccompProfile" (dict "type" "RuntimeDefault")) | toYaml -}}
{{- end -}}

{{- /* Returns "yes" if the operator has more than one replica. */ -}}
{{- define "oarlock-operator.replicated" -}}
{{- if gt (int .Values.replicas) 1 }}yes{{ end -}}
{{- end -}}

{{- define "oarlock-operator.spreading" -}}
podAntiAffinity:
  preferredDuringSchedulingIgnoredDuringExecution:
    {{- range list "kubernetes.io/hostname" "topology.kubernetes.io/zone" }}
    - weight: 100
      podAffinityTerm:
        topologyKey: {{ . }}
        labelSelector:
          matchLabels:
            {{- include "oarlock-operator.selector" $ | nindent 12 }}
    {{- end }}
{{- end -}}

{{- /* Returns the managed namespaces, separated by commas. The result is empty if all namespaces are managed. */ -}}
{{- define "oarlock-operator.namespaces" -}}
{{- prepend (.Values.watchNamespaces | default list) .Values.watchNamespace | compact | uniq | join "," -}}
{{- end -}}

{{- /* Returns the managed namespaces that do not exist, separated by commas. A Role in such a namespace would make the
       whole release fail. The result is empty if Helm finds none of the namespaces, as with `helm template`. */ -}}
{{- define "oarlock-operator.missingNamespaces" -}}
{{- $all := include "oarlock-operator.namespaces" . | splitList "," -}}
{{- $missing := list -}}
{{- if gt (len $all) 1 -}}
{{- range $all -}}
{{- if not (lookup "v1" "Namespace" "" .) }}{{ $missing = append $missing . }}{{ end -}}
{{- end -}}
{{- end -}}
{{- /* With --create-namespace, the release's namespace is created after the templates are rendered. */ -}}
{{- if lt (len $missing) (len $all) }}{{ without $missing .Release.Namespace | join "," }}{{ end -}}
{{- end -}}

{{- /* With watchNamespaces, releases in different namespaces can have the same name. A ClusterRole is cluster-scoped, so
       its name must then include the namespace. */ -}}
{{- define "oarlock-operator.nodeReader" -}}
{{- if include "oarlock-operator.namespaces" . }}{{ .Release.Namespace }}-{{ end }}{{ include "oarlock-operator.name" . }}-nodes
{{- end -}}

{{- define "oarlock-operator.serviceAccount" -}}
{{- default (include "oarlock-operator.name" .) .Values.serviceAccount.name -}}
{{- end -}}
