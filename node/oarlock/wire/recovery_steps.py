"""Implements the steps of a quorum recovery without performing any I/O (safety rule 37, quorum recovery).

`oarlock cluster recover`, the operator and the simulation share these steps, and each provides its own I/O. A step is a
generator that yields the admin API call to make and receives the result:

    def drive(steps):
        reply = None
        while True:
            try:
                call = steps.send(reply)
            except StopIteration as end:
                return end.value
            reply = perform(call)  # An instance of `call.answer`, or an AdminFailure.

Any step can be interrupted at any point, and another caller can start it again at any time.
"""

from __future__ import annotations

from collections.abc import Collection, Generator, Iterable, Mapping
from typing import NamedTuple, TypeAlias, TypeVar

from pydantic import BaseModel

from oarlock.cluster_scope import may_follow
from oarlock.revision_jump import DEFAULT_JUMP, RevisionJump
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
    url: str  # The member's peer URL.
    path: str
    body: BaseModel | None  # None for a GET request.
    response_type: type[BaseModel] | None  # The response model, or None if the response has no body.


class AdminFailure(NamedTuple):
    code: str  # The error code in the member's response, or "" if there was no response.
    why: str


AdminReply: TypeAlias = BaseModel | AdminFailure | None
RecoverySteps: TypeAlias = Generator[AdminCall, AdminReply, T]


class StepResults(NamedTuple):
    """The results of one step, keyed by peer URL."""

    frozen: dict[str, FrozenResponse]
    failures: dict[str, AdminFailure]

    def decide(self, gone: Collection[str], *, start_over: bool = False) -> RecoveryDecision:
        """Calls `decide_recovery` with the results of the `freeze` step, and returns its decision."""
        silent = [url for url, one in self.failures.items() if not one.code]
        return decide_recovery(list(self.frozen.values()), gone, silent, start_over=start_over)


def collect_statuses(urls: Iterable[str]) -> RecoverySteps[dict[str, StatusResponse | AdminFailure]]:
    """Returns the status of the members at `urls`, and of all other members in their configurations."""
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
            found[url] = _as_failure(said)
    return found


def freeze(request_id: str, cluster_id: str, urls: Iterable[str]) -> RecoverySteps[StepResults]:
    """Freezes the members at `urls`, and every other member that appears in a configuration in their Raft logs.

    This step sends the freeze request to each member twice. The second response shows whether another recovery froze
    that member between the two requests (see `decide_recovery`).
    """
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
                refused[url] = _as_failure(said)
        queue = list(frozen)
    return StepResults(frozen, refused)


def confirmed_leader(found: Mapping[str, StatusResponse | AdminFailure]) -> RecoverySteps[str | None]:
    """Returns the leader's node ID if a quorum confirms its leadership, and None otherwise.

    If a leader is confirmed, the cluster needs no recovery.
    """
    for url, status in found.items():
        if isinstance(status, StatusResponse) and status.role is Role.LEADER:
            said = yield AdminCall(url, f"/admin/barrier?timeout_seconds={BARRIER_SECONDS}", None, BarrierResponse)
            if isinstance(said, BarrierResponse):
                return status.node_id
    return None


