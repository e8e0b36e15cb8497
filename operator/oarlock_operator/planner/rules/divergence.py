"""Protects the members' data while their states have diverged and the correct state is unknown.

Earlier rules still replace a member if it is proven lost, or if a user has named it in the replace annotation.
"""

from oarlock.cluster.transfer_reasons import TransferReason

from ... import names
from ...diagnosis.diagnose import Diagnosis, choose_transfer_target, list_diverged
from ...state.observed import ObservedState
from ..actions import Decision, Transfer, Wait


def wait_while_diverged(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Stops the planner while the members' states differ, because later rules could copy or remove a member's state.

    Even a rolling update is unsafe, because it could activate a new version of a state machine, and that activation
    copies the leader's state to the other members. A leader that is marked for replacement still hands over.
    """
    leader = diagnosis.leader
    if leader is None or leader.status is None or not list_diverged(diagnosis):
        return None
    own = leader.status.node_id
    if own in diagnosis.lost and (target := choose_transfer_target(world, diagnosis, diagnosis.voters.ids)):
        return Transfer(
            leader.pod, target, f"{own} is the leader and is about to be replaced", TransferReason.DIVERGENCE
        )
    return Wait("StatesDiffer", describe_divergence(diagnosis), blocked=True)


def describe_divergence(diagnosis: Diagnosis) -> str:
    assert diagnosis.leader is not None
    assert diagnosis.leader.status is not None
    leader, others = diagnosis.leader.status, ", ".join(list_diverged(diagnosis))
    path = "/v1/queries/NAME" if leader.class_version else "/v1/kv"
    return (
        f"The state of {others} differs from the state of the leader {leader.node_id}, although they applied the same "
        "log. If a majority agrees on one state, a diverged member is replaced within seconds. If this condition "
        f"persists, keep all volumes and compare the members' data (GET {path}?consistency=stale on each member). Then "
        f"replace the incorrect member by setting the annotation {names.REPLACE_ANNOTATION}=ID. Until then, no member "
        "is added, removed or updated."
    )
