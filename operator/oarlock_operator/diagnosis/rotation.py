"""Decides which Pods a rotation of the cluster token or the CA does not wait for. This module is pure.

A skipped member is locked out until its kubelet has refreshed its files or its Pod is recreated, and then rejoins.
A member that its disk blocks still responds, but loads the refreshed files only after the block.

Details of safety rule 60 (operations beside a fault):

* A rotation may lock out only a member that has no process, is silent, is blocked by its disk, or cannot terminate and
  is not needed. A rejected token or certificate is never proof of a lost disk. A blocked member keeps its fault in
  `status.members` after it is locked out.
"""

from oarlock.wire.facts import facts_of, is_blocked

from ..state.observed import MemberObservation, ObservedState
from .diagnose import diagnose

PATIENCE_SECONDS = 300.0
SKIPPED_WHEN_SILENT = (
    "A member is skipped once its disk has blocked it for five minutes, or neither the operator nor the leader has "
    "heard it for that long."
)


def is_unresponsive(seen: MemberObservation) -> bool:
    """Returns True if the member cannot report that it has loaded new files."""
    return seen.status is None or is_blocked(seen.status)


def can_skip(world: ObservedState, seen: MemberObservation) -> bool:
    pod = seen.pod
    if not is_unresponsive(seen) and not pod.terminating:
        return False
    if seen.status is None and pod.why and not pod.running_since:  # It has no process, and will mount current files.
        return True
    diagnosis = diagnose(world)
    if pod.terminating and pod.is_overdue(world.now) and diagnosis.voters.spare >= 0:  # Its files never change.
        return True
    silences = [
        one.silent_seconds for id_, one in diagnosis.voters.members.items() if world.ordinal(id_) == pod.ordinal
    ]
    seconds = min(silences, default=0.0 if pod.ready else world.now - pod.unready_since)
    if seen.status is not None:  # Unlike the silence, this duration does not start again with a new leader.
        seconds = max(seconds, facts_of(seen.status).loop_blocked_seconds or 0.0)
    return is_unresponsive(seen) and diagnosis.leader is not None and seconds > PATIENCE_SECONDS
