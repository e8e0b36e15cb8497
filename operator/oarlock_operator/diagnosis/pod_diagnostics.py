"""Explains why a member is absent, from what Kubernetes and the member report. This module is pure.

An explanation names the deepest known cause. A Node that is not ready comes before the state of its Pod, and a recent
crash is named even if the container is running again, because the failed request alone would suggest a network fault.
"""

from collections.abc import Iterable, Iterator, Sequence
from datetime import UTC, datetime

from oarlock.cluster import problems
from oarlock.wire.admin_models import State

from .. import names
from ..api.status import BLOCKED_BY_DISK
from ..state.observed import KubeNode, MemberObservation, ObservedState, Pod
from ..state.pod_status import RESTART_SECONDS, Crash, blames_volume
from ..state.unreachable_leader import UnreachableLeader

LOCKED_OUT = "its disk hangs or its file system is frozen, so it cannot load new credentials"


def is_locked_out(world: ObservedState, seen: MemberObservation) -> bool:
    """Returns True if the member's disk has blocked it, and the member has stopped responding since then.

    That happens when a rotation skips the member. The block is over once the Pod is Ready, or has been restarted.
    """
    pod, members = seen.pod, world.cluster.status.members
    if seen.status is not None or pod.ready or pod.why:
        return False
    has_kept_running = world.now - max(pod.created, pod.running_since) > RESTART_SECONDS
    return has_kept_running and any((member.pod, member.fault) == (pod.name, BLOCKED_BY_DISK) for member in members)


def explain_unreachable(world: ObservedState, ordinal: int) -> str:
    """Returns a clause that explains why the member is unreachable. It includes the PVC's last warning event.

    If the Pod does not exist and the PVC has no warning, the clause includes the StatefulSet's last warning instead.
    """
    observation, cluster = world.member_at(ordinal), world.cluster.name
    warnings = world.surroundings.warnings if world.surroundings is not None else {}
    claim = names.claim(cluster, ordinal)
    claim_warning = f"{claim}: {warnings[claim]}" if claim in warnings else ""
    if observation is None:
        return ": ".join(filter(None, ("its Pod does not exist yet", claim_warning or warnings.get(cluster, ""))))
    if node := find_unready_node(world, ordinal):
        return f"its Node {node} is not ready"
    pod, why = observation.pod, LOCKED_OUT if is_locked_out(world, observation) else observation.why.rstrip(".")
    if lacks_volume(world, ordinal):
        why = f"no volume is bound to PVC {claim}, and {why}"
    if pod.terminating and pod.is_overdue(world.now):
        why = pod.deletion
    elif pod.name in warnings:
        why = f"{why}: {warnings[pod.name].rstrip('.')}"
    if (crash := _find_recent_crash(world, pod)) is not None:
        why = f"{crash.clause}; now {why}" if why else crash.clause
    return ". ".join(filter(None, (why, claim_warning)))


def describe_unreachable(world: ObservedState) -> str:
    """Explains each Pod whose member does not respond, and then gives the remedies."""
    return explain_absence(world, (seen.pod.ordinal for seen in world.observations if seen.status is None))


def explain_absence(world: ObservedState, ordinals: Iterable[int]) -> str:
    """Returns a sentence for each of these members, and then the remedies."""
    sentences: list[str] = []
    remedies: list[str] = []
    for ordinal in ordinals:
        name, observation = names.pod(world.cluster.name, ordinal), world.member_at(ordinal)
        status = observation.status if observation is not None else None
        if status is None:
            sentences.append(f"{name} is unreachable: {explain_unreachable(world, ordinal)}.")
        elif observation is not None and observation.pod.terminating:
            sentences.append(f"{name} is stopping: {observation.pod.deletion or 'its Pod is being deleted'}.")
        elif status.state is not State.LAGGING and status.reason:  # The reason of a lag has a changing number.
            sentences.append(f"{name} is {status.state}: {status.reason.rstrip('.')}.")
        else:
            sentences.append(f"{name} is {status.state}.")
        if status is not None and observation is not None and _find_recent_crash(world, observation.pod):
            sentences.append(_describe_crash(observation.pod))
        remedies += _list_remedies(world, ordinal)
    return " ".join((*sentences, *dict.fromkeys(remedies)))


def describe_operator_cut_off(world: ObservedState) -> str:
    """Returns a message if no member responds to the operator, although all of them respond to their kubelets."""
    seen = world.observations
    if not seen or not world.token or any(one.status is not None or not one.pod.ready for one in seen):
        return ""
    return (
        "All Pods are Ready, so the cluster may be serving clients, but the operator cannot query any member. "
        f"{describe_unreachable(world)} If the requests get no response, check that no NetworkPolicy blocks port 2380 "
        "for the operator."
    )


