"""Generates docs/reference/metrics.md, which describes every metric that a member or the operator exports.

The names, types and labels are collected from a running member and from the operator's registry. Generation fails if an
exported metric has no description here, or if a described metric is not exported. The page is thus always complete.
"""

from __future__ import annotations

import asyncio
import datetime
import tempfile
from collections.abc import Iterable, Iterator, Mapping
from pathlib import Path
from typing import NamedTuple

from prometheus_client import ProcessCollector
from prometheus_client.core import Metric
from tests.support.in_process_member import running_member
from tests.support.tls_files import read_credentials
from tools.markdown import GENERATED

from oarlock import Machine, command
from oarlock.api.prometheus import MemberCollector
from oarlock.cli.commands.dev_ca import DevCa
from oarlock.typed import TypedMachine
from oarlock_operator.metrics import Metrics

UNITS = {"_timestamp_seconds": "Unix time", "_seconds": "seconds", "_bytes": "bytes", "_entries": "log entries"}
FLAG = "1 or 0"

HEAD = """\
# Metrics

This page lists the Prometheus metrics that Oarlock exports. Each member serves its metrics at `/metrics` on port 2381,
and the operator serves its metrics at `/metrics` on port 8080. New releases can add metrics, but they do not rename
existing metrics or change their meaning.

To set up scraping and the Grafana dashboard, see [Monitoring](../guides/monitoring.md). The dashboard's panels describe
the normal range of each value. The [runbook](../runbook.md) explains the alerts that are based on these metrics.
With `--etcd-metrics`, a member also exports [some metrics under etcd's names](../guides/etcd-alerts.md#metrics).

These conventions apply to all tables:

* The Labels column shows only the labels that Oarlock sets. Prometheus adds target labels, such as `namespace`, `pod`
  and `instance`. The `peer` label contains the node ID of another member.
* A command is a write that goes through the Raft log. The store is the member's key-value store.
* Counters start at 0 when the process starts.
* Each histogram is exported as three series, with the suffixes `_bucket`, `_sum` and `_count`.
* The description "Leader only" means that the current leader measures the metric. On other members, the metric is
  absent or 0.
"""


class Row(NamedTuple):
    description: str
    unit: str = ""  # only needed if the metric's name does not end with its unit


