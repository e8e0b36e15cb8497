"""`kubectl raft`: what doctor finds on clusters made by hand, what status shows, and how kubectl's errors are read."""

import ast
import json
import pathlib
import re
import subprocess
import sys
from dataclasses import replace
from typing import Any

import pytest
from tests.operator.builders import NAME, NAMESPACE, configuration, member, member_status, node_id
from tests.operator.kubectl.support import (
    HEALTHY,
    STALE,
    THREE,
    beat,
    budget,
    changed,
    claim,
    condition,
    dependent,
    deployment,
    drawn,
    having,
    node,
    placed,
    pod,
    stamp,
    thing,
)

from oarlock.cli.output import FAILED, UNKNOWN, USAGE, CommandError
from oarlock.cluster.problems import CATALOG
from oarlock.wire.admin_models import CertificateModel, PeerErrorModel, PeerModel, State, StatusResponse, StorageModel
from oarlock_kubectl.create_backup import find_destination, wait_for_backup
from oarlock_kubectl.doctor.report import examine
from oarlock_kubectl.kubectl import FoundObjects, KubectlResult, kubectl_error, parse_denials, parse_member_error
from oarlock_kubectl.member_commands import own_url
from oarlock_kubectl.observe import choose_cluster, parse_statuses
from oarlock_kubectl.observed_state import EXEC, ObservedCluster, OutsideNamespace
from oarlock_kubectl.render import summarize_cluster
from oarlock_operator import names

ROOT = pathlib.Path(__file__).resolve().parents[3]


def swapped(things: tuple[Any, ...], number: int, new: Any | None) -> tuple[Any, ...]:
    return (*things[:number], *([new] if new else []), *things[number + 1 :])


def away(*numbers: int, leader: int | None = 0, **changes: Any) -> dict[str, StatusResponse]:
    """The answers of the others; `changes` are of every one of them."""
    return {f"{NAME}-{n}": member_status(n, THREE, leader, **changes) for n in range(3) if n not in numbers}


def without_pod(number: int, status: dict[str, Any], **more: Any) -> ObservedCluster:
    """The pod is there, with this status, and its member does not answer."""
    return replace(HEALTHY, pods=swapped(HEALTHY.pods, number, pod(number, status)), statuses=away(number), **more)


def with_peer_error(cause: str) -> ObservedCluster:
    failing = away(0, 2, peer_errors={node_id(2): PeerErrorModel(cause=cause)})
    return replace(HEALTHY, statuses=away(peer_errors={}) | failing)


def waiting(reason: str) -> dict[str, Any]:
    state = {"waiting": {"reason": reason, "message": "so the kubelet says"}}
    return {"phase": "Pending", "containerStatuses": [{"state": state}]}


def crashed(seconds_ago: float = 30, **ended: Any) -> dict[str, Any]:
    """The container is running again."""
    last = {"terminated": {"exitCode": 1, "reason": "Error", "finishedAt": stamp(seconds_ago), **ended}}
    container = {"name": "oarlock", "restartCount": 2, "state": {"running": {}}, "lastState": last}
    return {"phase": "Running", "containerStatuses": [container]}


def around(**parts: Any) -> ObservedCluster:
    return replace(HEALTHY, surroundings=replace(HEALTHY.surroundings, **parts))


def paused(seconds: float) -> ObservedCluster:
    written = {"f:metadata": {"f:annotations": {f"f:{names.PAUSED_ANNOTATION}": {}}}}
    fields = [{"manager": "kubectl-annotate", "time": stamp(seconds), "fieldsV1": written}]
    return changed(metadata={"annotations": {names.PAUSED_ANNOTATION: "true"}, "managedFields": fields})


