"""The alerts, as one table. `tools/render.py --write` makes the rule file, the chart's PrometheusRule and the
table of docs/runbook.md from it; that page has a section for each name, with what to do.

* What is asked is what members and operator export, with the labels `namespace` and `pod`, or without them.
* A member that is gone cannot say so: its leader does. A cluster that nobody wants to run has no series at all.
* A cluster is called as its pods are, without their number; without Kubernetes by its job in Prometheus.
* `after` outlasts what a rolling update does, member by member.
"""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

RUNBOOK = "docs/runbook.md"
CLUSTER = "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }}"
MEMBER = "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }}"


@dataclass(frozen=True)
class Alert:
    name: str
    severity: Literal["warning", "critical"]
    after: int  # minutes for which the expression has to hold
    expression: str
    summary: str  # a template of Prometheus: who, and how much
    when: str  # for the table of the runbook


def by_cluster(function: str, series: str) -> str:
    """One value for each cluster, with the labels `namespace` and `cluster`."""
    named = f'label_replace({series}, "cluster", "$1", "job", "(.+)")'
    named = f'label_replace({named}, "cluster", "$1", "pod", "(.+)-[0-9]+")'
    return f"{function} by (namespace, cluster) ({named})"


NO_LEADER = f"""\
# Members that answer, and hear no leader; those with an empty disk wait for none.
{by_cluster("min", "(oarlock_raft_leader_contact_age_seconds and oarlock_raft_term > 0)")} > 5
# No member answers: the operator knows whether there should be any.
or max by (namespace, cluster) (oarlock_operator_cluster_available) == 0
# The same without Kubernetes: targets that were members yesterday, and none of them is up.
or {by_cluster("max", '(up{pod=""} and on (job, instance) present_over_time(oarlock_member_ready[1d]))')} == 0"""

UNSEEN = f"""\
time() - max by (namespace, cluster) (last_over_time(oarlock_operator_cluster_seen_timestamp_seconds[1d])) > 120
# ... of those whose members run: it is no news of a cluster that was deleted.
and on (namespace, cluster) {by_cluster("count", "oarlock_member_ready")}"""

