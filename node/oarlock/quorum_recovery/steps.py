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
            reply = perform(call)  # An instance of `call.response_type`, or an AdminFailure.

Any step can be interrupted at any point, and another caller can start it again at any time.
"""

from collections.abc import Collection, Generator, Iterable, Mapping
from typing import NamedTuple

from pydantic import BaseModel

from oarlock.cluster.revision_jump import DEFAULT_JUMP, RevisionJump
from oarlock.cluster.scope import may_follow
from oarlock.quorum_recovery.decision import RecoveryDecision, decide_recovery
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

BARRIER_SECONDS = 5


class AdminCall(NamedTuple):
    url: str  # The member's peer URL.
    path: str
    body: BaseModel | None  # None for a GET request.
    response_type: type[BaseModel] | None  # The response model, or None if the response has no body.


class AdminFailure(NamedTuple):
    code: str  # The error code in the member's response, or "" if there was no response.
    why: str


type AdminReply = BaseModel | AdminFailure | None
type RecoverySteps[T] = Generator[AdminCall, AdminReply, T]


class StepResults(NamedTuple):
    """The results of one step, keyed by peer URL."""

    frozen: dict[str, FrozenResponse]
    failures: dict[str, AdminFailure]

    def decide(self, gone: Collection[str], *, start_over: bool = False) -> RecoveryDecision:
        """Calls `decide_recovery` with the results of the `freeze` step, and returns its decision."""
        silent = [url for url, failure in self.failures.items() if not failure.code]
        return decide_recovery(list(self.frozen.values()), gone, silent, start_over=start_over)


def collect_statuses(urls: Iterable[str]) -> RecoverySteps[dict[str, StatusResponse | AdminFailure]]:
    """Returns the status of the members at `urls`, and of all other members in their configurations."""
    replies: dict[str, StatusResponse | AdminFailure] = {}
    queue = list(urls)
    while queue:
        url = queue.pop(0)
        if url in replies:
            continue
        reply = yield AdminCall(url, "/admin/status", None, StatusResponse)
        if isinstance(reply, StatusResponse):
            replies[url] = reply
            queue += [peer_url for _, peer_url in reply.peer_urls()]
        else:
            replies[url] = _as_failure(reply)
    return replies


def freeze(request_id: str, cluster_id: str, urls: Iterable[str]) -> RecoverySteps[StepResults]:
    """Freezes the members at `urls`, and every other member that appears in a configuration in their Raft logs.

    This step sends the freeze request to each member twice. The second response shows whether another recovery froze
    that member between the two requests (see `decide_recovery`).
    """
    body = FreezeRequest(request_id=request_id, cluster_id=cluster_id)
    frozen: dict[str, FrozenResponse] = {}
    failures: dict[str, AdminFailure] = {}
    queue = list(urls)
    for is_second_round in (False, True):
        while queue:
            url = queue.pop(0)
            if url in failures or (url in frozen and not is_second_round):
                continue
            reply = yield AdminCall(url, "/admin/freeze", body, FrozenResponse)
            if isinstance(reply, FrozenResponse):
                frozen[url] = reply
                if not is_second_round:
                    peer_urls = [
                        m.peer_url for configuration in reply.configurations for m in configuration.member_records
                    ]
                    queue += [peer_url for peer_url in peer_urls if may_follow(url, peer_url)]
            else:
                frozen.pop(url, None)
                failures[url] = _as_failure(reply)
        queue = list(frozen)
    return StepResults(frozen, failures)


def confirmed_leader(replies: Mapping[str, StatusResponse | AdminFailure]) -> RecoverySteps[str | None]:
    """Returns the leader's node ID if a quorum confirms its leadership, and None otherwise.

    If a leader is confirmed, the cluster needs no recovery.
    """
    for url, status in replies.items():
        if isinstance(status, StatusResponse) and status.role is Role.LEADER:
            reply = yield AdminCall(url, f"/admin/barrier?timeout_seconds={BARRIER_SECONDS}", None, BarrierResponse)
            if isinstance(reply, BarrierResponse):
                return status.node_id
    return None


def recover(
    request_id: str,
    cluster_id: str,
    results: StepResults,
    min_voters: int = 1,
    *,
    jump: RevisionJump = DEFAULT_JUMP,
    known_revision: int = 0,
) -> RecoverySteps[RecoverResponse | AdminFailure]:
    """Sends the recovery decision to every frozen member, and then creates the new cluster on the chosen member.

    This step is irreversible, so call it only after `decide_recovery` has allowed it. If the response to
    `/admin/recover` is lost, the chosen member's status shows whether the recovery succeeded.

    `jump` holds the user's options, and `known_revision` is the highest revision that the caller has observed.
    """
    survivor = results.decide(()).survivor
    assert survivor is not None, "the recovery decision must have chosen a survivor"
    jump = jump._replace(minimum=max(jump.minimum, known_revision))
    body = FreezeRequest(request_id=request_id, cluster_id=cluster_id, survivor=survivor.node_id)
    for url in results.frozen:
        reply = yield AdminCall(url, "/admin/freeze", body, FrozenResponse)
        if not isinstance(reply, FrozenResponse):
            return AdminFailure("interrupted", f"{url}: {_as_failure(reply).why}")
        if not reply.before:
            return AdminFailure("contested", f"{url}: another recovery has frozen this member in the meantime")
    url = next(url for url, response in results.frozen.items() if response is survivor)
    name = cluster_id.partition("+")[0]
    recovery = RecoverRequest(
        request_id=request_id,
        cluster_id=name,
        min_voters=min_voters,
        bump_revision=jump.bump or None,
        min_revision=jump.minimum or None,
    )
    reply = yield AdminCall(url, "/admin/recover", recovery, RecoverResponse)
    return reply if isinstance(reply, RecoverResponse) else _as_failure(reply)


def reset(frozen: Mapping[str, str], cluster_id: str) -> RecoverySteps[dict[str, ResetResponse | AdminFailure]]:
    """Resets the frozen members whose data the recovery did not use, so that they can join the new cluster.

    Their data is quarantined. `frozen` maps peer URLs to node IDs.
    """
    replies: dict[str, ResetResponse | AdminFailure] = {}
    for url, node_id in frozen.items():
        body = ResetRequest(request_id=f"recovered.{node_id}", node_id=node_id, recovered_as=cluster_id)
        reply = yield AdminCall(url, "/admin/reset", body, ResetResponse)
        replies[url] = reply if isinstance(reply, ResetResponse) else _as_failure(reply)
    return replies


def cancel(
    request_id: str, cluster_id: str, urls: Iterable[str], gone: Collection[str], *, start_over: bool = False
) -> RecoverySteps[dict[str, AdminFailure]]:
    """Unfreezes the members, unless their cluster may already have been recovered. Returns the failures by peer URL.

    If a leader has a quorum without the frozen members, those members are unfrozen directly. If there is no such
    leader, another recovery may still be in progress. If that recovery were to finish, it would create a new cluster
    that runs alongside the unfrozen members. To prevent this, the step first freezes every member again with this
    call's `request_id`, which invalidates the `request_id` of the other recovery.
    """
    replies = yield from collect_statuses(urls)
    statuses = {url: response for url, response in replies.items() if isinstance(response, StatusResponse)}
    frozen_by = {
        url: response.frozen_by
        for url, response in statuses.items()
        if response.frozen_by and response.cluster_id == cluster_id
    }
    if not frozen_by:
        return {}
    in_cluster = {url: response for url, response in statuses.items() if response.cluster_id == cluster_id}
    failures: dict[str, AdminFailure] = {}
    if (yield from confirmed_leader(in_cluster)) is None:
        results = yield from freeze(request_id, cluster_id, replies)
        decision = results.decide(gone, start_over=start_over)
        if decision.missing or decision.contested or decision.chosen:
            missing = {
                m.peer_url: AdminFailure("missing", f"{m.id} is neither frozen nor confirmed to be gone")
                for m in decision.missing
            }
            contested = AdminFailure(
                "contested",
                "another recovery has frozen this member in the meantime, or an earlier recovery may already have"
                " created a new cluster",
            )
            return missing | {
                u: contested for u, response in results.frozen.items() if response.survivor or not response.before
            }
        failures = {url: response for url, response in results.failures.items() if url in frozen_by}
        frozen_by = dict.fromkeys(results.frozen, request_id)
    for url, holder in frozen_by.items():
        reply = yield AdminCall(url, "/admin/unfreeze", UnfreezeRequest(request_id=holder), None)
        if reply is not None:
            failures[url] = _as_failure(reply)
    return failures


def _as_failure(reply: AdminReply) -> AdminFailure:
    return reply if isinstance(reply, AdminFailure) else AdminFailure("", "the member did not respond")