FULL = StorageModel(healthy=True, free_bytes=5 << 20, wal_bytes=1, cut_bytes=0, low_on_space=True)
BROKEN = StorageModel(healthy=False, free_bytes=1 << 30, wal_bytes=1, cut_bytes=0, low_on_space=False, failure="EIO")
DAMAGED = BROKEN.model_copy(update={"healthy": True, "failure": "", "integrity": "damaged"})
ALARMED = DAMAGED.model_copy(update={"integrity": "intact", "repair_alarm": "the state differs"})
ENDS = CertificateModel(id="c", expires_at=stamp(-86400), authorities=[])
DIVERGED = {node_id(n): PeerModel(match_index=1, contact_age_seconds=0.1, progress="", diverged=n == 2) for n in (1, 2)}
SILENT = {node_id(n): PeerModel(match_index=1, contact_age_seconds=90 * n - 90, progress="") for n in (1, 2)}
NO_LEADER = {"statuses": away(1, 2, leader=None, state=State.ISOLATED)}
UNSCHEDULABLE = {"phase": "Pending", "conditions": [{"type": "PodScheduled", "status": "False", "message": "no node"}]}
EMPTIED = [
    {"nodeID": node_id(n), "pod": f"{NAME}-{n}", "suffrage": "Voter", "role": "", "state": "Lost"} for n in range(3)
]


SILENT_NODE = {**node(1), "status": {"conditions": [{"type": "Ready", "status": "Unknown"}]}}
NODE_LOST = replace(around(nodes=(node(0), SILENT_NODE, node(2))), statuses=away(1), query_errors={f"{NAME}-1": "EOF"})

