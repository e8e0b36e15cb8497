{{- /* The alert summaries are Prometheus templates, so files/alerts.yaml must not be rendered as a Helm template. */ -}}
{{- if include "oarlock-operator.monitored" (list .Values.metrics.alerts .) }}
apiVersion: monitoring.coreos.com/v1
kind: PrometheusRule
metadata:
  name: {{ include "oarlock-operator.name" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-operator.labelsWith" (list .Values.metrics.monitorLabels .) | nindent 4 }}
  {{- include "oarlock-operator.annotations" (list (dict) $) }}
spec:
  {{- $runbook := printf "runbook_url: '%s#${1}'" (.Values.metrics.runbook | default "docs/runbook.md" | replace "'" "''" | replace "$" "$$") }}
  {{- regexReplaceAll "runbook_url: docs/runbook.md#(.*)" (.Files.Get "files/alerts.yaml") $runbook | trimSuffix "\n" | nindent 2 }}
{{- end }}
