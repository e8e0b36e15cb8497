"""Sends the requests of a quorum recovery to the members. `oarlock.wire.recovery_steps` defines the steps.

Invariants:

* Each attempt has its own request ID, as safety rule 37 (quorum recovery) requires.
* If a step cannot be proven safe, `ActionDeferred` is raised with a message that names the obstacle.
* A recovery can be interrupted at any point. Another operator process can then start it again.
"""

from __future__ import annotations

import asyncio
import re
import secrets
from collections.abc import Mapping
from typing import TypeVar
from urllib.parse import urlsplit

from oarlock.revision_jump import MAX_REVISION, RevisionJump
from oarlock.wire.admin_models import FreezeRequest, FrozenResponse, ResetRequest, StatusResponse
from oarlock.wire.recovery_decision import RecoveryDecision, members_of
from oarlock.wire.recovery_steps import (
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

from .. import names
from ..admin_client import MemberClient, MemberError
from ..diagnosis.disk_loss import permanently_gone
from ..diagnosis.known_revision import known_revision
from ..k8s.client import Kube
from ..planner.actions import Recover, Reset, Wait, Wake
from ..state.observed import ObservedState, Pod
from .eviction import ActionDeferred

T = TypeVar("T")

MAX_SECONDS = 90.0  # limits one attempt, so that the reconcile does not appear to hang
HARMLESS = ("idle", "removed")  # the error codes of members that have no vote and no data to recover


async def perform(action: Recover | Wake, world: ObservedState, kube: Kube, members: MemberClient) -> str:
    """Performs the action and returns a description for the log. Raises ActionDeferred or KubeError."""
    try:
        async with asyncio.timeout(MAX_SECONDS):
            if isinstance(action, Recover):
                return await recover_cluster(action, world, kube, members)
            return await wake(action, world, members)
    except TimeoutError:
        why = (
            "The members did not respond in time, possibly because they are replaying their logs. The operator retries."
        )
        raise ActionDeferred(Wait("RecoveryBlocked", why)) from None


async def drive(steps: RecoverySteps[T], world: ObservedState, members: MemberClient) -> T:
    said: AdminReply = None
    while True:
        try:
            call = steps.send(said)
        except StopIteration as end:
            result: T = end.value
            return result
        said = await _answer(call, world, members)


async def recover_cluster(action: Recover, world: ObservedState, kube: Kube, members: MemberClient) -> str:
    """Freezes every member, and starts a new cluster from the member with the newest data.

    Raises ActionDeferred or KubeError.
    """
    lost, request_id = action.latch.cluster_id, f"{action.latch.request_id}.{secrets.token_hex(8)}"
    urls = [_url(world, seen.pod, seen.status) for seen in world.seen if seen.status is not None]
    everybody = await drive(freeze(request_id, lost, urls), world, members)
    # The members' logs also list members that left long ago. In a copied cluster, they also list the members of the
    # original cluster. Such members have no Pod here, so a failure to freeze them is ignored. If the recovery still
    # needs one of them, `judge` reports that member as missing.
    asked = {url: one for url, one in everybody.failures.items() if _pod_at(url, world) is not None}
    everybody = everybody._replace(failures=asked)
    told = [configuration for one in everybody.frozen.values() for configuration in one.configurations]
    ids = {member.id for configuration in told for member in members_of(configuration)}
    judgement = everybody.decide(frozenset(id_ for id_ in ids if permanently_gone(world, id_)))
    refused = {url: one for url, one in everybody.failures.items() if url in urls and one.code not in HARMLESS}
    if refused or not judgement.can_proceed:
        why = _obstacle(everybody, judgement, refused)
        raise ActionDeferred(
            Wait(
                "RecoveryBlocked",
                f"The remaining members are frozen, so they neither vote nor serve clients. {why} {_way_back(world)}",
            )
        )
    assert judgement.survivor is not None, "may_go_on implies a survivor"
    live = await kube.get(names.API_VERSION, names.KIND, world.cluster.namespace, world.cluster.name)
    meta = live["metadata"] if live is not None else {}
    if not names.asks_to_recover(meta.get("annotations") or {}, meta.get("uid", "")):
        raise ActionDeferred(
            Wait("RecoveryBlocked", "The recovery request was removed, so the operator will unfreeze the members.")
        )
    jump = _requested_jump(meta["annotations"])
    steps = recover(request_id, lost, everybody, jump=jump, known_revision=known_revision(world))
    done = await drive(steps, world, members)
    if isinstance(done, AdminFailure):
        why = f"The recovery from {judgement.survivor.node_id} has not succeeded yet: {done.why}."
        raise ActionDeferred(Wait("RecoveryBlocked", f"{why} The operator retries. {_way_back(world)}"))
    return f"{judgement.survivor.node_id} kept its data and is now {done.node_id} in cluster {done.cluster_id}"


def _requested_jump(annotations: Mapping[str, str]) -> RevisionJump:
    """Returns the options in the RaftCluster's annotations. Raises ActionDeferred if a value is invalid."""
    for name in names.JUMP_ANNOTATIONS:
        value = annotations.get(name)
        if value is not None and not (re.fullmatch("[0-9]{1,16}", value) and 1 <= int(value) <= MAX_REVISION):
            why = f"The annotation {name} must be an integer from 1 to {MAX_REVISION}. Correct it or remove it."
            raise ActionDeferred(Wait("RecoveryBlocked", why))
    return RevisionJump(*(int(annotations.get(name, 0)) for name in names.JUMP_ANNOTATIONS))


async def wake(action: Wake, world: ObservedState, members: MemberClient) -> str:
    """Cancels a quorum recovery by unfreezing the members.

    Unfreezing is unsafe if an earlier recovery attempt may have created a new cluster, or may still create one. In that
    case, the function raises ActionDeferred.
    """
    urls = [_url(world, seen.pod, seen.status) for seen in world.seen if seen.status is not None]
    known = {
        m.id
        for seen in world.seen
        if seen.status and seen.status.configuration
        for m in members_of(seen.status.configuration)
    }
    gone = frozenset(id_ for id_ in known if permanently_gone(world, id_))
    request_id = f"{action.request_id}.{secrets.token_hex(8)}"
    refused = await drive(cancel(request_id, action.cluster_id, urls, gone), world, members)
    if refused:
        why = "; ".join(f"{urlsplit(url).hostname}: {one.why}" for url, one in refused.items())
        raise ActionDeferred(Wait("RecoveryBlocked", f"Some members could not be unfrozen yet: {why}."))
    return f"unfroze the members: {action.why}"


async def quarantine_member(action: Reset, world: ObservedState, members: MemberClient) -> str:
    """Resets a member that still has the old cluster ID after a quorum recovery or `kubectl raft detach`.

    The member is frozen first, because it may have missed the recovery and still be participating in the old cluster.
    Raises MemberError.
    """
    assert action.lost is not None
    founded = world.cluster.status.bootstrap
    assert founded is not None
    seen = next(one for one in world.seen if one.pod == action.pod)
    url = _url(world, action.pod, seen.status)
    request = FreezeRequest(request_id=f"recovered.{secrets.token_hex(8)}", cluster_id=action.lost)
    said = await _answer(AdminCall(url, "/admin/freeze", request, FrozenResponse), world, members)
    if isinstance(said, AdminFailure) and said.code == "removed":
        plain = ResetRequest(request_id=f"reset.{action.node_id}", node_id=action.node_id)
        answer = await members.reset(world.endpoint(action.pod), plain)
        return f"{action.pod.name} quarantined its data ({answer.quarantine}): {action.why}"
    if isinstance(said, AdminFailure):
        raise MemberError(said.why, said.code or "unreachable")
    done = (await drive(reset({url: action.node_id}, founded.cluster_id), world, members))[url]
    if isinstance(done, AdminFailure):
        raise MemberError(done.why, done.code or "unreachable")
    return f"{action.pod.name} quarantined its data ({done.quarantine}): {action.why}"


def _pod_at(url: str, world: ObservedState) -> Pod | None:
    host, of = urlsplit(url).hostname, world.cluster
    return next((pod for pod in world.pods if names.host(of.name, of.namespace, pod.name) == host), None)


async def _answer(call: AdminCall, world: ObservedState, members: MemberClient) -> AdminReply:
    pod = _pod_at(call.url, world)
    if pod is None or not pod.ip:
        return AdminFailure("", "its Pod is not running")
    try:
        return await members.step(world.endpoint(pod), call)
    except MemberError as error:
        if error.code == "no_such_route":
            return AdminFailure(
                "too_old", "its version is too old to be frozen; cancel the recovery, set a newer image, and try again"
            )
        return AdminFailure("" if error.code == "unreachable" else error.code, error.why)


def _url(world: ObservedState, pod: Pod, status: StatusResponse | None) -> str:
    """Returns the peer URL that Raft configurations list for this member."""
    return (status.peer_url if status is not None else "") or world.urls(pod.name, pod.tls_stage.scheme)[0]


def _obstacle(everybody: StepResults, judgement: RecoveryDecision, refused: dict[str, AdminFailure]) -> str:
    if refused:
        return " ".join(f"{urlsplit(url).hostname} could not be frozen: {one.why}." for url, one in refused.items())
    if judgement.outdated:
        told = " ".join(f"The data of {one.node_id} is intact, but {one.failure}." for one in judgement.outdated)
        return f"{told} Cancel the recovery, and set spec.image back to the image that the members ran before."
    if judgement.missing:
        ids = ", ".join(member.id for member in judgement.missing)
        return (
            f"Some members are missing and may have newer data: {ids}. Start each missing member. If a member's disk "
            f"is permanently lost, add its node ID to the annotation {names.REPLACE_ANNOTATION} instead."
        )
    if judgement.returned:
        return (
            f"A member that was declared lost is running again ({', '.join(judgement.returned)}). Remove the "
            f"annotation {names.REPLACE_ANNOTATION}."
        )
    if judgement.chosen:
        return (
            f"The cluster may already have been recovered from the data of {', '.join(judgement.chosen)}. Start that "
            "member. If its disk is also lost, run `oarlock cluster recover --start-over` in a member's Pod instead."
        )
    if judgement.contested or judgement.silent:
        return "Another recovery of this cluster is running, or a member just became unreachable. The operator retries."
    return "No member has readable data. Restore the cluster from a backup."


def _way_back(world: ObservedState) -> str:
    return (
        "To cancel the recovery and unfreeze the members, run: "
        f"kubectl raft recover {world.cluster.name} -n {world.cluster.namespace} --cancel"
    )
