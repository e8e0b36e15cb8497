"""The alerts, by Prometheus itself: each fires after its time and not before, nothing that is meant to happen fires
one, and each says where to read on."""

import datetime
import pathlib
import re
import shutil
from collections.abc import Iterator
from typing import Any, NamedTuple

import pytest
import yaml
from prometheus_client import generate_latest
from tests.charts.alerting import (
    ACTIVE,
    ARCHIVER,
    ARCHIVER_NUMBER,
    BEGIN,
    END,
    GONE,
    LEADER_TERM,
    LEADS,
    MEMBER,
    NUMBERS,
    OPERATOR,
    REPLICA,
    STANDBY,
    Changes,
    Fired,
    Scenario,
    check_scenario,
    condition,
    ever_fired,
    fires_once,
    gone,
)
from tests.charts.rendering import OPERATOR as CHART
from tests.charts.rendering import ROOT, manifests
from tests.e2e.prometheus import scraping
from tests.support.in_process_member import running_member
from tests.support.process_cluster import cluster
from tools.monitoring import alerts

from oarlock.api.metrics.machine import MACHINE_METRICS
from oarlock.archive.metrics import ARCHIVER_METRICS
from oarlock.cli.dev.ca import DevCa
from oarlock.cluster.problems import CATALOG
from oarlock_operator.metrics import Metrics

pytestmark = pytest.mark.skipif(not shutil.which("promtool"), reason="needs Prometheus (Debian: prometheus)")
FILE = CHART / "files/alerts.yaml"
PAGE = (ROOT / alerts.RUNBOOK).read_text()
CLUSTER = {"namespace": "shop", "cluster": "db"}
CERTIFICATE = "oarlock_certificate_expires_timestamp_seconds"
LEASES_USED = 'oarlock_shared_limit_used{limit="leases"}'
DAY, STARTED_AT = 86400, 1200  # seconds; the time at which scenarios begin


class Case(NamedTuple):
    alert: str
    severity: str
    minute: float  # at which it fires; half a minute earlier nothing does
    summary: str
    changes: Changes
    labels: dict[str, str] = CLUSTER
    kubernetes: bool = True


def of(number: int) -> dict[str, str]:
    return {"job": "oarlock", "namespace": "shop", "pod": f"db-{number}"}


