"""Maintains `status.rollout.earlierFaults`, the faults that a rolling update has not caused. This module is pure.

The update neither waits for such a member nor blames the new template for its fault. A recorded Pod above the highest
voter also withdraws the scale-out (`diagnose.py`). If the record is lost, the update only waits for longer, or is
rolled back. See safety rule 60 (operations beside a fault).
"""

from __future__ import annotations

from .. import names
from ..diagnosis.diagnose import Diagnosis
from ..diagnosis.faults import Fault
from ..state.observed import RESTART_SECONDS, ObservedState, Pod
from . import pod_templates

_CAUSED_BY_TEMPLATES = (Fault.UNSCHEDULED, Fault.PULL, Fault.DOWN, Fault.DISABLED, Fault.CUT_OFF)


def collect(world: ObservedState, diagnosis: Diagnosis) -> dict[str, str]:
    """Returns the record that the update should have now, by Pod name.

    While the update is recorded, it adds only the voters that it cannot have restarted yet.
    """
    rollout, is_running = world.cluster.status.rollout, pod_templates.is_recorded(world)
    record = dict((rollout and rollout.earlier_faults) or {})
    if not record and not diagnosis.faults:
        return record
    outdated = pod_templates.list_outdated(world)
    running = [seen.pod for seen in world.observations if seen.status and seen.pod.ordinal not in diagnosis.faults]
    proven = {pod.revision for pod in running} | {rollout and rollout.revision}
    is_returning = rollout is not None and rollout.good_hash == pod_templates.choose_desired(world).hash
    for pod in world.pods:
        is_confirmed = pod in outdated or has_stayed_ready(world, pod)
        if diagnosis.is_working(pod) and pod.ordinal not in diagnosis.faults and is_confirmed:
            record.pop(pod.name, None)
    is_blocked = bool(world.refused)
    for ordinal, fault in diagnosis.faults.items():
        name, seen = names.pod(world.cluster.name, ordinal), world.member_at(ordinal)
        is_kept = seen is not None and not seen.pod.terminating and seen.pod in outdated
        is_suspect = fault in _CAUSED_BY_TEMPLATES and seen is not None and seen.pod.revision not in proven
        if ordinal not in diagnosis.voter_ordinals or (
            (is_kept or not is_running) and (is_returning or not is_suspect)
        ):
            record[name] = fault.value
        elif name not in record and fault not in (Fault.UNSCHEDULED, Fault.MISSING):
            is_blocked = True
    # An update that cannot continue must not hold up the scale-out, which may be its remedy.
    usable = [id_ for id_ in diagnosis.voters.ids if world.ordinal(id_) not in diagnosis.faults]
    if is_blocked or diagnosis.voters.count_spare(usable) < 1:
        kept = {names.pod(world.cluster.name, ordinal) for ordinal in range(diagnosis.voter_pods)}
        return {name: fault for name, fault in record.items() if name in kept}
    return record


def is_excused(world: ObservedState, diagnosis: Diagnosis, record: dict[str, str], pod: Pod) -> bool:
    """Returns True if the update does not wait for this Pod. A new Pod gets the time of a restart to recover."""
    is_late = not diagnosis.is_working(pod) and not pod.terminating and world.now - pod.created > RESTART_SECONDS
    return pod.name in record and (pod.ordinal in diagnosis.faults or is_late)


def has_stayed_ready(world: ObservedState, pod: Pod) -> bool:
    """Returns True if the Pod has been Ready for at least `spec.minReadySeconds`."""
    return pod.ready and world.now - pod.ready_since >= world.cluster.spec.min_ready_seconds
