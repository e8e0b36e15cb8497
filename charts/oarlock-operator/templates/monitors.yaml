{{- if include "oarlock-operator.monitored" (list .Values.metrics.serviceMonitor .) }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "oarlock-operator.name" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-operator.labelsWith" (list .Values.metrics.monitorLabels .) | nindent 4 }}
spec:
  selector:
    matchLabels:
      {{- include "oarlock-operator.selector" . | nindent 6 }}
  endpoints:
    - port: metrics
      path: /metrics
      # Its series name the namespace and cluster that they are about, which is not where the operator runs.
      honorLabels: true
{{- end }}
{{- if include "oarlock-operator.monitored" (list .Values.metrics.podMonitor .) }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "oarlock-operator.name" . | trunc 55 | trimSuffix "-" }}-members
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-operator.labelsWith" (list .Values.metrics.monitorLabels .) | nindent 4 }}
spec:
  namespaceSelector:
    {{- with .Values.watchNamespace }}
    matchNames: [{{ . | quote }}]
    {{- else }}
    any: true
    {{- end }}
  selector:
    matchExpressions:
      - key: oarlock.dev/cluster
        operator: Exists
  podMetricsEndpoints:
    - port: ops
      path: /metrics
      # Where a cluster encrypts this port too (spec.tls.opsPort).
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_annotation_prometheus_io_scheme]
          regex: (https)
          targetLabel: __scheme__
      tlsConfig:
        insecureSkipVerify: true
{{- end }}