CASES: dict[str, tuple[ObservedCluster, str, str]] = {  # the code, words of the evidence, and words of the remedy
    "two members away": (replace(HEALTHY, **NO_LEADER), "QuorumUncertain", f"describe pod {NAME}-1"),
    "only the followers reach the leader": (replace(HEALTHY, statuses=away(0)), "LeaderUnreachable", "get nodes"),
    "a copy": (changed(status={"conditions": [condition("Degraded", "True", "Copied")]}), "Copied", "raft detach"),
    "restored volumes": (
        changed(status={"conditions": [condition("Degraded", "True", "VolumesRestored")]}),
        *("VolumesRestored", "raft recover"),
    ),
    "a duplicate": (replace(HEALTHY, statuses=away(duplicates=[node_id(1)])), "DuplicateMember", f"logs {NAME}-0"),
    "stalled commits": (replace(HEALTHY, statuses=away(commit_stall_seconds=20)), "CommitStalled", "raft status"),
    "hung disks": (replace(HEALTHY, statuses=away(impairment="disk_hung")), "MemberImpaired", f"logs {NAME}-2"),
    "slow disks": (replace(HEALTHY, statuses=away(sync_seconds=1.5)), "SlowDisk", f"logs {NAME}-2"),
    "throttling": (replace(HEALTHY, statuses=away(cpu_throttled_ratio=0.9)), "CpuThrottled", "describe pod"),
    "a failed lookup": (with_peer_error("lookup_failed"), "NameLookupFailed", f"logs {NAME}-1"),
    "a broken link": (with_peer_error("unreachable"), "PeerUnreachable", f"logs {NAME}-1"),
    "members that cannot be asked": (
        replace(HEALTHY, statuses={}, query_errors={f"{NAME}-0": "the kubelet does not answer"}),
        *("NotAsked", f"exec {NAME}-0 -- oarlock member status"),
    ),
    "two disks gone": (
        replace(HEALTHY, **NO_LEADER, claims=HEALTHY.claims[:1]),
        *("QuorumLost", f"kubectl raft recover {NAME} -n {NAMESPACE}"),
    ),
    "every disk empty": (
        replace(
            changed(status={"members": EMPTIED}),
            statuses={f"{NAME}-{n}": member_status(n, None, None, node_id=node_id(n, 2)) for n in range(3)},
        ),
        *("DataLost", "get raftbackups"),
    ),
    "every member corrupt": (
        replace(HEALTHY, statuses={f"{NAME}-{n}": member_status(n, None, None, state=State.CORRUPT) for n in range(3)}),
        *("DataLost", "get raftbackups"),
    ),
    "a state that differs": (
        replace(HEALTHY, statuses={**HEALTHY.statuses, f"{NAME}-0": member_status(0, THREE, 0, peers=DIVERGED)}),
        *("StatesDiffer", "raft pause"),
    ),
    "a member that the leader does not hear": (
        replace(HEALTHY, statuses={**HEALTHY.statuses, f"{NAME}-0": member_status(0, THREE, 0, peers=SILENT)}),
        *("MemberAway", f"logs {NAME}-2"),
    ),
    "a full disk": (replace(HEALTHY, statuses=away(storage=FULL)), "DiskFull", '"size":"20Gi"'),
    "a disk that fails": (replace(HEALTHY, statuses=away(storage=BROKEN)), "DiskFails", "logs"),
    "a repair that changed results": (replace(HEALTHY, statuses=away(storage=ALARMED)), "RepairChangedResults", "logs"),
    "a damaged state": (replace(HEALTHY, statuses=away(storage=DAMAGED, reason="checksum")), "StateDamaged", "logs"),
    "a failed migration": (
        replace(HEALTHY, statuses=away(class_version_failure="version 2 of Jobs could not be activated")),
        *("ClassVersionFailed", f"logs {NAME}-0"),
    ),
    "restricted tables": (replace(HEALTHY, statuses=away(restricted_tables=["users"])), "TablesRestricted", "status"),
    "failed timers": (replace(HEALTHY, statuses=away(failed_timers=2)), "TimersFailed", "console"),
    "a periodic command fails": (
        replace(HEALTHY, statuses=away(failing_periodic_commands=["tidy"])),
        *("PeriodicCommandFails", "status"),
    ),
    "no operator": (replace(around(operators=()), **STALE), "NoOperator", "helm install"),
    "an operator scaled to nothing": (
        replace(around(operators=(deployment(0, replicas=0),)), **STALE),
        *("NoOperator", "scale deployment/oarlock-operator --replicas=1"),
    ),
    "an operator that does not start": (
        replace(around(operators=(deployment(0),)), **STALE),
        "NoOperator",
        "describe pods",
    ),
    "an operator that gets at nothing": (
        replace(HEALTHY, **STALE),
        "NoOperator",
        "logs deployment/oarlock-operator --all-pods",
    ),
    "an operator of another namespace": (
        replace(around(operators=(deployment(only="a,b"),)), **STALE),
        *("OperatorElsewhere", f"--set-string 'watchNamespaces={{a,b,{NAMESPACE}}}'"),
    ),
    "an old definition": (
        around(
            operators=(deployment(version="0.10.0"),),
            definition={"metadata": {"labels": {"app.kubernetes.io/version": "0.9.1"}}},
        ),
        *("DefinitionOutdated", "helm upgrade"),
    ),
    "a second operator": (around(operators=(deployment(), deployment(only=NAMESPACE))), "DuplicateOperator", "get"),
    "a kept image": (
        changed(status={"conditions": [condition("Degraded", "False", "ImageKept")]}),
        "ImageKept",
        "edit",
    ),
    "a Pod's name instead of a node ID": (
        changed(metadata={"annotations": {names.REPLACE_ANNOTATION: f"{NAME}-1"}}),
        *("InvalidReplacement", "raft members"),
    ),
    "a forgotten pause": (paused(7200), "PausedLong", "raft resume"),
    "a memory limit that is too small": (
        without_pod(1, crashed(exitCode=137, reason="OOMKilled")),
        *("OutOfMemory", f"patch raft/{NAME}"),
    ),
    "a kill": (without_pod(1, crashed(exitCode=137)), "MemberCrashed", f"describe pod {NAME}-1"),
    "a crash": (without_pod(1, crashed()), "MemberCrashed", f"logs {NAME}-1 --previous"),
    "a Node without power": (NODE_LOST, "NodeNotReady", "delete node node-1"),
    "a pod without a Node": (without_pod(1, UNSCHEDULABLE), "PodNotRunning", f"describe pod {NAME}-1"),
    "an image that one Node cannot pull": (without_pod(1, waiting("ErrImagePull")), "ImageNotPulled", "cordon node-1"),
    "an evicted pod": (
        without_pod(1, {"phase": "Failed", "reason": "Evicted", "message": "low on memory"}),
        *("PodEvicted", f"delete pod {NAME}-1"),
    ),
    "a pod that nobody makes": (
        replace(HEALTHY, pods=HEALTHY.pods[:2], statuses=away(2)),
        *("PodNotRunning", f"describe statefulset {NAME}"),
    ),
    "a claim that is being deleted": (
        replace(HEALTHY, claims=swapped(HEALTHY.claims, 1, claim(1, deletionTimestamp=stamp()))),
        *("VolumeTerminating", f"describe pvc data-{NAME}-1"),
    ),
    "a claim without a volume": (
        replace(HEALTHY, claims=swapped(HEALTHY.claims, 1, claim(1, "Pending"))),
        *("VolumeMissing", f"describe pvc data-{NAME}-1"),
    ),
    "two budgets": (replace(HEALTHY, budgets=(budget(), budget("mine"))), "EvictionBlocked", "edit pdb mine"),
    "a drain that waits": (
        replace(
            without_pod(1, waiting("CrashLoopBackOff"), budgets=(budget(allowed=0),)),
            surroundings=replace(HEALTHY.surroundings, nodes=(node(0, unschedulable=True), node(1), node(2))),
        ),
        *("EvictionBlocked", f"describe pod {NAME}-1"),
    ),
    "a majority in one zone": (placed("aabc"), "SharedZone", "patch raft/demo"),
    "a certificate that ends": (
        replace(HEALTHY, statuses=away(certificate=ENDS)),
        "CertificateExpires",
        "describe secret",
    ),
    "clocks that differ": (around(heartbeats=(beat("node-0", 0), beat("node-1", 300))), "ClocksDiffer", "date -u"),
    "a failed backup": (
        having(dependent("RaftBackup", ("Succeeded", "False", "StorageFailed"))),
        *("BackupFailed", "describe raftbackup/x"),
    ),
    "a Job whose pod is refused": (
        having(dependent("RaftBackup", ("Succeeded", "Unknown", "PodWaiting"), ("Stalled", "True", "PodRefused"))),
        *("BackupStalled", "describe resourcequota,limitrange"),
    ),
    "a schedule whose backups fail": (
        having(dependent("RaftBackupSchedule", ("Ready", "False", "BackupFailed"))),
        *("ScheduleNotReady", "edit raftbackupschedule/x"),
    ),
    "the archive has another owner": (
        changed(
            spec={"archive": {"destination": {"s3": {"bucket": "backups"}}}},
            status={"conditions": [condition("Archiving", "False", "NotOwner")]},
        ),
        *("ArchiverFailing", "logs -l oarlock.dev/archiver-of="),
    ),
    "a user without a cluster": (
        having(dependent("RaftUser", ("Ready", "False", "ClusterNotFound"), cluster="misspelt")),
        *("UserNotReady", "edit raftuser/x"),
    ),
    "what the operator says": (
        changed(status={"conditions": [condition("Progressing", "False", "RolledBack")]}),
        *("RolledBack", f"describe raft/{NAME}"),
    ),
}


