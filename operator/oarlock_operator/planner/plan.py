"""Plan: at most one action, from a fixed list of rules. Pure.

The order, and why:

1. a cluster that is being deleted is left alone: garbage collection does the rest;
   one that is paused too, until a person lets go; one that hibernates;
   and one whose token nobody knows but its members;
   one whose lost quorum a person has asked to recover is not touched otherwise until it leads again;
2. two identities under one name: a person must choose;
   pods whose members take no part are renewed when their template is outdated: that needs no quorum, and may be what
   lets one come about;
3. a copy, and a cluster on restored volumes, wait until a person asks for a recovery;
   a cluster that does not exist yet is founded, or adopted;
4. nothing is changed without a leader that passed the barrier;
5. nothing is changed while another change is not committed: the log serialises, and `if_config` would refuse anyway;
6. heal (take lost identities out, empty leftover disks) before growing, because it may be what a quorum hangs on;
7. while two members hold different states and nobody knows which is right, nothing that copies one or removes another;
8. grow before shrinking, so that a replaced member is back before others leave;
9. volumes of members that left;
10. a volume of another class for the next member;
11. the members' URLs, where they change over to TLS or back;
12. the rolling update of members that participate, when nothing else is to be done;
13. a new admin token.

While all of these only wait, access rights are kept: a pod that cannot start must not hold up a revocation.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeAlias

from .. import names
from ..diagnosis.diagnose import ClusterHealth, Diagnosis
from ..diagnosis.hibernation import resumes
from ..state.observed import ObservedState
from .actions import IDLE, Decision, Wait
from .rules.admin_token import rotate, tokenless
from .rules.auth import reconcile_auth
from .rules.bootstrap import bootstrap_cluster
from .rules.divergence import wait_while_diverged
from .rules.quorum_recovery import recover
from .rules.remove_lost_members import remove_lost, reset_leftover
from .rules.rolling_update import refused, repair_pods, roll_pods, rolled_back
from .rules.scale_down import remove_members
from .rules.scale_up import add_members, catching_up
from .rules.snapshots import snapshot
from .rules.storage_class import change_storage_class
from .rules.tls import readdress, uncertified
from .rules.volume_replacement import drop_volumes, renew_disks
from .rules.wait_for_detach import await_request

CALM = (
    "Idle",
    "RolledBack",
    "TemplateRefused",
    "RotatingToken",
    "CertificateMissing",
)  # nothing moves, and snapshots may be taken

Rule: TypeAlias = Callable[[ObservedState, Diagnosis], Decision | None]


def plan(world: ObservedState, diagnosis: Diagnosis) -> Decision:
    """The first rule that has something to say decides."""
    for rule in RULES:
        decision = rule(world, diagnosis)
        if decision is not None:
            break
    else:
        decision = IDLE
    if not isinstance(decision, Wait):
        return decision
    kept = reconcile_auth(world, diagnosis, decision) or decision
    if isinstance(kept, Wait) and decision.reason in CALM:
        return snapshot(world, diagnosis, kept) or kept
    return kept


def _deleting(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    return Wait("Deleting", "The RaftCluster is being deleted.") if world.cluster.deleting else None


def _paused(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    if not world.cluster.paused:
        return None
    return Wait(
        "Paused",
        f"The operator is paused for this cluster. Remove the annotation {names.PAUSED_ANNOTATION} to continue.",
        blocked=True,
    )


def _hibernated(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    if diagnosis.verdict is not ClusterHealth.HIBERNATED:
        return None
    if world.pods or world.live_replicas != 0:
        return Wait("Hibernating", "All members are stopping. Their volumes stay.")
    return Wait(
        "Hibernated",
        "There are no pods; the volumes and everything else are kept. Set spec.hibernated to false to resume.",
        blocked=True,
    )


def _split(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    if diagnosis.verdict is not ClusterHealth.SPLIT_IDENTITY:
        return None
    return Wait("SplitIdentity", "Members report different cluster ids. Decide which cluster is right.", blocked=True)


def _leaderless(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    if diagnosis.leader is not None:
        return None
    if resumes(world):
        return Wait("Resuming", "The members start. Until a quorum has elected a leader, the membership cannot change.")
    return Wait("WaitingForLeader", "No leader has a quorum. Without one, the membership cannot change.")


def _uncommitted(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    if diagnosis.confirmed:
        return None
    return Wait("ChangeInProgress", "A change of the membership is not committed yet.")


RULES: tuple[Rule, ...] = (
    _deleting,
    _paused,
    _hibernated,
    tokenless,
    recover,
    _split,
    repair_pods,
    await_request,
    bootstrap_cluster,
    _leaderless,
    _uncommitted,
    remove_lost,
    reset_leftover,
    wait_while_diverged,
    renew_disks,
    add_members,
    remove_members,
    catching_up,
    drop_volumes,
    change_storage_class,
    readdress,
    roll_pods,
    rotate,
    rolled_back,
    refused,
    uncertified,
)
