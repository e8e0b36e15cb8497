"""Sends the requests of a quorum recovery to the members. `oarlock.quorum_recovery.steps` defines the steps.

Invariants:

* Each attempt has its own request ID, as safety rule 37 (quorum recovery) requires.
* If a step cannot be proven safe, `ActionDeferred` is raised with a message that names the obstacle.
* A recovery can be interrupted at any point. Another operator process can then start it again.
"""

import re
import secrets
from collections.abc import Mapping
from urllib.parse import urlsplit

from oarlock.cluster.remedies import NO_INTACT_MEMBER
from oarlock.cluster.revision_jump import MAX_REVISION, RevisionJump
from oarlock.quorum_recovery.decision import RecoveryDecision
from oarlock.quorum_recovery.steps import (
    AdminCall,
    AdminFailure,
    AdminReply,
    RecoverySteps,
    StepResults,
    cancel,
    freeze,
    recover,
    reset,
)
from oarlock.wire.admin_models import FreezeRequest, FrozenResponse, ResetRequest, StatusResponse

from .. import names
from ..admin_client import MemberClient, MemberError
from ..diagnosis.disk_loss import is_permanently_gone
from ..diagnosis.known_revision import compute_known_revision
from ..k8s.client import Kube
from ..planner.actions import Recover, Reset, Unfreeze, Wait
from ..state.observed import ObservedState, Pod
from .eviction import ActionDeferred

HARMLESS_CODES = ("idle", "removed")  # the error codes of members that have no vote and no data to recover


def explain_timeout(action: Recover | Unfreeze, world: ObservedState) -> Wait:
    """Returns what the operator waits for after the reconcile's deadline has interrupted this action."""
    why = "The members did not respond in time, possibly because they are replaying their logs. The operator retries."
    return Wait("RecoveryBlocked", f"{why} {_explain_cancellation(world)}" if isinstance(action, Recover) else why)


async def run_steps[T](steps: RecoverySteps[T], world: ObservedState, members: MemberClient) -> T:
    reply: AdminReply = None
    while True:
        try:
            call = steps.send(reply)
        except StopIteration as end:
            result: T = end.value
            return result
        reply = await _send_call(call, world, members)


async def recover_cluster(action: Recover, world: ObservedState, kube: Kube, members: MemberClient) -> str:
    """Freezes every member, and starts a new cluster from the member with the newest data.

    Raises ActionDeferred or KubeError.
    """
    lost, request_id = action.intent.cluster_id, f"{action.intent.request_id}.{secrets.token_hex(8)}"
    urls = [
        _find_peer_url(world, observation.pod, observation.status)
        for observation in world.observations
        if observation.status is not None
    ]
    step_results = await run_steps(freeze(request_id, lost, urls), world, members)
    # The members' logs also list members that left long ago. In a copied cluster, they also list the members of the
    # original cluster. Such members have no Pod here, so a failure to freeze them is ignored. If the recovery still
    # needs one of them, `decide` reports that member as missing.
    local_failures = {url: failure for url, failure in step_results.failures.items() if _pod_at(url, world) is not None}
    step_results = step_results._replace(failures=local_failures)
    configurations = [
        configuration for response in step_results.frozen.values() for configuration in response.configurations
    ]
    ids = {member.id for configuration in configurations for member in configuration.members}
    decision = step_results.decide(frozenset(id_ for id_ in ids if is_permanently_gone(world, id_)))
    refused = {
        url: failure
        for url, failure in step_results.failures.items()
        if url in urls and failure.code not in HARMLESS_CODES
    }
    if refused or not decision.can_proceed:
        why = _describe_obstacle(step_results, decision, refused)
        raise ActionDeferred(
            Wait(
                "RecoveryBlocked",
                f"The remaining members are frozen, so they neither vote nor serve clients. {why} "
                f"{_explain_cancellation(world)}",
            )
        )
    assert decision.survivor is not None, "may_go_on implies a survivor"
    live = await kube.get(names.API_VERSION, names.KIND, world.cluster.namespace, world.cluster.name)
    meta = live["metadata"] if live is not None else {}
    if not names.requests_recovery(meta.get("annotations") or {}, meta.get("uid", "")):
        raise ActionDeferred(
            Wait("RecoveryBlocked", "The recovery request was removed, so the operator will unfreeze the members.")
        )
    jump = _parse_requested_jump(meta["annotations"])
    steps = recover(request_id, lost, step_results, jump=jump, known_revision=compute_known_revision(world))
    response = await run_steps(steps, world, members)
    if isinstance(response, AdminFailure):
        why = f"The recovery from {decision.survivor.node_id} has not succeeded yet: {response.why}."
        raise ActionDeferred(Wait("RecoveryBlocked", f"{why} The operator retries. {_explain_cancellation(world)}"))
    return f"{decision.survivor.node_id} kept its data and is now {response.node_id} in cluster {response.cluster_id}"


def _parse_requested_jump(annotations: Mapping[str, str]) -> RevisionJump:
    """Returns the options in the RaftCluster's annotations. Raises ActionDeferred if a value is invalid."""
    for name in names.JUMP_ANNOTATIONS:
        value = annotations.get(name)
        if value is not None and not (re.fullmatch("[0-9]{1,16}", value) and 1 <= int(value) <= MAX_REVISION):
            why = f"The annotation {name} must be an integer from 1 to {MAX_REVISION}. Correct it or remove it."
            raise ActionDeferred(Wait("RecoveryBlocked", why))
    return RevisionJump(*(int(annotations.get(name, 0)) for name in names.JUMP_ANNOTATIONS))


