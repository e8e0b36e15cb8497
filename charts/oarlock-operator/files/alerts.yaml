# Generated from charts/alerts.py: a rule file of Prometheus, of which the chart makes a PrometheusRule.
groups:
  - name: oarlock
    rules:
      - alert: OarlockNoLeader
        expr: |-
          # Members that answer, and hear no leader; those with an empty disk wait for none.
          min by (namespace, cluster) (label_replace(label_replace((oarlock_raft_leader_contact_age_seconds and oarlock_raft_term > 0), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) > 5
          # No member answers: the operator knows whether there should be any.
          or max by (namespace, cluster) (oarlock_operator_cluster_available) == 0
          # The same without Kubernetes: targets that were members yesterday, and none of them is up.
          or max by (namespace, cluster) (label_replace(label_replace((up{pod=""} and on (job, instance) present_over_time(oarlock_member_ready[1d])), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has had no leader for 2 minutes: it takes no writes, and answers no linearizable reads."
          runbook_url: docs/runbook.md#oarlocknoleader
      - alert: OarlockLeaderChanges
        expr: |-
          max by (namespace, cluster) (label_replace(label_replace(round(increase(oarlock_raft_leader_changes_total[10m])), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has changed its leader {{ $value | printf \"%.0f\" }} times in 10 minutes. Each change holds up its clients for a second or two."
          runbook_url: docs/runbook.md#oarlockleaderchanges
      - alert: OarlockMemberDown
        expr: |-
          min by (namespace, cluster, peer) (label_replace(label_replace(oarlock_raft_peer_in_contact, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.peer }} of cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has not answered its leader for 10 minutes."
          runbook_url: docs/runbook.md#oarlockmemberdown
      - alert: OarlockQuorumAtRisk
        expr: |-
          max by (namespace, cluster) (label_replace(label_replace(oarlock_raft_voters, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) >= 3
          and on (namespace, cluster) max by (namespace, cluster) (label_replace(label_replace(oarlock_raft_failure_tolerance, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) <= 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Of the {{ $value }} voters of cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} only a bare majority answers: one more failure, and it takes no writes."
          runbook_url: docs/runbook.md#oarlockquorumatrisk
      - alert: OarlockCommitLag
        expr: |-
          max by (namespace, cluster) (label_replace(label_replace(avg_over_time(oarlock_raft_commit_wait_seconds[5m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Writes of cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} wait {{ $value | humanizeDuration }} for a majority to store them."
          runbook_url: docs/runbook.md#oarlockcommitlag
      - alert: OarlockApplyLag
        expr: |-
          oarlock_raft_apply_lag_entries > 1000
          or (oarlock_raft_apply_lag_entries > 0 and changes(oarlock_raft_applied_index[5m]) == 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} has not applied {{ $value }} committed entries: reads there wait, or are old."
          runbook_url: docs/runbook.md#oarlockapplylag
      - alert: OarlockSlowDisk
        expr: |-
          histogram_quantile(0.99, rate(oarlock_wal_fsync_seconds_bucket[5m])) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} takes {{ $value | humanizeDuration }} to store a write (99th percentile)."
          runbook_url: docs/runbook.md#oarlockslowdisk
      - alert: OarlockDiskFillingUp
        expr: |-
          oarlock_storage_free_bytes and predict_linear(oarlock_storage_free_bytes[1h], 4 * 3600) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "The disk of member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} will be full within 4 hours, as it fills now. {{ $value | humanize1024 }}B are free."
          runbook_url: docs/runbook.md#oarlockdiskfillingup
      - alert: OarlockDiskFillingUp
        expr: |-
          oarlock_storage_free_bytes and oarlock_storage_low_on_space == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} has {{ $value | humanize1024 }}B left. Once a majority is as short of space, puts are refused."
          runbook_url: docs/runbook.md#oarlockdiskfillingup
      - alert: OarlockSnapshotFailing
        expr: |-
          increase(oarlock_snapshot_failures_total[5m]) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} has failed to take a snapshot for 15 minutes: its log grows until the disk is full."
          runbook_url: docs/runbook.md#oarlocksnapshotfailing
      - alert: OarlockStatesDiffer
        expr: |-
          max by (namespace, cluster) (label_replace(label_replace(oarlock_raft_diverged_peers, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "In cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }}, {{ $value }} of the members hold other data than their leader."
          runbook_url: docs/runbook.md#oarlockstatesdiffer
      - alert: OarlockDuplicateMember
        expr: |-
          max by (namespace, cluster) (label_replace(label_replace(oarlock_peer_duplicates, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has rejected duplicates of {{ $value }} of its members: a process runs on a copy of a data directory."
          runbook_url: docs/runbook.md#oarlockduplicatemember
      - alert: OarlockCertificateExpires
        expr: |-
          oarlock_certificate_expires_timestamp_seconds < time() + 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} is valid until {{ $value | humanizeTimestamp }}."
          runbook_url: docs/runbook.md#oarlockcertificateexpires
      - alert: OarlockCertificateExpires
        expr: |-
          oarlock_certificate_expires_timestamp_seconds < time() + 3 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} is valid until {{ $value | humanizeTimestamp }}."
          runbook_url: docs/runbook.md#oarlockcertificateexpires
      - alert: OarlockBackupTooOld
        expr: |-
          time() - max by (namespace, cluster, schedule) (oarlock_operator_backup_due_timestamp_seconds) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has no new backup of the schedule {{ $labels.schedule }}: one was due {{ $value | humanizeDuration }} ago."
          runbook_url: docs/runbook.md#oarlockbackuptooold
      - alert: OarlockOperatorBlind
        expr: |-
          time() - max by (namespace, cluster) (last_over_time(oarlock_operator_cluster_seen_timestamp_seconds[1d])) > 120
          # ... of those whose members run: it is no news of a cluster that was deleted.
          and on (namespace, cluster) count by (namespace, cluster) (label_replace(label_replace(oarlock_member_ready, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The operator has not seen cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} for {{ $value | humanizeDuration }}: nobody repairs, scales or updates it."
          runbook_url: docs/runbook.md#oarlockoperatorblind