NO_LEADER = "Cluster {} has had no leader for 2 minutes and cannot serve writes or linearizable reads."
SILENT = {n: {"oarlock_raft_leader_contact_age_seconds": "9+30"} for n in NUMBERS}
DOWN = {n: {**gone(n)[n], "up": "0"} for n in NUMBERS}
APPEARS = f"_ 1x{END - BEGIN}"  # A new series would otherwise start one sample before the scenario.
NO_CLUSTER = {**gone(*NUMBERS), None: dict.fromkeys(OPERATOR, GONE)}
UNOBSERVED = {"oarlock_operator_cluster_seen_timestamp_seconds": str(STARTED_AT)}
OPERATOR_FAULTS = {
    "the operator's targets disappear": {n: dict.fromkeys(REPLICA, GONE) for n in (ACTIVE, STANDBY)},
    "the standby does not take over": {ACTIVE: dict.fromkeys(REPLICA, GONE)},
    "the operator restarts without permissions": {ACTIVE: {"oarlock_operator_ready": "0"}},
}
CASES = {
    "nobody hears a leader": Case("NoLeader", "critical", 2, NO_LEADER.format("shop/db"), SILENT),
    "every pod is gone": Case(
        *("NoLeader", "critical", 2, NO_LEADER.format("shop/db")),
        {**gone(*NUMBERS), None: {"oarlock_operator_cluster_available": "0"}},
    ),
    "every machine is off": Case(
        "NoLeader", "critical", 2, NO_LEADER.format("db"), DOWN, {"cluster": "db"}, kubernetes=False
    ),
    "a leader after the other": Case(
        *("LeaderChanges", "warning", 6.5),
        "Cluster shop/db has had 14 elections in 10 minutes. Each election can delay requests by 1 to 2 seconds.",
        {1: {LEADER_TERM: "4+1"}},
    ),
    "four elections between two scrapes": Case(
        *("LeaderChanges", "warning", 5),
        "Cluster shop/db has had 4 elections in 10 minutes. Each election can delay requests by 1 to 2 seconds.",
        {n: {LEADER_TERM: "7"} for n in NUMBERS},
    ),
    "a member keeps restarting without a leader": Case(
        *("NoLeader", "critical", 2, NO_LEADER.format("shop/db")),
        {**SILENT, 1: {"oarlock_raft_leader_contact_age_seconds": "1", "oarlock_raft_leader_changes_total": "0"}},
    ),
    "too much to apply outside Kubernetes": Case(
        *("ApplyLag", "warning", 10),
        "Member 10.0.0.1:2381 has not applied 1001 committed log entries. Reads from this member are delayed or stale.",
        {1: {"oarlock_raft_apply_lag_entries": "1001"}},
        {"job": "db", "instance": "10.0.0.1:2381"},
        kubernetes=False,
    ),
    "a pod is gone": Case(
        *("MemberDown", "warning", 10),
        "Member db-2-c0ffee of cluster shop/db has not responded to the leader for 10 minutes.",
        {**gone(2), 0: {'oarlock_raft_peer_in_contact{peer="db-2-c0ffee"}': "0"}},
        {**CLUSTER, "peer": "db-2-c0ffee"},
    ),
    "commits stall": Case(
        *("CommitStalled", "critical", 2),
        "Cluster shop/db has a leader, but has committed no write for 40s.",
        {0: {"oarlock_raft_commit_stall_seconds": "40"}},
    ),
    "a hung disk": Case(
        *("MemberImpaired", "warning", 5),
        "Member shop/db-1 has a slow or hung disk, or receives no entries, so it adds no fault tolerance.",
        {1: {'oarlock_member_impaired{cause="disk_hung"}': "1"}},
        of(1),
    ),
    "a running peer is unreachable": Case(
        *("PeerUnreachable", "warning", 5),
        "Member shop/db-1 cannot connect to db-2-c0ffee, although that member is running.",
        {
            1: {'oarlock_member_peer_unreachable{peer="db-2-c0ffee",cause="lookup_failed"}': APPEARS},
            2: {'oarlock_build_info{node_id="db-2-c0ffee"}': APPEARS},
        },
        {**of(1), "peer": "db-2-c0ffee"},
    ),
    "a throttled member": Case(
        *("CpuThrottled", "warning", 10),
        "A CPU limit stops member shop/db-1 for 90% of the time.",
        {1: {"oarlock_member_cpu_throttled_ratio": "0.9"}},
        of(1),
    ),
    "no more may fail": Case(
        *("QuorumAtRisk", "warning", 15),
        "Only a bare majority of the 3 voters in cluster shop/db is responding. "
        "If one more voter fails, the cluster cannot accept writes.",
        {0: {"oarlock_raft_failure_tolerance": "0"}},
    ),
    "a lost voter is not replaced": Case(
        *("QuorumAtRisk", "warning", 15),
        "Only a bare majority of the 2 voters in cluster shop/db is responding. "
        "If one more voter fails, the cluster cannot accept writes.",
        {
            0: {"oarlock_raft_failure_tolerance": "0", "oarlock_raft_voters": "2"},
            **{number: {"oarlock_raft_voters": "2"} for number in (1, 2)},
            None: {condition("Degraded", "VotersMissing"): APPEARS},
        },
    ),
    "a slow majority": Case(
        *("CommitLag", "warning", 6.5),
        "Writes to cluster shop/db are waiting 3s for a quorum to commit them.",
        {0: {"oarlock_raft_commit_wait_seconds": "3"}},
    ),
    "too much to apply": Case(
        *("ApplyLag", "warning", 10),
        "Member shop/db-1 has not applied 1001 committed log entries. Reads from this member are delayed or stale.",
        {1: {"oarlock_raft_apply_lag_entries": "1001"}},
        of(1),
    ),
    "stuck before an entry": Case(
        *("ApplyLag", "warning", 15),
        "Member shop/db-1 has not applied 5 committed log entries. Reads from this member are delayed or stale.",
        {1: {"oarlock_raft_apply_lag_entries": "5", "oarlock_raft_applied_index": "4000"}},
        of(1),
    ),
    "a slow disk": Case(
        *("SlowDisk", "warning", 10),
        "The disk of member shop/db-2 takes 994.4ms to sync a log write (99th percentile).",
        {2: {f'oarlock_wal_fsync_seconds_bucket{{le="{bound}"}}': "0+10" for bound in ("0.01", "0.5")}},
        of(2),
    ),
    "a disk that fills": Case(
        *("DiskFillingUp", "warning", 44.5),
        "At the current rate, the disk of member shop/db-2 will be full within 4 hours. It has 2.068GiB free.",
        {2: {"oarlock_storage_free_bytes": "4000000000-20000000"}},
        of(2),
    ),
    "a disk that is full": Case(
        *("DiskFillingUp", "critical", 5),
        "The disk of member shop/db-2 has only 57.22MiB free. "
        "The cluster rejects puts when half or more of its voters are low on space.",
        {2: {"oarlock_storage_free_bytes": "60000000", "oarlock_storage_low_on_space": "1"}},
        of(2),
    ),
    "no snapshot": Case(
        *("SnapshotFailing", "warning", 15.5),
        "Snapshots on member shop/db-2 have been failing for 15 minutes. Its log can grow until the disk is full.",
        {2: {"oarlock_snapshot_failures_total": "0+0.5"}},
        of(2),
    ),
    "a state is being repaired": Case(
        *("StateDamaged", "warning", 1),
        "Member shop/db-2 has found damage in its state, and repairs it automatically. Check its disk and memory.",
        {2: {"oarlock_state_repairing": "1"}},
        of(2),
    ),
    "a state cannot be repaired": Case(
        *("StateDamaged", "critical", 5),
        "The state of member shop/db-2 is damaged, and no intact copy is available.",
        {2: {"oarlock_state_damaged": "1"}},
        of(2),
    ),
    "a page check is overdue": Case(
        *("PageCheckOverdue", "warning", 5),
        "Member shop/db-2 has not finished a due check of its state's pages for an hour.",
        {2: {"oarlock_page_check_overdue_seconds": "3601"}},
        of(2),
    ),
    "a repair has changed results": Case(
        *("RepairChangedResults", "critical", 1),
        "A repair of member shop/db-2 may have undone acknowledged writes.",
        {2: {"oarlock_state_repair_alarm": "1"}},
        of(2),
    ),
    "two truths": Case(
        *("StatesDiffer", "critical", 1),
        "In cluster shop/db, the data of 1 of the members differs from the leader's data.",
        {0: {"oarlock_raft_diverged_peers": "1"}},
    ),
    "leases are at 80% of their limit": Case(
        *("SharedLimit", "warning", 1),
        "Cluster shop/db uses 80% of its limit leases.",
        {0: {LEASES_USED: "80000"}},
        {**CLUSTER, "limit": "leases"},
    ),
    "one follower has little address space": Case(
        *("SharedLimit", "warning", 1),
        "Cluster db uses 83.33% of its limit state_file_bytes.",
        {2: {'oarlock_shared_limit_capacity{limit="state_file_bytes"}': "1200"}},
        {"cluster": "db", "limit": "state_file_bytes"},
        kubernetes=False,
    ),
    "timers have failed": Case(
        *("TimersFailed", "warning", 5),
        "In cluster shop/db, 20 of the timers failed. Their work is not done until you retry them.",
        {n: {"oarlock_machine_failed_timers": "20"} for n in NUMBERS},
    ),
    "a periodic command fails": Case(
        *("PeriodicCommandFails", "warning", 5),
        "In cluster shop/db, the latest run of 1 of the periodic commands failed.",
        {0: {"oarlock_machine_failing_periodic_commands": "1"}},
    ),
    "a copy dials two members": Case(
        *("DuplicateMember", "critical", 1),
        "Cluster shop/db has rejected duplicates of 2 of its members. "
        "A process is running on a copy of a member's data directory.",
        {0: {"oarlock_peer_duplicates": "1"}, 1: {"oarlock_peer_duplicates": "2"}},
    ),
    "a certificate of less than 14 days": Case(
        *("CertificateExpires", "warning", 5),
        "The certificate of member shop/db-1 expires at 1970-01-15 00:19:59 +0000 UTC.",
        {1: {CERTIFICATE: str(STARTED_AT + 14 * DAY - 1)}},
        of(1),
    ),
    "no backup": Case(
        *("BackupTooOld", "warning", 5),
        "A backup of cluster shop/db on the schedule nightly was due 1h 5m 30s ago, and no backup has succeeded since.",
        {None: {'oarlock_operator_backup_due_timestamp_seconds{schedule="nightly"}': str(STARTED_AT - 3630)}},
        {**CLUSTER, "schedule": "nightly"},
    ),
    "a rollout was rolled back": Case(
        *("RolloutStalled", "warning", 5),
        "The operator cannot apply the spec of cluster shop/db (RolledBack).",
        {None: {condition("Stalled", "RolledBack"): APPEARS}},
        {**CLUSTER, "reason": "RolledBack"},
    ),
    "a migration fails": Case(
        *("MigrationFailed", "warning", 5),
        "Cluster shop/db cannot activate the new version of its state machine, so new commands are rejected.",
        {None: {condition("Stalled", "MigrationFailed"): APPEARS}},
        {**CLUSTER, "reason": "MigrationFailed"},
    ),
    "a migration fails outside Kubernetes": Case(
        *("MigrationFailed", "warning", 5),
        "Cluster db cannot activate the new version of its state machine, so new commands are rejected.",
        {0: {"oarlock_machine_activation_failing": "1"}},
        {"cluster": "db", "reason": "MigrationFailed"},
        kubernetes=False,
    ),
    "the leader cannot maintain an index": Case(
        *("TablesRestricted", "warning", 5),
        "The leader of cluster shop/db may reject writes to some tables until its class version is active.",
        {0: {"oarlock_machine_restricted_tables": "1"}},
    ),
    "voters share a Node": Case(
        *("ClusterDegraded", "warning", 30),
        "Cluster shop/db has been degraded for 30 minutes (SharedNode).",
        {None: {condition("Degraded", "SharedNode"): APPEARS}},
        {**CLUSTER, "reason": "SharedNode"},
    ),
    "only the followers reach the leader": Case(
        *("LeaderUnreachable", "warning", 5),
        "Cluster shop/db has a leader with a quorum, but the operator has not reached that leader for 5 minutes.",
        {
            **gone(0),
            None: {condition("Degraded", "LeaderUnreachable"): APPEARS, "oarlock_operator_cluster_available": GONE},
        },
        {**CLUSTER, "reason": "LeaderUnreachable"},
    ),
    "a RaftUser is stalled": Case(
        *("ResourceStalled", "warning", 15),
        "The operator cannot apply RaftUser shop/web (SecretTaken).",
        {None: {condition("Stalled", "SecretTaken", kind="RaftUser", name="web"): APPEARS}},
        {**CLUSTER, "reason": "SecretTaken", "kind": "RaftUser", "name": "web"},
    ),
    "the archive is behind": Case(
        *("ArchiveLag", "warning", 5),
        "The archive of cluster shop/db is 3m 0s behind. Newer writes cannot be restored.",
        {ARCHIVER_NUMBER: {"oarlock_archive_lag_seconds": "180"}},
    ),
    "the archive has a new gap": Case(
        *("ArchiveGap", "warning", 1),
        "The archive of cluster shop/db has a new gap. The points in that gap cannot be restored.",
        {ARCHIVER_NUMBER: {"oarlock_archive_last_gap_timestamp_seconds": str(STARTED_AT)}},
    ),
    "the archiver has no Pod": Case(
        *("ArchiverFailing", "warning", 10),
        "The archiver of cluster shop/db has been missing or failing for 10 minutes.",
        {
            ARCHIVER_NUMBER: dict.fromkeys(ARCHIVER, GONE),
            None: {condition("Archiving", "NotRunning", "False"): APPEARS},
        },
    ),
    "the archiver is down outside Kubernetes": Case(
        *("ArchiverFailing", "warning", 10),
        "The archiver of cluster db has been missing or failing for 10 minutes.",
        {ARCHIVER_NUMBER: dict.fromkeys(ARCHIVER, GONE) | {"up": "0"}},
        {"cluster": "db"},
        kubernetes=False,
    ),
    **{
        name: Case(
            *("OperatorDown", "warning", 10),
            "The operator in namespace ops has had no working replica for 10 minutes, "
            "so the status of its clusters is out of date.",
            {**NO_CLUSTER, **changes},
            {"namespace": "ops", "job": "oarlock"},
        )
        for name, changes in OPERATOR_FAULTS.items()
    },
    "an unobserved cluster has no members": Case(
        *("OperatorBlind", "warning", 7.5),
        "The operator has not observed cluster shop/db for 7m 30s, "
        "so the cluster is not being repaired, scaled or updated.",
        {**gone(*NUMBERS), None: UNOBSERVED},
    ),
    "no operator": Case(
        *("OperatorBlind", "warning", 7),
        "The operator has not observed cluster shop/db for 7m 30s, "
        "so the cluster is not being repaired, scaled or updated.",
        {None: dict.fromkeys(OPERATOR, GONE)},
    ),
    "an operator that the API server refuses": Case(
        *("OperatorBlind", "warning", 7.5),
        "The operator has not observed cluster shop/db for 7m 30s, "
        "so the cluster is not being repaired, scaled or updated.",
        {None: {"oarlock_operator_cluster_seen_timestamp_seconds": str(STARTED_AT)}},
    ),
}


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_alert_fires_after_its_pending_period_and_not_before(tmp_path: pathlib.Path, case: Case) -> None:
    alert = next(one for one in alerts.ALERTS if (one.name, one.severity) == (f"Oarlock{case.alert}", case.severity))
    # Prometheus 3 excludes a sample at the very start of a range, so it finds an unchanged value one sample sooner.
    margin = 1 if case is CASES["stuck before an entry"] else 0.5
    expected = {case.minute - margin: [], case.minute: [Fired(alert, case.labels, case.summary)]}
    assert check_scenario(tmp_path, FILE, Scenario(case.changes, case.kubernetes), expected) == ""