DESCRIPTIONS: Mapping[str, Mapping[str, Row]] = {
    "Members": {
        "oarlock_build_info": Row("The member's Oarlock version and node ID, as labels.", "always 1"),
        "oarlock_member_state": Row(
            "The member's state, such as `Participating`. The series for the current state is 1, and the others are 0.",
            FLAG,
        ),
        "oarlock_member_ready": Row("Whether the member's readiness probe succeeds.", FLAG),
        "oarlock_certificate_expires_timestamp_seconds": Row(
            "Time when the member's certificate expires. This metric is exported only if the member uses TLS."
        ),
        "oarlock_log_lines_dropped_total": Row(
            "Number of log lines that the member dropped because its output was not being read or the disk was full.",
            "lines",
        ),
    },
    "Leader and quorum": {
        "oarlock_raft_role": Row(
            "The member's Raft role. The series for the current role is 1, and the others are 0.", FLAG
        ),
        "oarlock_raft_term": Row("The member's current Raft term.", "term"),
        "oarlock_raft_leader_contact_age_seconds": Row(
            "Time since the member last received a message from a leader. If the member has received no such message, "
            "the value is the time since the member started. On the leader, the value is 0."
        ),
        "oarlock_raft_leader_changes_total": Row(
            "Number of leader changes that the member has observed. The first leader after the member's start counts "
            "as a change.",
            "changes",
        ),
        "oarlock_raft_elections_started_total": Row("Elections in which the member was a candidate.", "elections"),
        "oarlock_raft_elections_won_total": Row("Elections that the member won.", "elections"),
        "oarlock_raft_election_duration_seconds": Row(
            "Duration of each period in which the member knew of no leader. Such a period begins when the member "
            "starts or loses its leader."
        ),
        "oarlock_raft_voters": Row("Leader only. Number of voters in the cluster.", "members"),
        "oarlock_raft_failure_tolerance": Row(
            "Leader only. Number of additional voter failures that the cluster can tolerate without losing its quorum.",
            "members",
        ),
        "oarlock_raft_peer_in_contact": Row(
            "Leader only. Whether the peer has responded within the last election timeout.", FLAG
        ),
        "oarlock_raft_peer_contact_age_seconds": Row(
            "Leader only. Time since the peer's last message. The value is NaN if the peer has not responded to this "
            "leader."
        ),
        "oarlock_raft_diverged_peers": Row(
            "Leader only. Number of peers that applied the same log as the leader but reached a different state.",
            "members",
        ),
        "oarlock_raft_remote_errors_total": Row(
            "Number of received Raft messages that violate the protocol. A correct member never sends such a message.",
            "messages",
        ),
    },
    "Replication": {
        "oarlock_raft_last_index": Row("Index of the last entry in the member's log.", "log index"),
        "oarlock_raft_commit_index": Row("Highest log index that the member knows to be committed.", "log index"),
        "oarlock_raft_applied_index": Row(
            "Highest log index that the member has applied to its state machine.", "log index"
        ),
        "oarlock_raft_commit_lag_entries": Row("Entries in the member's log that are not yet known to be committed."),
        "oarlock_raft_apply_lag_entries": Row("Committed entries that the member has not applied yet."),
        "oarlock_raft_peer_match_lag_entries": Row(
            "Leader only. Entries in the leader's log that the peer has not acknowledged yet."
        ),
        "oarlock_raft_commit_latency_seconds": Row(
            "Time from the proposal of a command until the command is committed. It covers the commands that the "
            "member proposed as leader."
        ),
        "oarlock_raft_commit_wait_seconds": Row(
            "Leader only. Time for which the oldest uncommitted write has been waiting."
        ),
        "oarlock_apply_seconds": Row("Time spent applying one batch of log entries to the state machine."),
    },
    "Commands and reads": {
        "oarlock_store_revision": Row("Current revision of the member's store.", "revision"),
        "oarlock_commands_proposed_total": Row(
            "Number of committed commands that the member proposed as leader.", "commands"
        ),
        "oarlock_commands_forwarded_total": Row(
            "Number of commands that the member forwarded to the leader.", "commands"
        ),
        "oarlock_commands_refused_total": Row(
            "Number of commands that were rejected without being applied.", "commands"
        ),
        "oarlock_commands_in_flight_bytes": Row(
            "Memory used by writes that are waiting for their result. At 64 MiB, the member rejects new writes with "
            "status 429."
        ),
        "oarlock_reads_total": Row("Linearizable reads that the member has received.", "reads"),
        "oarlock_reads_waiting": Row("Linearizable reads that are waiting for a response.", "reads"),
        "oarlock_idempotency_records": Row(
            "Number of stored results for writes that had an idempotency key. These records make the writes safe to "
            "retry.",
            "records",
        ),
        "oarlock_leases": Row("Number of active leases. The limit is 100,000.", "leases"),
        "oarlock_access_rights": Row("Whether authentication is enabled. If it is, clients need a token.", FLAG),
        "oarlock_tokens": Row("Number of stored client tokens.", "tokens"),
    },
    "Custom state machines": {
        "oarlock_machine_commands_total": Row(
            "Number of commands and timers that the member has applied, by command name.", "commands"
        ),
        "oarlock_machine_executions_total": Row(
            "Number of times that the member has executed a command or a timer, by command name. Only the leader "
            "executes commands, and it may execute a command more than once before one execution takes effect.",
            "executions",
        ),
        "oarlock_machine_command_seconds_total": Row(
            "Total time that the member has spent executing commands, by command name."
        ),
        "oarlock_machine_slow_commands_total": Row(
            "Number of executions on the member that took more than 0.1 seconds, by command name.", "executions"
        ),
        "oarlock_machine_command_timeouts_total": Row(
            "Number of executions that the member gave up with the log event `command_timeout`, by command name. "
            "Retries that were rejected without an execution do not count.",
            "executions",
        ),
        "oarlock_machine_conflicts_total": Row(
            "Number of commands that the member appended as leader, and that had no effect because their execution was "
            "based on an outdated state. These commands are executed again.",
            "commands",
        ),
        "oarlock_machine_waiting_commands": Row(
            "Number of requests with `wait_seconds` that are waiting on the member. The limit is 10,000.", "commands"
        ),
        "oarlock_machine_timers": Row(
            "Number of pending timers, excluding periodic commands. The limit is 1,000,000.", "timers"
        ),
        "oarlock_machine_timer_lag_seconds": Row(
            "Time for which the oldest pending timer has been due, or 0 if no timer is due."
        ),
        "oarlock_machine_timer_failures_total": Row(
            "Number of executions of timers and periodic commands that failed on the member, by command name.",
            "executions",
        ),
        "oarlock_machine_index_entries": Row("Number of entries in an index, by index name.", "entries"),
        "oarlock_machine_activation_failures_total": Row(
            "Number of times that the member failed to activate a new version of the class, for example because "
            "`migrate` raised an exception.",
            "attempts",
        ),
    },
    "Disk": {
        "oarlock_storage_free_bytes": Row("Free space on the data volume, excluding space that the member reserves."),
        "oarlock_storage_low_on_space": Row(
            "Whether the member is low on disk space. The cluster rejects puts when half or more of its voters are "
            "low on space.",
            FLAG,
        ),
        "oarlock_storage_healthy": Row("Whether the member's disk works. The value is 0 after a disk failure.", FLAG),
        "oarlock_storage_quarantine_bytes": Row("Disk space used by quarantined data."),
        "oarlock_wal_fsync_seconds": Row("Time for one write to the Raft log, including the sync to disk."),
        "oarlock_wal_bytes": Row("Size of the Raft log on disk."),
        "oarlock_wal_written_bytes_total": Row("Bytes written to the Raft log."),
        "oarlock_wal_waiting_bytes": Row("Memory used by log entries that are waiting to be written to disk."),
        "oarlock_wal_cut_bytes": Row(
            "Size of the incomplete write that the member removed from the end of its log when it last started."
        ),
    },
    "Snapshots": {
        "oarlock_snapshot_count_total": Row("Snapshots that the member has taken.", "snapshots"),
        "oarlock_snapshot_installed_total": Row(
            "Snapshots that the member has received from a leader and installed.", "snapshots"
        ),
        "oarlock_snapshot_failures_total": Row("Failed attempts to take or fetch a snapshot.", "attempts"),
        "oarlock_snapshot_seconds": Row("Time spent taking one snapshot."),
        "oarlock_snapshot_bytes": Row("Size of the member's latest snapshot."),
        "oarlock_snapshot_last_index": Row("Index of the last log entry in the member's latest snapshot.", "log index"),
        "oarlock_snapshot_written_bytes_total": Row("Total size of the snapshots that the member has taken."),
        "oarlock_snapshots_damaged": Row(
            "Number of snapshots that were found damaged on disk and are kept for inspection.", "snapshots"
        ),
        "oarlock_snapshot_readers": Row(
            "Number of clients that are downloading a snapshot. The limit is 4.", "clients"
        ),
    },
    "HTTP": {
        "oarlock_http_requests_total": Row("Completed HTTP requests, by route and status code.", "requests"),
        "oarlock_http_request_seconds": Row("Time until the response to an HTTP request was sent, by route."),
        "oarlock_http_reading_bytes": Row("Memory used by large request bodies that are still being received."),
        "oarlock_http_connections_rejected_total": Row(
            "Connections that the member closed because of a limit or a malformed request, by port and reason.",
            "connections",
        ),
        "oarlock_etcd_calls_total": Row(
            "Calls of etcd's API that have ended, by method and gRPC status code.", "calls"
        ),
        "oarlock_etcd_call_seconds": Row("Time until a call of etcd's API ended, by method."),
        "oarlock_grpc_connections": Row("Open HTTP/2 connections on the client port.", "connections"),
        "oarlock_grpc_streams": Row("Open gRPC calls, including watch and keepalive streams.", "calls"),
        "oarlock_grpc_queued_bytes": Row("Memory used by gRPC responses that their clients have not accepted yet."),
        "oarlock_grpc_calls_rejected_total": Row(
            "gRPC calls that the member ended because of a limit or a malformed request, by reason.", "calls"
        ),
        "oarlock_watchers": Row(
            "Number of open watches, plus the number of requests that are waiting for a change or a lock.", "requests"
        ),
        "oarlock_watchers_cut_off_total": Row(
            "Number of watches that the member closed because the client stopped reading.", "watches"
        ),
        "oarlock_watchers_rejected_total": Row(
            "Number of watches that the member rejected because it had reached its limit of 100,000.", "watches"
        ),
        "oarlock_watchers_stalled": Row("Number of open watches that are waiting for their client to read.", "watches"),
        "oarlock_live_queries": Row("Number of open live queries of a custom state machine.", "queries"),
        "oarlock_live_queries_distinct": Row(
            "Number of open live queries that differ in their name or arguments, and are evaluated separately.",
            "queries",
        ),
        "oarlock_live_queries_cut_off_total": Row(
            "Number of live queries that the member closed because the client stopped reading.", "queries"
        ),
        "oarlock_live_query_evaluations_total": Row("Number of evaluations of live queries.", "evaluations"),
        "oarlock_live_query_seconds_total": Row("Total time that the member spent evaluating live queries."),
        "oarlock_live_query_results_total": Row("Number of results that live queries have sent.", "results"),
    },
    "Peer connections": {
        "oarlock_peer_bytes_total": Row("Bytes sent and received on the streams between members."),
        "oarlock_peer_frames_total": Row("Frames sent and received on the streams between members.", "frames"),
        "oarlock_peer_snapshot_bytes_total": Row("Bytes sent and received in snapshot transfers between members."),
        "oarlock_peer_reconnects_total": Row(
            "Number of times that an established peer stream ended and had to be reopened.", "streams"
        ),
        "oarlock_peer_dial_failures_total": Row(
            "Number of connection attempts that failed because the peer was unreachable.", "attempts"
        ),
        "oarlock_peer_streams_silent_total": Row(
            "Number of streams that the member closed because the peer stopped sending.", "streams"
        ),
        "oarlock_peer_streams_stalled_total": Row(
            "Number of streams that the member closed because the peer stopped reading.", "streams"
        ),
        "oarlock_peer_messages_dropped_total": Row(
            "Number of outgoing peer messages that the member dropped instead of sending, by reason.", "messages"
        ),
        "oarlock_peer_rejected_total": Row(
            "Number of incoming peer connections and frames that the member rejected, by reason.", "connections, frames"
        ),
        "oarlock_peer_refused_total": Row(
            "Number of outgoing connections that were rejected by a peer, by error code.", "connections"
        ),
        "oarlock_peer_duplicates": Row(
            "Number of node IDs that the member rejected in the last five minutes. An ID is rejected if a second "
            "process uses it, or if the sender belongs to a different scope (installation of the cluster).",
            "node IDs",
        ),
    },
    "Member process": {
        "process_cpu_seconds_total": Row("CPU time that the process has used."),
        "process_resident_memory_bytes": Row(
            "Resident memory of the process. It includes the resident pages of the memory-mapped store."
        ),
        "process_virtual_memory_bytes": Row(
            "Virtual address space of the process. The value is always above 1 TiB, because the store's memory map "
            "has a size of 1 TiB."
        ),
        "process_open_fds": Row("Number of open file descriptors, including connections.", "file descriptors"),
        "process_max_fds": Row("Maximum number of open file descriptors.", "file descriptors"),
        "process_start_time_seconds": Row("Time when the process started.", "Unix time"),
    },
    "Operator": {
        "oarlock_operator_clusters": Row("Number of RaftClusters that the operator manages.", "clusters"),
        "oarlock_operator_cluster_available": Row(
            "Whether the cluster's `Available` condition is True. The series is absent while the condition is Unknown. "
            "It is also absent while the cluster is bootstrapping, hibernated, paused or being deleted.",
            FLAG,
        ),
        "oarlock_operator_cluster_seen_timestamp_seconds": Row(
            "Time when the operator last read the cluster's Kubernetes objects."
        ),
        "oarlock_operator_backup_last_success_timestamp_seconds": Row(
            "Start time of a RaftBackupSchedule's last successful backup."
        ),
        "oarlock_operator_backup_due_timestamp_seconds": Row(
            "Scheduled time of the first backup after the last successful backup. If this time is in the past, a "
            "backup is running or overdue. The series is absent while the schedule is suspended or invalid. It is also "
            "absent while the schedule's cluster is missing, hibernated, paused or being deleted."
        ),
        "oarlock_operator_reconciles_total": Row(
            "Number of reconciles of the cluster, by result: `ok`, `error` or `standby`. The result `standby` means "
            "that the operator could not acquire the cluster's Lease.",
            "reconciles",
        ),
        "oarlock_operator_reconcile_failures_total": Row("Number of failed reconciles of the cluster.", "reconciles"),
        "oarlock_operator_reconcile_duration_seconds": Row("Duration of a reconcile of the cluster."),
        "oarlock_operator_membership_changes_total": Row(
            "Members that were added, promoted, demoted or removed, by kind of change.", "members"
        ),
        "oarlock_operator_actions_total": Row("Actions that the operator performed on the cluster.", "actions"),
        "oarlock_operator_log_lines_dropped_total": Row(
            "Number of log lines that the operator dropped because its output was not being read or the disk was full.",
            "lines",
        ),
    },
}


