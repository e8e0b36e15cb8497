"""Chooses at most one action for a cluster by evaluating a fixed list of rules. This module is pure.

A gate stops all later rules while it waits. The gates and the repairs that need no quorum come first:

1. If a cluster is being deleted, it is left to garbage collection. The operator also leaves a cluster alone if it is
   paused or hibernated, or if its cluster token is missing. If a user has requested a quorum recovery, nothing else
   happens until the cluster has a leader again.
2. If the members report different cluster IDs, a user must choose which cluster to keep. If they run an old release, a
   user must upgrade them with a stop. Otherwise, the operator removes a Pod that has displaced a voter, and recreates
   the outdated Pods of members that are not running, unless the cluster has a leader that the operator cannot reach.
3. If the cluster is a copy or runs on restored volumes, the operator waits until a user requests a recovery. If the
   cluster does not exist yet, the operator bootstraps it or adopts the cluster on the volumes.
4. The remaining rules require a leader that has proven its quorum with a barrier, and a committed configuration.

An operation that has to wait yields to the next one, and the status reports all waits. `safety.py` keeps operations
from taking voters away at the same time. Their order is:

5. The operator removes lost members and resets members with leftover data, because the quorum may depend on that.
6. While members have diverged and the correct state is unknown, a further gate protects their states.
7. Missing members are added before surplus members are removed, and their volumes are deleted.
8. During a storage class change, the next member gets a new volume. During a TLS migration, the URLs are changed.
9. The rolling update restarts the members, and the cluster token is rotated.

If a rule removes a member that may have clients, that member is drained first (see `drain.py`). Cut-off members
are drained independently of these rules (see `health_drain.py`). Authentication is reconciled whenever these rules
return a `Wait`, even at a gate, so that a client token is revoked without delay.
"""

from collections.abc import Callable
from dataclasses import replace
from itertools import takewhile

from .. import names
from ..diagnosis.diagnose import ClusterHealth, Diagnosis
from ..diagnosis.faults import describe_endings
from ..diagnosis.hibernation import is_resuming
from ..diagnosis.pod_diagnostics import describe_unreachable_leader
from ..state.observed import ObservedState
from .actions import IDLE, Decision, TakeSnapshot, Wait, WriteTokens
from .drain import with_drain
from .rules.admin_token import rotate_token, wait_for_token
from .rules.auth import reconcile_auth
from .rules.bootstrap import bootstrap_cluster
from .rules.displaced_voter import make_room_for_voter
from .rules.divergence import wait_while_diverged
from .rules.quorum_recovery import recover_quorum
from .rules.remove_lost_members import remove_lost, reset_leftover
from .rules.rolling_update import (
    explain_hold,
    repair_pods,
    report_outdated_pods,
    report_refusal,
    report_rollback,
    roll_pods,
)
from .rules.scale_down import remove_members
from .rules.scale_up import add_members, report_withdrawal, wait_for_learners
from .rules.snapshots import plan_snapshot
from .rules.storage_class import change_storage_class, report_class_change
from .rules.tls import report_ca_rotation, update_member_urls, wait_for_certificate
from .rules.upgrade_with_stop import advise_while_hibernated, prepare_upgrade, wait_for_stop
from .rules.volume_replacement import drop_volumes, replace_volumes, report_kept_volumes
from .rules.wait_for_detach import await_request

type Rule = Callable[[ObservedState, Diagnosis], Decision | None]


def plan(world: ObservedState, diagnosis: Diagnosis) -> Decision:
    """Returns the first action that a rule chooses, or a `Wait` with the reason of the first rule that waits."""
    waits: list[Wait] = []
    for rule in RULES:
        decision = rule(world, diagnosis)
        if decision is not None and not isinstance(decision, Wait):
            break
        waits += [decision] if decision is not None else []
        if decision is not None and rule in GATES:
            break
    is_at_rest = rule is RULES[-1]
    if decision is None or isinstance(decision, Wait):
        decision = join_waits(world, diagnosis, waits)
    decision = with_drain(world, diagnosis, decision)
    if not isinstance(decision, Wait):
        return decision
    decision = reconcile_auth(world, diagnosis, decision) or decision
    return (isinstance(decision, Wait) and is_at_rest and plan_snapshot(world, diagnosis, decision)) or decision