def test_a_problem_is_critical_exactly_if_its_alert_can_be() -> None:
    critical = {alert.name for alert in alerts.ALERTS if alert.severity == "critical"} - {"OarlockCertificateExpires"}
    assert {problem.alert for problem in CATALOG if problem.severity == "critical"} == critical


ON_KUBERNETES = {name: case for name, case in CASES.items() if case.kubernetes}


@pytest.mark.ci_cases("every pod is gone", "a disk that is full", "a repair has changed results", "no backup")
@pytest.mark.parametrize("case", ON_KUBERNETES.values(), ids=ON_KUBERNETES)
def test_replacing_the_pods_does_not_restart_the_timer_of_an_alert(tmp_path: pathlib.Path, case: Case) -> None:
    """The members and the operator are replaced shortly before the alert is due. A long delay includes a gap."""
    back = BEGIN + int(2 * case.minute) - 1
    scenario = Scenario(case.changes, replaced=range(back - (3 if case.minute >= 5 else 0), back))
    assert fires_once(tmp_path, FILE, scenario, f"Oarlock{case.alert}", case.minute) == ""


def test_snapshot_failures_before_the_first_scrape_of_each_pod_fire_the_alert(tmp_path: pathlib.Path) -> None:
    pods = {f'oarlock_snapshot_failures_total{{uid="{n}"}}': f"_x{1 + 8 * n} 1x7 {GONE}" for n in range(5)}
    assert fires_once(tmp_path, FILE, Scenario({2: pods}), "OarlockSnapshotFailing", 16) == ""


