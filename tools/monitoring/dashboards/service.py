"""Defines the dashboard rows about disks, snapshots, HTTP, peer connections, processes and the operator."""

from tools.monitoring.dashboards.kit import Panel, Query, graph
from tools.monitoring.dashboards.promql import by_pod, gauge, m, o, quantile, rate, rise


def disk() -> list[Panel]:
    return [
        graph(
            "Log write latency, p99",
            "Time for one write to the Raft log, including fdatasync. Every commit waits for such a write on a "
            "majority of the voters. Normal: below 10 ms on local SSDs, and below 30 ms on network disks. Above 100 "
            "ms, the volume is too slow or is shared with other workloads. Above 500 ms, expect leader elections.",
            "s",
            Query(quantile(0.99, m("oarlock_wal_fsync_seconds_bucket")), "{{pod}}"),
        ),
        graph(
            "Log write latency, p50",
            "Median time for one write to the Raft log, including fdatasync. Normal: 0.2 to 5 ms. A high median "
            "indicates a slow disk. A low median with a high p99 indicates a disk that is shared with other workloads.",
            "s",
            Query(quantile(0.5, m("oarlock_wal_fsync_seconds_bucket")), "{{pod}}"),
        ),
        graph(
            "Checkpoint duration, p99",
            "Time for one checkpoint, which syncs the state file. Normal: below one second. If checkpoints take "
            "longer, the volume's throughput or IOPS limit is probably slowing down writes.",
            "s",
            Query(quantile(0.99, m("oarlock_checkpoint_seconds_bucket")), "{{pod}}"),
        ),
        graph(
            "Log write throughput",
            "Bytes per second that each member writes to its Raft log. Normal: about equal on all members, and "
            "slightly more than the clients write.",
            "binBps",
            Query(rate(m("oarlock_wal_written_bytes_total")), "{{pod}}"),
        ),
        graph(
            "Log reads",
            "Entries per second that each member reads from its Raft log on disk, and failed reads. Normal: zero, "
            "except while a member catches up. A failed read indicates a damaged disk.",
            "ops",
            Query(rate(m("oarlock_wal_read_entries_total")), "{{pod}}"),
            Query(rate(m("oarlock_wal_read_failures_total")), "{{pod}} failed"),
        ),
        graph(
            "Store size",
            "Space that the data and its history use in each member's state file, and the free space within that "
            "file. Normal: about equal on all members, and falling after each compaction. If the size keeps growing, "
            "run 'oarlock usage' to find the prefix.",
            "bytes",
            Query(gauge("oarlock_store_used_bytes"), "{{pod}}"),
            Query(gauge("oarlock_store_reusable_bytes"), "{{pod}} reusable"),
        ),
        graph(
            "Keys",
            "Number of keys in each member's key-value store. Normal: equal on all members. If the number keeps "
            "growing, run 'oarlock usage' to find the prefix.",
            "none",
            Query(gauge("oarlock_store_keys"), "{{pod}}"),
        ),
        graph(
            "Log size",
            "Size of each member's Raft log on disk. Normal: up to 256 MiB, plus the log that retained snapshots "
            "need. If the log grows for hours, checkpoints or snapshots are failing (see 'Snapshots'), or a snapshot "
            "transfer or a slow peer still needs the segments.",
            "bytes",
            Query(gauge("oarlock_wal_bytes"), "{{pod}}"),
        ),
        graph(
            "Free disk space",
            "Free space on each member's volume. Normal: enough for the log, the store and two snapshots to grow. If "
            "the free space approaches 0, increase spec.storage.size. The operator then expands the volumes "
            "immediately if their StorageClass allows it. The series 'quarantined' shows the size of the old data "
            "that was kept on the volume when a member was reset. You must delete any quarantined data that the "
            "member does not delete automatically.",
            "bytes",
            Query(gauge("oarlock_storage_free_bytes"), "{{pod}}"),
            Query(gauge("oarlock_storage_quarantine_bytes"), "{{pod}} quarantined"),
        ),
        graph(
            "Disk faults",
            "Disk problems of each member. Normal: all series are 0. If half or more of the voters are 'low on "
            "space', puts are rejected until space is freed. The series 'failed' means that a write failed and the "
            "member is stopping; replace its volume. The series 'truncated' shows the size of an incomplete log write "
            "that the member discarded at its last start, for example after a power failure. If that write contained "
            "committed entries, the other members still have them.",
            "none",
            Query(gauge("oarlock_storage_low_on_space"), "{{pod}} low on space"),
            Query(by_pod(f"1 - {m('oarlock_storage_healthy')}"), "{{pod}} failed"),
            Query(gauge("oarlock_wal_cut_bytes"), "{{pod}} truncated"),
        ),
    ]


