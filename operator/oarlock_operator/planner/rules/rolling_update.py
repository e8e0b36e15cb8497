"""Rules of the rolling update: every pod comes to run the current template, and a quorum participates all the while.

    spec changes --> latch what is good now --> latch the operation --> write the template --> pods, one by one --> done
                                                        ^                       |
                                     the last good one  |                       |  the first member fails its bound
                                                        +----- latch failed <---+

* `mend` asks for no quorum: it removes pods whose member does not participate anyway, so that a corrected template
  reaches a cluster that a bad one broke. `roll` removes pods that participate: followers, then the leader.
* One pod at a time, whoever it is: what looks silent from here may be half of a quorum elsewhere.
* Nothing is removed while a pod is missing or ending, or could not be made again.
"""

from __future__ import annotations

from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Literal

from oarlock.wire.admin_models import State

from ...api.spec import Resources
from ...api.status import OperationStatus, RolloutStatus
from ...diagnosis.diagnose import Diagnosis, blocked_claims
from ...state.observed import MemberObservation, ObservedState, Pod, quorum, voters_of
from .. import pod_templates
from ..actions import Decision, RemovePod, Transfer, Wait, WriteOperation, WriteRollout

ROLLING: Literal["RollingUpdate"] = "RollingUpdate"

NAMED_SECONDS = 120.0
"""A new pod fails when after this long Kubernetes names an error (ImagePullBackOff, CrashLoopBackOff): its back-off has
doubled several times by then, and one more try would not tell more."""
SILENT_SECONDS = 600.0
"""A new pod fails when after this long its member has not answered, and Kubernetes names no error: it may be a slow
pull, or a node on its way. Kubernetes' own deadline for a Deployment. A member that answers does not fail, should it
replay for an hour."""


