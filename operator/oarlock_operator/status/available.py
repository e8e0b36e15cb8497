"""Lists the rules of the condition Available. The first rule that applies decides. This module is pure.

The condition is True if the leader has proven its quorum with a barrier (a linearizable read), the cluster accepts
and commits writes, and its Service exists and has a Ready Pod. It does not become True before the administrator's
Secret works, because scripts wait for the condition and then use that Secret.
"""

from collections.abc import Callable

from oarlock.cluster import problems
from oarlock.wire.admin_models import State
from oarlock.wire.health_rules import rejects_puts

from ..diagnosis.diagnose import ClusterHealth, Diagnosis, holds_data, iter_statuses
from ..diagnosis.pod_diagnostics import (
    advise_on_unreachable,
    describe_operator_cut_off,
    describe_unreachable,
    describe_unreachable_leader,
    describe_unready,
    explain_unreachable,
)
from ..planner.actions import Decision, Wait
from ..planner.children import explain_name_conflicts
from ..planner.rules import wait_for_detach
from ..planner.rules.auth import is_admin_registered
from ..resources.client_secrets import is_name_taken
from ..state.disk_evidence import ONLY_CORRUPT_DATA, has_only_corrupt_data
from ..state.observed import ObservedState, voters_of
from .verdicts import HIBERNATED, Verdict, describe_commit_stall, describe_full_disks, describe_partial_failures, join

Rule = Callable[[ObservedState, Diagnosis, Decision], Verdict | None]


