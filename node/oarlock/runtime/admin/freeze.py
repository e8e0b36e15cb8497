"""Freezes and unfreezes a member for a quorum recovery. A frozen member does not vote, replicate or serve clients.

Invariants, from safety rule 37 (quorum recovery):
* The freeze record is durable before the member reports that it is frozen, and it survives restarts.
* The member stops all of its work before it reads the log summary that it reports.
* The freeze belongs to one request ID, and only a request with that ID can unfreeze the member.
"""

import asyncio
import contextlib
from typing import NamedTuple

from oarlock.base.event_logging import log
from oarlock.raft.types import NodeId
from oarlock.runtime.errors import FROZEN, AdminConflict, RequestError, member_failed
from oarlock.runtime.lifecycle.owner import Lifecycle
from oarlock.runtime.lifecycle.parts import Parts
from oarlock.runtime.startup.log_summary import LogSummary
from oarlock.storage.identity import FreezeRecord


class FreezeResult(NamedTuple):
    was_frozen: bool  # whether the same request had already frozen the member
    survivor: NodeId  # the member whose data the new cluster starts from, or ""; an earlier request may have chosen it
    log_summary: LogSummary


async def freeze(lifecycle: Lifecycle, request_id: str, cluster_id: str, survivor: NodeId | None) -> bool:
    """Stops all of this member's work until it is unfrozen or its cluster is recovered.

    The member records the ID of the request that froze it. If the member is already frozen under a different ID,
    `request_id` replaces that ID. Returns whether the member was already frozen under `request_id`.

    `survivor` names the member whose data the new cluster will start from. The first request with a given `request_id`
    only freezes the member, and ignores `survivor`. The survivor is recorded when a request repeats that ID. Once a
    survivor is recorded, no later freeze request can clear it.

    Raises RequestError, in particular if the member belongs to a different cluster.
    """
    async with lifecycle.exclusive:
        lifecycle.check_alive()
        identity = lifecycle.parts.directory.identity
        if identity.cluster_id is None:
            raise AdminConflict(
                "idle", "this member does not belong to a cluster, so there is nothing to freeze", retryable=False
            )
        if identity.cluster_id != cluster_id:
            why = f"this member belongs to the cluster {identity.cluster_id}, not to {cluster_id}"
            raise RequestError("wrong_cluster", why, retryable=False)
        if lifecycle.participation.removed:
            why = "this member was removed from its cluster, so it has no vote and cannot be used for a recovery"
            raise AdminConflict("removed", why, retryable=False)
        record = identity.frozen or FreezeRecord("")
        was_frozen = record.request_id == request_id
        await _save_freeze_record(
            lifecycle.parts, FreezeRecord(request_id, (survivor if was_frozen else None) or record.survivor)
        )
        if lifecycle.participation.disabled is not FROZEN:
            async with lifecycle.restarting("for a quorum recovery"):
                log.warning("member_frozen", request_id=request_id)
        return was_frozen


async def wait_until_frozen(lifecycle: Lifecycle, request_id: str, *, was_frozen: bool) -> FreezeResult:
    """Waits until the frozen member has read its log, and returns the result of the freeze. Raises RequestError."""
    while True:
        record = lifecycle.parts.directory.identity.frozen
        if (failure := lifecycle.participation.failure) is not None:
            raise member_failed(failure).with_unknown_outcome()
        if lifecycle.stopping or record is None or record.request_id != request_id:
            why = (
                "the freeze was interrupted, because the member is stopping, or a later request has unfrozen it or"
                " frozen it again; send the request again"
            )
            raise RequestError("not_frozen", why, outcome="unknown")
        if lifecycle.participation.log_summary is not None:
            return FreezeResult(was_frozen, record.survivor, lifecycle.participation.log_summary)
        await lifecycle.changed.wait()


async def _save_freeze_record(parts: Parts, record: FreezeRecord) -> None:
    try:
        await parts.identity_writer.update(frozen=record)
    except RequestError:  # The quorum may have been lost because disks are full. Release the reserved space and retry.
        with contextlib.suppress(OSError):
            await asyncio.to_thread(parts.directory.ballast.release)
        await parts.identity_writer.update(frozen=record)


async def unfreeze(lifecycle: Lifecycle, request_id: str) -> None:
    """Ends the freeze, so that the member participates in its cluster again.

    Raises RequestError if the member was frozen under a different request ID, or if the recovery with `request_id` has
    already created the new cluster on this member.
    """
    async with lifecycle.exclusive:
        identity = lifecycle.parts.directory.identity
        frozen, succession = identity.frozen, identity.succession
        lifecycle.check_alive()
        if succession is not None and succession.request_id == request_id:
            why = f"it is too late to unfreeze this member, because the cluster was recovered as {identity.cluster_id}"
            raise RequestError("recovered", why, retryable=False)
        if frozen is None:
            return
        if frozen.request_id != request_id:
            why = f"this member was frozen by the request {frozen.request_id}, not by {request_id}"
            raise RequestError("frozen_by_another", why, retryable=False)
        async with lifecycle.restarting("to end the freeze"):
            await lifecycle.parts.identity_writer.update(frozen=None)
            log.warning("member_unfrozen", request_id=request_id)
