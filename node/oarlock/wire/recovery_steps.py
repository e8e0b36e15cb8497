"""The steps of recovering a lost quorum, without input or output: `oarlock cluster recover`, the operator and the
simulation bring their own (rule 37).

A step is a generator. It yields the call that is to be made, and is sent what came of it:

    def drive(steps):
        said = None
        while True:
            try:
                call = steps.send(said)
            except StopIteration as end:
                return end.value
            said = answer_of(call)  # of the type `call.answer`, or a AdminFailure

Rule of this module: any step may be broken off anywhere, and be begun again by somebody else at any time.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Iterable, Mapping
from typing import NamedTuple, TypeAlias, TypeVar

from pydantic import BaseModel

from oarlock.cluster_scope import may_follow
from oarlock.wire.admin_models import (
    BarrierResponse,
    FreezeRequest,
    FrozenResponse,
    RecoverRequest,
    RecoverResponse,
    ResetRequest,
    ResetResponse,
    Role,
    StatusResponse,
    UnfreezeRequest,
)
from oarlock.wire.recovery_decision import RecoveryDecision, decide_recovery, members_of

BARRIER_SECONDS = 5

T = TypeVar("T")


class AdminCall(NamedTuple):
    url: str  # the member's peer URL
    path: str
    body: BaseModel | None  # None: a GET
    answer: type[BaseModel] | None  # None: there is nothing in it


class AdminFailure(NamedTuple):
    code: str  # of the member's problem; "" if nobody has answered
    why: str


AdminReply: TypeAlias = BaseModel | AdminFailure | None
RecoverySteps: TypeAlias = Generator[AdminCall, AdminReply, T]


class StepResults(NamedTuple):
    """What came of one step, by peer URL."""

    frozen: dict[str, FrozenResponse]
    refused: dict[str, AdminFailure]

    def judge(self, gone: Collection[str], *, start_over: bool = False) -> RecoveryDecision:
        """See `recovery.judge`."""
        silent = [url for url, one in self.refused.items() if not one.code]
        return decide_recovery(list(self.frozen.values()), gone, silent, start_over=start_over)


def survey(urls: Iterable[str]) -> RecoverySteps[dict[str, StatusResponse | AdminFailure]]:
    """The members at these addresses, and at those that their configurations name."""
    found: dict[str, StatusResponse | AdminFailure] = {}
    queue = list(urls)
    while queue:
        url = queue.pop(0)
        if url in found:
            continue
        said = yield AdminCall(url, "/admin/status", None, StatusResponse)
        if isinstance(said, StatusResponse):
            found[url] = said
            queue += [named for _, named in said.peer_urls()]
        else:
            found[url] = _refusal(said)
    return found


def freeze(request_id: str, cluster_id: str, urls: Iterable[str]) -> RecoverySteps[StepResults]:
    """Freezes the members of this cluster at these addresses, and at those that their logs name; then all of them
    again, to find out whether somebody else has taken one over meanwhile (`recovery.judge`)."""
    body = FreezeRequest(request_id=request_id, cluster_id=cluster_id)
    frozen: dict[str, FrozenResponse] = {}
    refused: dict[str, AdminFailure] = {}
    queue = list(urls)
    for again in (False, True):
        while queue:
            url = queue.pop(0)
            if url in refused or (url in frozen and not again):
                continue
            said = yield AdminCall(url, "/admin/freeze", body, FrozenResponse)
            if isinstance(said, FrozenResponse):
                frozen[url] = said
                if not again:
                    named = [m.peer_url for configuration in said.configurations for m in members_of(configuration)]
                    queue += [one for one in named if may_follow(url, one)]
            else:
                frozen.pop(url, None)
                refused[url] = _refusal(said)
        queue = list(frozen)
    return StepResults(frozen, refused)


def confirmed_leader(found: Mapping[str, StatusResponse | AdminFailure]) -> RecoverySteps[str | None]:
    """Who leads with a quorum behind it, if anybody does: there is nothing to recover then."""
    for url, status in found.items():
        if isinstance(status, StatusResponse) and status.role is Role.LEADER:
            said = yield AdminCall(url, f"/admin/barrier?timeout_seconds={BARRIER_SECONDS}", None, BarrierResponse)
            if isinstance(said, BarrierResponse):
                return status.node_id
    return None


def recover(
    request_id: str, cluster_id: str, everybody: StepResults, min_voters: int = 1
) -> RecoverySteps[RecoverResponse | AdminFailure]:
    """Tells everybody whose data goes on, and lets it: the step that cannot be taken back. Only after `recovery.judge`
    has allowed it. After an answer that got lost, the member's status says whether it was done."""
    survivor = everybody.judge(()).survivor
    assert survivor is not None, "the judgement has named one"
    body = FreezeRequest(request_id=request_id, cluster_id=cluster_id, survivor=survivor.node_id)
    for url in everybody.frozen:
        said = yield AdminCall(url, "/admin/freeze", body, FrozenResponse)
        if not isinstance(said, FrozenResponse):
            return AdminFailure("interrupted", f"{url}: {_refusal(said).why}")
        if not said.before:
            return AdminFailure("contested", f"{url}: another recovery has frozen it meanwhile")
    url = next(url for url, one in everybody.frozen.items() if one is survivor)
    name = cluster_id.partition("+")[0]
    recovery = RecoverRequest(request_id=request_id, cluster_id=name, min_voters=min_voters)
    said = yield AdminCall(url, "/admin/recover", recovery, RecoverResponse)
    return said if isinstance(said, RecoverResponse) else _refusal(said)


