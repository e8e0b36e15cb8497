{{- /* The dashboard uses Grafana's own double braces, so it must not be rendered as a Helm template. */ -}}
{{- $dashboard := .Files.Get "files/dashboards/oarlock.json" }}
{{- if and .Values.dashboard.configMap $dashboard }}
apiVersion: v1
kind: ConfigMap
metadata:
  name: {{ include "oarlock-operator.name" . | trunc 53 | trimSuffix "-" }}-dashboard
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-operator.labelsWith" (list .Values.dashboard.labels .) | nindent 4 }}
  {{- /* Flux's post-build substitution would replace Grafana's variables. */}}
  {{- $annotations := merge (dict "kustomize.toolkit.fluxcd.io/substitute" "disabled") (.Values.dashboard.annotations | default dict) }}
  {{- include "oarlock-operator.annotations" (list $annotations $) }}
data:
  oarlock.json: |-
    {{- $dashboard | trimSuffix "\n" | nindent 4 }}
{{- end }}
