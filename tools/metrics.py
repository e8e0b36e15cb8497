"""docs/metrics.md: every metric that a member or the operator exports, and the question that it answers.

What is exported is asked of a real member and of the operator's own registry. A metric without a question here is an
error, and so is a question without its metric: so the page is complete.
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

from oarlock import Machine, command
from oarlock.api.prometheus import MemberCollector
from oarlock.cli.commands.dev_ca import DevCa
from oarlock.tls import read_credentials
from oarlock.typed import TypedMachine
from oarlock_operator.metrics import Metrics

UNITS = {"_timestamp_seconds": "Unix time", "_seconds": "seconds", "_bytes": "bytes", "_entries": "log entries"}
FLAG = "1 or 0"

HEAD = """\
# Metrics

Members serve them on port 2381, the operator on 8080, both at `/metrics`, as text for Prometheus. Names and meanings
never change; new ones are added. See also [how Prometheus finds them](operator.md#metrics-and-dashboard), the
[alerts](runbook.md#alerts) that are made of them, and the Grafana dashboard, which says of each what is normal.

Prometheus adds `namespace` and `pod`, or `instance`. `peer` is a member's id. Counters begin at 0 with the process. A
histogram has the series `…_bucket`, `…_sum` and `…_count`. What is said "on the leader" has no series, or 0, elsewhere.
"""


class Row(NamedTuple):
    question: str
    unit: str = ""  # where the name does not say it


QUESTIONS: Mapping[str, Mapping[str, Row]] = {
    "Members": {
        "oarlock_build_info": Row("Which version does the member run, and what is its id?", "always 1"),
        "oarlock_member_state": Row("Does it take part, and if not, why?", "1 for its state"),
        "oarlock_member_ready": Row("Does it take requests of clients?", FLAG),
        "oarlock_certificate_expires_timestamp_seconds": Row("Until when is its certificate valid? (only with TLS)"),
        "oarlock_log_lines_dropped_total": Row("Is what it logs lost, as nobody reads it?", "lines"),
    },
    "Leader and quorum": {
        "oarlock_raft_role": Row("Who leads?", "1 for its role"),
        "oarlock_raft_term": Row("How many elections have there been?", "term"),
        "oarlock_raft_leader_contact_age_seconds": Row("How long has it heard of no leader? 0 on the leader."),
        "oarlock_raft_leader_changes_total": Row("How often has the leader changed?", "changes"),
        "oarlock_raft_elections_started_total": Row("How often did it stand for election?", "elections"),
        "oarlock_raft_elections_won_total": Row("How often was it elected?", "elections"),
        "oarlock_raft_election_duration_seconds": Row("How long was there no leader?"),
        "oarlock_raft_voters": Row("On the leader: how many voters are there?", "members"),
        "oarlock_raft_failure_tolerance": Row(
            "On the leader: how many more voters may fail before writes stop?", "members"
        ),
        "oarlock_raft_peer_in_contact": Row("On the leader: does this member answer?", FLAG),
        "oarlock_raft_peer_contact_age_seconds": Row(
            "On the leader: how long ago did it answer last? NaN if it never did."
        ),
        "oarlock_raft_diverged_peers": Row("On the leader: how many members hold another state?", "members"),
        "oarlock_raft_remote_errors_total": Row("Does somebody send what no correct member sends?", "messages"),
    },
    "Replication": {
        "oarlock_raft_last_index": Row("How far does its log go?", "log index"),
        "oarlock_raft_commit_index": Row("How far is the log known to be on a majority?", "log index"),
        "oarlock_raft_applied_index": Row("How far has it applied the log?", "log index"),
        "oarlock_raft_commit_lag_entries": Row("How much of its log is not committed?"),
        "oarlock_raft_apply_lag_entries": Row("How much that is committed has it not applied?"),
        "oarlock_raft_peer_match_lag_entries": Row("On the leader: how far is this member behind?"),
        "oarlock_raft_commit_latency_seconds": Row("On the leader: how long does a write take to reach a majority?"),
        "oarlock_raft_commit_wait_seconds": Row(
            "On the leader: how long has the oldest write waited that no majority has yet?"
        ),
        "oarlock_apply_seconds": Row("How long does it take to apply a batch of entries?"),
    },
    "Commands and reads": {
        "oarlock_store_revision": Row("How many changes have there been?", "revision"),
        "oarlock_commands_proposed_total": Row("How many commands were committed here, as leader?", "commands"),
        "oarlock_commands_forwarded_total": Row("How many did it send on to the leader?", "commands"),
        "oarlock_commands_refused_total": Row("How many were refused, and not applied?", "commands"),
        "oarlock_commands_in_flight_bytes": Row("How much memory do writes without a result take? At 64 MiB: 429."),
        "oarlock_reads_total": Row("How many linearizable reads were asked of it?", "reads"),
        "oarlock_reads_waiting": Row("How many of them wait for an answer?", "reads"),
        "oarlock_idempotency_records": Row("How many idempotency keys are remembered?", "keys"),
        "oarlock_leases": Row("How many leases are there, of at most 100,000?", "leases"),
        "oarlock_access_rights": Row("Do clients need a token?", FLAG),
        "oarlock_tokens": Row("How many tokens of clients are there?", "tokens"),
    },
    "Your own state machine": {
        "oarlock_machine_commands_total": Row("How often was this command applied?", "commands"),
        "oarlock_machine_command_seconds_total": Row("How long did that take, in all?"),
        "oarlock_machine_slow_commands_total": Row("How often did it hold up the member for over 0.1 s?", "commands"),
    },
    "Disk": {
        "oarlock_storage_free_bytes": Row("How much is free on the volume, and not reserved?"),
        "oarlock_storage_low_on_space": Row("Is that too little to take puts?", FLAG),
        "oarlock_storage_healthy": Row("Can it write to the disk?", FLAG),
        "oarlock_storage_quarantine_bytes": Row("How much do data take that were set aside?"),
        "oarlock_wal_fsync_seconds": Row("How long does the disk take to store a write?"),
        "oarlock_wal_bytes": Row("How large is the log?"),
        "oarlock_wal_written_bytes_total": Row("How much was written to it?"),
        "oarlock_wal_waiting_bytes": Row("How much waits for the disk?"),
        "oarlock_wal_cut_bytes": Row("How much of an incomplete write did the last start remove?"),
    },
    "Snapshots": {
        "oarlock_snapshot_count_total": Row("How many did it take?", "snapshots"),
        "oarlock_snapshot_installed_total": Row("How many did it get from a leader?", "snapshots"),
        "oarlock_snapshot_failures_total": Row("How many tries failed?", "snapshots"),
        "oarlock_snapshot_seconds": Row("How long does it take to take one?"),
        "oarlock_snapshot_bytes": Row("How large is the last one?"),
        "oarlock_snapshot_last_index": Row("How far in the log does it go?", "log index"),
        "oarlock_snapshot_written_bytes_total": Row("How much was written for snapshots?"),
        "oarlock_snapshots_damaged": Row("How many were damaged on the disk, and set aside?", "snapshots"),
        "oarlock_snapshot_readers": Row("How many clients copy one now? At most 4.", "clients"),
    },
    "HTTP": {
        "oarlock_http_requests_total": Row("What is asked, and how is it answered?", "requests"),
        "oarlock_http_request_seconds": Row("How long do answers take?"),
        "oarlock_http_reading_bytes": Row("How much memory do large bodies take that are still being received?"),
        "oarlock_http_connections_rejected_total": Row("Which connections were ended, and why?", "connections"),
        "oarlock_watchers": Row("How many clients wait for changes or locks?", "requests"),
        "oarlock_watchers_cut_off_total": Row("How many watches ended, as nobody read them?", "watches"),
    },
    "Between members": {
        "oarlock_peer_bytes_total": Row("How much do members send each other?"),
        "oarlock_peer_frames_total": Row("In how many pieces?", "frames"),
        "oarlock_peer_snapshot_bytes_total": Row("How much of snapshots goes from one to the other?"),
        "oarlock_peer_reconnects_total": Row("How often did a stream break, and was opened again?", "streams"),
        "oarlock_peer_dial_failures_total": Row("How often did a member not answer a call?", "calls"),
        "oarlock_peer_streams_silent_total": Row("How often did a member say nothing any more?", "streams"),
        "oarlock_peer_streams_stalled_total": Row("How often did a member read nothing any more?", "streams"),
        "oarlock_peer_messages_dropped_total": Row("Which messages were not sent, and why?", "messages"),
        "oarlock_peer_rejected_total": Row("Whom did it refuse, and why?", "connections, frames"),
        "oarlock_peer_refused_total": Row("Who refused it, and why?", "connections"),
        "oarlock_peer_duplicates": Row("How many members had a duplicate in the last five minutes?", "node ids"),
    },
    "Process of a member": {
        "process_cpu_seconds_total": Row("How much processor time does it use?"),
        "process_resident_memory_bytes": Row("How much memory? The store counts, as far as it is mapped."),
        "process_virtual_memory_bytes": Row("How much address space? Always over a tebibyte."),
        "process_open_fds": Row("How many files and connections are open?", "files"),
        "process_max_fds": Row("How many may be?", "files"),
        "process_start_time_seconds": Row("When did it start?", "Unix time"),
    },
    "Operator": {
        "oarlock_operator_clusters": Row("How many RaftClusters does it manage?", "clusters"),
        "oarlock_operator_cluster_available": Row(
            "Are the cluster's clients served? No series while that is not expected: it is being bootstrapped, "
            "hibernates, is paused or deleted.",
            FLAG,
        ),
        "oarlock_operator_cluster_seen_timestamp_seconds": Row("When did the operator last see the cluster?"),
        "oarlock_operator_backup_last_success_timestamp_seconds": Row(
            "When was the last backup begun that succeeded? (only with a RaftBackupSchedule)"
        ),
        "oarlock_operator_backup_due_timestamp_seconds": Row(
            "When was the backup after that one due, or when is it? No series while the schedule is silent."
        ),
        "oarlock_operator_reconciles_total": Row("How often did it look after the cluster?", "passes"),
        "oarlock_operator_reconcile_failures_total": Row("How often did that fail?", "passes"),
        "oarlock_operator_reconcile_duration_seconds": Row("How long does it take?"),
        "oarlock_operator_membership_changes_total": Row("Which members came and went?", "members"),
        "oarlock_operator_actions_total": Row("What has it done?", "actions"),
        "oarlock_operator_log_lines_dropped_total": Row("Is what it logs lost, as nobody reads it?", "lines"),
    },
}


class Exported(NamedTuple):
    type: str
    labels: tuple[str, ...]


class _Any(Machine):
    """A machine of a user's, as that has metrics of its own."""

    @command
    def add(self) -> None: ...


async def of_a_member(directory: Path) -> list[Metric]:
    """With TLS, and a state machine of its user's: then it has them all."""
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
    """Raises ValueError where the page and what is exported differ."""
    with tempfile.TemporaryDirectory() as directory:
        families = asyncio.run(of_a_member(Path(directory)))
    return page(exported([*families, *of_the_operator()]), QUESTIONS)


def page(found: Mapping[str, Exported], questions: Mapping[str, Mapping[str, Row]]) -> str:
    asked = [name for rows in questions.values() for name in rows]
    if missing := sorted(found.keys() - set(asked)):
        raise ValueError(f"which question do these answer? Say so in tools/metrics.py: {', '.join(missing)}")
    if gone := sorted(set(asked) - found.keys()):
        raise ValueError(f"nobody exports these: {', '.join(gone)}")
    return "".join(_lines(found, questions))


def _lines(found: Mapping[str, Exported], questions: Mapping[str, Mapping[str, Row]]) -> Iterator[str]:
    yield "<!-- Generated by tools/render.py from tools/metrics.py. Do not edit. -->\n" + HEAD
    for topic, rows in questions.items():
        yield f"\n## {topic}\n\n| metric | question | unit | type | labels |\n|---|---|---|---|---|\n"
        for name, row in rows.items():
            ending = name.removesuffix("_total")
            unit = row.unit or next(unit for suffix, unit in UNITS.items() if ending.endswith(suffix))
            labels = ", ".join(f"`{label}`" for label in found[name].labels)
            yield f"| `{name}` | {row.question} | {unit} | {found[name].type} | {labels} |\n"