@pytest.mark.parametrize("case", CASES)
def test_doctor_finds_each_fault_and_suggests_a_remedy(case: str) -> None:
    seen, code, remedy = CASES[case]
    found = {one.code: one for one in examine(seen)}
    assert code in found, f"found only {list(found)}"
    assert found[code].why
    assert any(remedy in command for command in found[code].commands), found[code].commands


def test_standby_stopped_and_unrelated_operators_are_not_duplicates() -> None:
    operators = deployment(replicas=2), deployment(replicas=0), deployment(only="other"), pod(0), pod(1)
    assert examine(around(operators=operators)) == []


def test_doctor_reports_only_the_node_of_a_member_that_it_cannot_reach() -> None:
    (finding,) = examine(NODE_LOST)
    assert finding.what == f"Node node-1, which runs {NAME}-1, is not ready."
    assert not any("logs" in command for command in finding.commands), "The Node's kubelet cannot serve them."


@pytest.mark.parametrize(("seconds_ago", "count"), [(30, 1), (700, 0)])
def test_doctor_quotes_a_recent_crash_although_the_member_has_recovered(seconds_ago: float, count: int) -> None:
    status = crashed(seconds_ago, message="broken build\n") | {"conditions": [{"type": "Ready", "status": "True"}]}
    found = examine(replace(HEALTHY, pods=swapped(HEALTHY.pods, 1, pod(1, status))))
    assert ["broken build" in finding.why for finding in found] == [True] * count


