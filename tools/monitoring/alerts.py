"""Defines the Prometheus alerts.

`tools/render.py --write` generates the rule file for the chart's PrometheusRule and the table of alerts in
docs/reference/alerts.md from this module. The runbook has a section with instructions for each alert name.

* The expressions use the metrics of the members and the operator, and work with or without the `namespace` and `pod`
  labels.
* A member that is down exports no metrics, so the alerts detect it through the leader's metrics. A cluster that was
  stopped on purpose has no series that could fire an alert.
* A cluster's name is its Pod name without the ordinal. Outside Kubernetes, it is the name of the Prometheus job.
* An alert's labels, and therefore its timer, survive the replacement of a Pod. Alerts with long delays also bridge the
  gap in which a member, the leader or the active operator is missing.
* Each alert's delay (`after`) is long enough that a rolling update, which restarts one member at a time, does not fire
  the alert.
"""

import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Literal

from tools.monitoring.elections import elections

from oarlock.cluster import problems
from oarlock.cluster.problems import Problem
from oarlock.cluster.shared_limits import CRITICAL_PERCENT, WARNING_PERCENT
from oarlock.wire.health_rules import THROTTLED_RATIO
from oarlock_operator.api.archive import INACTIVE_REASONS

GAP = "3m"  # The time for which the last value of a missing series still counts.
RUNBOOK = "docs/runbook.md"
CLUSTER = "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ $labels.cluster }}"
MEMBER = "{{ with $labels.namespace }}{{ . }}/{{ end }}{{ or $labels.pod $labels.instance }}"


@dataclass(frozen=True)
class Alert:
    problem: Problem
    severity: Literal["warning", "critical"]
    after: int  # minutes for which the expression must be true before the alert fires
    expression: str
    summary: str  # a Prometheus template that names the cluster or member and shows the measured value
    when: str  # the "Fires when" column in the alert reference

    @property
    def name(self) -> str:
        return self.problem.alert


def by_cluster(function: str, series: str, *labels: str) -> str:
    """Aggregates a series to one value for each cluster, with `namespace`, `cluster` and the given labels."""
    named = f'label_replace({series}, "cluster", "$1", "job", "(.+)")'
    named = f'label_replace({named}, "cluster", "$1", "pod", "(.+)-[0-9]+")'
    return by_resource(function, named, *labels)


def by_archive(function: str, series: str, *labels: str) -> str:
    """Aggregates a series of the archivers to one value for each cluster."""
    named = f'label_replace({series}, "cluster", "$1", "job", "(.+)")'
    return by_resource(function, f'label_replace({named}, "cluster", "$1", "pod", "(.+)-archiver-.+")', *labels)


def by_resource(function: str, series: str, *labels: str) -> str:
    """Aggregates a series that already has the label `cluster`, such as those of all operator replicas."""
    return f"{function} by ({', '.join(('namespace', 'cluster', *labels))}) ({series})"


def by_member(function: str, series: str, *labels: str) -> str:
    """Aggregates a series to one value for each member. Its address identifies a member only if it has no Pod."""
    kept = ", ".join(("namespace", "job", "pod", "instance", *labels))
    distinct = f'label_replace({series}, "address", "$1", "instance", "(.+)")'  # Prometheus rejects equal label sets.
    return f'{function} by ({kept}) (label_replace({distinct}, "instance", "", "pod", ".+"))'


def bridged(aggregate: Callable[..., str], metric: str, *labels: str, gap: str = GAP) -> str:
    """Returns the aggregated gauge, or its last value if it has been missing for less than `gap`."""
    return (
        f"({aggregate('max', metric, *labels)}\n  or {aggregate('max', f'last_over_time({metric}[{gap}])', *labels)})"
    )


def true_condition(matchers: str, *labels: str) -> str:
    """Returns the matching conditions that are True, with `reason` and the given labels."""
    return bridged(by_resource, f'oarlock_operator_condition{{status="True",{matchers}}}', "reason", *labels)


