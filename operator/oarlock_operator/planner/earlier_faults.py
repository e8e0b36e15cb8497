"""Maintains the records in `status.rollout` that let a rolling update pass a sick member. This module is pure.

The update neither waits for a member in `earlierFaults` nor blames the new template for that fault. If the records are
lost, the update only waits for longer, or is rolled back. See safety rule 60 (operations beside a fault).

Details of safety rule 60 (operations beside a fault):

* An update restarts the members with earlier faults first if it can, and does not wait for them. Only a different fault
  of theirs is evidence against the template.
* Nothing causes a rollback once an updated member has stayed Ready for `minReadySeconds`. A member without an earlier
  fault also proves the template by running for that long while it is impaired or drained.
* Another operation may displace an update's record. The update therefore counts as unfinished, and its template as
  unproven, while a working voter has a different template. It is also unfinished while it has recorded faults. A
  displaced update still waits for a voter that it has restarted, unless that voter is only impaired.
"""

from math import inf

from oarlock.wire.voters import Standing

from .. import names
from ..api.status import RolloutStatus
from ..diagnosis.diagnose import Diagnosis
from ..diagnosis.faults import Fault
from ..state.observed import ObservedState, Pod
from ..state.pod_status import RESTART_SECONDS
from . import pod_templates

ERROR_DEADLINE_SECONDS = 120.0
"""A new Pod counts as failed if Kubernetes still reports an error (ImagePullBackOff, CrashLoopBackOff) when the Pod
reaches this age. Kubernetes has retried several times by then, so another attempt is unlikely to succeed."""
CAUSED_BY_TEMPLATES = (Fault.UNSCHEDULED, Fault.PULL, Fault.DOWN, Fault.DISABLED, Fault.CUT_OFF)


def refresh(world: ObservedState, diagnosis: Diagnosis, rollout: RolloutStatus) -> RolloutStatus:
    """Returns `rollout` with the current records.

    The Pods of a scale-out are withdrawn once one of them has a fault. They return if the update cannot continue,
    because the scale-out may be its remedy.
    """
    record, faults = collect(world, diagnosis), diagnosis.faults
    usable = [id_ for id_ in diagnosis.voters.ids if world.ordinal(id_) not in faults]
    placed = [
        n for n in faults if n in diagnosis.voter_ordinals and faults[n] not in (Fault.UNSCHEDULED, Fault.MISSING)
    ]
    hidden = set(map(world.ordinal, diagnosis.voters.having(Standing.HIDDEN)))
    is_hidden = any(pod.ordinal in hidden and world.now - pod.running_since > RESTART_SECONDS for pod in world.pods)
    can_continue = diagnosis.voters.count_spare(usable) > 0 and not world.refused and not is_hidden
    can_continue = can_continue and all(names.pod(world.cluster.name, ordinal) in record for ordinal in placed)
    stored = world.cluster.status.rollout or rollout
    is_needed = stored.scale_out_withdrawn or any(ordinal >= diagnosis.voter_pods for ordinal in faults)
    changes = {"earlier_faults": record or None, "scale_out_withdrawn": (is_needed and can_continue) or None}
    return rollout.model_copy(update=changes)


def collect(world: ObservedState, diagnosis: Diagnosis) -> dict[str, str]:
    """Returns the faults that the update cannot have caused, by Pod name.

    An unfinished update adds no voter that it may have restarted. If another operation has taken the update's record,
    an outdated member that has worked ever since that restart shows that the update is unfinished.
    """
    rollout = world.cluster.status.rollout or RolloutStatus()
    record = dict(rollout.earlier_faults or {})
    if not record and not diagnosis.faults:
        return record
    outdated, is_running = pod_templates.list_outdated(world), pod_templates.is_recorded(world)
    running = [seen.pod for seen in world.observations if seen.status and seen.pod.ordinal not in diagnosis.faults]
    proven = {pod.revision for pod in running} | {rollout.revision}
    is_returning = pod_templates.is_returning(world)
    if any(pod not in outdated and has_stayed_ready(world, pod) for pod in running):  # No rollback needs the evidence.
        proven |= {pod.revision for pod in outdated}
    for pod in running:
        if diagnosis.is_working(pod) and (pod in outdated or has_stayed_ready(world, pod)):
            record.pop(pod.name, None)
    working_since = min((pod.ready_since for pod in outdated if pod.ready and diagnosis.is_working(pod)), default=inf)
    for ordinal, fault in diagnosis.faults.items():
        seen, is_voter = world.member_at(ordinal), ordinal in diagnosis.voter_ordinals
        is_untouched = not is_voter or not is_running or (seen and not seen.pod.terminating and seen.pod in outdated)
        # A Pod that never had a Node is more likely to lack a Node than to have a bad template.
        is_suspect = fault in CAUSED_BY_TEMPLATES and (is_voter or fault is not Fault.UNSCHEDULED)
        is_restarted = is_voter and seen and seen.pod not in outdated and working_since < seen.pod.created
        if is_restarted and fault is not Fault.IMPAIRED:  # An impaired member has returned, and votes.
            continue
        name = names.pod(world.cluster.name, ordinal)
        if name in record and fault in (Fault.MISSING, Fault.TERMINATING):  # The recorded cause can outlast the Pod.
            continue
        if is_untouched and (is_returning or not is_suspect or (seen and seen.pod.revision in proven)):
            record[name] = fault.value
    return record


def is_excused(world: ObservedState, diagnosis: Diagnosis, record: dict[str, str], pod: Pod) -> bool:
    """Returns True if the update does not wait for this Pod.

    A new Pod gets the time of a restart to recover. After a different error, the update awaits its rollback instead.
    """
    fault, age_seconds = diagnosis.faults.get(pod.ordinal), world.now - pod.created
    if pod.name not in record or (pod.waiting and fault != record[pod.name] and age_seconds <= ERROR_DEADLINE_SECONDS):
        return False
    return fault is not None or (
        not diagnosis.is_working(pod) and not pod.terminating and age_seconds > RESTART_SECONDS
    )


def has_stayed_ready(world: ObservedState, pod: Pod) -> bool:
    """Returns True if the Pod has been Ready for at least `spec.minReadySeconds`."""
    return pod.ready and world.now - pod.ready_since >= world.cluster.spec.min_ready_seconds
