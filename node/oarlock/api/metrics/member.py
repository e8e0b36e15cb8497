"""Declares the metrics that every member computes during a scrape.

The leader reports on all of its peers, so the metrics still show a member that is down and cannot be scraped.
"""

from collections.abc import Mapping, Sequence

from oarlock.api.metrics.scrape import NO_SERIES, Scrape
from oarlock.api.rpc import Code
from oarlock.base import stdio
from oarlock.base.metric_declarations import FLAG, Metric, Section
from oarlock.kv import KvMachine
from oarlock.kv.leases.leases import read_lease_metadata
from oarlock.kv.reads.key_count import stored_key_count
from oarlock.raft.errors import REMOTE_ERRORS
from oarlock.runtime.health.impairment import Impairment
from oarlock.version import __version__
from oarlock.wire.admin_models import Role, State

NEVER = float("nan")
"""The value of a "time since the last contact" metric before the first contact.

It is NaN, because zero would look healthy.
"""


def _leader_contact_age(scrape: Scrape) -> float:
    """Returns the time since the last contact with a leader, or NaN before Raft has started.

    If the member has had no contact with a leader yet, the time is measured from when Raft started. An alert on this
    metric therefore also fires for a member that has never found a leader.
    """
    if scrape.status.leader_contact_age_seconds is not None:
        return scrape.status.leader_contact_age_seconds
    return scrape.driver.now() - scrape.driver.started_at if scrape.driver is not None else NEVER


def _remote_errors(scrape: Scrape) -> Mapping[str, int]:
    """Includes the kinds that have never occurred, so that Prometheus's `rate()` does not miss their first event."""
    return dict.fromkeys(REMOTE_ERRORS, 0) | (scrape.driver.core.remote_errors if scrape.driver else {})


def _count_leases(scrape: Scrape) -> int:
    if scrape.running is None or not isinstance(scrape.node.machine, KvMachine):
        return 0
    with scrape.running.environment.reader() as trees:
        metadata = read_lease_metadata(trees)
    return metadata.leases if metadata else 0


def _count_keys(scrape: Scrape) -> int | Mapping[str, float]:
    if scrape.running is None or not isinstance(scrape.node.machine, KvMachine):
        return NO_SERIES
    with scrape.running.environment.reader() as trees:
        count = stored_key_count(trees)
    return NO_SERIES if count is None else count


