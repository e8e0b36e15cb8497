"""Finds the lasting faults of members, and describes what ends a wait for them. This module is pure.

A fault only says that waiting may take forever. Whether a step is safe depends on the working voters alone. A member
that is starting or stopping normally has no fault, and does not work either. See safety rule 59 (working voters).
"""

from collections.abc import Iterable, Mapping
from enum import StrEnum

from oarlock.wire.facts import is_blocked
from oarlock.wire.voters import Assessment, Standing, Voters

from .. import names
from ..api.status import BLOCKED_BY_DISK, PROCESS_BLOCKED
from ..state.observed import MemberObservation, ObservedState
from ..state.pod_status import RESTART_SECONDS
from .isolation import ELECTION_GRACE_SECONDS, has_health_drain
from .pod_diagnostics import explain_unreachable, find_unready_node, is_locked_out, lacks_volume


class Fault(StrEnum):
    """The values are stored in `status.members` and in `status.rollout.earlierFaults`."""

    NODE = "NodeNotReady"
    MISSING = "PodMissing"
    TERMINATING = "PodTerminating"
    UNSCHEDULED = "Unschedulable"
    PULL = "ImageNotPulled"
    DOWN = "NotRunning"  # A hung member is also killed by its probe, so a crash and a silence are one fault.
    DISABLED = "Disabled"
    IMPAIRED = "Impaired"
    BLOCKED = BLOCKED_BY_DISK
    STORAGE = "StorageFailing"
    CUT_OFF = "CutOff"


_FAULTS = {
    Standing.IMPAIRED: Fault.IMPAIRED,
    Standing.FAILING: Fault.STORAGE,
    Standing.DISABLED: Fault.DISABLED,
    Standing.SILENT: Fault.DISABLED,  # The Pod responds with a different identity.
}
_ENDINGS: dict[Fault | None, str] = {
    Fault.NODE: "its Node is ready again, or you delete the Node because it is permanently off",
    Fault.MISSING: "Kubernetes creates its Pod, for example after you have raised a quota",
    Fault.TERMINATING: "its Pod has terminated",
    Fault.UNSCHEDULED: "Kubernetes can schedule its Pod, for example after kubectl uncordon",
    Fault.PULL: "its Node can pull the image",
    Fault.DOWN: "its member keeps running. To see why it does not, run: kubectl -n {namespace} describe pod {pod}",
    Fault.DISABLED: "its member can vote again, or has been replaced",
    Fault.IMPAIRED: "its disk or its network has recovered, or you have replaced the member",
    Fault.BLOCKED: "its disk responds again or its file system is thawed, or you have replaced the member",
    Fault.STORAGE: "its storage has been repaired or expanded",
    Fault.CUT_OFF: "the network between it and the leader works again",
    None: "the operator can reach port 2380 of its Pod",  # for a member that only the leader hears
}


def find_faults(world: ObservedState, voters: Voters, *, has_leader: bool) -> dict[int, Fault]:
    """Returns the lasting faults by ordinal, including those of Pods that are not members."""
    members = {world.ordinal(id_): id_ for id_ in voters.members}
    faults = {}
    for ordinal in sorted({*range(world.live_replicas or 0), *(pod.ordinal for pod in world.pods)}):
        node_id, seen = members.get(ordinal, ""), world.member_at(ordinal)
        member = voters.members.get(node_id, Assessment(Standing.STARTING))
        if seen is not None:
            fault = _find_fault(world, seen, member, is_voter=node_id in voters.ids)
        else:
            fault = Fault.MISSING if is_creation_rejected(world) or member.silent_seconds > RESTART_SECONDS else None
        if fault is not None and (has_leader or fault is not Fault.CUT_OFF):
            faults[ordinal] = fault
    return faults