async def unfreeze_members(action: Unfreeze, world: ObservedState, members: MemberClient) -> str:
    """Cancels a quorum recovery by unfreezing the members.

    Unfreezing is unsafe if an earlier recovery attempt may have created a new cluster, or may still create one. In that
    case, the function raises ActionDeferred.
    """
    urls = [
        _find_peer_url(world, observation.pod, observation.status)
        for observation in world.observations
        if observation.status is not None
    ]
    member_ids = {
        m.id
        for observation in world.observations
        if observation.status and observation.status.configuration
        for m in observation.status.configuration.members
    }
    gone = frozenset(id_ for id_ in member_ids if is_permanently_gone(world, id_))
    request_id = f"{action.request_id}.{secrets.token_hex(8)}"
    refused = await run_steps(cancel(request_id, action.cluster_id, urls, gone), world, members)
    if refused:
        why = "; ".join(f"{urlsplit(url).hostname}: {failure.why}" for url, failure in refused.items())
        raise ActionDeferred(Wait("RecoveryBlocked", f"Some members could not be unfrozen yet: {why}."))
    return f"unfroze the members: {action.why}"


async def quarantine_member(action: Reset, world: ObservedState, members: MemberClient) -> str:
    """Resets a member that still has the old cluster ID after a quorum recovery or `kubectl raft detach`.

    The member is frozen first, because it may have missed the recovery and still be participating in the old cluster.
    Raises MemberError.
    """
    assert action.lost is not None
    bootstrap = world.cluster.status.bootstrap
    assert bootstrap is not None
    observation = next(candidate for candidate in world.observations if candidate.pod == action.pod)
    url = _find_peer_url(world, action.pod, observation.status)
    request = FreezeRequest(request_id=f"recovered.{secrets.token_hex(8)}", cluster_id=action.lost)
    reply = await _send_call(AdminCall(url, "/admin/freeze", request, FrozenResponse), world, members)
    if isinstance(reply, AdminFailure) and reply.code == "removed":
        plain = ResetRequest(request_id=f"reset.{action.node_id}", node_id=action.node_id)
        response = await members.reset(world.endpoint(action.pod), plain)
        return f"{action.pod.name} quarantined its data ({response.quarantine}): {action.why}"
    if isinstance(reply, AdminFailure):
        raise MemberError(reply.why, reply.code or "unreachable")
    reset_result = (await run_steps(reset({url: action.node_id}, bootstrap.cluster_id), world, members))[url]
    if isinstance(reset_result, AdminFailure):
        raise MemberError(reset_result.why, reset_result.code or "unreachable")
    return f"{action.pod.name} quarantined its data ({reset_result.quarantine}): {action.why}"


def _pod_at(url: str, world: ObservedState) -> Pod | None:
    host, cluster = urlsplit(url).hostname, world.cluster
    return next((pod for pod in world.pods if names.host(cluster.name, cluster.namespace, pod.name) == host), None)


async def _send_call(call: AdminCall, world: ObservedState, members: MemberClient) -> AdminReply:
    pod = _pod_at(call.url, world)
    if pod is None or not pod.ip:
        return AdminFailure("", "its Pod is not running")
    try:
        return await members.step(world.endpoint(pod), call)
    except MemberError as error:
        return AdminFailure("" if error.code == "unreachable" else error.code, error.why)


def _find_peer_url(world: ObservedState, pod: Pod, status: StatusResponse | None) -> str:
    """Returns the peer URL that Raft configurations list for this member."""
    return (status.peer_url if status is not None else "") or world.urls(pod.name, pod.tls_stage.scheme)[0]


def _describe_obstacle(step_results: StepResults, decision: RecoveryDecision, refused: dict[str, AdminFailure]) -> str:
    if refused:
        return " ".join(
            f"{urlsplit(url).hostname} could not be frozen: {failure.why}." for url, failure in refused.items()
        )
    if decision.outdated:
        description = " ".join(
            f"The data of {response.node_id} is intact, but {response.failure}." for response in decision.outdated
        )
        return f"{description} Cancel the recovery, and set spec.image back to the image that the members ran before."
    if decision.missing:
        ids = ", ".join(member.id for member in decision.missing)
        return (
            f"Some members are missing and may have newer data: {ids}. Start each missing member. If a member's disk "
            f"is permanently lost, add its node ID to the annotation {names.REPLACE_ANNOTATION} instead."
        )
    if decision.returned:
        return (
            f"A member that was declared lost is running again ({', '.join(decision.returned)}). Remove the "
            f"annotation {names.REPLACE_ANNOTATION}."
        )
    if decision.chosen:
        return (
            f"The cluster may already have been recovered from the data of {', '.join(decision.chosen)}. Start that "
            "member. If its disk is also lost, run `oarlock cluster recover --start-over` in a member's Pod instead."
        )
    if decision.contested or decision.silent:
        return "Another recovery of this cluster is running, or a member just became unreachable. The operator retries."
    return f"No member has readable data, so {NO_INTACT_MEMBER}."


def _explain_cancellation(world: ObservedState) -> str:
    return (
        "To cancel the recovery and unfreeze the members, run: "
        f"kubectl raft recover {world.cluster.name} -n {world.cluster.namespace} --cancel"
    )
