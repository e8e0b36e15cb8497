"""Updates every Pod to the current template while keeping a quorum of members participating.

When the spec changes, the operator first records the last good template and the operation. It then writes the new
template to the StatefulSet, and recreates the Pods one by one. If the first updated member crashes or does not start in
time, the operator records the template as failed. It then rolls out the last good template in the same way.

* `repair_pods` needs no quorum, because it only recreates Pods whose members are not participating anyway. If a bad
  template has broken a cluster, a corrected template can therefore still be rolled out.
* `roll_pods` recreates Pods whose members are participating: first the followers, then the leader.
* Only one Pod is removed at a time, even if several Pods look broken. A member that the operator cannot reach may still
  be part of a quorum.
* No Pod is removed while another Pod is missing or terminating. A Pod is never removed if Kubernetes would be unable to
  recreate it.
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
"""A new Pod counts as failed if Kubernetes still reports an error (ImagePullBackOff, CrashLoopBackOff) when the Pod
reaches this age. Kubernetes has retried several times by then, so another attempt is unlikely to succeed."""
SILENT_SECONDS = 600.0
"""A new Pod counts as failed if its member has not responded by the time the Pod reaches this age, even if Kubernetes
reports no error. The value equals the default progress deadline of a Deployment, and allows for a slow image pull or a
Node that is starting. The deadline does not apply once the member responds, even if the member then replays its log for
an hour."""


def repair_pods(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Marks a template as failed if the first updated member did not start, and repairs outdated Pods.

    An outdated Pod is repaired by recreating it, but only if its member is not participating in the cluster.
    """
    if world.statefulset is None:
        return None
    if (given_up := _give_up(world, diagnosis)) is not None:
        return given_up
    ends = _cannot_be_made(world, diagnosis)
    # A Pod with a terminating PVC is left alone, because only that Pod keeps the PVC from being deleted.
    dying = {one.ordinal for one in world.volumes if one.terminating}
    outdated = [pod for pod in pod_templates.outdated(world) if pod.ordinal not in dying]
    outdated = [pod for pod in outdated if ends is None or pod.ordinal < ends]
    broken = [pod for pod in outdated if _idle_pod(world, diagnosis, pod)]
    unwritten = pod_templates.live_hash(world) != pod_templates.wanted(world).hash
    if pod_templates.starting(world) or not (broken or (unwritten and _missing(world, diagnosis))):
        return None
    if not unwritten and _moving(world, diagnosis, ends) is not None:
        return None  # No Pod can be removed yet, so do not displace the operation of another rule.
    # This rule never returns a `Wait`. It must not block the repairs of later rules, or wait for other clusters.
    if (first := _begin(world, diagnosis, urgent=True)) is not None:
        return None if isinstance(first, Wait) else first
    if not broken or _moving(world, diagnosis, ends) is not None:
        return None
    # Unready Pods are recreated first, because the disruption budget may protect a Ready Pod until more Pods are Ready.
    pod = max(broken, key=lambda one: (not one.ready, one.ordinal))
    return RemovePod(
        pod,
        f"{pod.name} is not participating ({_state(world, pod)}) and is being recreated with the current template",
    )