class Exported(NamedTuple):
    type: str
    labels: tuple[str, ...]


class _Any(Machine):
    """A custom state machine, which makes the member export the `oarlock_machine_*` metrics."""

    @command
    def add(self) -> None: ...


async def of_a_member(directory: Path) -> list[Metric]:
    """Collects all member metrics, from a member that has a certificate and a custom state machine."""
    async with running_member(directory / "data", machine=TypedMachine(_Any)) as member:
        files = DevCa(directory, datetime.datetime.now(datetime.UTC)).issue("m1", ["127.0.0.1"])
        member.node.credentials = read_credentials(files)
        return [*MemberCollector(member.node, member.counts).collect(), *ProcessCollector(registry=None).collect()]


def of_the_operator() -> list[Metric]:
    metrics = Metrics()
    metrics.introduce("namespace", "cluster")
    metrics.seen.labels("namespace", "cluster").set(0)
    metrics.note_served("namespace", "cluster", True)
    metrics.backups("namespace", {("cluster", "schedule"): (0.0, 0.0)})
    return list(metrics.registry.collect())


def exported(families: Iterable[Metric]) -> dict[str, Exported]:
    found = {}
    for family in families:
        labels = dict.fromkeys(getattr(family, "_labelnames", ()))
        labels |= dict.fromkeys(label for sample in family.samples for label in sample.labels if label != "le")
        name = f"{family.name}_total" if family.type == "counter" else family.name
        found[name] = Exported(family.type, tuple(labels))
    return found