def snapshots() -> list[Panel]:
    return [
        graph(
            "Snapshots",
            "Snapshots that each member took, installed from the leader, failed to take or fetch, or found damaged. "
            "Normal: some are taken and none fail. A member installs a snapshot only if it is new or was down for a "
            "long time. Most failures are caused by a full disk; the member's log and the RaftCluster's "
            "status.members show the error. A damaged snapshot means that the disk corrupted data. The member then "
            "takes a new snapshot, and keeps the damaged one in a file named damaged-* for inspection. You should "
            "still replace that member.",
            "none",
            Query(rise(m("oarlock_snapshot_count_total")), "{{pod}} taken"),
            Query(rise(m("oarlock_snapshot_installed_total")), "{{pod}} installed"),
            Query(rise(m("oarlock_snapshot_failures_total")), "{{pod}} failed"),
            Query(gauge("oarlock_snapshots_damaged"), "{{pod}} damaged"),
        ),
        graph(
            "Entries since the last snapshot",
            "Log entries since the last snapshot, for the members that retain snapshots. "
            "Normal: a sawtooth pattern. If the value grows for hours, snapshots are failing.",
            "short",
            Query(
                by_pod(
                    f"{m('oarlock_raft_applied_index')} - {m('oarlock_snapshot_last_index')}"
                    f" unless {m('oarlock_snapshots_retained')} == 0"
                ),
                "{{pod}}",
            ),
        ),
        graph(
            "State integrity",
            "Passes of the background scrub, and damage to each member's state. Normal: one pass a day, and nothing "
            "else. A repair means that the disk or the memory corrupted data. If a member stays damaged, it has no "
            "intact copy to repair its state from.",
            "none",
            Query(rise(m("oarlock_scrub_passes_total")), "{{pod}} scrubbed"),
            Query(gauge("oarlock_state_repairing"), "{{pod}} repairing"),
            Query(rise(m("oarlock_state_repairs_total")), "{{pod}} repaired"),
            Query(gauge("oarlock_state_damaged"), "{{pod}} damaged"),
            Query(gauge("oarlock_state_repair_alarm"), "{{pod}} changed results"),
            Query(f"{gauge('oarlock_page_check_overdue_seconds')} > bool 3600", "{{pod}} page check overdue"),
        ),
        graph(
            "Snapshot size",
            "Size of each member's latest snapshot. Normal: it grows and shrinks with the data. The volume needs "
            "space for one more snapshot, in addition to the retained snapshots, the log and the store.",
            "bytes",
            Query(gauge("oarlock_snapshot_bytes"), "{{pod}}"),
        ),
        graph(
            "Snapshot duration, p99",
            "Time to copy, checksum and publish a snapshot, with one point for each snapshot. Normal: a few seconds "
            "per GiB. Writes continue during a snapshot. If 'Log write latency' rises at the same time, the disk is "
            "too slow to handle both.",
            "s",
            Query(quantile(0.99, m("oarlock_snapshot_seconds_bucket")), "{{pod}}"),
        ),
        graph(
            "Snapshot write throughput",
            "Bytes per second that each member writes to its disk for snapshots. Normal: one burst for each snapshot.",
            "binBps",
            Query(rate(m("oarlock_snapshot_written_bytes_total")), "{{pod}}"),
        ),
        graph(
            "Snapshot transfers",
            "Bytes per second of snapshot transfers between members. Normal: 0, or a burst after a member was added. "
            "Repeated transfers to the same member mean that it falls behind faster than it can catch up.",
            "binBps",
            Query(rate(m("oarlock_peer_snapshot_bytes_total"), "pod, direction"), "{{pod}} {{direction}}"),
        ),
    ]


