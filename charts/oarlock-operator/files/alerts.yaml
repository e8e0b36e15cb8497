# Generated from tools/monitoring/alerts.py. Do not edit. The chart wraps these rules in a PrometheusRule.
groups:
  - name: oarlock
    rules:
      - alert: OarlockNoLeader
        expr: |-
          # Members are running but have no contact with a leader. Members with an empty disk (term 0) do not expect a leader.
          min by (namespace, cluster) (label_replace(label_replace((oarlock_raft_leader_contact_age_seconds and oarlock_raft_term > 0), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) >= 0
          # A member that has just restarted also has a low contact age, but it has not seen a leader.
          unless min by (namespace, cluster) (label_replace(label_replace((oarlock_raft_leader_contact_age_seconds and oarlock_raft_leader_changes_total > 0), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) <= 5
          # No member is reachable. The operator exports this series only if the cluster should be running.
          or (max by (namespace, cluster) (oarlock_operator_cluster_available)
            or max by (namespace, cluster) (last_over_time(oarlock_operator_cluster_available[1m]))) == 0
          # The same case outside Kubernetes: all targets that were members within the last day are down.
          or max by (namespace, cluster) (label_replace(label_replace((up{pod=""} and on (job, instance) present_over_time(oarlock_member_ready[1d])), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) == 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has had no leader for 2 minutes and cannot serve writes or linearizable reads."
          runbook_url: docs/runbook.md#oarlocknoleader
          description: "Too few voters are running and can reach each other, so writes and linearizable reads fail. On Kubernetes: Bring back the missing Pods or their Nodes, and keep their volumes. On hosts: Start the missing members with their data directories, and check that they can reach each other's peer ports."
      - alert: OarlockCommitStalled
        expr: |-
          max by (namespace, cluster) (label_replace(label_replace(oarlock_raft_commit_stall_seconds, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) > 0
        for: 2m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has a leader, but has committed no write for {{ $value | humanizeDuration }}."
          runbook_url: docs/runbook.md#oarlockcommitstalled
          description: "The cluster has a leader, but no majority of the voters stores its entries, so writes fail. On Kubernetes: Check the voters' volumes, and the MTU of the network between their Nodes. Keep every volume. On hosts: Check the voters' disks, and the MTU of the network between them. Keep every data directory."
      - alert: OarlockLeaderUnreachable
        expr: |-
          (max by (namespace, cluster, reason) (oarlock_operator_condition{status="True",kind="RaftCluster",type="Degraded",reason="LeaderUnreachable"})
            or max by (namespace, cluster, reason) (last_over_time(oarlock_operator_condition{status="True",kind="RaftCluster",type="Degraded",reason="LeaderUnreachable"}[3m])))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has a leader with a quorum, but the operator has not reached that leader for 5 minutes."
          runbook_url: docs/runbook.md#oarlockleaderunreachable
          description: "The followers have a leader that the operator cannot reach, so the operator neither repairs nor updates members. Restore the access to port 2380 of the leader's Pod. If that Pod was force-deleted and the other voters are a quorum, stop the leader's process on its Node, or power off that Node, so that they elect a new leader."
      - alert: OarlockLeaderChanges
        expr: |-
          ((clamp_min(max by (namespace, cluster) (label_replace(label_replace(max_over_time(oarlock_raft_term[10m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            - max by (namespace, cluster) (label_replace(label_replace(max_over_time(oarlock_raft_term[10m] offset 10m) > 0, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")), 0)
            unless ignoring (raft_cluster_id) max by (namespace, cluster, raft_cluster_id) (label_replace(label_replace(max_over_time(oarlock_raft_leader_term[10m] offset 10m) > 0, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")))
          or sum by (namespace, cluster) (label_replace(label_replace(clamp_min(max by (namespace, cluster, raft_cluster_id) (label_replace(label_replace(max_over_time(oarlock_raft_leader_term[10m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            - (max by (namespace, cluster, raft_cluster_id) (label_replace(label_replace(max_over_time(oarlock_raft_leader_term[10m] offset 10m) > 0, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            or min by (namespace, cluster, raft_cluster_id) (label_replace(label_replace(min_over_time(oarlock_raft_leader_term[10m]) > 0, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))), 0), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
          or clamp_min(max by (namespace, cluster) (label_replace(label_replace(max_over_time(oarlock_raft_term[10m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            - (max by (namespace, cluster) (label_replace(label_replace(max_over_time(oarlock_raft_term[10m] offset 10m) > 0, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            or min by (namespace, cluster) (label_replace(label_replace(min_over_time(oarlock_raft_term[10m]) > 0, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))), 0)) > 3
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has had {{ $value }} elections in 10 minutes. Each election can delay requests by 1 to 2 seconds."
          runbook_url: docs/runbook.md#oarlockleaderchanges
          description: "Unless members were restarted, the usual causes are disk stalls, packet loss and too little CPU. On Kubernetes: Raise or remove the CPU limit, move a slow member, or raise spec.electionTimeoutMilliseconds. On hosts: Move a slow member to another host, or raise --election-timeout-ms."
      - alert: OarlockMemberDown
        expr: |-
          min by (namespace, cluster, peer) (label_replace(label_replace(oarlock_raft_peer_in_contact, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) == 0
          # During an election, no leader reports on the peers.
          or (max by (namespace, cluster, peer) (label_replace(label_replace(last_over_time(oarlock_raft_peer_in_contact[3m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) == 0
            unless on (namespace, cluster) count by (namespace, cluster) (label_replace(label_replace(oarlock_raft_voters, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ $labels.peer }} of cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has not responded to the leader for 10 minutes."
          runbook_url: docs/runbook.md#oarlockmemberdown
          description: "A member is not running, or the network does not reach it. On Kubernetes: Inspect the member's Pod and its Node. If they cannot be repaired, replace the member. On hosts: Start the member, or restart it if its process hangs. If its host is permanently lost, replace the member."
      - alert: OarlockMemberImpaired
        expr: |-
          (max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_member_impaired, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))
            or max by (namespace, job, pod, instance) (label_replace(label_replace(last_over_time(oarlock_member_impaired[3m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} has a slow or hung disk, or receives no entries, so it adds no fault tolerance."
          runbook_url: docs/runbook.md#oarlockmemberimpaired
          description: "A member responds, but does not store new entries in time, so it adds no fault tolerance. On Kubernetes: Repair the member's volume or its Node's network outside Kubernetes, or replace the member. On hosts: Repair the member's disk or its network, or replace the member."
      - alert: OarlockPeerUnreachable
        expr: |-
          max by (namespace, job, pod, instance, peer) (label_replace(label_replace(oarlock_member_peer_unreachable, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+")) > 0
          # A peer that is down has its own alert.
          and on (namespace, peer) label_replace(oarlock_build_info and on (job, instance) oarlock_member_ready == 1,
            "peer", "$1", "node_id", "(.+)")
          # The series also disappears when the peer is reachable again, so its last value counts only for a missing member.
          or (last_over_time((max by (namespace, job, pod, instance, peer) (label_replace(label_replace(oarlock_member_peer_unreachable, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+")) > 0
          # A peer that is down has its own alert.
          and on (namespace, peer) label_replace(oarlock_build_info and on (job, instance) oarlock_member_ready == 1,
            "peer", "$1", "node_id", "(.+)"))[3m:])
            unless ignoring (peer) max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_member_ready, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+")))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} cannot connect to {{ $labels.peer }}, although that member is running."
          runbook_url: docs/runbook.md#oarlockpeerunreachable
          description: "A member cannot connect to a peer, although that peer is running. On Kubernetes: Check the network and the NetworkPolicies for port 2380 between these Pods, and their tokens and certificates. On hosts: Check the network and the firewalls between these members' peer ports, and their tokens and certificates."
      - alert: OarlockCpuThrottled
        expr: |-
          (max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_member_cpu_throttled_ratio, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))
            or max by (namespace, job, pod, instance) (label_replace(label_replace(last_over_time(oarlock_member_cpu_throttled_ratio[3m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "A CPU limit stops member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} for {{ $value | humanizePercentage }} of the time."
          runbook_url: docs/runbook.md#oarlockcputhrottled
          description: "A CPU limit stops a member for most of the time, which delays its requests and heartbeats. On Kubernetes: Raise or remove spec.resources.limits.cpu. On hosts: Raise or remove the CPU limit of the container or systemd unit."
      - alert: OarlockQuorumAtRisk
        expr: |-
          ((max by (namespace, cluster) (label_replace(label_replace(oarlock_raft_voters, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            or max by (namespace, cluster) (label_replace(label_replace(last_over_time(oarlock_raft_voters[3m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))) >= 3
            or (max by (namespace, cluster) (label_replace(label_replace(oarlock_raft_voters, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            or max by (namespace, cluster) (label_replace(label_replace(last_over_time(oarlock_raft_voters[3m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")))
            and on (namespace, cluster) (max by (namespace, cluster, reason) (oarlock_operator_condition{status="True",kind="RaftCluster",type="Degraded",reason="VotersMissing"})
            or max by (namespace, cluster, reason) (last_over_time(oarlock_operator_condition{status="True",kind="RaftCluster",type="Degraded",reason="VotersMissing"}[3m]))))
          and on (namespace, cluster) (max by (namespace, cluster) (label_replace(label_replace(oarlock_raft_failure_tolerance, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            or max by (namespace, cluster) (label_replace(label_replace(last_over_time(oarlock_raft_failure_tolerance[3m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))) <= 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Only a bare majority of the {{ $value }} voters in cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} is responding. If one more voter fails, the cluster cannot accept writes."
          runbook_url: docs/runbook.md#oarlockquorumatrisk
          description: "So many voters are unavailable that one more failure would stop the cluster. On Kubernetes: Do not restart members, drain Nodes or start updates until the voters are back. On hosts: Do not restart or update the other members until the unavailable voters are back."
      - alert: OarlockCommitLag
        expr: |-
          avg_over_time(max by (namespace, cluster) (label_replace(label_replace(oarlock_raft_commit_wait_seconds, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))[5m:]) > 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Writes to cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} are waiting {{ $value | humanizeDuration }} for a quorum to commit them."
          runbook_url: docs/runbook.md#oarlockcommitlag
          description: "A follower acknowledges the leader's entries late, because its disk or its network is slow. On Kubernetes: Check the member's disk, its network and its CPU limit. On hosts: Check the member's disk and its network."
      - alert: OarlockApplyLag
        expr: |-
          (max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_raft_apply_lag_entries, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))
            or max by (namespace, job, pod, instance) (label_replace(label_replace(last_over_time(oarlock_raft_apply_lag_entries[3m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))) > 1000
          or ((max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_raft_apply_lag_entries, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))
            or max by (namespace, job, pod, instance) (label_replace(label_replace(last_over_time(oarlock_raft_apply_lag_entries[3m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))) > 0
            and max by (namespace, job, pod, instance) (label_replace(label_replace(changes(oarlock_raft_applied_index[5m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+")) == 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} has not applied {{ $value }} committed log entries. Reads from this member are delayed or stale."
          runbook_url: docs/runbook.md#oarlockapplylag
          description: "A member has committed entries that it has not applied, so its reads are delayed or stale. Wait if the member has just started. Otherwise, check its disk space and its log for slow commands."
      - alert: OarlockSlowDisk
        expr: |-
          histogram_quantile(0.99, sum by (namespace, job, pod, instance, le) (label_replace(label_replace(rate(oarlock_wal_fsync_seconds_bucket[5m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))) > 0.5
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The disk of member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} takes {{ $value | humanizeDuration }} to sync a log write (99th percentile)."
          runbook_url: docs/runbook.md#oarlockslowdisk
          description: "The disks or the network of the voters are slow. On Kubernetes: Move other workloads off the disks, or change spec.storage.storageClassName to a faster class. On hosts: Move other workloads off the disks, or move the members to faster disks."
      - alert: OarlockDiskFillingUp
        expr: |-
          (max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_storage_free_bytes, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))
            or max by (namespace, job, pod, instance) (label_replace(label_replace(last_over_time(oarlock_storage_free_bytes[3m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+")))
          and predict_linear(max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_storage_free_bytes, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))[1h:], 4 * 3600) < 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "At the current rate, the disk of member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} will be full within 4 hours. It has {{ $value | humanize1024 }}B free."
          runbook_url: docs/runbook.md#oarlockdiskfillingup
          description: "A member is low on disk space. While half or more of the voters are, only reads and deletes of keys succeed, and a custom state machine runs no commands or timers. On Kubernetes: Increase spec.storage.size. In the key-value store, you can also delete keys. On hosts: Enlarge the member's disk. In the key-value store, you can also delete keys."
      - alert: OarlockDiskFillingUp
        expr: |-
          (max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_storage_free_bytes, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))
            or max by (namespace, job, pod, instance) (label_replace(label_replace(last_over_time(oarlock_storage_free_bytes[3m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+")))
          and (max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_storage_low_on_space, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))
            or max by (namespace, job, pod, instance) (label_replace(label_replace(last_over_time(oarlock_storage_low_on_space[3m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))) == 1
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The disk of member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} has only {{ $value | humanize1024 }}B free. The cluster rejects puts when half or more of its voters are low on space."
          runbook_url: docs/runbook.md#oarlockdiskfillingup
          description: "A member is low on disk space. While half or more of the voters are, only reads and deletes of keys succeed, and a custom state machine runs no commands or timers. On Kubernetes: Increase spec.storage.size. In the key-value store, you can also delete keys. On hosts: Enlarge the member's disk. In the key-value store, you can also delete keys."
      - alert: OarlockSharedLimit
        expr: |-
          (max by (namespace, cluster, limit) (label_replace(label_replace((oarlock_shared_limit_used / oarlock_shared_limit_capacity), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            or max by (namespace, cluster, limit) (label_replace(label_replace(last_over_time((oarlock_shared_limit_used / oarlock_shared_limit_capacity)[3m:]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))) >= 0.8
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} uses {{ $value | humanizePercentage }} of its limit {{ $labels.limit }}."
          runbook_url: docs/runbook.md#oarlocksharedlimit
          description: "The cluster is near a limit that all of its clients share. At the limit, it rejects the requests that need more. Find the application that uses the most, and reduce its usage."
      - alert: OarlockSharedLimit
        expr: |-
          (max by (namespace, cluster, limit) (label_replace(label_replace((oarlock_shared_limit_used / oarlock_shared_limit_capacity), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            or max by (namespace, cluster, limit) (label_replace(label_replace(last_over_time((oarlock_shared_limit_used / oarlock_shared_limit_capacity)[3m:]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))) >= 0.99
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} uses {{ $value | humanizePercentage }} of its limit {{ $labels.limit }}. At the limit, it rejects the requests that need more."
          runbook_url: docs/runbook.md#oarlocksharedlimit
          description: "The cluster is near a limit that all of its clients share. At the limit, it rejects the requests that need more. Find the application that uses the most, and reduce its usage."
      - alert: OarlockSnapshotFailing
        expr: |-
          max by (namespace, job, pod, instance) (label_replace(label_replace(increase(oarlock_snapshot_failures_total[5m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+")) > 0
          # A new Pod's failures can precede its first scrape.
          or max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_snapshot_failures_total unless oarlock_snapshot_failures_total offset 5m, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+")) > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "Snapshots on member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} have been failing for 15 minutes. Its log can grow until the disk is full."
          runbook_url: docs/runbook.md#oarlocksnapshotfailing
          description: "A member cannot take or fetch a snapshot, so backups can fail and new members cannot catch up. On Kubernetes: Remove the cause of the error. If the disk lacks space, increase spec.storage.size. On hosts: Remove the cause of the error. The member retries automatically."
      - alert: OarlockStatesDiffer
        expr: |-
          max by (namespace, cluster) (label_replace(label_replace(oarlock_raft_diverged_peers, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "In cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }}, the data of {{ $value }} of the members differs from the leader's data."
          runbook_url: docs/runbook.md#oarlockstatesdiffer
          description: "Members applied the same log with different results, so they can return different results for a read. On Kubernetes: Keep every volume, compare the members' data, and replace the members that are wrong. On hosts: Keep every data directory, compare the members' data, and replace the members that are wrong."
      - alert: OarlockStateDamaged
        expr: |-
          max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_state_repairing, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+")) > 0
          or max by (namespace, job, pod, instance) (label_replace(label_replace(increase(oarlock_state_repairs_total[1h]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+")) > 0
          or max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_state_repairs_total unless oarlock_state_repairs_total offset 1h, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+")) > 0
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} has found damage in its state, and repairs it automatically. Check its disk and memory."
          runbook_url: docs/runbook.md#oarlockstatedamaged
          description: "A member has found damage in its state file, which indicates a failing disk or faulty memory. On Kubernetes: Keep the member's volume. Without an intact member, restore a backup or salvage the data. On hosts: Keep the member's data directory. Without an intact member, restore a backup or salvage the data."
      - alert: OarlockStateDamaged
        expr: |-
          (max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_state_damaged, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))
            or max by (namespace, job, pod, instance) (label_replace(label_replace(last_over_time(oarlock_state_damaged[3m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))) > 0
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The state of member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} is damaged, and no intact copy is available."
          runbook_url: docs/runbook.md#oarlockstatedamaged
          description: "A member has found damage in its state file, which indicates a failing disk or faulty memory. On Kubernetes: Keep the member's volume. Without an intact member, restore a backup or salvage the data. On hosts: Keep the member's data directory. Without an intact member, restore a backup or salvage the data."
      - alert: OarlockRepairChangedResults
        expr: |-
          (max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_state_repair_alarm, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))
            or max by (namespace, job, pod, instance) (label_replace(label_replace(last_over_time(oarlock_state_repair_alarm[3m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "A repair of member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} may have undone acknowledged writes."
          runbook_url: docs/runbook.md#oarlockrepairchangedresults
          description: "A repaired state differs from the state that clients saw, so acknowledged writes may have been undone. On Kubernetes: Check the data of your applications, and then run `oarlock member clear-alarm` in the member's Pod. On hosts: Check the data of your applications, and then run `oarlock member clear-alarm`."
      - alert: OarlockPageCheckOverdue
        expr: |-
          (max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_page_check_overdue_seconds, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))
            or max by (namespace, job, pod, instance) (label_replace(label_replace(last_over_time(oarlock_page_check_overdue_seconds[3m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} has not finished a due check of its state's pages for an hour."
          runbook_url: docs/runbook.md#oarlockpagecheckoverdue
          description: "A member cannot finish the check of its state's pages, so a damaged page could give wrong results unnoticed. On Kubernetes: Read the member's log, and give its Pod more CPU, memory or disk space. On hosts: Read the member's log, and give it more CPU, memory or disk space."
      - alert: OarlockTimersFailed
        expr: |-
          (max by (namespace, cluster) (label_replace(label_replace(oarlock_machine_failed_timers, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            or max by (namespace, cluster) (label_replace(label_replace(last_over_time(oarlock_machine_failed_timers[3m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "In cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }}, {{ $value }} of the timers failed. Their work is not done until you retry them."
          runbook_url: docs/runbook.md#oarlocktimersfailed
          description: "The command of a timer has raised an exception or has exceeded its time limit. On Kubernetes: Correct the cause, and then retry or discard the timers in the console. On hosts: Correct the cause, and then run `oarlock machine timers retry --all`."
      - alert: OarlockPeriodicCommandFails
        expr: |-
          (max by (namespace, cluster) (label_replace(label_replace(oarlock_machine_failing_periodic_commands, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            or max by (namespace, cluster) (label_replace(label_replace(last_over_time(oarlock_machine_failing_periodic_commands[3m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "In cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }}, the latest run of {{ $value }} of the periodic commands failed."
          runbook_url: docs/runbook.md#oarlockperiodiccommandfails
          description: "A periodic command has raised an exception or has exceeded its time limit. It runs again in its next period. Find the event timer_failed in the leader's log, and correct the cause."
      - alert: OarlockDuplicateMember
        expr: |-
          max by (namespace, cluster) (label_replace(label_replace(oarlock_peer_duplicates, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")) > 0
        for: 1m
        labels: {severity: critical}
        annotations:
          summary: "Cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has rejected duplicates of {{ $value }} of its members. A process is running on a copy of a member's data directory."
          runbook_url: docs/runbook.md#oarlockduplicatemember
          description: "A process runs on a copy of a member's data, and the members reject it. On Kubernetes: Find its address in the members' logs. Stop that process, or detach the copied cluster that it belongs to. On hosts: Find its address in the members' logs, and stop that process."
      - alert: OarlockCertificateExpires
        expr: |-
          (max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_certificate_expires_timestamp_seconds, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))
            or max by (namespace, job, pod, instance) (label_replace(label_replace(last_over_time(oarlock_certificate_expires_timestamp_seconds[3m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))) < time() + 14 * 86400
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The certificate of member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} expires at {{ $value | humanizeTimestamp }}."
          runbook_url: docs/runbook.md#oarlockcertificateexpires
          description: "Clients and other members cannot connect to a member whose certificate has expired. On Kubernetes: Renew the certificate in your Secret. If the operator issues it, the condition Progressing names the obstacle. On hosts: Replace the certificate files. The member loads them without a restart."
      - alert: OarlockCertificateExpires
        expr: |-
          (max by (namespace, job, pod, instance) (label_replace(label_replace(oarlock_certificate_expires_timestamp_seconds, "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))
            or max by (namespace, job, pod, instance) (label_replace(label_replace(last_over_time(oarlock_certificate_expires_timestamp_seconds[3m]), "address", "$1", "instance", "(.+)"), "instance", "", "pod", ".+"))) < time() + 3 * 86400
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: "The certificate of member {{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }} expires at {{ $value | humanizeTimestamp }}."
          runbook_url: docs/runbook.md#oarlockcertificateexpires
          description: "Clients and other members cannot connect to a member whose certificate has expired. On Kubernetes: Renew the certificate in your Secret. If the operator issues it, the condition Progressing names the obstacle. On hosts: Replace the certificate files. The member loads them without a restart."
      - alert: OarlockBackupTooOld
        expr: |-
          time() - (max by (namespace, cluster, schedule) (oarlock_operator_backup_due_timestamp_seconds)
            or max by (namespace, cluster, schedule) (last_over_time(oarlock_operator_backup_due_timestamp_seconds[3m]))) > 3600
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "A backup of cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} on the schedule {{ $labels.schedule }} was due {{ $value | humanizeDuration }} ago, and no backup has succeeded since."
          runbook_url: docs/runbook.md#oarlockbackuptooold
          description: "A RaftBackupSchedule is not producing backups. Read the conditions of the schedule and of its newest RaftBackup, and correct the cause."
      - alert: OarlockArchiveLag
        expr: |-
          (max by (namespace, cluster) (label_replace(label_replace(oarlock_archive_lag_seconds, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-archiver-.+"))
            or max by (namespace, cluster) (label_replace(label_replace(last_over_time(oarlock_archive_lag_seconds[3m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-archiver-.+"))) > 120
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The archive of cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} is {{ $value | humanizeDuration }} behind. Newer writes cannot be restored."
          runbook_url: docs/runbook.md#oarlockarchivelag
          description: "The archive is behind its cluster, so the newest writes cannot be restored. Check the archiver's log, and the connection to its storage."
      - alert: OarlockArchiveGap
        expr: |-
          time() - ((max by (namespace, cluster) (label_replace(label_replace(oarlock_archive_last_gap_timestamp_seconds, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-archiver-.+"))
            or max by (namespace, cluster) (label_replace(label_replace(last_over_time(oarlock_archive_last_gap_timestamp_seconds[3m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-archiver-.+"))) > 0) < 3600
        for: 1m
        labels: {severity: warning}
        annotations:
          summary: "The archive of cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has a new gap. The points in that gap cannot be restored."
          runbook_url: docs/runbook.md#oarlockarchivegap
          description: "A part of the archived log was missed, deleted or damaged, and the archiver has continued from a new base. Find out whether the archiver was stopped or slow, or the store has lost objects."
      - alert: OarlockArchiverFailing
        expr: |-
          (max by (namespace, cluster) (oarlock_operator_condition{type="Archiving",status!="True",reason!~"Hibernated|WaitingForCluster|Disabled"})
            or max by (namespace, cluster) (last_over_time(oarlock_operator_condition{type="Archiving",status!="True",reason!~"Hibernated|WaitingForCluster|Disabled"}[3m])))
          # Outside Kubernetes: all targets that were archivers within the last day are down.
          or max by (namespace, cluster) (label_replace(label_replace((up{pod=""} and on (job, instance) present_over_time(oarlock_archive_lag_seconds[1d])), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-archiver-.+")) == 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The archiver of cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has been missing or failing for 10 minutes."
          runbook_url: docs/runbook.md#oarlockarchiverfailing
          description: "The archiver is not running, or cannot store the log, so new writes cannot be restored. On Kubernetes: Follow the message of the condition Archiving. On hosts: Start the archiver, and read its log."
      - alert: OarlockRolloutStalled
        expr: |-
          (max by (namespace, cluster, reason) (oarlock_operator_condition{status="True",kind="RaftCluster",type="Stalled",reason!="MigrationFailed"})
            or max by (namespace, cluster, reason) (last_over_time(oarlock_operator_condition{status="True",kind="RaftCluster",type="Stalled",reason!="MigrationFailed"}[3m])))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The operator cannot apply the spec of cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} ({{ $labels.reason }})."
          runbook_url: docs/runbook.md#oarlockrolloutstalled
          description: "A change to a RaftCluster is invalid, was rejected, is stuck or was rolled back. Follow the message of the condition Stalled."
      - alert: OarlockMigrationFailed
        expr: |-
          (max by (namespace, cluster, reason) (oarlock_operator_condition{status="True",kind="RaftCluster",type="Stalled",reason="MigrationFailed"})
            or max by (namespace, cluster, reason) (last_over_time(oarlock_operator_condition{status="True",kind="RaftCluster",type="Stalled",reason="MigrationFailed"}[3m])))
          # The leader reports the same failure without an operator. The labels are equal, so only one alert fires.
          or label_replace((max by (namespace, cluster) (label_replace(label_replace(oarlock_machine_activation_failing, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            or max by (namespace, cluster) (label_replace(label_replace(last_over_time(oarlock_machine_activation_failing[3m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))) > 0,
            "reason", "MigrationFailed", "", "")
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} cannot activate the new version of its state machine, so new commands are rejected."
          runbook_url: docs/runbook.md#oarlockmigrationfailed
          description: "The new version of the custom state machine cannot be activated. The data is unchanged. On Kubernetes: Set spec.image to a corrected image or to the previous image. On hosts: Deploy a corrected class or the previous class."
      - alert: OarlockTablesRestricted
        expr: |-
          (max by (namespace, cluster) (label_replace(label_replace(oarlock_machine_restricted_tables, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            or max by (namespace, cluster) (label_replace(label_replace(last_over_time(oarlock_machine_restricted_tables[3m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))) > 0
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The leader of cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} may reject writes to some tables until its class version is active."
          runbook_url: docs/runbook.md#oarlocktablesrestricted
          description: "The leader runs a class version that is not active, and that changes or removes an index. Activate the version, or roll it back."
      - alert: OarlockActivationHeld
        expr: |-
          (max by (namespace, cluster) (label_replace(label_replace(oarlock_machine_held_class_version, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            or max by (namespace, cluster) (label_replace(label_replace(last_over_time(oarlock_machine_held_class_version[3m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))) > 0
        for: 1440m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has held back version {{ $value }} of its state machine for a day."
          runbook_url: docs/runbook.md#oarlockactivationheld
          description: "A member holds back a new version of the custom state machine. On Kubernetes: To activate the version, remove spec.holdClassVersion. On hosts: To activate the version, restart the members without --hold-class-version."
      - alert: OarlockClusterDegraded
        expr: |-
          (max by (namespace, cluster, reason) (oarlock_operator_condition{status="True",kind="RaftCluster",type="Degraded",reason!~"NoLeader|QuorumUncertain|CommitStalled|LeaderUnreachable|MembersUnhealthy|MemberImpaired|NameLookupFailed|PeerUnreachable|StatesDiffer|StateDamaged|RepairChangedResults|DuplicateMember|DiskFull|CertificateExpires|CpuThrottled|SnapshotFailed|MigrationFailed|TablesRestricted|TimersFailed|PeriodicCommandFails|SlowDisk|RolledBack|StorageClassDiffers"})
            or max by (namespace, cluster, reason) (last_over_time(oarlock_operator_condition{status="True",kind="RaftCluster",type="Degraded",reason!~"NoLeader|QuorumUncertain|CommitStalled|LeaderUnreachable|MembersUnhealthy|MemberImpaired|NameLookupFailed|PeerUnreachable|StatesDiffer|StateDamaged|RepairChangedResults|DuplicateMember|DiskFull|CertificateExpires|CpuThrottled|SnapshotFailed|MigrationFailed|TablesRestricted|TimersFailed|PeriodicCommandFails|SlowDisk|RolledBack|StorageClassDiffers"}[3m])))
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: "Cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} has been degraded for 30 minutes ({{ $labels.reason }})."
          runbook_url: docs/runbook.md#oarlockclusterdegraded
          description: "A RaftCluster has less fault tolerance than requested, or a part of its spec is not fulfilled. Follow the message of the condition Degraded."
      - alert: OarlockResourceStalled
        expr: |-
          (max by (namespace, cluster, reason, kind, name) (oarlock_operator_condition{status="True",kind=~"RaftUser|RaftBackupSchedule",type="Stalled",reason!~"Backup.*"})
            or max by (namespace, cluster, reason, kind, name) (last_over_time(oarlock_operator_condition{status="True",kind=~"RaftUser|RaftBackupSchedule",type="Stalled",reason!~"Backup.*"}[3m])))
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: "The operator cannot apply {{ $labels.kind }} {{ $labels.namespace }}/{{ $labels.name }} ({{ $labels.reason }})."
          runbook_url: docs/runbook.md#oarlockresourcestalled
          description: "A RaftUser cannot get its credentials, or a RaftBackupSchedule is invalid. Follow the message of the object's condition Stalled."
      - alert: OarlockOperatorDown
        expr: |-
          # Every installation that was scraped within the last day counts, even if its targets have disappeared.
          max by (namespace, job) (present_over_time(oarlock_operator_leader[1d]))
          unless on (namespace, job) (oarlock_operator_leader == 1 unless oarlock_operator_ready == 0)
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: "The operator{{ with $labels.namespace }} in namespace {{ . }}{{ end }} has had no working replica for 10 minutes, so the status of its clusters is out of date."
          runbook_url: docs/runbook.md#oarlockoperatordown
          description: "No replica of the operator is working, so no cluster is repaired, and every status is out of date. Check that the operator is running, and that the API server accepts its requests."
      - alert: OarlockOperatorBlind
        expr: |-
          time() - max by (namespace, cluster) (last_over_time(oarlock_operator_cluster_seen_timestamp_seconds[1d])) > 120
          # A deleted cluster has no members, and no operator tries to reconcile it.
          and on (namespace, cluster) ((max by (namespace, cluster) (label_replace(label_replace(oarlock_member_ready, "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+"))
            or max by (namespace, cluster) (label_replace(label_replace(last_over_time(oarlock_member_ready[3m]), "cluster", "$1", "job", "(.+)"), "cluster", "$1", "pod", "(.+)-[0-9]+")))
            or ((max by (namespace, cluster) (oarlock_operator_reconcile_failures_total)
            or max by (namespace, cluster) (last_over_time(oarlock_operator_reconcile_failures_total[3m])))
            # A hibernated cluster needs no repairs.
            unless (max by (namespace, cluster) (oarlock_operator_cluster_desired_members)
            or max by (namespace, cluster) (last_over_time(oarlock_operator_cluster_desired_members[1d]))) == 0))
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: "The operator has not observed cluster {{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }} for {{ $value | humanizeDuration }}, so the cluster is not being repaired, scaled or updated."
          runbook_url: docs/runbook.md#oarlockoperatorblind
          description: "No operator is observing the cluster, so the cluster is not repaired, and its status is out of date. Check that the operator is running, and that it can reach the API server."