# These reasons of the condition Degraded have their own alerts, or are a normal part of a long operation.
# The exceptions have no alert of their own that detects every occurrence.
UNCOVERED = (problems.VOTERS_MISSING, problems.STORAGE_FAILED, problems.CLOCK_SKEW)
COVERED_REASONS = "|".join(
    [
        *(reason for problem in problems.CATALOG if problem not in UNCOVERED for reason in problem.reasons),
        "StorageClassDiffers",
    ]
)
VOTERS = bridged(by_cluster, "oarlock_raft_voters")
VOTERS_MISSING = true_condition(f'kind="RaftCluster",type="Degraded",reason="{problems.VOTERS_MISSING.reasons[0]}"')
APPLY_LAG = bridged(by_member, "oarlock_raft_apply_lag_entries")
FREE_BYTES = bridged(by_member, "oarlock_storage_free_bytes")
EXPIRES = bridged(by_member, "oarlock_certificate_expires_timestamp_seconds")
LIMIT_SHARE = bridged(by_cluster, "(oarlock_shared_limit_used / oarlock_shared_limit_capacity)", "limit", gap=f"{GAP}:")
LIMIT_SUMMARY = f"Cluster {CLUSTER} uses {{{{ $value | humanizePercentage }}}} of its limit {{{{ $labels.limit }}}}."

MEMBER_DOWN = f"""\
{by_cluster("min", "oarlock_raft_peer_in_contact", "peer")} == 0
# During an election, no leader reports on the peers.
or ({by_cluster("max", f"last_over_time(oarlock_raft_peer_in_contact[{GAP}])", "peer")} == 0
  unless on (namespace, cluster) {by_cluster("count", "oarlock_raft_voters")})"""

PEER_UNREACHABLE_NOW = f"""\
{by_member("max", "oarlock_member_peer_unreachable", "peer")} > 0
# A peer that is down has its own alert.
and on (namespace, peer) label_replace(oarlock_build_info and on (job, instance) oarlock_member_ready == 1,
  "peer", "$1", "node_id", "(.+)")"""
PEER_UNREACHABLE = f"""\
{PEER_UNREACHABLE_NOW}
# The series also disappears when the peer is reachable again, so its last value counts only for a missing member.
or (last_over_time(({PEER_UNREACHABLE_NOW})[{GAP}:])
  unless ignoring (peer) {by_member("max", "oarlock_member_ready")})"""

SNAPSHOT_FAILING = f"""\
{by_member("max", "increase(oarlock_snapshot_failures_total[5m])")} > 0
# A new Pod's failures can precede its first scrape.
or {by_member("max", "oarlock_snapshot_failures_total unless oarlock_snapshot_failures_total offset 5m")} > 0"""

MIGRATION_FAILED = f"""\
{true_condition('kind="RaftCluster",type="Stalled",reason="MigrationFailed"')}
# The leader reports the same failure without an operator. The labels are equal, so only one alert fires.
or label_replace({bridged(by_cluster, "oarlock_machine_activation_failing")} > 0,
  "reason", "MigrationFailed", "", "")"""

NO_LEADER = f"""\
# Members are running but have no contact with a leader. Members with an empty disk (term 0) do not expect a leader.
{by_cluster("min", "(oarlock_raft_leader_contact_age_seconds and oarlock_raft_term > 0)")} >= 0
# A member that has just restarted also has a low contact age, but it has not seen a leader.
unless {by_cluster("min", "(oarlock_raft_leader_contact_age_seconds and oarlock_raft_leader_changes_total > 0)")} <= 5
# No member is reachable. The operator exports this series only if the cluster should be running.
or {bridged(by_resource, "oarlock_operator_cluster_available", gap="1m")} == 0
# The same case outside Kubernetes: all targets that were members within the last day are down.
or {by_cluster("max", '(up{pod=""} and on (job, instance) present_over_time(oarlock_member_ready[1d]))')} == 0"""

UNSEEN = f"""\
time() - max by (namespace, cluster) (last_over_time(oarlock_operator_cluster_seen_timestamp_seconds[1d])) > 120
# A deleted cluster has no members, and no operator tries to reconcile it.
and on (namespace, cluster) ({bridged(by_cluster, "oarlock_member_ready")}
  or ({bridged(by_resource, "oarlock_operator_reconcile_failures_total")}
  # A hibernated cluster needs no repairs.
  unless {bridged(by_resource, "oarlock_operator_cluster_desired_members", gap="1d")} == 0))"""

OPERATOR_DOWN = """\
# Every installation that was scraped within the last day counts, even if its targets have disappeared.
max by (namespace, job) (present_over_time(oarlock_operator_leader[1d]))
unless on (namespace, job) (oarlock_operator_leader == 1 unless oarlock_operator_ready == 0)"""

