"""Makes the calls of a recovery (`oarlock.wire.recovery_steps` has its steps) to the members in their pods.

Rules of this module: each try has a request id of its own, as rule 37 wants it; what cannot be proven ends in
`ActionDeferred` with whoever stands in the way; it can be broken off anywhere, and begun again by another operator.
"""

from __future__ import annotations

import asyncio
import secrets
from typing import TypeVar
from urllib.parse import urlsplit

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
from ..k8s.client import Kube
from ..planner.actions import Recover, Reset, Wait, Wake
from ..state.observed import ObservedState, Pod
from .eviction import ActionDeferred

T = TypeVar("T")

MAX_SECONDS = 90.0  # of one pass, which must not seem to hang
HARMLESS = ("idle", "removed")  # codes of members that have no vote, and nothing to recover


async def perform(action: Recover | Wake, world: ObservedState, kube: Kube, members: MemberClient) -> str:
    """Says what was done. Raises ActionDeferred and KubeError."""
    try:
        async with asyncio.timeout(MAX_SECONDS):
            if isinstance(action, Recover):
                return await recover_cluster(action, world, kube, members)
            return await wake(action, world, members)
    except TimeoutError:
        why = "The members take long to answer, as while they read their logs. It is tried again."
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
    """Freezes every member, and lets the one with the newest data go on. Raises ActionDeferred and KubeError."""
    lost, request_id = action.latch.cluster_id, f"{action.latch.request_id}.{secrets.token_hex(8)}"
    urls = [_url(world, seen.pod, seen.status) for seen in world.seen if seen.status is not None]
    everybody = await drive(freeze(request_id, lost, urls), world, members)
    # Logs also name members that left long ago, and a copy's logs name the original's. Neither has a pod here. If such
    # a member is still needed, the judgement reports it as missing.
    asked = {url: one for url, one in everybody.refused.items() if _pod_at(url, world) is not None}
    everybody = everybody._replace(refused=asked)
    told = [configuration for one in everybody.frozen.values() for configuration in one.configurations]
    ids = {member.id for configuration in told for member in members_of(configuration)}
    judgement = everybody.judge(frozenset(id_ for id_ in ids if permanently_gone(world, id_)))
    refused = {url: one for url, one in everybody.refused.items() if url in urls and one.code not in HARMLESS}
    if refused or not judgement.may_go_on:
        why = _obstacle(everybody, judgement, refused)
        raise ActionDeferred(Wait("RecoveryBlocked", f"The members that are left are frozen. {why} {_way_back(world)}"))
    assert judgement.survivor is not None, "it may go on"
    live = await kube.get(names.API_VERSION, names.KIND, world.cluster.namespace, world.cluster.name)
    meta = live["metadata"] if live is not None else {}
    if not names.asks_to_recover(meta.get("annotations") or {}, meta.get("uid", "")):
        raise ActionDeferred(
            Wait("RecoveryBlocked", "Nobody asks for a recovery any more: the frozen members are woken.")
        )
    done = await drive(recover(request_id, lost, everybody), world, members)
    if isinstance(done, AdminFailure):
        why = f"{judgement.survivor.node_id} could not go on yet: {done.why}."
        raise ActionDeferred(Wait("RecoveryBlocked", f"{why} It is tried again. {_way_back(world)}"))
    return f"{judgement.survivor.node_id} goes on with its data as {done.node_id}, in cluster {done.cluster_id}"


async def wake(action: Wake, world: ObservedState, members: MemberClient) -> str:
    """Raises ActionDeferred where the cluster may have been recovered already, or might be yet."""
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
        raise ActionDeferred(Wait("RecoveryBlocked", f"Not every frozen member could be woken yet: {why}."))
    return f"woke the frozen members: {action.why}"


async def quarantine_member(action: Reset, world: ObservedState, members: MemberClient) -> str:
    """Resets a member of the cluster that this one was recovered from. One that was away takes part in it until it is
    frozen. Raises MemberError."""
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
        return f"{action.pod.name} put its data into quarantine ({answer.quarantine}): {action.why}"
    if isinstance(said, AdminFailure):
        raise MemberError(said.why, said.code or "unreachable")
    done = (await drive(reset({url: action.node_id}, founded.cluster_id), world, members))[url]
    if isinstance(done, AdminFailure):
        raise MemberError(done.why, done.code or "unreachable")
    return f"{action.pod.name} put its data into quarantine ({done.quarantine}): {action.why}"


def _pod_at(url: str, world: ObservedState) -> Pod | None:
    host, of = urlsplit(url).hostname, world.cluster
    return next((pod for pod in world.pods if names.host(of.name, of.namespace, pod.name) == host), None)


async def _answer(call: AdminCall, world: ObservedState, members: MemberClient) -> AdminReply:
    pod = _pod_at(call.url, world)
    if pod is None or not pod.ip:
        return AdminFailure("", "there is no pod that runs")
    try:
        return await members.step(world.endpoint(pod), call)
    except MemberError as error:
        if error.code == "no_such_route":
            return AdminFailure("too_old", "its version cannot be frozen: cancel, set a newer image, and ask again")
        return AdminFailure("" if error.code == "unreachable" else error.code, error.why)


def _url(world: ObservedState, pod: Pod, status: StatusResponse | None) -> str:
    """As it stands in configurations."""
    return (status.peer_url if status is not None else "") or world.urls(pod.name, pod.tls_stage.scheme)[0]


def _obstacle(everybody: StepResults, judgement: RecoveryDecision, refused: dict[str, AdminFailure]) -> str:
    if refused:
        return " ".join(f"{urlsplit(url).hostname} was not frozen: {one.why}." for url, one in refused.items())
    if judgement.outdated:
        told = " ".join(f"The data of {one.node_id} is sound, but {one.failure}." for one in judgement.outdated)
        return f"{told} Cancel, and set the image that the members ran before."
    if judgement.missing:
        ids = ", ".join(member.id for member in judgement.missing)
        return (
            f"{ids} may come back with later data: start it, or if its disk is lost for good, name it in the "
            f"annotation {names.REPLACE_ANNOTATION}."
        )
    if judgement.returned:
        return f"{', '.join(judgement.returned)} is back: remove the annotation {names.REPLACE_ANNOTATION}."
    if judgement.chosen:
        return (
            f"The cluster may have gone on from {', '.join(judgement.chosen)} already: bring it back, or if that disk "
            "is lost as well, run `oarlock cluster recover --start-over` in a pod."
        )
    if judgement.contested or judgement.silent:
        return "Somebody else recovers this cluster at the same time, or a member has just gone. It is tried again."
    return "No member's data can be read: restore a backup."


def _way_back(world: ObservedState) -> str:
    return f"kubectl raft recover {world.cluster.name} -n {world.cluster.namespace} --cancel wakes them."