def roll_pods(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Recreates outdated Pods whose members are participating. This rule runs after membership and volume changes."""
    if world.statefulset is None or diagnosis.configuration is None or diagnosis.leader is None:
        return None
    pods = pod_templates.outdated(world)
    if not pods and not pod_templates.is_recorded(world):
        return _forget(world)
    if not pods:
        return _begin(world, diagnosis) or _finish(world, diagnosis)
    if world.refused:
        return None  # The rule `refused` reports this once no other rule has work to do.
    step = _step(world, diagnosis, pods)
    unwritten = pod_templates.live_hash(world) != pod_templates.wanted(world).hash
    if isinstance(step, Wait) and not pod_templates.is_recorded(world) and unwritten:
        return step  # Keep the old template until the first Pod can be recreated.
    return _begin(world, diagnosis) or step


def rolled_back(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Reports that an update was rolled back, for as long as the spec still requests the template that failed."""
    latch = world.cluster.status.rollout
    if latch is None or not pod_templates.failed(world):
        return None
    return Wait(
        "RolledBack",
        f"The update was rolled back: {latch.failed_reason}. The members run the last good template "
        f"(image {latch.good_image}). To try again, change spec.image, spec.resources or spec.pod.",
        blocked=True,
    )


def refused(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Reports that Kubernetes would reject the new Pods. The members keep running unchanged in the meantime."""
    return Wait("TemplateRefused", pod_templates.refusal(world), blocked=True) if world.refused else None


# ---- starting and finishing an update


def _begin(world: ObservedState, diagnosis: Diagnosis, *, urgent: bool = False) -> Decision | None:
    """Records the last good template and the operation, then waits until the StatefulSet has the new template.

    Returns None once Pods can be recreated.
    """
    want, version = pod_templates.wanted(world).hash, world.cluster.resource_version
    unwritten = pod_templates.live_hash(world) != want
    if not pod_templates.is_recorded(world):
        if world.refused:
            return Wait("TemplateRefused", pod_templates.refusal(world), blocked=True)
        if not (world.may_roll or urgent):
            return Wait(
                "WaitingForOtherClusters",
                "Waiting for the rolling updates of other clusters to finish. The operator updates only a limited "
                "number of clusters at a time.",
            )
        if not pod_templates.revision(world):
            return _wait(world, "the StatefulSet controller has not processed the last change yet")
        latch = _good_now(world, diagnosis)
        if latch != (world.cluster.status.rollout or RolloutStatus()):
            return WriteRollout(latch, version, "saving the last good template in case of a rollback")
        operation = OperationStatus(
            type=ROLLING, target=want, step="writing the Pod template", started_time=stamp(world.now)
        )
        before = world.cluster.status.operation
        return WriteOperation(operation, before, version, f"the new template must be applied to {len(world.pods)} Pods")
    if unwritten:
        return _wait(world, "the new template is being written to the StatefulSet")
    if not pod_templates.revision(world):
        return _wait(world, "the StatefulSet controller has not seen the new template yet")
    return None


def _good_now(world: ObservedState, diagnosis: Diagnosis) -> RolloutStatus:
    """Returns the new `status.rollout`, which records the last good Pod template in case of a rollback.

    The StatefulSet's current template counts as good if its rolling update has finished, and a participating member
    uses that template. Otherwise the previously recorded template is kept.
    """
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
    """Marks the new template as failed if the first updated Pod has crashed, or an updated Pod did not start in time.

    A slow start is not a failure if a member with the new template is already participating. Once an updated Pod has
    been Ready for `spec.minReadySeconds`, this function no longer marks the template as failed.
    """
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
    return WriteRollout(failed, world.cluster.resource_version, f"{why}; rolling back to {latch.good_image}")


def _proven(world: ObservedState, pod: Pod) -> bool:
    """Returns True if the Pod has been Ready for at least `spec.minReadySeconds`."""
    return pod.ready and world.now - pod.ready_since >= world.cluster.spec.min_ready_seconds


def _crashed(pod: Pod) -> str | None:
    return f"{pod.name} crashed: {pod.crash.why}" if pod.crash is not None and not pod.terminating else None


def _overdue(world: ObservedState, pod: Pod) -> str | None:
    """Returns a clause that explains why a new Pod has failed, or None if it may still start."""
    seen, age = world.at(pod.ordinal), world.now - pod.created
    said = seen.status.state if seen is not None and seen.status is not None else None
    if pod.ready or pod.terminating or not pod.created or said not in (None, State.OUTDATED):
        return None
    if said is State.OUTDATED:  # Waiting would not help.
        return f"{pod.name} cannot run with the cluster's data ({_state(world, pod)})"
    if age <= (NAMED_SECONDS if pod.waiting else SILENT_SECONDS):
        return None
    return f"{pod.name} did not start within {age:.0f} s ({_state(world, pod)})"


def _finish(world: ObservedState, diagnosis: Diagnosis) -> Decision | None:
    """Waits until the members in all updated Pods are participating. Returns None when the update is complete."""
    why = unsettled(world, diagnosis) or next(_not_back(world, diagnosis), None)
    return _wait(world, why) if why else None


def _forget(world: ObservedState) -> Decision | None:
    """Clears the record of a failed template once the spec requests a different one.

    If a user later changes the spec back to the failed template, the operator therefore tries that template again.
    """
    latch = world.cluster.status.rollout
    if latch is None or not latch.failed_hash or pod_templates.failed(world):
        return None
    cleared = latch.model_copy(update={"failed_hash": "", "failed_reason": ""})
    return WriteRollout(cleared, world.cluster.resource_version, "the spec no longer requests the failed template")


# ---- choosing the next Pod


def _step(world: ObservedState, diagnosis: Diagnosis, pods: list[Pod]) -> Decision:
    """Returns the action for the next Pod, or the reason why no Pod can be restarted yet."""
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
            world, f"the update is waiting for {silent} to participate again, or for Kubernetes to report an error"
        )
    pod = max(followers, key=lambda one: one.ordinal, default=leader.pod)
    voters, left = len(voters_of(configuration)), len(diagnosis.participating) - 1
    if voters > 2 and left < quorum(voters):
        why = f"without it, {left} of {voters} voters would participate, but a quorum needs {quorum(voters)}"
        return _wait(world, f"{pod.name} cannot be restarted: {why}")
    if voters == 2 and left < 1:
        return _wait(world, f"{pod.name} cannot be restarted until the other voter participates")
    if pod.uid != leader.pod.uid or voters == 1:
        return RemovePod(pod, f"{pod.name} is being restarted; {_count(world)}", _warning(voters, pod))
    heirs = diagnosis.participating - {leader.status.node_id}
    target = max(sorted(heirs), key=lambda id_: _match(leader, id_))
    return Transfer(leader.pod, target, f"{pod.name} is the leader and is restarted last; {_count(world)}")


def unsettled(world: ObservedState, diagnosis: Diagnosis) -> str | None:
    """Returns why the operator must not remove any Pod at the moment, or None."""
    if claims := blocked_claims(world, diagnosis):
        return f"waiting for PVC {', '.join(claims)} to be deleted, because it could block the creation of a Pod"
    return _moving(world, diagnosis)


def _moving(world: ObservedState, diagnosis: Diagnosis, ends: int | None = None) -> str | None:
    """Returns a phrase such as "waiting for demo-1 to terminate" if Pods are terminating or missing, or else None.

    If `ends` is set, it is the lowest ordinal whose Pod Kubernetes currently cannot create. Pods with that ordinal or a
    higher one are ignored.
    """
    if ending := [pod.name for pod in world.pods if pod.terminating and (ends is None or pod.ordinal < ends)]:
        return f"waiting for {', '.join(ending)} to terminate"
    if missing := _missing(world, diagnosis, ends):
        return f"waiting for {', '.join(missing)} to be created"
    return None


def _cannot_be_made(world: ObservedState, diagnosis: Diagnosis) -> int | None:
    """Returns the lowest ordinal whose Pod cannot be created because its PVC is still terminating, or None.

    Kubernetes creates no Pod with a higher ordinal either.
    """
    there = {pod.ordinal for pod in world.pods if not pod.terminating}
    blocked = [one.ordinal for one in world.volumes if one.name in blocked_claims(world, diagnosis)]
    return min((ordinal for ordinal in blocked if ordinal not in there), default=None)


def _missing(world: ObservedState, diagnosis: Diagnosis, ends: int | None = None) -> list[str]:
    there = {pod.ordinal for pod in world.pods}
    replicas = diagnosis.replicas if ends is None else ends
    return [f"{world.cluster.name}-{ordinal}" for ordinal in range(replicas) if ordinal not in there]


def _not_back(world: ObservedState, diagnosis: Diagnosis) -> Iterator[str]:
    """Yields a clause for each updated Pod that the update must wait for.

    The Pod must be Ready as well as participating, so that clients can reach it before the next Pod is restarted.
    """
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
    """Returns True if the Pod is safe to remove, because the Pod has failed or its member is inactive.

    The result is False for a member that is replaying its log or copying data. It is also False if the only sign of a
    failure is that the operator cannot reach the member.
    """
    seen = world.at(pod.ordinal)
    if seen is None or pod.terminating:
        return False
    if seen.status is None:
        return not pod.ready and (bool(pod.why) or pod_templates.given_up(world, pod))
    if seen.status.state is State.ISOLATED:
        return diagnosis.leader is None and not _awaits_election(world, pod, seen.status.leader_contact_age_seconds)
    return seen.status.state in (State.IDLE, State.OUTDATED)


def _awaits_election(world: ObservedState, pod: Pod, contact_age_seconds: float | None) -> bool:
    """Returns True if members with a longer election timeout than this Pod's may still be waiting for the leader."""
    if contact_age_seconds is None:
        return False
    return pod.timing.election_seconds < contact_age_seconds <= world.timing.election_seconds


# ---- helpers and messages


def _takes_part(world: ObservedState, diagnosis: Diagnosis, pod: Pod) -> bool:
    seen = world.at(pod.ordinal)
    return seen is not None and seen.status is not None and seen.status.node_id in diagnosis.participating


def _match(leader: MemberObservation, node_id: str) -> int:
    peer = leader.status.peers.get(node_id) if leader.status is not None else None
    return peer.match_index if peer is not None else -1


def _state(world: ObservedState, pod: Pod) -> str:
    seen = world.at(pod.ordinal)
    if seen is None:
        return pod.why or "its status has not been requested yet"
    if seen.status is None:
        return seen.why
    return f"{seen.status.state}: {seen.status.reason}" if seen.status.state is State.OUTDATED else seen.status.state


def _warning(voters: int, pod: Pod) -> str:
    if voters == 1:
        return f"{pod.name} is the only member, so the cluster is unavailable until it has restarted."
    return f"{pod.name} is one of two members, so no write is accepted until it has restarted." if voters == 2 else ""


def _count(world: ObservedState) -> str:
    new = sum(pod_templates.updated(world, pod) is True for pod in world.pods)
    return f"{new} of {len(world.pods)} Pods run the current template"


def _wait(world: ObservedState, why: str) -> Wait:
    return Wait(ROLLING, f"{_count(world)}: {why}.")


def stamp(now: float) -> str:
    return datetime.fromtimestamp(now, UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