def test_a_failure_that_the_leader_and_the_operator_report_fires_one_alert(tmp_path: pathlib.Path) -> None:
    changes = {**CASES["a migration fails"].changes, 0: {"oarlock_machine_activation_failing": "1"}}
    assert fires_once(tmp_path, FILE, Scenario(changes), "OarlockMigrationFailed", 6) == ""


def test_an_activation_that_is_held_for_a_day_fires_the_alert(tmp_path: pathlib.Path) -> None:
    held = Scenario({0: {"oarlock_machine_held_class_version": "2x3000"}})
    assert fires_once(tmp_path, FILE, held, "OarlockActivationHeld", 24 * 60) == ""


def test_a_limit_that_is_kept_full_fires_the_critical_alert_until_its_usage_falls(tmp_path: pathlib.Path) -> None:
    """The usage is at the limit only in every other scrape, and an election leaves a gap before the alerts are due."""
    capacity = LEASES_USED.replace("used", "capacity")
    changes = {
        0: {LEASES_USED: f"100000 {GONE} _x200", capacity: f"100000 {GONE} _x200"},
        1: {LEASES_USED: "_ _ _ 99990 100000 99990 100000 500x100", capacity: "_ _ _ 100000x104"},
    }
    warning, critical = (alert for alert in alerts.ALERTS if alert.name == "OarlockSharedLimit")
    labels, summary = {**CLUSTER, "limit": "leases"}, "Cluster shop/db uses 99.99% of its limit leases."
    both = [
        Fired(warning, labels, summary),
        Fired(critical, labels, f"{summary} At the limit, it rejects the requests that need more."),
    ]
    assert check_scenario(tmp_path, FILE, Scenario(changes), {0.5: [], 1: both, 2: both, 3: []}) == ""


