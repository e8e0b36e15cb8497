"""Chooses at most one action for a cluster by evaluating a fixed list of rules. This module is pure.

The rules run in this order:

1. If a cluster is being deleted, it is left to garbage collection. The operator also leaves a cluster alone if it is
   paused or hibernated, or if its cluster token is missing. If a user has requested a quorum recovery, nothing else
   happens until the cluster has a leader again.
2. If the members report different cluster IDs, a user must choose which cluster to keep. If the IDs agree, the operator
   removes a Pod that has displaced a voter, and recreates the outdated Pods of members that are not
   participating. These steps need no quorum, and may bring the quorum back.
3. If the cluster is a copy or runs on restored volumes, the operator waits until a user requests a recovery. If the
   cluster does not exist yet, the operator bootstraps it or adopts the cluster on the volumes.
4. The remaining rules require a leader that has proven its quorum by completing a barrier (a linearizable read).
5. The remaining rules also wait while a membership change is uncommitted. The Raft log allows only one change at a
   time, so the leader would reject a second change anyway.
6. The operator removes lost members and resets members with leftover data. These repairs come before any member is
   added, because the quorum may depend on them.
7. While members have diverged and the correct state is unknown, no action may copy or remove a member's state.
8. Missing members are added before surplus members are removed. When several participating members are replaced, each
   replacement joins before the next member leaves.
9. The volumes of removed members are deleted.
10. During a storage class change, the next member gets a new volume.
11. During a migration to or from TLS, the members' URLs are changed.
12. If none of the rules above has work to do, the rolling update restarts the participating members.
13. The cluster token is rotated.

If a rule removes a member that may have clients, that member is drained first (see `drain.py`). Cut-off members
are drained independently of these rules (see `health_drain.py`).

Authentication is reconciled whenever these rules return a `Wait`. A client token can therefore be revoked without
delay, even while the rules are waiting for a Pod that cannot start. If an action fails or is refused, the reconciler
performs the pending revocations instead.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from .. import names
from ..diagnosis.diagnose import ClusterHealth, Diagnosis
from ..diagnosis.hibernation import is_resuming
from ..state.observed import ObservedState
from .actions import IDLE, Decision, Wait
from .drain import with_drain
from .rules.admin_token import rotate_token, wait_for_token
from .rules.auth import reconcile_auth
from .rules.bootstrap import bootstrap_cluster
from .rules.displaced_voter import make_room_for_voter
from .rules.divergence import wait_while_diverged
from .rules.quorum_recovery import recover_quorum
from .rules.remove_lost_members import remove_lost, reset_leftover
from .rules.rolling_update import repair_pods, report_refusal, report_rollback, roll_pods
from .rules.scale_down import remove_members
from .rules.scale_up import add_members, wait_for_learners
from .rules.snapshots import plan_snapshot
from .rules.storage_class import change_storage_class
from .rules.tls import update_member_urls, wait_for_certificate
from .rules.volume_replacement import drop_volumes, replace_volumes
from .rules.wait_for_detach import await_request

# If a `Wait` has one of these reasons, no member is being changed, so snapshots may be taken.
STEADY_REASONS = (
    "Idle",
    "RolledBack",
    "TemplateRefused",
    "RotatingToken",
    "CertificateMissing",
)

Rule: TypeAlias = Callable[[ObservedState, Diagnosis], Decision | None]


def plan(world: ObservedState, diagnosis: Diagnosis) -> Decision:
    """Returns the decision of the first rule that applies."""
    for rule in RULES:
        decision = rule(world, diagnosis)
        if decision is not None:
            break
    else:
        decision = IDLE
    decision = with_drain(world, diagnosis, decision)
    if not isinstance(decision, Wait):
        return decision
    auth_decision = reconcile_auth(world, diagnosis, decision) or decision
    if isinstance(auth_decision, Wait) and decision.reason in STEADY_REASONS:
        return plan_snapshot(world, diagnosis, auth_decision) or auth_decision
    return auth_decision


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
        "false to resume.",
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


def _wait_while_leaderless(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    if diagnosis.leader is not None:
        return None
    if is_resuming(world):
        return Wait("Resuming", "The members are starting. The membership cannot change until they elect a leader.")
    return Wait("WaitingForLeader", "The cluster has no leader with a quorum, so the membership cannot change.")


def _wait_while_uncommitted(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    if diagnosis.confirmed:
        return None
    return Wait("ChangeInProgress", "Waiting for a membership change to be committed.")


RULES: tuple[Rule, ...] = (
    _wait_while_deleting,
    _wait_while_paused,
    _wait_while_hibernated,
    wait_for_token,
    recover_quorum,
    _wait_while_split,
    make_room_for_voter,
    repair_pods,
    await_request,
    bootstrap_cluster,
    _wait_while_leaderless,
    _wait_while_uncommitted,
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
)
