# Configures the Prometheus of compose.yaml. docs/run/monitor.md explains the labels.
global:
  scrape_interval: 5s
  evaluation_interval: 5s
rule_files: [/etc/prometheus/alerts.yaml]
scrape_configs:
  - job_name: oarlock
    static_configs:
      - {targets: ["m1:2381"], labels: {namespace: compose, instance: oarlock-1}}
      - {targets: ["m2:2381"], labels: {namespace: compose, instance: oarlock-2}}
      - {targets: ["m3:2381"], labels: {namespace: compose, instance: oarlock-3}}
    metric_relabel_configs:
      - {source_labels: [instance], target_label: pod}