def test_every_alert_has_a_case() -> None:
    tested = {(f"Oarlock{case.alert}", case.severity) for case in CASES.values()}
    missing = {(alert.name, alert.severity) for alert in alerts.ALERTS} - tested
    assert missing == {  # These have their own tests.
        ("OarlockCertificateExpires", "critical"),
        ("OarlockActivationHeld", "warning"),
        ("OarlockSharedLimit", "critical"),
    }


def rolling_update() -> Changes:
    """Each pod is away for three minutes and back for one, the leader last, after it has handed over to the first."""
    order, away, turn = (2, 1, 0), 6, 8  # samples
    absent = {n: range(at * turn, at * turn + away) for at, n in enumerate(order)}
    times, changes = range(len(order) * turn), {}
    for n in NUMBERS:
        leads = range(2 * turn) if n == 0 else range(2 * turn, len(times)) if n == 2 else range(0)
        versions = {name: value.partition("-")[0].partition("+")[0] for name, value in MEMBER.items()}
        changes[n] = {
            name: _sampled("_" if t in absent[n] else value for t in times) for name, value in versions.items()
        }
        for name, value in LEADS.items() if leads else ():
            peer = next((p for p in NUMBERS if f"db-{p}-" in name), None)
            lacks = absent.values() if name == "oarlock_raft_failure_tolerance" else [absent[peer]] if peer else []
            if peer != n:
                found = (("0" if any(t in gap for gap in lacks) else value) if t in leads else "_" for t in times)
                changes[n][name] = _sampled(found)
    return changes


