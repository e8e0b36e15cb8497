"""Finds evidence that a Pod's template is not the cause of its failure. This module is pure.

An update waits for such a Pod instead of rolling back. Without evidence, the template is blamed, so that a bad image
does not spread. That includes a failed probe and an out-of-memory kill, which either the image or the Node can cause.
"""

from ..state.observed import ObservedState, Pod
from .pod_diagnostics import find_unready_node, list_nodes

MAX_CLEAN_EXITS = 2  # A container that exits more often, for example with a wrong entrypoint, gets no new deadline.


def is_crash_external(world: ObservedState, pod: Pod) -> bool:
    """Returns True if the member stopped normally, or if its disk or its Node explains its last exit."""
    crash, member = pod.crash, world.member_at(pod.ordinal)
    if crash is None:
        return False
    is_disk_hung = member is not None and member.status is not None and member.status.impairment == "disk_hung"
    is_killed_by_fault = crash.is_from_signal and (is_disk_hung or bool(find_unready_node(world, pod.ordinal)))
    return crash.is_clean or crash.has_disk_failed or is_killed_by_fault


def count_starting_seconds(world: ObservedState, pod: Pod) -> float:
    """Returns for how long the Pod has been able to start, which is 0 while its Node or its data volume is failing."""
    volume, crash = world.volume(pod.ordinal), pod.crash
    warning = world.surroundings.warnings.get(pod.name, "") if world.surroundings is not None else ""
    if find_unready_node(world, pod.ordinal) or (volume is not None and volume.disk and f'"{volume.disk}"' in warning):
        return 0.0
    starts = [pod.created, pod.scheduled_since, *(node.ready_since for node in list_nodes(world, pod.ordinal))]
    if crash is None:
        starts.append(pod.running_since)  # The container may have waited for its volume.
    elif crash.has_disk_failed:
        return 0.0
    elif crash.is_clean and crash.restarts <= MAX_CLEAN_EXITS:
        starts.append(crash.at)
    return world.now - max(starts)