def reset(frozen: Mapping[str, str], cluster_id: str) -> RecoverySteps[dict[str, ResetResponse | AdminFailure]]:
    """Sets the data of the other frozen members aside, so that they can be added to the new cluster. `frozen`: node ids
    by URL."""
    done: dict[str, ResetResponse | AdminFailure] = {}
    for url, node_id in frozen.items():
        body = ResetRequest(request_id=f"recovered.{node_id}", node_id=node_id, recovered_as=cluster_id)
        said = yield AdminCall(url, "/admin/reset", body, ResetResponse)
        done[url] = said if isinstance(said, ResetResponse) else _refusal(said)
    return done


def cancel(
    request_id: str, cluster_id: str, urls: Iterable[str], gone: Collection[str], *, start_over: bool = False
) -> RecoverySteps[dict[str, AdminFailure]]:
    """Wakes the frozen members, unless their cluster may have been recovered; who stands in the way, by URL.

    As long as a leader has a quorum without them, they are woken as they are. Else this request takes every latch over
    first: if one member could still be recovered, the others would go on beside it.
    """
    found = yield from survey(urls)
    statuses = {url: one for url, one in found.items() if isinstance(one, StatusResponse)}
    asleep = {url: one.frozen_by for url, one in statuses.items() if one.frozen_by and one.cluster_id == cluster_id}
    if not asleep:
        return {}
    here = {url: one for url, one in statuses.items() if one.cluster_id == cluster_id}
    refused: dict[str, AdminFailure] = {}
    if (yield from confirmed_leader(here)) is None:
        everybody = yield from freeze(request_id, cluster_id, found)
        judgement = everybody.judge(gone, start_over=start_over)
        if judgement.missing or judgement.contested or judgement.chosen:
            missing = {
                m.peer_url: AdminFailure("missing", f"{m.id} is neither frozen nor gone") for m in judgement.missing
            }
            other = AdminFailure("contested", "another recovery has frozen it meanwhile, or may have come to an end")
            return missing | {u: other for u, one in everybody.frozen.items() if one.survivor or not one.before}
        refused = {url: one for url, one in everybody.refused.items() if url in asleep}
        asleep = dict.fromkeys(everybody.frozen, request_id)
    for url, holder in asleep.items():
        said = yield AdminCall(url, "/admin/unfreeze", UnfreezeRequest(request_id=holder), None)
        if said is not None:
            refused[url] = _refusal(said)
    return refused


def _refusal(said: AdminReply) -> AdminFailure:
    return said if isinstance(said, AdminFailure) else AdminFailure("", "no answer")