def plan_instead(world: ObservedState, diagnosis: Diagnosis) -> WriteTokens | TakeSnapshot | None:
    """Returns a step that takes no voter away, for a reconcile whose action has failed or was refused."""
    if any(isinstance(gate(world, diagnosis), Wait) for gate in GATES):
        return None
    step = rotate_token(world, diagnosis)
    return step if isinstance(step, WriteTokens) else plan_snapshot(world, diagnosis, IDLE)


def explain_refusal(world: ObservedState, diagnosis: Diagnosis, refusal: Wait) -> Wait:
    """Returns the `Wait` of a refused action, together with those of the requests that wait beside that action."""
    decisions = filter(None, (rule(world, diagnosis) for rule in RULES))
    yielded = takewhile(lambda decision: isinstance(decision, Wait), decisions)
    later = [report_class_change(world, diagnosis)] if diagnosis.confirmed else []
    return join_waits(world, diagnosis, [refusal, *(one for one in (*yielded, *later) if isinstance(one, Wait))])


def join_waits(world: ObservedState, diagnosis: Diagnosis, waits: list[Wait]) -> Wait:
    """Returns one `Wait` with all messages, and with the faults of the members that they wait for."""
    if not waits:
        return IDLE
    text, ordinals = " ".join(wait.message for wait in waits), {n for wait in waits for n in wait.ordinals}
    endings = describe_endings(world, diagnosis.voters, diagnosis.faults, ordinals, text)
    return replace(waits[0], message=" ".join((text, *endings)), ordinals=frozenset(ordinals))


def _wait_while_deleting(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    return Wait("Deleting", "The RaftCluster is being deleted.") if world.cluster.deleting else None


def _wait_while_paused(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    if not world.cluster.paused:
        return None
    return Wait(
        "Paused",
        f"The operator is paused for this cluster. Remove the annotation {names.PAUSED_ANNOTATION} to continue.",
        blocked=True,
    )


def _wait_while_hibernated(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    if diagnosis.verdict is not ClusterHealth.HIBERNATED:
        return None
    if world.pods or world.live_replicas != 0:
        return Wait("Hibernating", "All members are stopping. Their volumes are kept.")
    return Wait(
        "Hibernated",
        "The cluster is hibernated. It has no Pods, but its volumes and other objects are kept. Set spec.hibernated to "
        f"false to resume. {advise_while_hibernated(world)}".rstrip(),
        blocked=True,
    )


def _wait_while_split(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    if diagnosis.verdict is not ClusterHealth.SPLIT_IDENTITY:
        return None
    return Wait(
        "SplitIdentity",
        "The members report different cluster IDs. The operator waits until you decide which cluster to keep.",
        blocked=True,
    )


def _wait_while_leader_is_unreachable(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """The cluster has a quorum, and only its leader knows which members that quorum needs."""
    if diagnosis.unreachable_leader is None:
        return None
    why = describe_unreachable_leader(world, diagnosis.unreachable_leader)
    return Wait("LeaderUnreachable", f"No member is restarted, added or removed. {why}")


def _wait_while_leaderless(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    if diagnosis.leader is not None:
        return None
    if is_resuming(world):
        wait = Wait("Resuming", "The members are starting. The membership cannot change until they elect a leader.")
    else:
        wait = Wait("WaitingForLeader", "The cluster has no leader with a quorum, so the membership cannot change.")
    return replace(wait, message=f"{wait.message} {explain_hold(world, diagnosis)}".rstrip())


def _wait_while_uncommitted(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    if diagnosis.confirmed:
        return None
    return Wait("ChangeInProgress", "Waiting for a membership change to be committed.")


_FIRST_RULES: tuple[Rule, ...] = (
    _wait_while_deleting,
    _wait_while_paused,
    prepare_upgrade,
    _wait_while_hibernated,
    wait_for_token,
    recover_quorum,
    _wait_while_split,
    wait_for_stop,
    make_room_for_voter,
    _wait_while_leader_is_unreachable,
    repair_pods,
    await_request,
    bootstrap_cluster,
    _wait_while_leaderless,
    _wait_while_uncommitted,
)
GATES = (*_FIRST_RULES, wait_while_diverged)
RULES: tuple[Rule, ...] = (
    *_FIRST_RULES,
    remove_lost,
    reset_leftover,
    wait_while_diverged,
    replace_volumes,
    add_members,
    remove_members,
    wait_for_learners,
    drop_volumes,
    change_storage_class,
    update_member_urls,
    roll_pods,
    rotate_token,
    report_rollback,
    report_refusal,
    wait_for_certificate,
    report_withdrawal,
    report_class_change,
    report_outdated_pods,
    report_ca_rotation,
    report_kept_volumes,
)
