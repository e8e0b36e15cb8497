"""Streams a completed snapshot as an HTTP response.

Clients download snapshots on the client port, and the operator downloads backups on the peer port. Both get the same
file.
"""

import asyncio
import base64
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import AsyncExitStack, suppress
from pathlib import Path

from fastapi.responses import Response, StreamingResponse

from oarlock.api.http.asgi import CACHE_CONTROL, Receive, Scope, Send
from oarlock.api.limits import Limits
from oarlock.machine.integrity.verify import summary_of
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.node import Node
from oarlock.service.auth import Caller
from oarlock.service.backups import opened_backup

CHUNK_BYTES = 256 * 1024

OCTETS = "application/octet-stream"


async def snapshot_response(
    node: Node, limits: Limits, caller: Caller, common: dict[str, str], *, fresh: bool, revision: bool = False
) -> Response:
    """Returns a response that streams the latest snapshot. Raises RequestError if no snapshot can be served.

    `common` contains the headers that are added to every response on the port. With `revision`, the response also has a
    header with the snapshot's revision.
    """
    headers = dict(common)

    def add_revision(path: Path) -> None:
        headers["oarlock-snapshot-revision"] = str(summary_of(path, node.machine).revision)

    async with AsyncExitStack() as stack:
        opening = opened_backup(node, caller, fresh=fresh, inspect=add_revision if revision else None)
        meta, file = await stack.enter_async_context(opening)

        async def read() -> bytes:
            try:
                return await asyncio.to_thread(file.read, CHUNK_BYTES)
            except OSError:  # If a block is unreadable, the next backup needs a new snapshot.
                node.active_driver().data.snapshots.reverify(meta)
                raise

        seconds = limits.snapshot_seconds + meta.size_bytes / limits.snapshot_bytes_per_second
        return _FileResponse(_read_chunks(read), headers | snapshot_headers(meta), stack.pop_all(), seconds)


def snapshot_headers(meta: SnapshotMeta) -> dict[str, str]:
    digest = base64.b64encode(bytes.fromhex(meta.digest)).decode()
    return {
        "content-length": str(meta.size_bytes),
        "repr-digest": f"sha-256=:{digest}:",
        "content-disposition": f'attachment; filename="oarlock-{meta.term}-{meta.index}.snapshot"',
        "cache-control": CACHE_CONTROL,
        "oarlock-snapshot-index": str(meta.index),
        "oarlock-snapshot-term": str(meta.term),
    }


class _FileResponse(StreamingResponse):
    """Streams an open file and always closes it. After `seconds`, the response ends even if it is incomplete."""

    def __init__(
        self, content: AsyncIterator[bytes], headers: dict[str, str], stack: AsyncExitStack, seconds: float
    ) -> None:
        super().__init__(content, 200, headers, OCTETS)
        self._stack = stack
        self._seconds = seconds

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        async with self._stack:
            with suppress(TimeoutError):  # uvicorn logs an incomplete response and closes its connection.
                async with asyncio.timeout(self._seconds):
                    await super().__call__(scope, receive, send)


async def _read_chunks(read: Callable[[], Awaitable[bytes]]) -> AsyncIterator[bytes]:
    while chunk := await read():
        yield chunk