def repair_pods(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Give up a template that its first member did not start with; renew pods whose members take no part."""
    if world.statefulset is None:
        return None
    if (given_up := _give_up(world, diagnosis)) is not None:
        return given_up
    ends = _cannot_be_made(world, diagnosis)
    dying = {one.ordinal for one in world.volumes if one.terminating}  # such a pod holds what is left of its disk
    outdated = [pod for pod in pod_templates.outdated(world) if pod.ordinal not in dying]
    outdated = [pod for pod in outdated if ends is None or pod.ordinal < ends]
    broken = [pod for pod in outdated if _idle_pod(world, diagnosis, pod)]
    unwritten = pod_templates.live_hash(world) != pod_templates.wanted(world).hash
    if pod_templates.starting(world) or not (broken or (unwritten and _missing(world, diagnosis))):
        return None
    if not unwritten and _moving(world, diagnosis, ends) is not None:
        return None  # nothing could be removed now: another rule's operation keeps its slot
    # It never waits: what is mended by other rules must not wait for this one, nor this one for other clusters.
    if (first := _begin(world, diagnosis, urgent=True)) is not None:
        return None if isinstance(first, Wait) else first
    if not broken or _moving(world, diagnosis, ends) is not None:
        return None
    # Those that are not Ready first: the disruption budget may not let the others go before one of them is back.
    pod = max(broken, key=lambda one: (not one.ready, one.ordinal))
    return RemovePod(
        pod, f"{pod.name} does not participate ({_state(world, pod)}) and is recreated with the current template"
    )


def roll_pods(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Renew the pods whose members participate. Comes last: whatever else is to be done is done first."""
    if world.statefulset is None or diagnosis.configuration is None or diagnosis.leader is None:
        return None
    pods = pod_templates.outdated(world)
    if not pods and not pod_templates.is_recorded(world):
        return _forget(world)
    if not pods:
        return _begin(world, diagnosis) or _finish(world, diagnosis)
    if world.refused:
        return None  # `refused` says so, once all else is done
    step = _step(world, diagnosis, pods)
    unwritten = pod_templates.live_hash(world) != pod_templates.wanted(world).hash
    if isinstance(step, Wait) and not pod_templates.is_recorded(world) and unwritten:
        return step  # the template stays as it is until a first pod may be renewed
    return _begin(world, diagnosis) or step


def rolled_back(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """All is as it was before a template that failed: say so until the spec asks for another."""
    latch = world.cluster.status.rollout
    if latch is None or not pod_templates.failed(world):
        return None
    return Wait(
        "RolledBack",
        f"The update was rolled back: {latch.failed_reason}. The members run the last good template "
        f"(image {latch.good_image}); change image, resources or pod in spec to go on.",
        blocked=True,
    )


def refused(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """The members run on as they are, for as long as Kubernetes would not take their new pods."""
    return Wait("TemplateRefused", pod_templates.refusal(world), blocked=True) if world.refused else None


# ---- beginning and ending


def _begin(world: ObservedState, diagnosis: Diagnosis, *, urgent: bool = False) -> Decision | None:
    """Latch what is good, then the operation; then wait until the template was written and seen. None: go on."""
    want, version = pod_templates.wanted(world).hash, world.cluster.resource_version
    unwritten = pod_templates.live_hash(world) != want
    if not pod_templates.is_recorded(world):
        if world.refused:
            return Wait("TemplateRefused", pod_templates.refusal(world), blocked=True)
        if not (world.may_roll or urgent):
            return Wait("WaitingForOtherClusters", "Waiting for updates of other clusters to finish.")
        if not pod_templates.revision(world):
            return _wait(world, "the StatefulSet controller has not processed the last change yet")
        latch = _good_now(world, diagnosis)
        if latch != (world.cluster.status.rollout or RolloutStatus()):
            return WriteRollout(latch, version, "recorded the template for a rollback")
        operation = OperationStatus(
            type=ROLLING, target=want, step="write the pod template", started_time=stamp(world.now)
        )
        before = world.cluster.status.operation
        return WriteOperation(operation, before, version, f"{len(world.pods)} pods must get the new template")
    if unwritten:
        return _wait(world, "the new template is being written to the StatefulSet")
    if not pod_templates.revision(world):
        return _wait(world, "the StatefulSet controller has not seen the new template yet")
    return None


def _good_now(world: ObservedState, diagnosis: Diagnosis) -> RolloutStatus:
    """The live template, when its own update was finished and somebody participates on it; else what was latched."""
    latch = world.cluster.status.rollout or RolloutStatus()
    live, revision, operation = (
        pod_templates.live_hash(world),
        pod_templates.revision(world),
        world.cluster.status.operation,
    )
    if not pod_templates.failed(world):
        latch = latch.model_copy(update={"failed_hash": "", "failed_reason": ""})
    unfinished = operation is not None and (operation.type, operation.target) == (ROLLING, live)
    runs = any(_takes_part(world, diagnosis, pod) for pod in world.pods if pod.revision == revision)
    if (
        pod_templates.wanted(world).hash in (live, latch.good_hash)
        or unfinished
        or not runs
        or world.statefulset is None
    ):
        return latch
    (container,) = world.statefulset["spec"]["template"]["spec"]["containers"]
    return RolloutStatus(
        revision=revision,
        good_image=container["image"],
        good_resources=Resources.model_validate(container["resources"]) if container.get("resources") else None,
        good_hash=live,
    )


def _give_up(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Latch a template as failed: its first pod crashed, or does not come up in time and nobody participates on it."""
    latch, want = world.cluster.status.rollout, pod_templates.wanted(world).hash
    new = [pod for pod in world.pods if pod_templates.updated(world, pod)]
    if latch is None or latch.good_hash in ("", want) or not pod_templates.is_recorded(world):
        return None
    if any(_proven(world, pod) for pod in new):
        return None
    away = not any(_takes_part(world, diagnosis, pod) for pod in new)
    reasons = ((_crashed(pod) if len(new) == 1 else None) or (_overdue(world, pod) if away else None) for pod in new)
    why = next(filter(None, reasons), None)
    if why is None:
        return None
    failed = latch.model_copy(update={"failed_hash": want, "failed_reason": why})
    return WriteRollout(failed, world.cluster.resource_version, f"{why}: rolling back to {latch.good_image}")


def _proven(world: ObservedState, pod: Pod) -> bool:
    """Has it been Ready for long enough?"""
    return pod.ready and world.now - pod.ready_since >= world.cluster.spec.min_ready_seconds


def _crashed(pod: Pod) -> str | None:
    return f"{pod.name} crashed: {pod.crash.why}" if pod.crash is not None and not pod.terminating else None


def _overdue(world: ObservedState, pod: Pod) -> str | None:
    """Why a new pod is given up, as half a sentence; None while it may still come up."""
    seen, age = world.at(pod.ordinal), world.now - pod.created
    said = seen.status.state if seen is not None and seen.status is not None else None
    if pod.ready or pod.terminating or not pod.created or said not in (None, State.OUTDATED):
        return None
    if said is State.OUTDATED:  # time would not help
        return f"{pod.name} cannot go on from the cluster's data ({_state(world, pod)})"
    if age <= (NAMED_SECONDS if pod.waiting else SILENT_SECONDS):
        return None
    return f"{pod.name} did not start within {age:.0f} s ({_state(world, pod)})"


def _finish(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """All pods are new: wait until their members participate. None: done."""
    why = unsettled(world, diagnosis) or next(_not_back(world, diagnosis), None)
    return _wait(world, why) if why else None


def _forget(world: ObservedState) -> Decision | None:
    """The spec asks for something else than what failed, and it stands: that one may be tried again."""
    latch = world.cluster.status.rollout
    if latch is None or not latch.failed_hash or pod_templates.failed(world):
        return None
    cleared = latch.model_copy(update={"failed_hash": "", "failed_reason": ""})
    return WriteRollout(cleared, world.cluster.resource_version, "the spec no longer asks for the template that failed")


# ---- the next pod


def _step(world: ObservedState, diagnosis: Diagnosis, pods: list[Pod]) -> Decision:
    """Which pod is next, or why none is."""
    leader, configuration = diagnosis.leader, diagnosis.configuration
    assert leader is not None
    assert leader.status is not None
    assert configuration is not None
    if (why := unsettled(world, diagnosis) or next(_not_back(world, diagnosis), None)) is not None:
        return _wait(world, why)
    ours = [pod for pod in pods if _takes_part(world, diagnosis, pod)]
    followers = [pod for pod in ours if pod.uid != leader.pod.uid]
    if not ours:
        silent = ", ".join(f"{pod.name} ({_state(world, pod)})" for pod in pods)
        return _wait(
            world, f"{silent}: it is recreated once it participates again, or once Kubernetes reports an error"
        )
    pod = max(followers, key=lambda one: one.ordinal, default=leader.pod)
    voters, left = len(voters_of(configuration)), len(diagnosis.participating) - 1
    if voters > 2 and left < quorum(voters):
        why = f"without it {left} of {voters} voters participate, and {quorum(voters)} must"
        return _wait(world, f"{pod.name} cannot be restarted: {why}")
    if voters == 2 and left < 1:
        return _wait(world, f"{pod.name} cannot be restarted until the other voter participates")
    if pod.uid != leader.pod.uid or voters == 1:
        return RemovePod(pod, f"{pod.name} is restarted; {_count(world)}", _warning(voters, pod))
    heirs = diagnosis.participating - {leader.status.node_id}
    target = max(sorted(heirs), key=lambda id_: _match(leader, id_))
    return Transfer(leader.pod, target, f"{pod.name} leads and is restarted last; {_count(world)}")


def unsettled(world: ObservedState, diagnosis: Diagnosis) -> str | None:
    """Why no pod may be removed just now, whatever it is."""
    if claims := blocked_claims(world, diagnosis):
        return f"{', '.join(claims)} is being deleted, and a pod removed now might not come back"
    return _moving(world, diagnosis)


def _moving(world: ObservedState, diagnosis: Diagnosis, ends: int | None = None) -> str | None:
    """Which pod is on its way out or in; `ends`: the first ordinal that cannot be made now, for which nobody waits."""
    if ending := [pod.name for pod in world.pods if pod.terminating and (ends is None or pod.ordinal < ends)]:
        return f"{', '.join(ending)} is ending"
    if missing := _missing(world, diagnosis, ends):
        return f"{', '.join(missing)} is not there yet"
    return None


def _cannot_be_made(world: ObservedState, diagnosis: Diagnosis) -> int | None:
    """The first ordinal whose claim is ending and whose pod is not there: it and all later ones are not made."""
    there = {pod.ordinal for pod in world.pods if not pod.terminating}
    blocked = [one.ordinal for one in world.volumes if one.name in blocked_claims(world, diagnosis)]
    return min((ordinal for ordinal in blocked if ordinal not in there), default=None)


def _missing(world: ObservedState, diagnosis: Diagnosis, ends: int | None = None) -> list[str]:
    there = {pod.ordinal for pod in world.pods}
    replicas = diagnosis.replicas if ends is None else ends
    return [f"{world.cluster.name}-{ordinal}" for ordinal in range(replicas) if ordinal not in there]


def _not_back(world: ObservedState, diagnosis: Diagnosis) -> Iterator[str]:
    """New pods that are not back: nobody else is disturbed until they are. Ready, so that clients find them too."""
    for pod in world.pods:
        if pod_templates.updated(world, pod) is not True:
            continue
        if not _takes_part(world, diagnosis, pod):
            yield f"{pod.name} runs the new template and must participate first ({_state(world, pod)})"
        elif not pod.ready:
            yield f"{pod.name} runs the new template and must be Ready first"
        elif not _proven(world, pod):
            seconds = world.cluster.spec.min_ready_seconds
            yield f"{pod.name} runs the new template and must stay Ready for {seconds} s first (spec.minReadySeconds)"


def _idle_pod(world: ObservedState, diagnosis: Diagnosis, pod: Pod) -> bool:
    """Is nothing lost by removing this pod? Kubernetes says that it does not run, or its member that it does nothing.

    A member that only does not answer, and one that reads its log or copies data, is left alone.
    """
    seen = world.at(pod.ordinal)
    if seen is None or pod.terminating:
        return False
    if seen.status is None:
        return not pod.ready and (bool(pod.why) or pod_templates.given_up(world, pod))
    if seen.status.state is State.ISOLATED:
        return diagnosis.leader is None
    return seen.status.state in (State.IDLE, State.OUTDATED)


# ---- words


def _takes_part(world: ObservedState, diagnosis: Diagnosis, pod: Pod) -> bool:
    seen = world.at(pod.ordinal)
    return seen is not None and seen.status is not None and seen.status.node_id in diagnosis.participating


def _match(leader: MemberObservation, node_id: str) -> int:
    peer = leader.status.peers.get(node_id) if leader.status is not None else None
    return peer.match_index if peer is not None else -1


def _state(world: ObservedState, pod: Pod) -> str:
    seen = world.at(pod.ordinal)
    if seen is None:
        return pod.why or "not asked yet"
    if seen.status is None:
        return seen.why
    return f"{seen.status.state}: {seen.status.reason}" if seen.status.state is State.OUTDATED else seen.status.state


def _warning(voters: int, pod: Pod) -> str:
    if voters == 1:
        return f"{pod.name} is the only member: until it is back nothing is served."
    return f"{pod.name} is one of two members: until it is back no write is accepted." if voters == 2 else ""


def _count(world: ObservedState) -> str:
    new = sum(pod_templates.updated(world, pod) is True for pod in world.pods)
    return f"{new} of {len(world.pods)} pods run the current template"


def _wait(world: ObservedState, why: str) -> Wait:
    return Wait(ROLLING, f"{_count(world)}: {why}.")


def stamp(now: float) -> str:
    return datetime.fromtimestamp(now, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