ALERTS = (
    Alert(
        "OarlockNoLeader",
        "critical",
        2,
        NO_LEADER,
        f"Cluster {CLUSTER} has had no leader for 2 minutes: it takes no writes, and answers no linearizable reads.",
        "A cluster has no leader, or none of its members answers.",
    ),
    Alert(
        "OarlockLeaderChanges",
        "warning",
        5,
        f"{by_cluster('max', 'round(increase(oarlock_raft_leader_changes_total[10m]))')} > 3",
        f"Cluster {CLUSTER} has changed its leader "
        '{{ $value | printf "%.0f" }} times in 10 minutes. Each change holds up its clients for a second or two.',
        "More than three changes of the leader in 10 minutes.",
    ),
    Alert(
        "OarlockMemberDown",
        "warning",
        10,
        f"{by_cluster('min', 'oarlock_raft_peer_in_contact').replace('cluster)', 'cluster, peer)', 1)} == 0",
        "Member {{ $labels.peer }} of cluster " + CLUSTER + " has not answered its leader for 10 minutes.",
        "A member does not answer its leader.",
    ),
    Alert(
        "OarlockQuorumAtRisk",
        "warning",
        15,
        f"{by_cluster('max', 'oarlock_raft_voters')} >= 3\n"
        f"and on (namespace, cluster) {by_cluster('max', 'oarlock_raft_failure_tolerance')} <= 0",
        f"Of the {{{{ $value }}}} voters of cluster {CLUSTER} only a bare majority answers: "
        "one more failure, and it takes no writes.",
        "One more failure would stop a cluster of three or more.",
    ),
    Alert(
        "OarlockCommitLag",
        "warning",
        5,
        f"{by_cluster('max', 'avg_over_time(oarlock_raft_commit_wait_seconds[5m])')} > 1",
        f"Writes of cluster {CLUSTER} wait {{{{ $value | humanizeDuration }}}} for a majority to store them.",
        "Writes wait more than a second for a majority.",
    ),
    Alert(
        "OarlockApplyLag",
        "warning",
        10,
        "oarlock_raft_apply_lag_entries > 1000\n"
        "or (oarlock_raft_apply_lag_entries > 0 and changes(oarlock_raft_applied_index[5m]) == 0)",
        f"Member {MEMBER} has not applied {{{{ $value }}}} committed entries: reads there wait, or are old.",
        "A member has over 1,000 committed entries to apply, or is stuck before one.",
    ),
    Alert(
        "OarlockSlowDisk",
        "warning",
        10,
        "histogram_quantile(0.99, rate(oarlock_wal_fsync_seconds_bucket[5m])) > 0.5",
        f"The disk of member {MEMBER} takes {{{{ $value | humanizeDuration }}}} to store a write (99th percentile).",
        "One write in a hundred takes the disk over half a second.",
    ),
    Alert(
        "OarlockDiskFillingUp",
        "warning",
        30,
        "oarlock_storage_free_bytes and predict_linear(oarlock_storage_free_bytes[1h], 4 * 3600) < 0",
        f"The disk of member {MEMBER} will be full within 4 hours, as it fills now. "
        "{{ $value | humanize1024 }}B are free.",
        "A disk will be full within four hours, if it goes on like this.",
    ),
    Alert(
        "OarlockDiskFillingUp",
        "critical",
        5,
        "oarlock_storage_free_bytes and oarlock_storage_low_on_space == 1",
        f"The disk of member {MEMBER} has {{{{ $value | humanize1024 }}}}B left. "
        "Once a majority is as short of space, puts are refused.",
        "A member is so short of space that it votes for refusing puts.",
    ),
    Alert(
        "OarlockSnapshotFailing",
        "warning",
        15,
        "increase(oarlock_snapshot_failures_total[5m]) > 0",
        f"Member {MEMBER} has failed to take a snapshot for 15 minutes: its log grows until the disk is full.",
        "A member tries again and again to take a snapshot, or to fetch one.",
    ),
    Alert(
        "OarlockStatesDiffer",
        "critical",
        1,
        f"{by_cluster('max', 'oarlock_raft_diverged_peers')} > 0",
        f"In cluster {CLUSTER}, {{{{ $value }}}} of the members hold other data than their leader.",
        "Members applied the same log to different states, and no majority can tell which is right.",
    ),
    Alert(
        "OarlockDuplicateMember",
        "critical",
        1,
        f"{by_cluster('max', 'oarlock_peer_duplicates')} > 0",
        f"Cluster {CLUSTER} has rejected duplicates of {{{{ $value }}}} of its members: "
        "a process runs on a copy of a data directory.",
        "A member has rejected a second process with a member's id, or a member of another scope.",
    ),
    Alert(
        "OarlockCertificateExpires",
        "warning",
        5,
        "oarlock_certificate_expires_timestamp_seconds < time() + 14 * 86400",
        f"The certificate of member {MEMBER} is valid until {{{{ $value | humanizeTimestamp }}}}.",
        "The certificate of a member ends within 14 days.",
    ),
    Alert(
        "OarlockCertificateExpires",
        "critical",
        5,
        "oarlock_certificate_expires_timestamp_seconds < time() + 3 * 86400",
        f"The certificate of member {MEMBER} is valid until {{{{ $value | humanizeTimestamp }}}}.",
        "It ends within 3 days.",
    ),
    Alert(
        "OarlockBackupTooOld",
        "warning",
        5,
        "time() - max by (namespace, cluster, schedule) (oarlock_operator_backup_due_timestamp_seconds) > 3600",
        f"Cluster {CLUSTER} has no new backup of the schedule {{{{ $labels.schedule }}}}: "
        "one was due {{ $value | humanizeDuration }} ago.",
        "A backup that a RaftBackupSchedule should have made is an hour overdue.",
    ),
    Alert(
        "OarlockOperatorBlind",
        "warning",
        5,
        UNSEEN,
        f"The operator has not seen cluster {CLUSTER} for {{{{ $value | humanizeDuration }}}}: "
        "nobody repairs, scales or updates it.",
        "The members of a RaftCluster run, and the operator has not seen it for two minutes.",
    ),
)


def section(alert: Alert) -> str:
    """Where the runbook says what to do."""
    return f"{RUNBOOK}#{alert.name.lower()}"


def rules(*, faster: int = 1) -> str:
    """The rule file. `faster`: it does not wait as long before an alert fires, for tests; what is asked stays."""
    return "".join(_lines(faster))


def _lines(faster: int) -> Iterator[str]:
    yield "# Generated from charts/alerts.py: a rule file of Prometheus, of which the chart makes a PrometheusRule.\n"
    yield "groups:\n  - name: oarlock\n    rules:\n"
    for alert in ALERTS:
        yield f"      - alert: {alert.name}\n        expr: |-\n"
        yield from (f"          {line}\n" for line in alert.expression.splitlines())
        yield f"        for: {alert.after * 60 // faster}s\n" if faster > 1 else f"        for: {alert.after}m\n"
        yield f"        labels: {{severity: {alert.severity}}}\n        annotations:\n"
        yield f"          summary: {json.dumps(alert.summary)}\n          runbook_url: {section(alert)}\n"


def table() -> str:
    """For the runbook: one row an alert, its severities in it."""
    lines = ["| alert | fires when | for | severity |", "|---|---|---|---|"]
    for alert in ALERTS:
        link = f"[`{alert.name}`](#{alert.name.lower()})"
        lines.append(f"| {link} | {alert.when} | {alert.after} min | {alert.severity} |")
    return "".join(f"{line}\n" for line in lines)