def http() -> list[Panel]:
    return [
        graph(
            "Requests by route",
            "HTTP requests per second on all selected members, by route, including probes and scrapes. Normal: the "
            "rate at which your clients send requests.",
            "reqps",
            Query(rate(m("oarlock_http_requests_total"), "route"), "{{route}}"),
            span=12,
        ),
        graph(
            "Requests by status",
            "HTTP requests per second, by status code. Normal: 200 and 201, and also 404 and 412, depending on what "
            "clients request. Status 401 means an invalid token, 429 means overload, 503 means no leader or no quorum, "
            "504 means a write with an unknown outcome, and 507 means a full disk.",
            "reqps",
            Query(rate(m("oarlock_http_requests_total"), "code"), "{{code}}"),
            span=12,
        ),
        graph(
            "Request duration, p99",
            "Time until the response is complete, by route. Normal: writes take slightly longer than 'Commit latency', "
            "and reads take a few milliseconds. A watch or a long poll lasts as long as its client requested.",
            "s",
            Query(quantile(0.99, m("oarlock_http_request_seconds_bucket"), "route"), "{{route}}"),
            span=12,
        ),
        graph(
            "Rejected connections",
            "Connections that were closed because of a limit or a malformed request, by port and reason. Normal: 0. "
            "Otherwise, the reason shows whether a client is broken, is too slow, or opens connections without reusing "
            "them.",
            "none",
            Query(rise(m("oarlock_http_connections_rejected_total"), "port, reason"), "{{port}} {{reason}}"),
            span=12,
        ),
        graph(
            "Buffered bytes",
            "Memory used by writes that are waiting for their result, by log entries that are waiting to be written "
            "to disk, and by large request bodies that are still being received. Normal: below a few MiB. If any of "
            "these three values reaches 64 MiB, the member responds with status 429. This happens when clients write "
            "faster than the cluster can commit, or upload their requests too slowly.",
            "bytes",
            Query(gauge("oarlock_commands_in_flight_bytes"), "{{pod}} writes in flight"),
            Query(gauge("oarlock_wal_waiting_bytes"), "{{pod}} waiting for disk"),
            Query(gauge("oarlock_http_reading_bytes"), "{{pod}} request bodies"),
        ),
        graph(
            "Pending reads, idempotency keys and downloads",
            "Linearizable reads that are waiting for a response, idempotency keys (each is kept for five minutes), "
            "and clients that are downloading a snapshot. Normal: almost no waiting reads, and a number of "
            "idempotency keys that rises and falls with the write rate. Above 65,536 reads, 4,194,304 keys or 4 "
            "downloads, the member responds with status 429.",
            "none",
            Query(gauge("oarlock_reads_waiting"), "{{pod}} reads"),
            Query(gauge("oarlock_snapshot_readers"), "{{pod}} downloads"),
            Query(gauge("oarlock_idempotency_records"), "{{pod}} idempotency keys"),
        ),
        graph(
            "Watches and leases",
            "Open watches, including requests that are waiting for a change or a lock, and active leases. Normal: the "
            "numbers depend on your clients, and watches move to other members when a member restarts. The series "
            "'closed' counts watches that were closed because the client read nothing for ten seconds; such a client "
            "can resume where it stopped. The leases include those of keys with a TTL.",
            "short",
            Query(gauge("oarlock_watchers"), "{{pod}} watches"),
            Query(gauge("oarlock_lock_waiters"), "{{pod}} lock waiters"),
            Query(rise(m("oarlock_watchers_cut_off_total")), "{{pod}} closed"),
            Query(f"max({m('oarlock_leases')})", "leases"),
        ),
        graph(
            "Shared limits",
            "Usage of each limit that all clients share, such as those on leases, keys with a TTL and idempotency "
            "records. Only the leader reports most of them. Normal: below 80%. At 100%, the cluster rejects the "
            "requests that need more.",
            "percentunit",
            Query(
                f"max by (limit) ({m('oarlock_shared_limit_used')} / {m('oarlock_shared_limit_capacity')})", "{{limit}}"
            ),
            span=24,
        ),
    ]