MEMBER_METRICS: Mapping[Section, Sequence[Metric[Scrape]]] = {
    Section.MEMBERS: (
        Metric(
            "oarlock_build_info",
            "gauge",
            "The member's Oarlock version and node ID, as labels.",
            unit="always 1",
            labels=("version", "node_id"),
            read=lambda scrape: {(__version__, scrape.status.node_id): 1},
        ),
        Metric(
            "oarlock_member_state",
            "gauge",
            "The member's state, such as `Participating`. The series for the current state is 1, and the others are 0.",
            unit=FLAG,
            labels=("state",),
            read=lambda scrape: {state: state == scrape.status.state for state in State},
        ),
        Metric(
            "oarlock_member_ready",
            "gauge",
            "Whether the member's readiness probe succeeds.",
            unit=FLAG,
            read=lambda scrape: scrape.status.ready,
        ),
        Metric(
            "oarlock_member_impaired",
            "gauge",
            "Whether the member is impaired, by cause: `disk_slow`, `disk_hung` or `not_receiving`.",
            unit=FLAG,
            labels=("cause",),
            read=lambda scrape: {cause: cause == scrape.status.impairment for cause in Impairment},
        ),
        Metric(
            "oarlock_member_cpu_throttled_ratio",
            "gauge",
            "Typical share of the last 25 seconds for which a CPU limit stopped the member.",
            unit="0 to 1",
            read=lambda scrape: scrape.status.cpu_throttled_ratio,
        ),
        Metric(
            "oarlock_member_peer_unreachable",
            "gauge",
            "The peers to which the member's connections have failed for ten election timeouts, with the cause: "
            "`lookup_failed`, `rejected` or `unreachable`.",
            unit="always 1",
            labels=("peer", "cause"),
            read=lambda scrape: {(peer, error.cause): 1 for peer, error in (scrape.status.peer_errors or {}).items()},
        ),
        Metric(
            "oarlock_certificate_expires_timestamp_seconds",
            "gauge",
            "Time when the member's certificate expires. This metric is exported only if the member uses TLS.",
            read=lambda scrape: (
                scrape.node.credentials.certificate.until.timestamp() if scrape.node.credentials else None
            ),
        ),
        Metric(
            "oarlock_log_lines_dropped_total",
            "counter",
            "Number of log lines that the member dropped because its output was not being read or the disk was full.",
            unit="lines",
            read=lambda _: stdio.dropped_lines(),
        ),
    ),
    Section.QUORUM: (
        Metric(
            "oarlock_raft_role",
            "gauge",
            "The member's Raft role. The series for the current role is 1, and the others are 0.",
            unit=FLAG,
            labels=("role",),
            read=lambda scrape: {role: role == scrape.status.role.replace("_", "-") for role in Role},
        ),
        Metric(
            "oarlock_raft_term",
            "gauge",
            "The member's current Raft term.",
            unit="term",
            read=lambda scrape: scrape.status.term,
        ),
        Metric(
            "oarlock_raft_leader_term",
            "gauge",
            "The term of the current leader. The series is absent while the member knows no leader. Its label changes "
            "when the cluster is restored, recovered or re-created, so its growth is the number of elections.",
            unit="term",
            labels=("raft_cluster_id",),
            read=lambda scrape: {scrape.status.cluster_id: scrape.status.term} if scrape.status.leader else NO_SERIES,
        ),
        Metric(
            "oarlock_raft_leader_contact_age_seconds",
            "gauge",
            "Time since the member last received a message from a leader. If the member has received no such message, "
            "the value is the time since the member started. On the leader, the value is 0.",
            read=_leader_contact_age,
        ),
        Metric(
            "oarlock_raft_leader_changes_total",
            "counter",
            "Number of leader changes that the member has observed. The first leader after the member's start counts "
            "as a change.",
            unit="changes",
            read=lambda scrape: scrape.driver.core.leader_changes if scrape.driver else 0,
        ),
        Metric(
            "oarlock_raft_elections_started_total",
            "counter",
            "Elections in which the member was a candidate.",
            unit="elections",
            read=lambda scrape: scrape.driver.core.elections_started if scrape.driver else 0,
        ),
        Metric(
            "oarlock_raft_elections_won_total",
            "counter",
            "Elections that the member won.",
            unit="elections",
            read=lambda scrape: scrape.driver.core.elections_won if scrape.driver else 0,
        ),
        Metric(
            "oarlock_raft_voters",
            "gauge",
            "Leader only. Number of voters in the cluster.",
            unit="members",
            read=lambda scrape: len(scrape.leader.core.placed.configuration.voters) if scrape.leader else NO_SERIES,
        ),
        Metric(
            "oarlock_raft_failure_tolerance",
            "gauge",
            "Leader only. Number of additional voter failures that the cluster can tolerate without losing its quorum."
            " It is negative if too many voters are impaired.",
            unit="members",
            read=lambda scrape: scrape.leader.core.failure_tolerance if scrape.leader else NO_SERIES,
        ),
        Metric(
            "oarlock_raft_peer_in_contact",
            "gauge",
            "Leader only. Whether the peer has responded within the last election timeout.",
            unit=FLAG,
            labels=("peer",),
            read=lambda scrape: scrape.leader.core.contacts() if scrape.leader else NO_SERIES,
        ),
        Metric(
            "oarlock_raft_peer_contact_age_seconds",
            "gauge",
            "Leader only. Time since the peer's last message. The value is NaN if the peer has not responded to this "
            "leader.",
            labels=("peer",),
            read=lambda scrape: {
                node_id: NEVER if peer.contact_age_seconds is None else peer.contact_age_seconds
                for node_id, peer in scrape.status.peers.items()
            },
        ),
        Metric(
            "oarlock_raft_diverged_peers",
            "gauge",
            "Leader only. Number of peers that applied the same log as the leader but reached a different state.",
            unit="members",
            read=lambda scrape: sum(peer.diverged for peer in scrape.status.peers.values()),
        ),
        Metric(
            "oarlock_raft_remote_errors_total",
            "counter",
            "Number of received Raft messages that violate the protocol. A correct member never sends such a message.",
            unit="messages",
            labels=("kind",),
            read=_remote_errors,
        ),
    ),
    Section.REPLICATION: (
        Metric(
            "oarlock_raft_last_index",
            "gauge",
            "Index of the last entry in the member's log.",
            unit="log index",
            read=lambda scrape: scrape.status.last_index,
        ),
        Metric(
            "oarlock_raft_commit_index",
            "gauge",
            "Highest log index that the member knows to be committed.",
            unit="log index",
            read=lambda scrape: scrape.status.commit_index,
        ),
        Metric(
            "oarlock_raft_applied_index",
            "gauge",
            "Highest log index that the member has applied to its state machine.",
            unit="log index",
            read=lambda scrape: scrape.status.applied_index,
        ),
        Metric(
            "oarlock_raft_commit_lag_entries",
            "gauge",
            "Entries in the member's log that are not yet known to be committed.",
            read=lambda scrape: max(0, scrape.status.last_index - scrape.status.commit_index),
        ),
        Metric(
            "oarlock_raft_apply_lag_entries",
            "gauge",
            "Committed entries that the member has not applied yet.",
            read=lambda scrape: max(0, scrape.status.commit_index - scrape.status.applied_index),
        ),
        Metric(
            "oarlock_raft_peer_match_lag_entries",
            "gauge",
            "Leader only. Entries in the leader's log that the peer has not acknowledged yet.",
            labels=("peer",),
            read=lambda scrape: {
                node_id: max(0, scrape.status.last_index - peer.match_index)
                for node_id, peer in scrape.status.peers.items()
            },
        ),
        Metric(
            "oarlock_raft_commit_wait_seconds",
            "gauge",
            "Leader only. Time for which the oldest uncommitted write has been waiting.",
            read=lambda scrape: (
                scrape.leader.replica.writes.commit_wait_seconds(scrape.leader.now()) if scrape.leader else 0
            ),
        ),
        Metric(
            "oarlock_raft_commit_stall_seconds",
            "gauge",
            "Leader only. Time for which entries have waited without any commit. It is 0 below 15 election timeouts.",
            read=lambda scrape: scrape.status.commit_stall_seconds,
        ),
    ),
    Section.COMMANDS: (
        Metric(
            "oarlock_store_revision",
            "gauge",
            "Current revision of the member's store.",
            unit="revision",
            read=lambda scrape: scrape.status.revision,
        ),
        Metric(
            "oarlock_commands_in_flight_bytes",
            "gauge",
            "Memory used by writes that are waiting for their result. At the limit, further writes of this member's "
            "clients wait for admission.",
            read=lambda scrape: scrape.driver.replica.writes.in_flight_bytes if scrape.driver else 0,
        ),
        Metric(
            "oarlock_reads_waiting",
            "gauge",
            "Linearizable reads that are waiting for a response.",
            unit="reads",
            read=lambda scrape: scrape.driver.replica.waiting_reads if scrape.driver else 0,
        ),
        Metric(
            "oarlock_idempotency_records",
            "gauge",
            "Number of stored results for writes that had an idempotency key. These records make the writes safe to "
            "retry.",
            unit="records",
            read=lambda scrape: scrape.driver.environment.idempotency_records if scrape.driver else 0,
        ),
        Metric(
            "oarlock_leases",
            "gauge",
            "Number of active leases, including those of keys with a TTL. `oarlock_shared_limit_used` counts the two "
            "kinds separately.",
            unit="leases",
            read=_count_leases,
        ),
        Metric(
            "oarlock_access_rights",
            "gauge",
            "Whether authentication is enabled. If it is, clients need a token.",
            unit=FLAG,
            read=lambda scrape: scrape.node.auth.state.on,
        ),
        Metric(
            "oarlock_tokens",
            "gauge",
            "Number of stored client tokens.",
            unit="tokens",
            read=lambda scrape: len(scrape.node.auth.state.tokens),
        ),
        Metric(
            "oarlock_shared_limit_used",
            "gauge",
            "Usage of a limit that all clients share, without expired entries. Every member reports "
            "`state_file_bytes`, and only the leader reports the other limits.",
            unit="depends on the limit",
            labels=("limit",),
            read=lambda scrape: {usage.name: usage.used for usage in scrape.limits},
        ),
        Metric(
            "oarlock_shared_limit_capacity",
            "gauge",
            "The value of `oarlock_shared_limit_used` at which the cluster rejects requests that need more.",
            unit="depends on the limit",
            labels=("limit",),
            read=lambda scrape: {usage.name: usage.limit for usage in scrape.limits},
        ),
    ),
    Section.DISK: (
        Metric(
            "oarlock_storage_free_bytes",
            "gauge",
            "Free space on the data volume, excluding space that the member reserves.",
            read=lambda scrape: scrape.status.storage.free_bytes,
        ),
        Metric(
            "oarlock_storage_low_on_space",
            "gauge",
            "Whether the member is low on disk space. The cluster rejects puts when half or more of its voters are "
            "low on space.",
            unit=FLAG,
            read=lambda scrape: scrape.status.storage.low_on_space,
        ),
        Metric(
            "oarlock_storage_healthy",
            "gauge",
            "Whether the member's disk works. The value is 0 after a disk failure, but not while the disk hangs.",
            unit=FLAG,
            read=lambda scrape: scrape.status.storage.healthy,
        ),
        Metric(
            "oarlock_state_damaged",
            "gauge",
            "Whether the member's state is damaged and no intact copy is available for a repair.",
            unit=FLAG,
            read=lambda scrape: scrape.status.storage.integrity == "damaged",
        ),
        Metric(
            "oarlock_state_repair_alarm",
            "gauge",
            "Whether a repair has changed the results of writes, and the alarm has not been cleared.",
            unit=FLAG,
            read=lambda scrape: scrape.status.storage.repair_alarm is not None,
        ),
        Metric(
            "oarlock_state_repairing",
            "gauge",
            "Whether the member is replacing its damaged state.",
            unit=FLAG,
            read=lambda scrape: scrape.status.storage.integrity == "repairing",
        ),
        Metric(
            "oarlock_storage_quarantine_bytes",
            "gauge",
            "Disk space used by quarantined data.",
            read=lambda scrape: sum(quarantine.size_bytes for quarantine in scrape.status.storage.quarantines),
        ),
        Metric(
            "oarlock_store_keys",
            "gauge",
            "Keys in the key-value store. The series is absent until cluster version 5 is active and the member has "
            "counted its keys once.",
            unit="keys",
            read=_count_keys,
        ),
        Metric(
            "oarlock_store_used_bytes",
            "gauge",
            "Space that the data, its history and its indexes use in the state file.",
            read=lambda scrape: scrape.running.environment.page_usage().copy if scrape.running else NO_SERIES,
        ),
        Metric(
            "oarlock_store_reusable_bytes",
            "gauge",
            "Free space within the state file. New writes use it first, and a defragmentation returns it.",
            read=lambda scrape: scrape.running.environment.page_usage().spare if scrape.running else NO_SERIES,
        ),
        Metric(
            "oarlock_wal_bytes",
            "gauge",
            "Size of the Raft log on disk.",
            read=lambda scrape: scrape.status.storage.wal_bytes,
        ),
        Metric(
            "oarlock_wal_waiting_bytes",
            "gauge",
            "Memory used by log entries that are waiting to be written to disk.",
            read=lambda scrape: scrape.driver.core.unwritten_bytes if scrape.driver else 0,
        ),
        Metric(
            "oarlock_wal_cut_bytes",
            "gauge",
            "Size of the incomplete write that the member removed from the end of its log when it last started.",
            read=lambda scrape: scrape.status.storage.cut_bytes,
        ),
    ),
    Section.SNAPSHOTS: (
        Metric(
            "oarlock_snapshot_bytes",
            "gauge",
            "Size of the member's latest snapshot, even if that was temporary and has been deleted.",
            read=lambda scrape: scrape.status.snapshot.size_bytes if scrape.status.snapshot else 0,
        ),
        Metric(
            "oarlock_snapshot_last_index",
            "gauge",
            "Index of the last log entry in the member's latest snapshot.",
            unit="log index",
            read=lambda scrape: scrape.status.snapshot.index if scrape.status.snapshot else 0,
        ),
        Metric(
            "oarlock_snapshots_retained",
            "gauge",
            "1 if the member retains snapshots, and 0 if it takes only temporary snapshots for peers and clients.",
            unit="0 or 1",
            read=lambda scrape: int(scrape.status.retains_snapshots),
        ),
        Metric(
            "oarlock_snapshots_damaged",
            "gauge",
            "Number of snapshots that were found damaged on disk and are kept for inspection.",
            unit="snapshots",
            read=lambda scrape: scrape.driver.data.snapshots.inventory.damaged if scrape.driver else 0,
        ),
        Metric(
            "oarlock_snapshot_readers",
            "gauge",
            "Number of clients that are downloading a snapshot. The limit is 4.",
            unit="clients",
            read=lambda scrape: scrape.driver.data.snapshots.downloads.readers if scrape.driver else 0,
        ),
    ),
    Section.HTTP: (
        Metric(
            "oarlock_client_errors_total",
            "counter",
            "Client requests that failed because of a missing leader, a timeout, overload, a full disk or an internal "
            "error. The label `api` is `HTTP` or `gRPC`. The label `started` is the Unix time of the member's start, "
            "so each series starts at zero and never resets.",
            unit="requests",
            labels=("api", "started"),
            read=lambda scrape: {
                ("HTTP", f"{scrape.counts.started:.3f}"): scrape.counts.failed,
                ("gRPC", f"{scrape.counts.started:.3f}"): scrape.counts.grpc_transport.failed,
            },
        ),
        Metric(
            "oarlock_http_connections_rejected_total",
            "counter",
            "Connections that the member closed because of a limit or a malformed request, by port and reason.",
            unit="connections",
            labels=("port", "reason"),
            read=lambda scrape: {
                (port, reason): count
                for port, reasons in scrape.counts.rejected.items()
                for reason, count in reasons.items()
            },
        ),
        Metric(
            "oarlock_etcd_calls_total",
            "counter",
            "Calls of etcd's API that have ended, by method and gRPC status code.",
            unit="calls",
            labels=("method", "code"),
            read=lambda scrape: {(path, Code(code).name): count for (path, code), count in scrape.counts.rpcs.items()},
        ),
        Metric(
            "oarlock_request_memory_bytes",
            "gauge",
            "Memory that is used or reserved for the requests and responses of clients.",
            read=lambda scrape: scrape.node.memory.used_bytes,
        ),
        Metric(
            "oarlock_request_memory_limit_bytes",
            "gauge",
            "Memory budget for the requests and responses of clients.",
            read=lambda scrape: scrape.node.memory.limit_bytes,
        ),
        Metric(
            "oarlock_connection_memory_bytes",
            "gauge",
            "Estimated memory of the open connections, calls and watches of clients.",
            read=lambda scrape: scrape.node.capacity.used_bytes,
        ),
        Metric(
            "oarlock_connection_memory_limit_bytes",
            "gauge",
            "Memory for the connections, calls and watches of clients, or 0 if the member has no memory limit.",
            read=lambda scrape: scrape.node.capacity.limit_bytes if scrape.node.settings.memory_limit_bytes else 0,
        ),
    ),
    Section.PEERS: (
        Metric(
            "oarlock_peer_bytes_total",
            "counter",
            "Bytes sent and received on the streams between members.",
            labels=("direction",),
            read=lambda scrape: {
                "sent": scrape.node.transport.counters.bytes_sent,
                "received": scrape.node.transport.counters.bytes_received,
            },
        ),
        Metric(
            "oarlock_peer_frames_total",
            "counter",
            "Frames sent and received on the streams between members.",
            unit="frames",
            labels=("direction",),
            read=lambda scrape: {
                "sent": scrape.node.transport.counters.frames_sent,
                "received": scrape.node.transport.counters.frames_received,
            },
        ),
        Metric(
            "oarlock_peer_snapshot_bytes_total",
            "counter",
            "Bytes sent and received in snapshot transfers between members.",
            labels=("direction",),
            read=lambda scrape: {
                "sent": scrape.node.transport.counters.snapshot_bytes_sent,
                "received": scrape.node.transport.counters.snapshot_bytes_received,
            },
        ),
        Metric(
            "oarlock_peer_duplicates",
            "gauge",
            "Number of node IDs that the member rejected in the last five minutes. An ID is rejected if a second "
            "process uses it, or if the sender belongs to a different scope (installation of the cluster).",
            unit="node IDs",
            read=lambda scrape: len(scrape.status.duplicates),
        ),
    ),
}