def _sampled(values: Iterator[str]) -> str:
    samples = list(values)
    return " ".join([*samples, f"{samples[-1]}x{END - BEGIN}"])


# No two samples lie just ten minutes apart here, so that `increase` makes 3.3 of three changes.
THREE_CHANGES = " ".join("_" if t % 3 else "3" if t < 30 else "6" for t in range(END - BEGIN))
BOOTSTRAPPING = {name: GONE for name in OPERATOR if name.endswith("available")}
INTENDED = {
    "nothing happens": {},
    "a running peer is unreachable for four minutes": {
        1: {'oarlock_member_peer_unreachable{peer="db-2-c0ffee",cause="lookup_failed"}': f"_ 1x7 {GONE}"},
        2: {'oarlock_build_info{node_id="db-2-c0ffee"}': APPEARS},
    },
    "members of an earlier release report no limits": {
        n: {name: GONE for name in {**MEMBER, **LEADS} if "_shared_limit_" in name} for n in NUMBERS
    },
    "page checks need a retry": {n: {"oarlock_page_check_overdue_seconds": "1900"} for n in NUMBERS},
    "a release is held for an hour": {n: {"oarlock_machine_held_class_version": "2"} for n in NUMBERS},
    "a long operation beside an old stalled backup": {
        None: {
            condition("Reconciling", "ChangeStorageClass"): "1",
            condition("Degraded", "StorageClassDiffers"): "1",
            condition("Stalled", "NotStalled", "False"): "1",
            condition("Stalled", "StorageFailed", kind="RaftBackup"): "1",
        }
    },
    "the archiver is hibernated": {
        ARCHIVER_NUMBER: dict.fromkeys(ARCHIVER, GONE),
        None: {condition("Archiving", "Hibernated", "False"): "1"},
    },
    "a rolling update": rolling_update(),
    "three changes of the leader": {1: {LEADER_TERM: f"{THREE_CHANGES} 6x0"}},
    "a restore at a higher term": {
        n: {"oarlock_raft_term": "70", LEADER_TERM: GONE, 'oarlock_raft_leader_term{raft_cluster_id="b"}': "70"}
        for n in NUMBERS
    },
    "the cluster is deleted": NO_CLUSTER,
    "the standby takes over": {ACTIVE: dict.fromkeys(REPLICA, GONE), STANDBY: {"oarlock_operator_leader": "0 0 1x200"}},
    "a hibernated cluster is not observed": {
        **gone(*NUMBERS),
        None: BOOTSTRAPPING | UNOBSERVED | {"oarlock_operator_cluster_desired_members": "0"},
    },
    "the pods of a paused cluster are stopped": {**gone(*NUMBERS), None: BOOTSTRAPPING},
    "members wait to be bootstrapped": {
        **{n: {"oarlock_raft_term": "0", "oarlock_raft_leader_contact_age_seconds": "9+30"} for n in NUMBERS},
        0: {
            **dict.fromkeys(LEADS, GONE),
            "oarlock_raft_term": "0",
            "oarlock_raft_leader_contact_age_seconds": "9+30",
        },
        None: BOOTSTRAPPING,
    },
}