def peers() -> list[Panel]:
    return [
        graph(
            "Peer traffic",
            "Bytes per second between members, by member and direction. Normal: the leader sends each follower about "
            "as much as the clients write.",
            "binBps",
            Query(rate(m("oarlock_peer_bytes_total"), "pod, direction"), "{{pod}} {{direction}}"),
        ),
        graph(
            "Peer frames",
            "Frames (messages of the peer protocol) per second between members, by member and direction. Normal: a "
            "few dozen for each peer when the cluster is idle, because heartbeats are sent every 100 ms, and more "
            "under load. A member with no frames is partitioned from the others.",
            "mps",
            Query(rate(m("oarlock_peer_frames_total"), "pod, direction"), "{{pod}} {{direction}}"),
        ),
        graph(
            "Peer stream failures",
            "Peer streams that had to be reopened, connection attempts that failed, and streams that were closed "
            "because the peer stopped sending ('silent') or reading ('stalled'). Normal: 0, except during restarts. "
            "Otherwise, the network between the members is losing packets, or a member is starved of CPU.",
            "none",
            Query(rise(m("oarlock_peer_reconnects_total")), "{{pod}} reconnected"),
            Query(rise(m("oarlock_peer_dial_failures_total")), "{{pod}} failed to connect"),
            Query(rise(m("oarlock_peer_streams_silent_total")), "{{pod}} silent"),
            Query(rise(m("oarlock_peer_streams_stalled_total")), "{{pod}} stalled"),
        ),
        graph(
            "Dropped peer messages",
            "Messages to peers that were dropped, by reason. Normal: 0, except for the reason 'no_stream' while a "
            "peer restarts. The reason 'window' means that the send queue was full, because the peer's network or CPU "
            "is too slow to keep up. The reason 'oversized' should never occur; please report it as a bug.",
            "none",
            Query(rise(m("oarlock_peer_messages_dropped_total"), "pod, reason"), "{{pod}} {{reason}}"),
        ),
        graph(
            "Rejected peer connections",
            "Connections and frames that each member rejected, and connections from that member that a peer rejected. "
            "Normal: 0, except for about a minute while a member is replaced. The reason 'unauthorized' means that "
            "the token is wrong. The reasons 'wrong_target' and 'removed' mean that a node ID is outdated; the "
            "operator replaces that member. The reason 'wrong_cluster' means that the addresses of two clusters are "
            "mixed up.",
            "none",
            Query(rise(m("oarlock_peer_rejected_total"), "pod, reason"), "{{pod}} rejected a peer: {{reason}}"),
            Query(rise(m("oarlock_peer_refused_total"), "pod, code"), "{{pod}} was rejected: {{code}}"),
        ),
        graph(
            "Protocol violations",
            "Received messages that a correct member never sends, by kind. Normal: always 0. Otherwise, another "
            "program is connecting to port 2380, or Oarlock has a bug. Keep the logs of all members and report the "
            "problem.",
            "none",
            Query(rise(m("oarlock_raft_remote_errors_total"), "pod, kind"), "{{pod}} {{kind}}"),
        ),
        graph(
            "Diverged members",
            "Members whose state differs from the leader's state after applying the same log. The states are compared "
            "once per second. Normal: 0. If a majority agrees on one state, a member with a different state becomes "
            "Corrupt, stops voting and is replaced. Without such a majority, no member is marked as Corrupt. In that "
            "case, keep the volumes, compare `state_hash` in the members' status, and report the problem.",
            "none",
            Query(gauge("oarlock_raft_diverged_peers"), "{{pod}}"),
        ),
    ]


