{{- if include "oarlock-operator.monitored" (list .Values.metrics.serviceMonitor .) }}
apiVersion: monitoring.coreos.com/v1
kind: ServiceMonitor
metadata:
  name: {{ include "oarlock-operator.name" . | quote }}
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-operator.labelsWith" (list .Values.metrics.monitorLabels .) | nindent 4 }}
  {{- include "oarlock-operator.annotations" (list (dict) $) }}
spec:
  selector:
    matchLabels:
      {{- include "oarlock-operator.selector" . | nindent 6 }}
  endpoints:
    - port: metrics
      path: /metrics
      # Keep the namespace label of each series, which is the RaftCluster's namespace and not the operator's.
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
  {{- include "oarlock-operator.annotations" (list (dict) $) }}
spec:
  namespaceSelector:
    {{- with include "oarlock-operator.namespaces" . }}
    matchNames: {{ splitList "," . | toJson }}
    {{- else }}
    any: true
    {{- end }}
  selector:
    matchExpressions:
      - key: oarlock.dev/cluster
        operator: Exists
      # The chart oarlock-cluster sets this label if it creates a PodMonitor for its cluster.
      - key: monitoring.oarlock.dev/own-monitor
        operator: DoesNotExist
  podMetricsEndpoints:
    - port: ops
      path: /metrics
      # Scrape over HTTPS if the cluster uses TLS on this port (spec.tls.opsPort).
      relabelings:
        - sourceLabels: [__meta_kubernetes_pod_annotation_prometheus_io_scheme]
          regex: (https)
          targetLabel: __scheme__
        # etcd's alerts expect one job for each cluster, with "etcd" in its name (spec.etcdMetrics).
        - sourceLabels:
            - __meta_kubernetes_pod_annotation_oarlock_dev_etcd_metrics
            - __meta_kubernetes_namespace
            - __meta_kubernetes_pod_label_oarlock_dev_cluster
          regex: true;(.+);(.+)
          replacement: etcd/$1/$2
          targetLabel: job
      tlsConfig:
        insecureSkipVerify: true
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "oarlock-operator.name" . | trunc 54 | trimSuffix "-" }}-archiver
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-operator.labelsWith" (list .Values.metrics.monitorLabels .) | nindent 4 }}
  {{- include "oarlock-operator.annotations" (list (dict) $) }}
spec:
  namespaceSelector:
    {{- with include "oarlock-operator.namespaces" . }}
    matchNames: {{ splitList "," . | toJson }}
    {{- else }}
    any: true
    {{- end }}
  selector:
    matchExpressions:
      - key: oarlock.dev/archiver-of
        operator: Exists
      - key: monitoring.oarlock.dev/own-monitor
        operator: DoesNotExist
  podMetricsEndpoints:
    - port: metrics
      path: /metrics
{{- end }}
