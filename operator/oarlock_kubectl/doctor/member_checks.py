"""Checks what the members report about themselves and each other. Each check is pure and yields its findings."""

from collections.abc import Iterator
from datetime import datetime, timedelta

from oarlock.cluster import problems
from oarlock.cluster.quorum_size import quorum
from oarlock.wire.admin_models import State, StatusResponse
from oarlock.wire.facts import facts_of, is_blocked
from oarlock.wire.health_rules import (
    examine_commits,
    examine_duplicates,
    examine_machine,
    examine_partial_failures,
    examine_storage,
    has_slow_disk,
    rejects_puts,
)
from oarlock.wire.voters import Standing
from oarlock_kubectl.doctor.finding import Finding, finding_for, finding_of, format_kubectl, format_kubectl_raft
from oarlock_kubectl.doctor.object_checks import explain_deeper_cause
from oarlock_kubectl.doctor.remedies import suggest_replacement
from oarlock_kubectl.member_commands import TOKEN_FILE, own_url
from oarlock_kubectl.observed_state import EXEC, ObservedCluster, explain_pod_absence, is_ready
from oarlock_operator import names
from oarlock_operator.api.security import effective_spec
from oarlock_operator.api.status import BLOCKED, BLOCKED_BY_DISK, PROCESS_BLOCKED
from oarlock_operator.remedies import format_expansion_command
from oarlock_operator.state.disk_evidence import (
    ONLY_CORRUPT_DATA,
    RESTORED_VOLUME,
    DiskEvidence,
    DiskLoss,
    has_only_corrupt_data,
    is_quorum_lost,
    prove_disk_loss,
)
from oarlock_operator.state.pod_status import RESTART_SECONDS, find_start_time

CONTACT_SECONDS = 10.0  # A shorter silence is not reported, however short the election timeout is.
EXPIRY_WARNING = timedelta(days=14)
# Only the operator connects to a member's port itself, and remembers what the member reported before a rotation.
_BLOCKS = {PROCESS_BLOCKED: BLOCKED, BLOCKED_BY_DISK: "its disk hangs or its file system is frozen"}


