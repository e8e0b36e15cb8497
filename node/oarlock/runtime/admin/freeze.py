"""A member that takes part in nothing, for the recovery of a lost quorum (rule 37).

Rules of this module: the latch is durable before the member says that it is frozen, and outlives every restart; what it
answers about its log was read after all of its work had ended; only the request that holds the latch may end it.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import NamedTuple

from oarlock.event_logging import log
from oarlock.raft.types import NodeId
from oarlock.runtime import copy_detection
from oarlock.runtime.admin.reset import Lifecycle, restart_participating, stop_participating
from oarlock.runtime.errors import FROZEN, OUTDATED, AdminConflict, RequestError, disabled_by, disk_error, stopping
from oarlock.runtime.node_state import NodeState
from oarlock.runtime.startup.crash_recovery import drop_states
from oarlock.runtime.startup.log_summary import LogSummary, read_log_summary
from oarlock.storage.errors import Corrupt
from oarlock.storage.identity import FreezeRecord


class FreezeResult(NamedTuple):
    before: bool  # by this very request
    survivor: NodeId  # whose data was chosen to go on, by any request; "": nobody's
    held: LogSummary


async def freeze(node: NodeState, life: Lifecycle, request_id: str, cluster_id: str, survivor: NodeId | None) -> bool:
    """Ends all of this member's work until `unfreeze`, or until its cluster is recovered. Another request takes the
    latch over. Whether this one had it before; only then is it noted who the `survivor` shall be, which no later
    request makes undone. Raises RequestError, for a member of another cluster in particular."""
    async with node.admin.lifecycle:
        if node.stopping:
            raise stopping()
        identity = node.directory.identity
        if identity.cluster_id is None:
            raise AdminConflict("idle", "this member belongs to no cluster: it has no vote", retryable=False)
        if identity.cluster_id != cluster_id:
            why = f"this member belongs to the cluster {identity.cluster_id}, not to {cluster_id}"
            raise RequestError("wrong_cluster", why, retryable=False)
        if node.participation.removed:
            why = "its cluster has removed this member and goes on without it: it has no vote, and nothing to recover"
            raise AdminConflict("removed", why, retryable=False)
        record = identity.frozen or FreezeRecord("")
        before = record.request_id == request_id
        await _latch(node, FreezeRecord(request_id, (survivor if before else None) or record.survivor))
        if node.participation.disabled is not FROZEN:
            await stop_participating(node, life)
            log.warning("member_frozen", request_id=request_id)
            restart_participating(node, life)
        return before


async def frozen_by(node: NodeState, request_id: str, *, before: bool) -> FreezeResult:
    """What this member holds, once it has read its log. Raises RequestError."""
    while True:
        record = node.directory.identity.frozen
        if node.stopping or record is None or record.request_id != request_id:
            why = "this request froze the member, but the member is stopping or another request followed: ask again"
            raise RequestError("not_frozen", why, outcome="unknown")
        if node.participation.log_summary is not None:
            return FreezeResult(before, record.survivor, node.participation.log_summary)
        await node.changed.wait()


async def _latch(node: NodeState, record: FreezeRecord) -> None:
    try:
        await node.identity_writer.update(frozen=record)
    except RequestError:  # a cluster may have lost its quorum to full disks
        with contextlib.suppress(OSError):
            await asyncio.to_thread(node.directory.ballast.release)
        await node.identity_writer.update(frozen=record)


async def start_frozen(
    node: NodeState, with_space: Callable[[Callable[[], Awaitable[LogSummary]]], Awaitable[LogSummary]]
) -> None:
    """What a frozen member does when it starts: it reads its log, and that is all."""
    node.participation.disabled = FROZEN

    async def read() -> LogSummary:
        return await asyncio.to_thread(read_log_summary, node.directory, node.settings.segment_bytes, node.host.nonce)

    if (diverged := node.directory.identity.diverged) is not None:
        held = LogSummary(failure=diverged)
    else:
        try:
            held = await with_space(read)
        except (Corrupt, *OUTDATED) as e:
            found = disabled_by(e)
            held = LogSummary(failure=found.why, outdated=found.state == "Outdated")
    await copy_detection.detect_copy(node, held.configurations)
    node.participation.log_summary = copy_detection.as_reported(node, held)
    node.announce()


async def unfreeze(node: NodeState, life: Lifecycle, request_id: str) -> None:
    """Back to work, as what it was. Raises RequestError once its cluster was recovered here, and for a request that
    does not hold the latch."""
    async with node.admin.lifecycle:
        identity = node.directory.identity
        frozen, succession = identity.frozen, identity.succession
        if node.stopping:
            raise stopping()
        if succession is not None and succession.request_id == request_id:
            why = f"it is too late: the cluster was recovered as {identity.cluster_id}"
            raise RequestError("recovered", why, retryable=False)
        if frozen is None:
            return
        if frozen.request_id != request_id:
            why = f"this member was frozen by the request {frozen.request_id}, not by {request_id}"
            raise RequestError("frozen_by_another", why, retryable=False)
        await stop_participating(node, life)
        try:
            # The state is a cache: of one that was not marked as whole nobody knows (rule 21).
            await asyncio.to_thread(drop_states, node.directory)
            await node.identity_writer.update(frozen=None)
        except OSError as e:
            raise disk_error("the member is still frozen", e) from e
        else:
            log.warning("member_unfrozen", request_id=request_id)
        finally:
            restart_participating(node, life)