@pytest.mark.parametrize("changes", INTENDED.values(), ids=INTENDED)
def test_normal_operations_fire_no_alert(tmp_path: pathlib.Path, changes: Changes) -> None:
    assert ever_fired(tmp_path, FILE, Scenario(changes)) == ""


def test_hosts_without_an_operator_fire_no_alert(tmp_path: pathlib.Path) -> None:
    assert ever_fired(tmp_path, FILE, Scenario(kubernetes=False)) == ""


def test_check_for_fired_alerts_detects_a_firing_alert(tmp_path: pathlib.Path) -> None:
    """Else the test above could not fail."""
    assert "OarlockNoLeader" in ever_fired(tmp_path, FILE, Scenario(SILENT))


async def test_certificate_alert_fires_for_a_real_member_until_renewal(tmp_path: pathlib.Path) -> None:
    authority = DevCa(tmp_path, datetime.datetime.now(datetime.UTC))
    files = authority.issue("db-0", ["127.0.0.1"], days=2)
    options = ["--tls-cert", str(files.certificate), "--tls-key", str(files.key), "--tls-ca", str(files.authority)]
    firing = 'ALERTS{alertname="OarlockCertificateExpires",alertstate="firing",namespace="default",pod="db-0"}'
    rules = tmp_path / "alerts.yaml"
    rules.write_text(alerts.rules(faster=300))
    async with cluster(tmp_path, "db-0", options=options, ca_file=authority.file) as running:
        targets = {"db-0": running.members["db-0"].ops_url.removeprefix("http://")}
        with scraping(tmp_path, {"members": targets}, rules=[rules]) as prometheus:
            prometheus.until(firing, lambda counts: counts == {"warning": 1, "critical": 1}, by="severity")
            authority.issue("db-0", ["127.0.0.1"], days=100)
            prometheus.until(firing, lambda counts: counts == {}, by="severity")


async def test_alerts_use_only_exported_metrics(tmp_path: pathlib.Path) -> None:
    async with running_member(tmp_path) as member:
        text = (await member.ops.get("/metrics")).text
    text += generate_latest(Metrics().registry).decode()
    exported = set(re.findall(r"^# TYPE (\S+)", text, re.M))
    exported |= {metric.name for metric in MACHINE_METRICS}
    exported |= {metric.name for metric in ARCHIVER_METRICS}
    asked = set(re.findall(r"\boarlock_\w+", " ".join(alert.expression for alert in alerts.ALERTS)))
    assert {name.removesuffix("_bucket") for name in asked} - exported - {CERTIFICATE} == set()
    series = {name.partition("{")[0] for name in (*MEMBER, *LEADS, *ARCHIVER, *OPERATOR, *REPLICA)}
    assert asked - series == set(), "a scenario without it proves nothing"


@pytest.mark.parametrize("alert", {alert.name: alert for alert in alerts.ALERTS}.values(), ids=lambda alert: alert.name)
def test_every_alert_has_a_runbook_section_with_commands(alert: alerts.Alert) -> None:
    found = re.search(rf"^### {alert.name}\n(.*?)^##", PAGE, re.M | re.S)
    assert found, "the alert links to it"
    assert re.search(r"^ *```sh$", found[1], re.M), "the section has no commands"


def test_prometheus_rule_of_the_chart_matches_the_alerts_file() -> None:
    def made(**values: Any) -> Any:
        return manifests(CHART, metrics__alerts="Always", **values)["PrometheusRule/op-oarlock-operator"]["spec"]

    assert made() == yaml.safe_load(FILE.read_text())
    (group,) = made(metrics__runbook="https://wiki.example/runbook")["groups"]
    links = {rule["annotations"]["runbook_url"].partition("#")[0] for rule in group["rules"]}
    assert links == {"https://wiki.example/runbook"}