def test_doctor_names_salvage_if_the_only_data_is_corrupt() -> None:
    (finding,) = (one for one in examine(CASES["every member corrupt"][0]) if one.code == "DataLost")
    assert "oarlock snapshot salvage" in finding.what


DECLARED_LOST = changed(metadata={"annotations": {names.REPLACE_ANNOTATION: f"{node_id(1)}, {node_id(2)}"}})
REPORTED_LOST = changed(status={"members": EMPTIED[1:]})
ALL_ISOLATED = away(leader=None, state=State.ISOLATED)
TERMINATING = tuple(claim(n, deletionTimestamp=stamp()) for n in range(3))


@pytest.mark.parametrize(
    ("observed", "verdict"),
    [
        (replace(DECLARED_LOST, **NO_LEADER, **STALE), "QuorumLost"),
        (replace(DECLARED_LOST, statuses=ALL_ISOLATED), "QuorumUncertain"),
        (replace(REPORTED_LOST, **NO_LEADER), "QuorumLost"),
        (replace(REPORTED_LOST, **NO_LEADER, **STALE), "QuorumUncertain"),
        (replace(REPORTED_LOST, statuses=ALL_ISOLATED), "QuorumUncertain"),
        (replace(HEALTHY, **NO_LEADER, claims=TERMINATING), "QuorumUncertain"),
        (replace(HEALTHY, **NO_LEADER, claims=TERMINATING, pods=HEALTHY.pods[:1]), "QuorumLost"),
        (replace(HEALTHY, **NO_LEADER, claims=(), denied={"persistentvolumeclaims": "no"}), "QuorumUncertain"),
        (replace(HEALTHY, statuses=ALL_ISOLATED, claims=tuple(claim(n, uid="new") for n in range(3))), "QuorumLost"),
    ],
)
def test_doctor_accepts_the_same_proofs_of_disk_loss_as_the_operator(observed: ObservedCluster, verdict: str) -> None:
    assert {finding.code for finding in examine(observed)} & {"QuorumLost", "QuorumUncertain", "DataLost"} == {verdict}


@pytest.mark.parametrize(
    "config",
    [configuration(range(3), outgoing=[member(0)]), configuration([0], learners=[member(1)])],
    ids=["joint", "learner"],
)
def test_doctor_advises_a_recovery_if_the_only_old_voter_is_lost_but_has_a_copy(config: Any) -> None:
    statuses = {f"{NAME}-{n}": member_status(n, config, None, state=State.ISOLATED) for n in (1, 2)}
    statuses[f"{NAME}-0"] = member_status(0, None, None, node_id=node_id(0, 2))
    assert examine(replace(HEALTHY, statuses=statuses))[0].code == "QuorumLost"