def describe_unreachable_leader(world: ObservedState, leader: UnreachableLeader) -> str:
    """Returns what the followers know, why the operator cannot reach the leader and any others, and the remedy."""
    ordinal = world.ordinal(leader.node_id)
    seen = world.member_at(ordinal) if ordinal is not None else None
    if seen is None:
        why = "it runs without a Pod, as it does after a forced deletion"
    elif seen.status is not None:
        why = f"a different member now runs in Pod {leader.name}"
    else:
        why = explain_unreachable(world, seen.pod.ordinal)
    others = (one.pod.ordinal for one in world.observations if one.status is None and one is not seen)
    sentences = (
        leader.evidence,
        f"That leader has a quorum, but the operator cannot reach it: {why}.",
        problems.LEADER_UNREACHABLE.on_kubernetes,
        explain_absence(world, others),
    )
    return " ".join(filter(None, sentences))


def describe_unready(world: ObservedState, pods: Sequence[Pod]) -> str:
    """Explains why these Pods serve no clients although their members respond, and then gives the remedies."""
    sentences = []
    for pod in pods:
        node = find_unready_node(world, pod.ordinal)
        why = pod.deletion or pod.unready_sidecar or pod.unready_message.rstrip(".") or "its readiness probe fails"
        sentences.append(f"{pod.name} is not Ready: {f'its Node {node} is not ready' if node else why}.")
    return _join_with_remedies(world, sentences, (pod.ordinal for pod in pods))


def advise_on_unreachable(world: ObservedState) -> str:
    """Returns only the remedies, for a message that already has the causes."""
    return _join_with_remedies(world, (), (seen.pod.ordinal for seen in world.observations if seen.status is None))


def describe_crashes(world: ObservedState) -> str:
    """Returns a sentence for each member that crashed recently, and then the remedies."""
    crashed = [pod for pod in world.pods if _find_recent_crash(world, pod)]
    return _join_with_remedies(world, map(_describe_crash, crashed), (pod.ordinal for pod in crashed))


def describe_restart(pod: Pod) -> str:
    """Returns how and when the member last crashed, or an empty string if it never did."""
    if pod.crash is None:
        return ""
    at = datetime.fromtimestamp(pod.crash.at, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    return f"{pod.crash.description}, at {at}"


def _describe_crash(pod: Pod) -> str:
    return f"{pod.name} was restarted after {describe_restart(pod)}."


def _join_with_remedies(world: ObservedState, sentences: Iterable[str], ordinals: Iterable[int]) -> str:
    remedies = dict.fromkeys(remedy for ordinal in ordinals for remedy in _list_remedies(world, ordinal))
    return " ".join((*sentences, *remedies))


def _list_remedies(world: ObservedState, ordinal: int) -> Iterator[str]:
    observation = world.member_at(ordinal)
    if find_unready_node(world, ordinal):
        yield problems.NODE_NOT_READY.on_kubernetes
    elif lacks_volume(world, ordinal):
        yield problems.VOLUME_MISSING.on_kubernetes
    elif observation is not None and (observation.is_blocked or is_locked_out(world, observation)):
        yield problems.MEMBER_BLOCKED.on_kubernetes
    elif observation is not None and observation.pod.pull_error is not None:
        yield problems.IMAGE_NOT_PULLED.on_kubernetes
    elif observation is not None and (crash := _find_recent_crash(world, observation.pod)) is not None:
        yield crash.problem.on_kubernetes


def lacks_volume(world: ObservedState, ordinal: int) -> bool:
    """Returns True if the Pod waits for a volume. A PVC also stays unbound while its Pod finds no Node."""
    seen, volume = world.member_at(ordinal), world.volume(ordinal)
    if seen is None or volume is None or not volume.pending or seen.pod.node:
        return False
    return blames_volume(seen.pod.why) if seen.pod.is_unschedulable else seen.pod.is_overdue(world.now)


def _find_recent_crash(world: ObservedState, pod: Pod) -> Crash | None:
    return pod.crash if pod.crash is not None and pod.crash.is_recent(world.now) else None


def find_unready_node(world: ObservedState, ordinal: int) -> str:
    return next((node.name for node in list_nodes(world, ordinal) if not node.is_ready), "")


def list_nodes(world: ObservedState, ordinal: int) -> Sequence[KubeNode]:
    """Returns the Node of an unreachable or unready Pod, or else of its local volume, if that Node is known."""
    surroundings, observation, volume = world.surroundings, world.member_at(ordinal), world.volume(ordinal)
    if surroundings is None or observation is None:
        return ()
    if observation.status is not None and not observation.pod.may_have_lost_node(world.now):
        return ()
    hosts = surroundings.hosts.get(volume.disk, ()) if volume is not None else ()
    return [node for node in surroundings.nodes if node.name == observation.pod.node] or hosts
