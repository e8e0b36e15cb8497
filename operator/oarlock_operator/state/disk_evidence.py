"""Decides whether a member's disk is lost, for both the operator and `kubectl raft doctor`. This module is pure.

An unreachable member is never considered lost for that reason alone, because its Node may come back. A member's disk is
proven lost only in these cases:

* The member's Pod responds with a different node ID, and has empty or unusable data.
* The member reports that its data is damaged (Corrupt) or belongs to another cluster (Stale).
* The member runs on a different PVC than the one that it joined with. That PVC may be an old copy of the volume, which
  lacks the member's latest Raft vote.
* The member's PVC is being deleted or does not exist.
* Only one Node can use the member's volume, and that Node is deleted or out of service. In contrast, a network disk is
  not lost when its zone has no Nodes left, because the disk becomes usable again as soon as the zone gets a Node.
* A user has put the member's node ID in the annotation `oarlock.dev/replace`.

A member in the state Outdated is not lost. Its disk is intact, and it only needs a newer version of Oarlock.
"""

from collections.abc import Collection
from dataclasses import dataclass

from oarlock.cluster.quorum_size import spare_voters
from oarlock.cluster.remedies import NO_INTACT_MEMBER
from oarlock.wire.admin_models import State, StatusResponse

from .. import names

_WITHOUT_USABLE_DATA = (State.IDLE, State.STALE, State.CORRUPT, State.REMOVED, State.COPIED)
ONLY_CORRUPT_DATA = f"Every member that has data is Corrupt, so {NO_INTACT_MEMBER}."


@dataclass(frozen=True, slots=True)
class DiskEvidence:
    """The observations about one member. A fact that could not be observed is False, None or empty."""

    node_id: str
    status: StatusResponse | None  # the response from the member's Pod
    pod_missing: bool
    claim_name: str
    claim_uid: str | None
    claim_missing: bool
    claim_terminating: bool
    declared_lost: bool  # whether the annotation `oarlock.dev/replace` lists the member
    why_stranded: str  # a clause that explains why no Node can use the volume


@dataclass(frozen=True, slots=True)
class DiskLoss:
    """The evidence that a member's disk is lost.

    `why` is a clause that follows "its disk is lost: ". `given_up` is True if the member may still be running and
    participating. This can happen if its PVC is being deleted, or if a user has listed the member in the annotation
    `oarlock.dev/replace`.
    """

    why: str
    given_up: bool = False


RESTORED_VOLUME = DiskLoss("it runs on a different PVC than the one that it joined with")


def has_only_corrupt_data(statuses: Collection[StatusResponse], members: int) -> bool:
    """Returns whether all `members` respond, and all those that have data are Corrupt. A recovery cannot help then."""
    states = {status.state for status in statuses}
    return len(statuses) >= members and states - {State.IDLE} == {State.CORRUPT}


def prove_disk_loss(evidence: DiskEvidence) -> DiskLoss | None:
    """Returns the proof that the member's disk is lost, or None if there is no proof."""
    status = evidence.status
    if status is not None:
        if status.node_id != evidence.node_id:
            why = f"its Pod runs a different member, {status.node_id}, in state {status.state}"
            return DiskLoss(why) if status.state in _WITHOUT_USABLE_DATA else None
        if status.state in (State.CORRUPT, State.STALE):
            return DiskLoss(f"it is {status.state}: {status.reason}" if status.reason else f"it is {status.state}")
        moved = evidence.claim_uid is not None and status.volume_uid not in (None, evidence.claim_uid)
        if moved and status.state is not State.OUTDATED:
            return RESTORED_VOLUME
    if evidence.claim_terminating:
        return DiskLoss(f"its PVC {evidence.claim_name} is being deleted", given_up=not evidence.pod_missing)
    if evidence.declared_lost:
        return DiskLoss(f"it is listed in the annotation {names.REPLACE_ANNOTATION}", given_up=status is not None)
    if status is not None:
        return None
    if evidence.claim_missing:
        return DiskLoss(f"its PVC {evidence.claim_name} does not exist")
    return DiskLoss(evidence.why_stranded) if evidence.why_stranded else None


def is_quorum_lost(voters: Collection[str], lost: Collection[str], outgoing: Collection[str] = ()) -> bool:
    """Returns True if the voters that still have their disks are not a majority.

    A joint configuration also needs a majority of its `outgoing` voters.
    """
    if outgoing and is_quorum_lost(outgoing, lost):
        return True
    return spare_voters(len(voters), available=sum(voter not in lost for voter in voters)) < 0