def _name_taken(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> Verdict | None:
    return Verdict(False, "NameTaken", why) if (why := explain_name_conflicts(world)) else None


def _hibernated(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> Verdict | None:
    return Verdict(False, "Hibernated", HIBERNATED) if diagnosis.verdict is ClusterHealth.HIBERNATED else None


def _copied_or_restored(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> Verdict | None:
    if diagnosis.copied_from:
        return Verdict(False, wait_for_detach.COPIED, wait_for_detach.copied_message(world, diagnosis))
    recovery = world.cluster.status.recovery
    if diagnosis.restored and recovery is not None and not recovery.outcome:
        why = "The members are being frozen, so that the volume with the newest data can be chosen."
        return Verdict(False, wait_for_detach.RESTORED, why)
    return None


def _with_leader(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> Verdict | None:
    leader, configuration = diagnosis.leader, diagnosis.configuration
    if leader is None or configuration is None:
        return None
    if configuration.min_voters:
        return Verdict(
            False,
            "WaitingForVoters",
            f"Writes are rejected until the cluster first reaches {configuration.min_voters} voters. "
            f"It currently has {len(configuration.voters)}.",
        )
    if rejects_puts((status for _, status in iter_statuses(world)), voters_of(configuration)):
        effect = "The cluster rejects writes, except for deletes. Reads still work."
        return Verdict(False, problems.DISK_FULL.reasons[0], join(effect, describe_full_disks(world, diagnosis)))
    if why := describe_commit_stall(world, diagnosis):
        return Verdict(False, problems.COMMIT_STALLED.reasons[0], why)
    if _awaits_credentials(world):
        return Verdict(False, "AwaitingCredentials", "The administrator's token is being registered with the members.")
    if not any(pod.ready for pod in world.pods):
        causes = describe_unready(world, [pod for pod in world.pods if pod.is_overdue(world.now)])
        summary = f"{leader.pod.name} is the leader, but no Pod is Ready for clients{'' if causes else ' yet'}."
        return Verdict(False, "NoReadyPods", join(summary, causes))
    if f"Service/{world.cluster.name}" not in world.children:
        remedy = "Resume the operator to recreate it." if world.cluster.paused else "The operator tries to recreate it."
        return Verdict(False, "ServiceMissing", f"Clients cannot connect, because the Service is missing. {remedy}")
    return Verdict(True, "QuorumHealthy", f"{leader.pod.name} is the leader and has a quorum.")


def _awaits_credentials(world: ObservedState) -> bool:
    """Only the first availability waits, so a Secret that is replaced later does not make a cluster unavailable."""
    cluster, access, bootstrap = world.cluster, world.access, world.cluster.status.bootstrap
    before = next((one.reason for one in cluster.status.conditions if one.type == "Available"), "")
    is_first = bootstrap is None or not bootstrap.cluster_id or before in ("WaitingForVoters", "AwaitingCredentials")
    if not is_first or not cluster.spec.authenticates or cluster.paused or cluster.deleting:
        return False
    return access is None or not (is_admin_registered(access) or is_name_taken(cluster, None, access.admin))


def _leader_unreachable(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> Verdict | None:
    """The status is Unknown, because only the leader knows whether it commits writes."""
    if diagnosis.unreachable_leader is None:
        return None
    why = describe_unreachable_leader(world, diagnosis.unreachable_leader)
    return Verdict(None, "LeaderUnreachable", join(why, describe_full_disks(world, diagnosis)))


def _planner_waits(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> Verdict | None:
    match decision:
        case Wait(reason="ForeignVolumes" | "SplitIdentity"):
            return Verdict(False, decision.reason, decision.message)
        case Wait(reason="WaitingForPods"):
            reason = "QuorumUncertain" if holds_data(world) else "AwaitingBootstrap"
            return Verdict(False, reason, join(decision.message, advise_on_unreachable(world)))
        case Wait(reason="AdminTokenMissing"):
            why = f"The cluster may be serving clients, but the operator cannot query the members. {decision.message}"
            return Verdict(None, decision.reason, why)
        case _:
            return None


def _only_operator_is_cut_off(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> Verdict | None:
    if isinstance(decision, Wait) and decision.reason == "AdminTokenMissing":
        return None
    why = describe_operator_cut_off(world)
    return Verdict(None, "MembersUnreachable", why) if why else None


def _only_corrupt_data(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> Verdict | None:
    statuses = [status for _, status in iter_statuses(world)]
    if not has_only_corrupt_data(statuses, max(len(world.observations), diagnosis.replicas)):
        return None
    causes = " ".join(f"{status.node_id}: {status.reason}." for status in statuses if status.state is State.CORRUPT)
    return Verdict(False, "QuorumLost", f"{ONLY_CORRUPT_DATA} {causes}")


def _without_leader(world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> Verdict:
    match diagnosis.verdict:
        case ClusterHealth.UNINITIALISED:
            return Verdict(False, "AwaitingBootstrap", "The cluster is being bootstrapped.")
        case ClusterHealth.DATA_LOST:
            return Verdict(
                False,
                "DataLost",
                "The cluster had data, but every member's disk is empty. To restore it from a backup, run: "
                f"kubectl raft restore {world.cluster.name} -n {world.cluster.namespace} --from BACKUP",
            )
        case ClusterHealth.QUORUM_LOST:
            return Verdict(False, "QuorumLost", f"{_describe_voters(world, diagnosis)} {_suggest_recovery(world)}")
        case _:
            causes = (
                describe_unreachable(world),
                describe_full_disks(world, diagnosis),
                describe_partial_failures(world),
            )
            return Verdict(False, "QuorumUncertain", join("The cluster has no leader with a quorum.", *causes))


RULES: tuple[Rule, ...] = (
    _name_taken,
    _hibernated,
    _copied_or_restored,
    _with_leader,
    _leader_unreachable,
    _only_operator_is_cut_off,
    _planner_waits,
    _only_corrupt_data,
    _without_leader,
)


def _describe_voters(world: ObservedState, diagnosis: Diagnosis) -> str:
    """Describes the state of each voter, to explain why the quorum is lost."""
    statuses = {status.node_id: status for _, status in iter_statuses(world)}
    voters = diagnosis.configuration.voter_ids if diagnosis.configuration is not None else ()
    sentences = []
    for id_ in sorted(voters):
        ordinal = world.ordinal(id_)
        if id_ in diagnosis.losses and not diagnosis.losses[id_].given_up:
            sentences.append(f"The disk of {id_} is lost: {diagnosis.losses[id_].why}.")
        elif id_ in statuses:
            frozen = statuses[id_].state is State.FROZEN
            sentences.append(f"{id_} still has its data{' and is frozen' if frozen else ''}.")
        else:
            sentences.append(
                f"{id_} is unreachable: "
                f"{explain_unreachable(world, ordinal) if ordinal is not None else 'it has no Pod'}."
            )
    return " ".join((*sentences, "The remaining members cannot form a quorum."))


def _suggest_recovery(world: ObservedState) -> str:
    name, recovery = world.cluster.name, world.cluster.status.recovery
    if recovery is not None and not recovery.outcome:
        return "The cluster is being recovered."
    return (
        f"To continue with the remaining members' data, run: kubectl raft recover {name} -n {world.cluster.namespace}"
    )
