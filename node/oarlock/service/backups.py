"""Opens a member's snapshot so that a client can download it as a backup."""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager, suppress
from pathlib import Path
from typing import BinaryIO

from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node
from oarlock.service.auth import Caller, audit

CATCH_UP_SECONDS = 2.0


@asynccontextmanager
async def opened_backup(
    node: Node, caller: Caller, *, fresh: bool, inspect: Callable[[Path], None] | None = None
) -> AsyncIterator[tuple[SnapshotMeta, BinaryIO]]:
    """Opens the latest snapshot like `Node.newest_snapshot`, and writes an audit log event for the download.

    This function checks no permissions. The calling code must check that `caller` is an administrator.
    """
    if fresh and node.leader:
        # A follower may not have applied the latest acknowledged writes. A backup must also work without a quorum.
        with suppress(RequestError, TimeoutError):
            async with asyncio.timeout(CATCH_UP_SECONDS):
                await node.read()
    async with node.newest_snapshot(fresh=fresh, inspect=inspect) as (meta, file):
        audit(node, caller, "snapshot_downloaded", index=meta.index)
        yield meta, file