def processes() -> list[Panel]:
    return [
        graph(
            "CPU usage",
            "CPU cores that each member uses. Normal: below 1, because a single event loop does most of the work. A "
            "member that stays close to 1 is saturated, and its heartbeats are delayed. If a member is slow although "
            "it uses less than one core, check whether a CPU limit throttles it.",
            "none",
            Query(rate(m("process_cpu_seconds_total")), "{{pod}}"),
        ),
        graph(
            "Resident memory",
            "Resident memory of each member. It includes the memory-mapped store, which the kernel can reclaim under "
            "memory pressure. Normal: it rises to about the size of the data and stays there. If members restart when "
            "their memory gets close to spec.resources.limits.memory, increase that limit.",
            "bytes",
            Query(gauge("process_resident_memory_bytes"), "{{pod}}"),
        ),
        graph(
            "Open files",
            "Open file descriptors of each member, and their limit. Normal: a few dozen, plus one for each client "
            "connection. A value close to the limit means that clients open connections without closing them.",
            "none",
            Query(gauge("process_open_fds"), "{{pod}}"),
            Query(gauge("process_max_fds"), "{{pod}} limit"),
        ),
        graph(
            "Uptime",
            "Time since each member's process started. Normal: it rises steadily. Each drop is a restart; find the "
            "cause with `kubectl describe pod` and `kubectl logs --previous`.",
            "s",
            Query(f"time() - {gauge('process_start_time_seconds')}", "{{pod}}"),
            span=16,
        ),
        graph(
            "Dropped log lines",
            "Lines of log output that each member dropped. Normal: 0. Otherwise, the log collector on the member's "
            "Node is stuck or not running. The member keeps working in that case.",
            "none",
            Query(rise(m("oarlock_log_lines_dropped_total")), "{{pod}}"),
        ),
    ]


def operator() -> list[Panel]:
    return [
        graph(
            "Reconciles",
            "Reconciles of this cluster per second, by result. Normal: one 'ok' every few seconds. For 'error', see "
            "'Failed reconciles'. The result 'standby' means that another operator process holds the cluster's Lease. "
            "If there are no reconciles, the operator is down; the cluster keeps serving clients, but is not repaired.",
            "ops",
            Query(rate(o("oarlock_operator_reconciles_total"), "result"), "{{result}}"),
        ),
        graph(
            "Availability and last observation",
            "The series 'available' is 1 while the Available condition is True, and 0 while it is False. The series "
            "'last observed' is the time since the operator last read the cluster's objects. Normal: 'available' is "
            "1, and 'last observed' is below one minute. If 'last observed' is higher, the operator is down or the "
            "API server rejects its requests; check the operator's log.",
            "none",
            Query(f"max({o('oarlock_operator_cluster_available')})", "available"),
            Query(f"time() - max({o('oarlock_operator_cluster_seen_timestamp_seconds')})", "last observed (s)"),
        ),
        graph(
            "Failed reconciles",
            "Reconciles of this cluster that failed. Normal: 0, or a few while the API server restarts. If failures "
            "continue, the error is in the operator's log and in the Progressing condition, with the reason "
            "ReconcileError.",
            "none",
            Query(rise(o("oarlock_operator_reconcile_failures_total"), by=""), "failed"),
        ),
        graph(
            "Reconcile duration",
            "Duration of a reconcile of this cluster. Normal: p99 is below 1 s, plus the request timeout if a member "
            "does not respond. Values above 10 s indicate a slow API server.",
            "s",
            Query(quantile(0.5, o("oarlock_operator_reconcile_duration_seconds_bucket"), by=""), "p50"),
            Query(quantile(0.99, o("oarlock_operator_reconcile_duration_seconds_bucket"), by=""), "p99"),
        ),
        graph(
            "Membership changes",
            "Members that were added, promoted, demoted or removed. Normal: changes occur only after spec.replicas was "
            "changed or a disk was lost. If they repeat, `kubectl describe raft` shows an Event for each change.",
            "none",
            Query(rise(o("oarlock_operator_membership_changes_total"), "kind"), "{{kind}}"),
        ),
        graph(
            "Actions",
            "Actions that the operator performed on this cluster, by type. Normal: none while the cluster matches its "
            "spec. If the same action repeats, it is not having the intended effect; check the RaftCluster's "
            "status.operation and conditions.",
            "none",
            Query(rise(o("oarlock_operator_actions_total"), "action"), "{{action}}"),
        ),
        graph(
            "Managed clusters",
            "RaftClusters that all scraped operators manage. Normal: the number that `kubectl get raft -A` lists. If "
            "it is 0, the operator sees no RaftClusters; check its log and its RBAC permissions.",
            "none",
            Query("sum(oarlock_operator_clusters)", "clusters"),
        ),
        graph(
            "Dropped operator log lines",
            "Lines of log output that all scraped operators dropped. Normal: 0. Otherwise, the log collector on the "
            "operator's Node is stuck or not running. The operator keeps working in that case.",
            "none",
            Query(rise("oarlock_operator_log_lines_dropped_total", by=""), "dropped"),
            span=16,
        ),
    ]