@pytest.mark.parametrize(("timeout", "codes"), [("1000", ["MemberAway"]), ("10000", [])])
def test_doctor_allows_for_the_election_timeout(timeout: str, codes: list[str]) -> None:
    container = {"name": "oarlock", "env": [{"name": "OARLOCK_ELECTION_TIMEOUT_MS", "value": timeout}]}
    pods = tuple({**one, "spec": {**one["spec"], "containers": [container]}} for one in HEALTHY.pods)
    peers = {node_id(n): PeerModel(match_index=1, contact_age_seconds=age, progress="") for n, age in ((1, 0), (2, 15))}
    assert [finding.code for finding in examine(replace(HEALTHY, pods=pods, statuses=away(peers=peers)))] == codes


@pytest.mark.parametrize("leader", [0, 1])
def test_doctor_reports_an_unready_node_whose_member_still_responds(leader: int) -> None:
    (finding,) = examine(replace(NODE_LOST, statuses=away(leader=leader), query_errors={}))
    assert (finding.code, finding.commands[0]) == ("NodeNotReady", "kubectl describe node node-1")
    assert [command.split()[2] for command in finding.commands[1:]] == ["transfer"] * leader


def test_doctor_finds_nothing_on_a_healthy_cluster() -> None:
    assert examine(HEALTHY) == []
    assert examine(paused(60)) == [], "a pause is no fault"
    conditions = [condition(kind, "False", "Hibernated") for kind in ("Available", "Progressing", "Degraded")]
    assert examine(replace(changed(status={"conditions": conditions}), pods=(), statuses={})) == []
    assert examine(replace(HEALTHY, budgets=(budget("mine"),))) == [], "one budget permits evictions, whoever made it"


def test_doctor_reports_no_findings_about_objects_that_it_may_not_read() -> None:
    hidden = {what: f"you may not list {what}" for what in ("pods", "persistentvolumeclaims", "leases", "nodes")}
    assert (
        examine(replace(HEALTHY, pods=(), claims=(), lease=None, surroundings=OutsideNamespace(), denied=hidden)) == []
    )
    members = [
        {"nodeID": node_id(0), "pod": f"{NAME}-0", "suffrage": "Voter", "role": "leader", "state": "Participating"}
    ]
    quiet = changed(status={"members": members, "leader": f"{NAME}-0", "term": 7})
    unasked = replace(quiet, statuses={}, denied={EXEC: "you may not run commands in pods"})
    assert examine(unasked) == []
    assert f"{NAME}-0 is the leader in term 7" in drawn(unasked), "the operator knows"


def test_every_finding_has_a_test_case_and_a_section_in_the_manual() -> None:
    codes, sections = {code for problem in CATALOG for code in problem.findings}, set()
    for path in (ROOT / "operator/oarlock_kubectl/doctor").glob("*_checks.py"):
        for call in ast.walk(ast.parse(path.read_text())):
            if isinstance(call, ast.Call) and getattr(call.func, "id", "") == "Finding":
                codes |= {one.value for one in ast.walk(call.args[0]) if isinstance(one, ast.Constant)}
    assert codes == {code for _, code, _ in CASES.values()} - {"RolledBack"}
    for seen, *_ in CASES.values():
        sections |= {one.section for one in examine(seen)}
    for section in sections:
        page, _, anchor = section.partition("#")
        headings = re.findall(r"^#+ (.+)$", (ROOT / page).read_text(), re.MULTILINE)
        anchors = {re.sub(r"[^a-z0-9 -]", "", one.lower()).replace(" ", "-") for one in headings}
        assert not anchor or anchor in anchors, f"{page} has no section {anchor}"


# -- status ------------------------------------------------------------------------------------------------------------


