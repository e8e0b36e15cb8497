"""Rule for members that hold different states: while nobody knows which is wrong, the right copy must not go.

What is proven lost is replaced all the same (the rules before), and so is what a person gives up.
"""

from __future__ import annotations

from ... import names
from ...diagnosis.diagnose import Diagnosis, differing, transfer_target
from ...state.observed import ObservedState
from ..actions import Decision, Transfer, Wait
from .rolling_update import roll_pods


def wait_while_diverged(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Nothing that copies a state or removes one; but a leader that was given up hands over first, and a user's class
    is updated: its next version may correct what made them differ."""
    leader = diagnosis.leader
    if leader is None or leader.status is None or not differing(diagnosis):
        return None
    own = leader.status.node_id
    if own in diagnosis.lost and (target := transfer_target(diagnosis, {own})):
        return Transfer(leader.pod, target, f"{own} leads, and is to be replaced")
    update = roll_pods(world, diagnosis) if leader.status.class_version else None
    return update or Wait("StatesDiffer", sentence(diagnosis), blocked=True)


def sentence(diagnosis: Diagnosis) -> str:
    assert diagnosis.leader is not None
    assert diagnosis.leader.status is not None
    leader, others = diagnosis.leader.status, ", ".join(differing(diagnosis))
    said = (
        f"{others} applied the same log to another state than the leader {leader.node_id}. Where a majority shows who "
        "is wrong, that one is replaced within seconds. If this stays, "
    )
    if leader.class_version:
        return (
            f"{said}a command of your state machine comes to another result on each member. Correct it, raise the "
            "class's version, and update the image: all members then take the leader's state. Until then no member is "
            "added or removed."
        )
    return (
        f"{said}keep all volumes, compare what the members hold (GET /v1/kv?consistency=stale from each), and give up "
        f"the one that is wrong by the annotation {names.REPLACE_ANNOTATION}=ID. Until then no member is added, "
        "removed or updated."
    )