NOT_ARCHIVING = f'oarlock_operator_condition{{type="Archiving",status!="True",reason!~"{"|".join(INACTIVE_REASONS)}"}}'
ARCHIVER_UP = '(up{pod=""} and on (job, instance) present_over_time(oarlock_archive_lag_seconds[1d]))'
ARCHIVER_FAILING = f"""\
{bridged(by_resource, NOT_ARCHIVING)}
# Outside Kubernetes: all targets that were archivers within the last day are down.
or {by_archive("max", ARCHIVER_UP)} == 0"""

ALERTS = (
    Alert(
        problems.NO_LEADER,
        "critical",
        2,
        NO_LEADER,
        f"Cluster {CLUSTER} has had no leader for 2 minutes and cannot serve writes or linearizable reads.",
        "A cluster has no leader, or none of its members is reachable.",
    ),
    Alert(
        problems.COMMIT_STALLED,
        "critical",
        2,
        f"{by_cluster('max', 'oarlock_raft_commit_stall_seconds')} > 0",
        f"Cluster {CLUSTER} has a leader, but has committed no write for {{{{ $value | humanizeDuration }}}}.",
        "A leader commits nothing, although writes are waiting.",
    ),
    Alert(
        problems.LEADER_UNREACHABLE,
        "warning",
        5,
        true_condition(f'kind="RaftCluster",type="Degraded",reason="{problems.LEADER_UNREACHABLE.reasons[0]}"'),
        f"Cluster {CLUSTER} has a leader with a quorum, but the operator has not reached that leader for 5 minutes.",
        "The followers have a leader that the operator cannot reach.",
    ),
    Alert(
        problems.LEADER_CHANGES,
        "warning",
        5,
        f"({elections(by_cluster, '', '10m', '10m')}) > 3",
        f"Cluster {CLUSTER} has had {{{{ $value }}}} elections in 10 minutes. "
        "Each election can delay requests by 1 to 2 seconds.",
        "There were more than three elections in 10 minutes.",
    ),
    Alert(
        problems.MEMBER_UNREACHABLE,
        "warning",
        10,
        MEMBER_DOWN,
        "Member {{ $labels.peer }} of cluster " + CLUSTER + " has not responded to the leader for 10 minutes.",
        "A member does not respond to the leader.",
    ),
    Alert(
        problems.MEMBER_IMPAIRED,
        "warning",
        5,
        f"{bridged(by_member, 'oarlock_member_impaired')} > 0",
        f"Member {MEMBER} has a slow or hung disk, or receives no entries, so it adds no fault tolerance.",
        "A member's disk hangs or is much slower than the others, or the leader's entries do not reach the member.",
    ),
    Alert(
        problems.PEER_UNREACHABLE,
        "warning",
        5,
        PEER_UNREACHABLE,
        f"Member {MEMBER} cannot connect to {{{{ $labels.peer }}}}, although that member is running.",
        "A member cannot connect to a running peer, or cannot look up its name.",
    ),
    Alert(
        problems.CPU_THROTTLED,
        "warning",
        10,
        f"{bridged(by_member, 'oarlock_member_cpu_throttled_ratio')} > {THROTTLED_RATIO}",
        f"A CPU limit stops member {MEMBER} for {{{{ $value | humanizePercentage }}}} of the time.",
        "A CPU limit stops a member for more than half of the time.",
    ),
    Alert(
        problems.QUORUM_AT_RISK,
        "warning",
        15,
        f"({VOTERS} >= 3\n  or {VOTERS}\n  and on (namespace, cluster) {VOTERS_MISSING})\n"
        f"and on (namespace, cluster) {bridged(by_cluster, 'oarlock_raft_failure_tolerance')} <= 0",
        f"Only a bare majority of the {{{{ $value }}}} voters in cluster {CLUSTER} is responding. "
        "If one more voter fails, the cluster cannot accept writes.",
        "One more failure would stop a cluster that has three or more voters, or that is missing a voter.",
    ),
    Alert(
        problems.COMMIT_LAG,
        "warning",
        5,
        f"avg_over_time({by_cluster('max', 'oarlock_raft_commit_wait_seconds')}[5m:]) > 1",
        f"Writes to cluster {CLUSTER} are waiting {{{{ $value | humanizeDuration }}}} for a quorum to commit them.",
        "The oldest uncommitted write has waited for more than one second, averaged over 5 minutes.",
    ),
    Alert(
        problems.APPLY_LAG,
        "warning",
        10,
        f"{APPLY_LAG} > 1000\n"
        f"or ({APPLY_LAG} > 0\n  and {by_member('max', 'changes(oarlock_raft_applied_index[5m])')} == 0)",
        f"Member {MEMBER} has not applied {{{{ $value }}}} committed log entries. "
        "Reads from this member are delayed or stale.",
        "A member has more than 1,000 committed entries left to apply, or has entries left and has applied none for 5 "
        "minutes.",
    ),
    Alert(
        problems.SLOW_DISK,
        "warning",
        10,
        f"histogram_quantile(0.99, {by_member('sum', 'rate(oarlock_wal_fsync_seconds_bucket[5m])', 'le')}) > 0.5",
        f"The disk of member {MEMBER} takes {{{{ $value | humanizeDuration }}}} to sync a log write (99th percentile).",
        "The 99th percentile of a member's log write latency is above 500 ms.",
    ),
    Alert(
        problems.DISK_FULL,
        "warning",
        30,
        f"{FREE_BYTES}\nand predict_linear({by_member('max', 'oarlock_storage_free_bytes')}[1h:], 4 * 3600) < 0",
        f"At the current rate, the disk of member {MEMBER} will be full within 4 hours. "
        "It has {{ $value | humanize1024 }}B free.",
        "At the rate of the last hour, a member's disk will be full within 4 hours.",
    ),
    Alert(
        problems.DISK_FULL,
        "critical",
        5,
        f"{FREE_BYTES}\nand {bridged(by_member, 'oarlock_storage_low_on_space')} == 1",
        f"The disk of member {MEMBER} has only {{{{ $value | humanize1024 }}}}B free. "
        "The cluster rejects puts when half or more of its voters are low on space.",
        "A member is low on disk space. The cluster rejects puts when half or more of its voters are low on space.",
    ),
    Alert(
        problems.SHARED_LIMIT,
        "warning",
        1,  # The delays are short, because a table of idempotency records can fill and empty within ten minutes.
        f"{LIMIT_SHARE} >= {WARNING_PERCENT / 100}",
        LIMIT_SUMMARY,
        f"A cluster uses {WARNING_PERCENT}% or more of a limit that all clients share, such as that on leases.",
    ),
    Alert(
        problems.SHARED_LIMIT,
        "critical",
        1,
        f"{LIMIT_SHARE} >= {CRITICAL_PERCENT / 100}",
        f"{LIMIT_SUMMARY} At the limit, it rejects the requests that need more.",
        f"A cluster uses {CRITICAL_PERCENT}% or more of such a limit.",
    ),
    Alert(
        problems.SNAPSHOT_FAILING,
        "warning",
        15,
        SNAPSHOT_FAILING,
        f"Snapshots on member {MEMBER} have been failing for 15 minutes. Its log can grow until the disk is full.",
        "A member repeatedly fails to take a snapshot or to fetch one from another member.",
    ),
    Alert(
        problems.STATES_DIFFER,
        "critical",
        1,
        f"{by_cluster('max', 'oarlock_raft_diverged_peers')} > 0",
        f"In cluster {CLUSTER}, the data of {{{{ $value }}}} of the members differs from the leader's data.",
        "Members have different data after applying the same log, and no majority of them agrees on which data is "
        "correct.",
    ),
    Alert(
        problems.STATE_DAMAGED,
        "warning",
        1,
        f"{by_member('max', 'oarlock_state_repairing')} > 0\n"
        f"or {by_member('max', 'increase(oarlock_state_repairs_total[1h])')} > 0\n"
        # A member that starts with a damaged state can repair it before the first scrape.
        f"or {by_member('max', 'oarlock_state_repairs_total unless oarlock_state_repairs_total offset 1h')} > 0",
        f"Member {MEMBER} has found damage in its state, and repairs it automatically. Check its disk and memory.",
        "A member is repairing its state, or has repaired it in the last hour.",
    ),
    Alert(
        problems.STATE_DAMAGED,
        "critical",
        5,
        f"{bridged(by_member, 'oarlock_state_damaged')} > 0",
        f"The state of member {MEMBER} is damaged, and no intact copy is available.",
        "A member's state is damaged, and neither its snapshots nor its peers can repair it.",
    ),
    Alert(
        problems.REPAIR_CHANGED_RESULTS,
        "critical",
        1,
        f"{bridged(by_member, 'oarlock_state_repair_alarm')} > 0",
        f"A repair of member {MEMBER} may have undone acknowledged writes.",
        "A repair has changed the results of writes, and the alarm has not been cleared.",
    ),
    Alert(
        problems.PAGE_CHECK_OVERDUE,
        "warning",
        5,
        f"{bridged(by_member, 'oarlock_page_check_overdue_seconds')} > 3600",
        f"Member {MEMBER} has not finished a due check of its state's pages for an hour.",
        "A check of a member's pages has been due for an hour without finishing.",
    ),
    Alert(
        problems.TIMERS_FAILED,
        "warning",
        5,
        f"{bridged(by_cluster, 'oarlock_machine_failed_timers')} > 0",
        f"In cluster {CLUSTER}, {{{{ $value }}}} of the timers failed. Their work is not done until you retry them.",
        "A custom state machine has failed timers, which an administrator must retry or discard.",
    ),
    Alert(
        problems.PERIODIC_COMMAND_FAILS,
        "warning",
        5,
        f"{bridged(by_cluster, 'oarlock_machine_failing_periodic_commands')} > 0",
        f"In cluster {CLUSTER}, the latest run of {{{{ $value }}}} of the periodic commands failed.",
        "The latest run of a periodic command of a custom state machine has failed.",
    ),
    Alert(
        problems.DUPLICATE_MEMBER,
        "critical",
        1,
        f"{by_cluster('max', 'oarlock_peer_duplicates')} > 0",
        f"Cluster {CLUSTER} has rejected duplicates of {{{{ $value }}}} of its members. "
        "A process is running on a copy of a member's data directory.",
        "A member has rejected a second process that uses an existing node ID, or a peer from a different "
        "installation (scope) of the cluster.",
    ),
    Alert(
        problems.CERTIFICATE_EXPIRES,
        "warning",
        5,
        f"{EXPIRES} < time() + 14 * 86400",
        f"The certificate of member {MEMBER} expires at {{{{ $value | humanizeTimestamp }}}}.",
        "A member's certificate expires within 14 days.",
    ),
    Alert(
        problems.CERTIFICATE_EXPIRES,
        "critical",
        5,
        f"{EXPIRES} < time() + 3 * 86400",
        f"The certificate of member {MEMBER} expires at {{{{ $value | humanizeTimestamp }}}}.",
        "A member's certificate expires within 3 days.",
    ),
    Alert(
        problems.BACKUP_TOO_OLD,
        "warning",
        5,
        f"time() - {bridged(by_resource, 'oarlock_operator_backup_due_timestamp_seconds', 'schedule')} > 3600",
        f"A backup of cluster {CLUSTER} on the schedule {{{{ $labels.schedule }}}} "
        "was due {{ $value | humanizeDuration }} ago, and no backup has succeeded since.",
        "A backup of a RaftBackupSchedule was due more than one hour ago, and no backup has succeeded since.",
    ),
    Alert(
        problems.ARCHIVE_LAG,
        "warning",
        5,
        f"{bridged(by_archive, 'oarlock_archive_lag_seconds')} > 120",
        f"The archive of cluster {CLUSTER} is {{{{ $value | humanizeDuration }}}} behind. "
        "Newer writes cannot be restored.",
        "An archive is more than 2 minutes behind its cluster.",
    ),
    Alert(
        problems.ARCHIVE_GAP,
        "warning",
        1,
        f"time() - ({bridged(by_archive, 'oarlock_archive_last_gap_timestamp_seconds')} > 0) < 3600",
        f"The archive of cluster {CLUSTER} has a new gap. The points in that gap cannot be restored.",
        "A gap in an archive ended or was found within the last hour.",
    ),
    Alert(
        problems.ARCHIVER_FAILING,
        "warning",
        10,
        ARCHIVER_FAILING,
        f"The archiver of cluster {CLUSTER} has been missing or failing for 10 minutes.",
        "An archiver is not running, or the condition `Archiving` reports a different problem.",
    ),
    Alert(
        problems.ROLLOUT_STALLED,
        "warning",
        5,
        true_condition('kind="RaftCluster",type="Stalled",reason!="MigrationFailed"'),
        f"The operator cannot apply the spec of cluster {CLUSTER} ({{{{ $labels.reason }}}}).",
        "A change to a RaftCluster is invalid, was rejected, is stuck or was rolled back.",
    ),
    Alert(
        problems.MIGRATION_FAILED,
        "warning",
        5,
        MIGRATION_FAILED,
        f"Cluster {CLUSTER} cannot activate the new version of its state machine, so new commands are rejected.",
        "The migration of a custom state machine keeps failing.",
    ),
    Alert(
        problems.TABLES_RESTRICTED,
        "warning",
        5,
        f"{bridged(by_cluster, 'oarlock_machine_restricted_tables')} > 0",
        f"The leader of cluster {CLUSTER} may reject writes to some tables until its class version is active.",
        "The leader runs a class version that is not active, and that changes or removes an index.",
    ),
    Alert(
        problems.ACTIVATION_HELD,
        "warning",
        24 * 60,
        f"{bridged(by_cluster, 'oarlock_machine_held_class_version')} > 0",
        f"Cluster {CLUSTER} has held back version {{{{ $value }}}} of its state machine for a day.",
        "The activation of a new class version has been held for a day.",
    ),
    Alert(
        problems.CLUSTER_DEGRADED,
        "warning",
        30,
        true_condition(f'kind="RaftCluster",type="Degraded",reason!~"{COVERED_REASONS}"'),
        f"Cluster {CLUSTER} has been degraded for 30 minutes ({{{{ $labels.reason }}}}).",
        "A RaftCluster is `Degraded` for a reason that has no alert of its own, such as `SharedNode`.",
    ),
    Alert(
        problems.RESOURCE_STALLED,
        "warning",
        15,
        true_condition('kind=~"RaftUser|RaftBackupSchedule",type="Stalled",reason!~"Backup.*"', "kind", "name"),
        "The operator cannot apply {{ $labels.kind }} {{ $labels.namespace }}/{{ $labels.name }} "
        "({{ $labels.reason }}).",
        "A RaftUser cannot get its credentials, or a RaftBackupSchedule is invalid.",
    ),
    Alert(
        problems.OPERATOR_DOWN,
        "warning",
        10,
        OPERATOR_DOWN,
        "The operator{{ with $labels.namespace }} in namespace {{ . }}{{ end }} has had no working replica for 10 "
        "minutes, so the status of its clusters is out of date.",
        "No replica of the operator is active, has access to the API server and can be scraped.",
    ),
    Alert(
        problems.OPERATOR_BLIND,
        "warning",
        5,
        UNSEEN,
        f"The operator has not observed cluster {CLUSTER} for {{{{ $value | humanizeDuration }}}}, "
        "so the cluster is not being repaired, scaled or updated.",
        "The operator has not observed a RaftCluster for 2 minutes, and the cluster is not hibernated.",
    ),
)