def render() -> str:
    """Returns the page. Raises ValueError if the described metrics differ from the exported metrics."""
    with tempfile.TemporaryDirectory() as directory:
        families = asyncio.run(of_a_member(Path(directory)))
    return page(exported([*families, *of_the_operator()]), DESCRIPTIONS)


def page(found: Mapping[str, Exported], descriptions: Mapping[str, Mapping[str, Row]]) -> str:
    described = [name for rows in descriptions.values() for name in rows]
    if missing := sorted(found.keys() - set(described)):
        raise ValueError(f"these metrics have no description in tools/metrics.py: {', '.join(missing)}")
    if gone := sorted(set(described) - found.keys()):
        raise ValueError(f"these metrics are described in tools/metrics.py but not exported: {', '.join(gone)}")
    return "".join(_lines(found, descriptions))


def _lines(found: Mapping[str, Exported], descriptions: Mapping[str, Mapping[str, Row]]) -> Iterator[str]:
    yield f"{GENERATED}\n\n{HEAD}"
    for topic, rows in descriptions.items():
        yield f"\n## {topic}\n\n| Metric | Description | Unit | Type | Labels |\n|---|---|---|---|---|\n"
        for name, row in rows.items():
            ending = name.removesuffix("_total")
            unit = row.unit or next(unit for suffix, unit in UNITS.items() if ending.endswith(suffix))
            labels = ", ".join(f"`{label}`" for label in found[name].labels)
            yield f"| `{name}` | {row.description} | {unit} | {found[name].type} | {labels} |\n"