def check_quorum(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports why the cluster has no leader.

    The advice depends on how many members may still have their data. If they form a quorum, it is enough to bring them
    back. If they do not, the cluster must be recovered from a surviving member. If no member has survived, a backup
    must be restored.
    """
    configuration = observed.configuration
    voters = configuration.voter_ids if configuration is not None else observed.voters()
    if observed.leader is not None or observed.unreachable_leader is not None or EXEC in observed.denied:
        return
    ready = [pod["metadata"]["name"] for pod in observed.pods if is_ready(pod)]
    if not observed.statuses and ready:  # Readiness does not show whether the cluster has a quorum.
        pod = next(pod for pod in observed.pods if is_ready(pod))
        status_command = f"exec {ready[0]} -- oarlock member status {TOKEN_FILE} --peer={own_url(pod)}"
        why = observed.query_errors.get(ready[0], "no reason was given")
        what = "The members are running but could not be queried, so the state of the quorum and the disks is unknown."
        if observed.managed and (available := observed.condition("Available")):
            what = (
                "The members could not be queried, so this report relies on the operator, which reports that "
                f"Available is {available.status} ({available.reason})."
            )
        yield Finding(
            "NotAsked",
            what,
            why,
            (format_kubectl(observed, status_command),),
            "docs/runbook.md#where-to-start",
        )
    backups = format_kubectl(observed, "get raftbackups --sort-by=.metadata.creationTimestamp")
    if has_only_corrupt_data(observed.statuses.values(), max(len(observed.pods), len(voters))):
        why = ". ".join(f"{pod}: {status.reason or status.state.value}" for pod, status in observed.statuses.items())
        yield Finding("DataLost", ONLY_CORRUPT_DATA, why, (backups,), "docs/run/recover.md#if-a-member-is-corrupt")
        return
    if not voters or (not observed.statuses and ready):
        return
    losses = {voter: loss for voter in voters if (loss := find_disk_loss(observed, voter))}
    lost = {voter: loss.why for voter, loss in losses.items()}
    absent = {voter: why for voter in voters if voter not in lost and (why := _explain_absence(observed, voter))}
    outgoing = [member.id for member in configuration.outgoing] if configuration is not None else []
    needed = "a majority of both the old and the new" if outgoing else f"{quorum(len(voters))} of {len(voters)}"
    evidence = (
        ". ".join(f"{voter}: {why}" for voter, why in {**lost, **absent}.items())
        or "all voters respond, so an election is in progress"
    )
    # A recovery can use a restored volume, or the data of a learner.
    learners = configuration.learners if configuration is not None else []
    has_copy = RESTORED_VOLUME in losses.values() or any(not find_disk_loss(observed, one.id) for one in learners)
    if len(lost) == len(voters) and not has_copy:
        yield Finding(
            "DataLost",
            f"All data is lost, because every voter ({len(voters)} in total) has lost its disk.",
            evidence,
            (backups,),
            "docs/run/recover.md#restore-a-backup",
        )
        return
    if is_quorum_lost(observed.voters(), lost, outgoing):
        yield Finding(
            "QuorumLost",
            f"The quorum is lost, because {len(lost)} of {len(voters)} voters have lost their disks.",
            evidence,
            (format_kubectl_raft(observed, "recover"),),
            "docs/run/recover.md#recover-a-lost-quorum",
        )
        return
    pods = [names.member_name(voter) for voter in absent]
    yield finding_for(
        problems.NO_LEADER,
        f"The cluster has no leader. An election is still possible, but it needs {needed} voters that "
        "can reach each other.",
        evidence,
        *(
            [format_kubectl(observed, f"describe pod {pod}") for pod in pods]
            or [format_kubectl(observed, f"logs {observed.name}-0 --since=10m")]
        ),
    )


def check_unreachable_leader(observed: ObservedCluster) -> Iterator[Finding]:
    if (leader := observed.unreachable_leader) is not None:
        yield finding_for(
            problems.LEADER_UNREACHABLE,
            f"The leader {leader.name} is running, but only its followers can reach it.",
            leader.evidence,
            format_kubectl(observed, f"get events --field-selector=involvedObject.name={leader.name}"),
            "kubectl get nodes",
        )


def find_disk_loss(observed: ObservedCluster, node_id: str) -> DiskLoss | None:
    """Returns the proof that the member's disk is lost. Returns None if the member may still be able to vote.

    Only the operator reads PersistentVolumes. Its verdict on an unreachable member is accepted while it is active.
    """
    pod = names.member_name(node_id)
    claim = (observed.claim(pod) or {}).get("metadata", {})
    reported = observed.managed and any(
        member.node_id == node_id and member.state == "Lost" for member in observed.status.members
    )
    evidence = DiskEvidence(
        node_id=node_id,
        status=observed.statuses.get(pod),
        pod_missing=observed.pod(pod) is None and "pods" not in observed.denied,
        claim_name=f"data-{pod}",
        claim_uid=claim.get("uid"),
        claim_missing=not claim and "persistentvolumeclaims" not in observed.denied,
        claim_terminating="deletionTimestamp" in claim,
        declared_lost=node_id in names.parse_declared_lost(observed.annotations),
        why_stranded="the operator reports that its disk is lost" if reported else "",
    )
    loss = prove_disk_loss(evidence)
    return None if loss is None or loss.given_up else loss


def _explain_absence(observed: ObservedCluster, node_id: str) -> str:
    pod = names.member_name(node_id)
    status = observed.statuses.get(pod)
    if status is not None:
        return "" if facts_of(status).can_vote else f"{status.state.value}. {status.reason}"
    if "pods" in observed.denied:
        return "it does not respond"
    cause = explain_deeper_cause(observed, observed.pod(pod)) or explain_pod_absence(observed.pod(pod))
    return cause or ": ".join(filter(None, ("it does not respond", observed.query_errors.get(pod, ""))))


def check_states(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports members that have diverged: at the same log index, their state hash differs from the leader's hash."""
    peers = observed.leader.peers if observed.leader is not None else {}
    if diverged := sorted(node_id for node_id, peer in peers.items() if peer.diverged):
        yield finding_for(
            problems.STATES_DIFFER,
            f"The state of {', '.join(diverged)} has diverged from the leader's state.",
            "The members applied the same log entries with different results. The operator does not repair the "
            "members while it cannot tell which state is correct.",
            format_kubectl_raft(observed, "pause"),
        )


def check_contact(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports members that are not participating. This check applies only while the cluster has a leader."""
    if observed.leader is None:
        return
    for node_id in observed.standings.members:
        pod, is_voter = names.member_name(node_id), node_id in observed.voters()
        status, loss = observed.statuses.get(pod), find_disk_loss(observed, node_id)
        problem = problems.MEMBER_UNREACHABLE
        fixes: tuple[str, ...] = ()
        if loss is not None and loss is not RESTORED_VOLUME:  # A member on a restored volume keeps voting.
            why = loss.why
        elif "pods" not in observed.denied and explain_pod_absence(observed.pod(pod)):
            continue  # The Pod check reports this member.
        elif status is None and explain_deeper_cause(observed, observed.pod(pod)):
            continue  # The check of the Nodes or of the crashes reports this member.
        elif status is None:
            why, fixes = _explain_absence(observed, node_id), suggest_replacement(observed, pod)
            if block := _explain_block(observed, node_id):
                problem, why = problems.MEMBER_BLOCKED, f"the operator reports that {block}"
        elif is_blocked(status):
            continue  # The check of the partial failures reports this member.
        elif is_voter and (why := _explain_absence(observed, node_id)):
            pass
        elif why := _explain_isolation(observed, node_id, status):
            problem, fixes = problems.MEMBER_ISOLATED, suggest_replacement(observed, pod, is_node_faulty=True)
        else:
            continue
        what = f"The {'voter' if is_voter else 'learner'} {node_id} is not participating in the cluster."
        inspections = (
            format_kubectl(observed, command) for command in (f"describe pod {pod}", f"logs {pod} --since=10m")
        )
        yield finding_for(problem, what, why, *inspections, *fixes)


def _explain_block(observed: ObservedCluster, node_id: str) -> str:
    fault = next((member.fault for member in observed.status.members if member.node_id == node_id), None)
    return _BLOCKS.get(fault or "", "") if observed.managed else ""


def _explain_isolation(observed: ObservedCluster, node_id: str, status: StatusResponse) -> str:
    assessment = observed.standings.members[node_id]
    if status.state is State.ISOLATED:
        why = "it has no contact with a leader"
        return why if "no contact with a leader" in status.reason else f"{why}. {status.reason}".rstrip(". ")
    if assessment.standing is Standing.CUT_OFF and assessment.silent_seconds > CONTACT_SECONDS:
        return f"it is running, but {assessment.reason}: check the network between it and the leader"
    is_unreachable = any(one.node_id == node_id and one.state == "Unreachable" for one in observed.status.members)
    pod = observed.pod(status.name) or {}
    has_run = observed.now.timestamp() - find_start_time(pod.get("status", {})) > RESTART_SECONDS
    return "it is running, but the operator cannot reach it" if observed.managed and is_unreachable and has_run else ""


def check_partial_failures(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports a leader that cannot commit, and running members that have trouble with their disk, CPU or network."""
    if stall := examine_commits(observed.leader, observed.statuses.values()):
        yield finding_of(stall, format_kubectl_raft(observed, "status"))
    for symptom in examine_partial_failures(observed.statuses.values()):
        pod = names.member_name(symptom.member or "")
        commands = [format_kubectl(observed, command) for command in (f"describe pod {pod}", f"logs {pod} --since=10m")]
        if symptom.problem is problems.MEMBER_IMPAIRED:
            commands += suggest_replacement(observed, pod, is_node_faulty=not has_slow_disk(observed.statuses[pod]))
        yield finding_of(symptom, *commands)


def check_disks(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports members that are low on disk space, or whose data or disk is damaged."""
    found = [(pod, symptom) for pod, status in sorted(observed.statuses.items()) for symptom in examine_storage(status)]
    if short := [pod for pod, symptom in found if symptom.problem is problems.DISK_FULL]:
        what = f"{', '.join(short)} {'is' if len(short) == 1 else 'are'} low on disk space"
        if rejects_puts(observed.statuses.values(), observed.voters()):
            what += ", so the cluster rejects writes, except for deletes"
        free = ", ".join(f"{pod} has {observed.statuses[pod].storage.free_bytes / 2**20:.0f} MiB left" for pod in short)
        size = str((observed.cluster["spec"].get("storage") or {}).get("size", "10Gi"))
        command = format_expansion_command(observed.name, observed.namespace, size)
        yield finding_for(problems.DISK_FULL, f"{what}.", free, command)
    for pod, symptom in found:
        if symptom.problem is not problems.DISK_FULL:
            yield finding_of(symptom, format_kubectl(observed, f"logs {pod} --since=1h"))


def check_class_version(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports that a leader has failed to activate a new version of a custom state machine."""
    failures = {
        pod: status.class_version_failure for pod, status in observed.statuses.items() if status.class_version_failure
    }
    if failures:
        pod = min(failures)
        what = "The new version of the custom state machine cannot be activated, so the previous version stays active."
        yield finding_for(
            problems.MIGRATION_FAILED, what, failures[pod], format_kubectl(observed, f"logs {pod} --since=10m")
        )


def check_machine(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports the restricted tables and the failed timers of a custom state machine."""
    for symptom in examine_machine(observed.leader) if observed.leader is not None else ():
        verb = "console" if symptom.problem is problems.TIMERS_FAILED else "status"
        yield finding_of(symptom, format_kubectl_raft(observed, verb))


def check_certificates(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports certificates that expire within two weeks. The operator or cert-manager should have renewed them."""
    expiry_times = {
        pod: datetime.fromisoformat(status.certificate.expires_at)
        for pod, status in observed.statuses.items()
        if status.certificate
    }
    soon = {pod: end for pod, end in expiry_times.items() if end - observed.now < EXPIRY_WARNING}
    if soon:
        first = min(soon.values())
        tls = effective_spec(observed.cluster).get("tls", {})
        secret = tls.get("secretName") or names.certificate_secret(observed.name)
        yield finding_for(
            problems.CERTIFICATE_EXPIRES,
            f"The certificate of {', '.join(sorted(soon))} "
            f"{'has expired' if first < observed.now else 'expires soon'}.",
            f"Its expiry time is {first:%Y-%m-%d %H:%M} UTC. Clients and peers cannot connect to a member whose "
            "certificate has expired.",
            format_kubectl(observed, f"describe secret {secret}"),
            format_kubectl(observed, f"describe raft/{observed.name}"),
        )


def check_copied(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports a cluster that runs on copied data.

    For such a cluster, `doctor` skips the other member checks, because the copied data already explains why there is no
    leader.
    """
    condition = observed.condition("Degraded")
    if condition is not None and condition.reason == "Copied":
        what = f"{observed.name} is a copy of another cluster."
        yield Finding(
            "Copied",
            what,
            condition.message,
            (format_kubectl_raft(observed, "detach"),),
            "docs/run/recover.md#copy-a-namespace",
        )


def check_restored(observed: ObservedCluster) -> Iterator[Finding]:
    condition = observed.condition("Degraded")
    if condition is not None and condition.reason == "VolumesRestored":
        what = f"{observed.name} is running on restored volumes."
        section = "docs/run/recover.md#restore-a-namespace-with-velero"
        yield Finding("VolumesRestored", what, condition.message, (format_kubectl_raft(observed, "recover"),), section)


def check_duplicates(observed: ObservedCluster) -> Iterator[Finding]:
    """Reports a second process that uses a member's node ID.

    The members themselves detect the duplicate, so this check works even if the operator is down.
    """
    for symptom in examine_duplicates(observed.statuses.values()):
        pod = min(pod for pod, status in observed.statuses.items() if symptom.member in status.duplicates)
        yield finding_of(symptom, format_kubectl(observed, f"logs {pod}"))