def test_status_shows_the_leader_member_lag_and_blocking_reason() -> None:
    behind = {**HEALTHY.statuses, f"{NAME}-2": member_status(2, THREE, 0, applied_index=40, state=State.LAGGING)}
    seen = replace(changed(status={"conditions": [condition("Progressing", "True", "CatchingUp")]}), statuses=behind)
    summary = summarize_cluster(seen)
    assert (summary["leader"], summary["failures_tolerated"], summary["members"][2]["lag"]) == (f"{NAME}-0", 0, 60)
    assert summary["blocked_by"] == "CatchingUp: CatchingUp it is."
    text = drawn(seen)
    assert f"{NAME}-0 is the leader in term 1, cannot lose another voter" in text
    assert re.search(rf"{NAME}-2 +follower +Lagging +60 +0\.7\.0 +node-2 +10Gi", text), text


def test_status_shows_the_state_machine_from_the_members_or_the_raftcluster() -> None:
    queried = replace(HEALTHY, statuses=away(class_version=1, member_class_version=2, held_class_version=2))
    member = {"nodeID": node_id(0), "pod": f"{NAME}-0", "suffrage": "Voter", "role": "", "state": "", "classVersion": 2}
    recorded = changed(status={"machineVersion": 1, "heldClassVersion": 2, "members": [member]})
    for observed in (queried, replace(recorded, statuses={}, denied={EXEC: "you may not run commands in pods"})):
        assert summarize_cluster(observed)["machine"]["held_version"] == 2
        assert "Class version 1 is active. The activation of version 2 is held." in drawn(observed)
        assert ", class 2" in drawn(observed)
        assert examine(observed) == []
    assert summarize_cluster(HEALTHY)["machine"] is None


def test_status_works_without_an_operator_a_leader_or_permissions() -> None:
    alone = replace(HEALTHY, **NO_LEADER, **STALE)
    assert "no leader" in drawn(alone)
    assert "no operator has reconciled this cluster since" in drawn(alone)
    assert summarize_cluster(alone)["failures_tolerated"] is None
    blind = replace(HEALTHY, pods=(), statuses={}, denied={"pods": "you may not list pods"})
    assert "no member responds" in drawn(blind)
    assert "not shown: you may not list pods" in drawn(blind)


def test_status_escapes_terminal_control_sequences_in_messages() -> None:
    evil = condition("Degraded", "True", "Bad") | {"message": "\x1b[2J[red]gone"}
    text = drawn(changed(status={"conditions": [evil]}))
    assert "\x1b" not in text
    assert "\\x1b[2J[red]gone" in text


# -- kubectl -----------------------------------------------------------------------------------------------------------

FORBIDDEN = (
    'Error from server (Forbidden): pods is forbidden: User "jane" cannot list resource "pods" in API group "" in the '
    'namespace "default"\n'
)


def test_missing_permission_is_reported() -> None:
    assert parse_denials(FORBIDDEN) == {"pods": "you may not list pods in namespace default"}
    assert kubectl_error(KubectlResult(1, "", FORBIDDEN)).reason == "forbidden"


def test_member_error_keeps_its_code_and_message() -> None:
    problem = {"code": "no_leader", "outcome": "unknown", "detail": "no leader is known"}
    errors = f"waiting for a leader\n{json.dumps(problem)}\ncommand terminated with exit code 3\n"
    error = parse_member_error(KubectlResult(3, "", errors))
    assert error is not None
    assert (str(error), error.code, error.reason) == ("no leader is known", UNKNOWN, "no_leader")
    assert parse_member_error(KubectlResult(1, "", "error: no such container")) is None


def test_missing_crd_is_reported_as_not_installed() -> None:
    error = kubectl_error(KubectlResult(1, "", 'error: the server doesn\'t have a resource type "raftbackups"'))
    assert (error.reason, str(error).partition(":")[0]) == (
        "not_installed",
        "this Kubernetes cluster has no resource type raftbackups",
    )


def test_interrupted_change_has_an_unknown_outcome() -> None:
    assert kubectl_error(KubectlResult(1, "", "error: connection reset by peer"), UNKNOWN).code == UNKNOWN
    assert (
        kubectl_error(KubectlResult(1, "", 'Error from server (NotFound): pods "three-0" not found'), UNKNOWN).code
        == FAILED
    )