def name_fault(world: ObservedState, faults: Mapping[int, Fault], node_id: str) -> str | None:
    """Returns the member's fault for `status.members`. Unlike the planner, it tells a blocked process from a crash."""
    ordinal = world.ordinal(node_id)
    if ordinal is None:
        return None
    seen, fault = world.member_at(ordinal), faults.get(ordinal)
    if seen is not None and seen.is_blocked and fault in (None, Fault.DOWN):
        return PROCESS_BLOCKED
    return fault.value if fault is not None else None


def is_creation_rejected(world: ObservedState) -> bool:
    """Returns True if a Pod is missing, and the StatefulSet has a warning. The warning may be outdated."""
    return world.surroundings is not None and world.cluster.name in world.surroundings.warnings


def _find_fault(world: ObservedState, seen: MemberObservation, member: Assessment, *, is_voter: bool) -> Fault | None:
    pod = seen.pod
    if find_unready_node(world, pod.ordinal):
        return Fault.NODE
    if pod.terminating:
        return Fault.TERMINATING if pod.is_overdue(world.now) else None
    if is_locked_out(world, seen) or (seen.status is not None and is_blocked(seen.status)):
        return Fault.STORAGE if member.standing is Standing.FAILING else Fault.BLOCKED
    if seen.status is None and member.standing is not Standing.IMPAIRED:
        if pod.is_unschedulable or pod.pull_error is not None:
            return Fault.UNSCHEDULED if pod.is_unschedulable else Fault.PULL
        is_overdue = pod.is_overdue(world.now) or member.silent_seconds > RESTART_SECONDS
        is_late = is_overdue and world.now - max(pod.created, pod.scheduled_since) > RESTART_SECONDS
        return Fault.DOWN if (pod.waiting or is_late) and member.standing is not Standing.HIDDEN else None
    if seen.status is None or member.standing is not Standing.CUT_OFF:
        return _FAULTS.get(member.standing)
    # The leader may have to wait for DNS before it can reach a new member.
    seconds = world.timing.election_seconds + ELECTION_GRACE_SECONDS if is_voter else RESTART_SECONDS
    has_lasted = min(member.silent_seconds, world.now - max(pod.created, pod.running_since)) > seconds
    return Fault.CUT_OFF if has_lasted or has_health_drain(seen.status) else None


def list_lasting_waits(
    world: ObservedState, voters: Voters, faults: Mapping[int, Fault], ordinals: Iterable[int]
) -> list[int]:
    """Returns those of the ordinals for which a wait may last forever."""
    hidden = {world.ordinal(id_) for id_, member in voters.members.items() if member.standing is Standing.HIDDEN}
    return sorted(ordinal for ordinal in ordinals if ordinal in faults or ordinal in hidden)


def describe_endings(
    world: ObservedState, voters: Voters, faults: Mapping[int, Fault], ordinals: Iterable[int], known: str
) -> list[str]:
    """Names the fault of each of these members, unless the text `known` already has it, and what ends the wait."""
    members, sentences = {world.ordinal(id_): member for id_, member in voters.members.items()}, []
    for ordinal in list_lasting_waits(world, voters, faults, ordinals):
        seen, member, name = world.member_at(ordinal), members.get(ordinal), names.pod(world.cluster.name, ordinal)
        if seen is not None and seen.status is not None and member is not None and not seen.pod.terminating:
            why = member.reason or explain_unreachable(world, ordinal)
        else:
            why = explain_unreachable(world, ordinal).rstrip(".")
        ending = _ENDINGS[faults.get(ordinal)].format(namespace=world.cluster.namespace, pod=name)
        if faults.get(ordinal) is Fault.NODE and member is not None:
            ending += ", or you have replaced the member"
        if lacks_volume(world, ordinal):
            ending = f"a volume is bound to PVC {names.claim(world.cluster.name, ordinal)}"
        cause = (
            "" if f"{name} ({why}" in known or f"{name}: {why}" in known else f"{name} is unavailable, because {why}. "
        )
        sentences.append(f"{cause}For {name}, the wait ends when {ending}.")
    return sentences
