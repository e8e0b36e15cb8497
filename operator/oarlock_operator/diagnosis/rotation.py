"""Decides which Pods a rotation of the cluster token or the CA does not wait for. This module is pure.

A skipped member is locked out until its kubelet has refreshed its files or its Pod is recreated, and then rejoins.
"""

from __future__ import annotations

from ..state.observed import MemberObservation, ObservedState
from .diagnose import diagnose

PATIENCE_SECONDS = 300.0
SKIPPED_WHEN_SILENT = "A member is skipped once neither the operator nor the leader has heard it for five minutes."


def can_skip(world: ObservedState, seen: MemberObservation) -> bool:
    pod = seen.pod
    if seen.status is not None and not pod.terminating:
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
    return seen.status is None and diagnosis.leader is not None and seconds > PATIENCE_SECONDS