def recover(
    request_id: str,
    cluster_id: str,
    everybody: StepResults,
    min_voters: int = 1,
    *,
    jump: RevisionJump = DEFAULT_JUMP,
    known_revision: int = 0,
) -> RecoverySteps[RecoverResponse | AdminFailure]:
    """Sends the recovery decision to every frozen member, and then creates the new cluster on the chosen member.

    This step is irreversible, so call it only after `decide_recovery` has allowed it. If the response to
    `/admin/recover` is lost, the chosen member's status shows whether the recovery succeeded.

    `jump` holds the user's options, and `known_revision` is the highest revision that the caller has observed. A member
    of release 0.3.0 or earlier accepts neither, but its fixed jump exceeds every revision of its own cluster.
    """
    survivor = everybody.decide(()).survivor
    assert survivor is not None, "the recovery decision must have chosen a survivor"
    if survivor.revision_options:
        jump = jump._replace(minimum=max(jump.minimum, known_revision))
    elif jump != DEFAULT_JUMP:
        why = "its release supports no revision bump or minimum revision; upgrade the member, or omit these options"
        return AdminFailure("too_old", why)
    body = FreezeRequest(request_id=request_id, cluster_id=cluster_id, survivor=survivor.node_id)
    for url in everybody.frozen:
        said = yield AdminCall(url, "/admin/freeze", body, FrozenResponse)
        if not isinstance(said, FrozenResponse):
            return AdminFailure("interrupted", f"{url}: {_as_failure(said).why}")
        if not said.before:
            return AdminFailure("contested", f"{url}: another recovery has frozen this member in the meantime")
    url = next(url for url, one in everybody.frozen.items() if one is survivor)
    name = cluster_id.partition("+")[0]
    recovery = RecoverRequest(
        request_id=request_id,
        cluster_id=name,
        min_voters=min_voters,
        bump_revision=jump.bump or None,
        min_revision=jump.minimum or None,
    )
    said = yield AdminCall(url, "/admin/recover", recovery, RecoverResponse)
    return said if isinstance(said, RecoverResponse) else _as_failure(said)


def reset(frozen: Mapping[str, str], cluster_id: str) -> RecoverySteps[dict[str, ResetResponse | AdminFailure]]:
    """Resets the frozen members whose data the recovery did not use, so that they can join the new cluster.

    Their data is quarantined. `frozen` maps peer URLs to node IDs.
    """
    done: dict[str, ResetResponse | AdminFailure] = {}
    for url, node_id in frozen.items():
        body = ResetRequest(request_id=f"recovered.{node_id}", node_id=node_id, recovered_as=cluster_id)
        said = yield AdminCall(url, "/admin/reset", body, ResetResponse)
        done[url] = said if isinstance(said, ResetResponse) else _as_failure(said)
    return done


def cancel(
    request_id: str, cluster_id: str, urls: Iterable[str], gone: Collection[str], *, start_over: bool = False
) -> RecoverySteps[dict[str, AdminFailure]]:
    """Unfreezes the members, unless their cluster may already have been recovered. Returns the failures by peer URL.

    If a leader has a quorum without the frozen members, those members are unfrozen directly. If there is no such
    leader, another recovery may still be in progress. If that recovery were to finish, it would create a new cluster
    that runs alongside the unfrozen members. To prevent this, the step first freezes every member again with this
    call's `request_id`, which invalidates the `request_id` of the other recovery.
    """
    found = yield from collect_statuses(urls)
    statuses = {url: one for url, one in found.items() if isinstance(one, StatusResponse)}
    asleep = {url: one.frozen_by for url, one in statuses.items() if one.frozen_by and one.cluster_id == cluster_id}
    if not asleep:
        return {}
    here = {url: one for url, one in statuses.items() if one.cluster_id == cluster_id}
    refused: dict[str, AdminFailure] = {}
    if (yield from confirmed_leader(here)) is None:
        everybody = yield from freeze(request_id, cluster_id, found)
        judgement = everybody.decide(gone, start_over=start_over)
        if judgement.missing or judgement.contested or judgement.chosen:
            missing = {
                m.peer_url: AdminFailure("missing", f"{m.id} is neither frozen nor confirmed to be gone")
                for m in judgement.missing
            }
            other = AdminFailure(
                "contested",
                "another recovery has frozen this member in the meantime, or an earlier recovery may already have"
                " created a new cluster",
            )
            return missing | {u: other for u, one in everybody.frozen.items() if one.survivor or not one.before}
        refused = {url: one for url, one in everybody.failures.items() if url in asleep}
        asleep = dict.fromkeys(everybody.frozen, request_id)
    for url, holder in asleep.items():
        said = yield AdminCall(url, "/admin/unfreeze", UnfreezeRequest(request_id=holder), None)
        if said is not None:
            refused[url] = _as_failure(said)
    return refused


def _as_failure(said: AdminReply) -> AdminFailure:
    return said if isinstance(said, AdminFailure) else AdminFailure("", "the member did not respond")