def test_cluster_name_is_optional_if_there_is_only_one_cluster() -> None:
    other = thing("RaftCluster", "other", {}, {})
    assert choose_cluster(FoundObjects((other,)), None) is other
    with pytest.raises(CommandError, match=f"specify one of them: {NAME}, other") as error:
        choose_cluster(FoundObjects((other, HEALTHY.cluster)), None)
    assert error.value.code == USAGE
    with pytest.raises(CommandError, match="no RaftCluster x"):
        choose_cluster(FoundObjects(()), "x")


def test_member_statuses_are_keyed_by_pod_and_omit_unreachable_members() -> None:
    body = {"http://127.0.0.1:2380": json.loads(member_status(0, THREE, 0).model_dump_json()), "http://gone:2380": None}
    assert list(parse_statuses(body)) == [f"{NAME}-0"]
    with pytest.raises(CommandError, match="cannot be parsed"):
        parse_statuses({"u": {"state": "Dancing"}})


def test_url_of_a_tls_member_uses_the_name_in_its_certificate() -> None:
    assert own_url(pod(1)) == "http://127.0.0.1:2380"
    tls = pod(1, annotations={names.TLS_ANNOTATION: "Required"})
    assert own_url(tls) == f"https://{NAME}-1.{NAME}-peers.{NAMESPACE}.svc:2380"


def test_plugin_starts_without_the_dependencies_of_the_operator() -> None:
    """`pip install oarlock` alone gives `kubectl raft`."""
    code = (
        "import sys; sys.modules.update(dict.fromkeys(('kopf', 'kubernetes', 'yaml')));"
        "from oarlock_kubectl.app import app; app(['--help'])"
    )
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, text=True)
    assert "doctor" in done.stdout, done.stderr


# -- backup ------------------------------------------------------------------------------------------------------------


def scheduled(name: str, location: str) -> dict[str, Any]:
    return {
        "metadata": {"name": name},
        "spec": {"cluster": {"name": NAME}, "destination": {"s3": {"bucket": location}}},
    }


def test_manual_backup_uses_the_destination_of_the_schedule() -> None:
    nightly, hourly = scheduled("nightly", "a"), scheduled("hourly", "a")
    assert find_destination([nightly, hourly], NAME) == {"s3": {"bucket": "a"}}
    with pytest.raises(CommandError, match="different destinations: use --schedule with one of nightly, weekly"):
        find_destination([nightly, scheduled("weekly", "b")], NAME)
    with pytest.raises(CommandError, match="choose a destination with --claim"):
        find_destination([nightly], "another")


def test_backup_command_waits_for_the_result_and_reports_failures() -> None:
    def ends(*statuses: tuple[str, str] | None) -> dict[str, Any]:
        responses = [
            [{"status": {"location": "s3://a/b", "conditions": [condition("Succeeded", *one)]}}] if one else []
            for one in statuses
        ]
        clock = iter(range(100))
        return wait_for_backup(lambda: responses.pop(0), "b", len(statuses) - 0.5, lambda: next(clock), lambda _: None)

    assert ends(("Unknown", "Running"), ("True", "Verified"))["location"] == "s3://a/b"
    for statuses, words, code in (
        ([("Unknown", "Running"), ("False", "NoSpace")], "NoSpace it is", FAILED),
        ([("Unknown", "Running"), None], "was deleted", UNKNOWN),
        ([("Unknown", "Running"), ("Unknown", "Running")], "the backup continues", UNKNOWN),
    ):
        with pytest.raises(CommandError, match=words) as error:
            ends(*statuses)
        assert error.value.code == code


@pytest.mark.parametrize(
    ("value", "expected"), [("true", True), ("Yes", True), ("1", True), ("false", False), ("", False)]
)
def test_plugin_reads_the_pause_annotation_as_the_operator_does(value: str, expected: bool) -> None:
    assert changed(metadata={"annotations": {names.PAUSED_ANNOTATION: value}}).paused is expected