def section(alert: Alert) -> str:
    """Returns the link to the alert's section in the runbook."""
    return alert.problem.runbook


def describe(problem: Problem) -> str:
    """Returns the annotation `description`."""
    if problem.on_hosts in ("", problem.on_kubernetes):
        return f"{problem.cause} {problem.on_kubernetes}"
    return f"{problem.cause} On Kubernetes: {problem.on_kubernetes} On hosts: {problem.on_hosts}"


def rules(*, faster: int = 1) -> str:
    """Returns the Prometheus rule file. Tests pass `faster` to divide the `for` durations, but not the query ranges."""
    return "".join(_lines(faster))


def _lines(faster: int) -> Iterator[str]:
    yield "# Generated from tools/monitoring/alerts.py. Do not edit. The chart wraps these rules in a PrometheusRule.\n"
    yield "groups:\n  - name: oarlock\n    rules:\n"
    for alert in ALERTS:
        yield f"      - alert: {alert.name}\n        expr: |-\n"
        yield from (f"          {line}\n" for line in alert.expression.splitlines())
        yield f"        for: {alert.after * 60 // faster}s\n" if faster > 1 else f"        for: {alert.after}m\n"
        yield f"        labels: {{severity: {alert.severity}}}\n        annotations:\n"
        yield f"          summary: {json.dumps(alert.summary)}\n          runbook_url: {section(alert)}\n"
        yield f"          description: {json.dumps(describe(alert.problem))}\n"


def table() -> str:
    """Returns the reference's table of alerts, which has one row for each alert and severity."""
    lines = ["| Alert | Fires when | For | Severity |", "|---|---|---|---|"]
    for alert in ALERTS:
        link = f"[`{alert.name}`](../runbook.md#{alert.name.lower()})"
        lines.append(f"| {link} | {alert.when} | {alert.after} min | {alert.severity} |")
    return "".join(f"{line}\n" for line in lines)
