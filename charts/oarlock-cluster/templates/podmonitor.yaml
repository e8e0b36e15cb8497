{{- if include "oarlock-cluster.ownMonitor" . }}
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "oarlock-cluster.name" . }}-members
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-cluster.labelsWith" (list .Values.metrics.monitorLabels .) | nindent 4 }}
  {{- include "oarlock-cluster.annotations" (list (dict) $) }}
spec:
  selector:
    matchLabels:
      oarlock.dev/cluster: {{ include "oarlock-cluster.name" . | quote }}
      # The PodMonitor of the operator's chart skips Pods with this label, so no member is scraped twice.
      monitoring.oarlock.dev/own-monitor: "true"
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
{{- if .Values.archive }}
---
apiVersion: monitoring.coreos.com/v1
kind: PodMonitor
metadata:
  name: {{ include "oarlock-cluster.name" . }}-archiver
  namespace: {{ .Release.Namespace | quote }}
  labels:
    {{- include "oarlock-cluster.labelsWith" (list .Values.metrics.monitorLabels .) | nindent 4 }}
  {{- include "oarlock-cluster.annotations" (list (dict) $) }}
spec:
  selector:
    matchLabels:
      oarlock.dev/archiver-of: {{ include "oarlock-cluster.name" . | quote }}
      monitoring.oarlock.dev/own-monitor: "true"
  podMetricsEndpoints:
    - port: metrics
      path: /metrics
{{- end }}
{{- end }}
