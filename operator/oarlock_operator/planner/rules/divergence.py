"""Protects the members' data while their states have diverged and the correct state is unknown.

Earlier rules still replace a member if it is proven lost, or if a user has named it in the replace annotation.
"""

from __future__ import annotations

from oarlock.cluster.transfer_reasons import TransferReason
from oarlock.cluster.versions import EXECUTES_SINCE
from oarlock.wire.admin_models import StatusResponse

from ... import names
from ...diagnosis.diagnose import Diagnosis, choose_transfer_target, list_diverged
from ...state.observed import ObservedState
from ..actions import Decision, Transfer, Wait
from .rolling_update import roll_pods


def wait_while_diverged(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Stops the planner while the members' states differ, because later rules could copy or remove a member's state.

    Two actions are still allowed:

    * If the leader is marked for replacement, leadership is transferred to another member.
    * A rolling update may run if every member executes the commands of a custom state machine. That is the case only
      below cluster version 3. A new version of the state machine may then fix the cause of the divergence.
    """
    leader = diagnosis.leader
    if leader is None or leader.status is None or not list_diverged(diagnosis):
        return None
    own = leader.status.node_id
    if own in diagnosis.lost and (target := choose_transfer_target(world, diagnosis, diagnosis.voters.ids)):
        return Transfer(
            leader.pod, target, f"{own} is the leader and is about to be replaced", TransferReason.DIVERGENCE
        )
    update = roll_pods(world, diagnosis) if _all_members_execute(leader.status) else None
    return update or Wait("StatesDiffer", describe_divergence(diagnosis), blocked=True)


def _all_members_execute(leader: StatusResponse) -> bool:
    """Returns whether a nondeterministic command can be the cause of the divergence.

    This is possible only at older cluster versions, where every member executes the commands of a custom state machine.
    If the result is False, the divergence means that some member's data is damaged, possibly the leader's. A rolling
    update is then unsafe, because it could activate a new version of the state machine. That activation copies the
    leader's state to the other members.
    """
    return bool(leader.class_version) and leader.cluster_version < EXECUTES_SINCE


def describe_divergence(diagnosis: Diagnosis) -> str:
    assert diagnosis.leader is not None
    assert diagnosis.leader.status is not None
    leader, others = diagnosis.leader.status, ", ".join(list_diverged(diagnosis))
    message = (
        f"The state of {others} differs from the state of the leader {leader.node_id}, although they applied the same "
        "log. If a majority agrees on one state, a diverged member is replaced within seconds. If this condition "
        "persists, "
    )
    if _all_members_execute(leader):
        return (
            f"{message}a command of your state machine is not deterministic. Fix the command, raise the version of the "
            "state machine class, and update the image. All members then adopt the leader's state. Until then, no "
            "member is added or removed."
        )
    path = "/v1/queries/NAME" if leader.class_version else "/v1/kv"
    return (
        f"{message}keep all volumes and compare the members' data (GET {path}?consistency=stale on each member). Then "
        f"replace the incorrect member by setting the annotation {names.REPLACE_ANNOTATION}=ID. Until then, no member "
        "is added, removed or updated."
    )
