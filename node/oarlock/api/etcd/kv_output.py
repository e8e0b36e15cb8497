"""Measures a response of etcd's KV service, and sends it at the pace of the client.

gRPC announces the size of a response before its content, so the result of every read is first encoded to find its size.
For a small response, the encoded bytes are kept and sent. For a large response, they are discarded, and the keys are
read again from the same revision while the response is sent. Memory use therefore does not depend on the size of a
response (safety rule 33, bounded resources).
"""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from oarlock.api.etcd.errors import own_error
from oarlock.api.etcd.kv_responses import DeferredItems, EncodedRead, EncodeItems, Piece, join_pieces
from oarlock.api.etcd.request import Rpc
from oarlock.api.rpc import PAUSED_STREAM_SECONDS, Code
from oarlock.runtime.sharing.memory import OPTIONAL
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.service.errors import ResultTooLarge
from oarlock.service.long_operations import share_loop
from oarlock.service.reads.selections import Selection
from oarlock.service.reads.views import WORKING_BYTES, PinnedReader

KEPT_BYTES: Final = 8 << 20  # the encoded keys that one response keeps, if the memory budget allows it
KEPT_PAGE_BYTES: Final = 64 << 20  # the same for a page of a list, if memory is plentiful; Kubernetes reads 10,000 keys
PART_BYTES: Final = 64 << 10  # A larger response is sent in parts, and smaller pieces are joined up to this size.
STALLED_SECONDS: Final = 60.0  # A streamed read releases its working memory if its client stops reading for this long.
MAX_RESPONSE_BYTES: Final = (1 << 31) - 1  # protobuf's limit on the size of a message


class Output:
    """Measures and sends the response of one KV call. `is_page` is True for a range read with a limit."""

    __slots__ = ("_is_page", "_kept_bytes", "_measured_bytes", "_rpc", "_scheduler")

    def __init__(self, rpc: Rpc, scheduler: Scheduler, *, is_page: bool = False) -> None:
        self._rpc, self._scheduler, self._is_page = rpc, scheduler, is_page
        self._kept_bytes = self._measured_bytes = 0

    def _keep(self, size_bytes: int) -> bool:
        """Reserves memory for encoded keys until the call ends, or releases it if `size_bytes` is negative."""
        usage, total = self._rpc.usage, self._kept_bytes + size_bytes
        max_bytes = KEPT_PAGE_BYTES if self._is_page and usage.account.budget.has_plenty(size_bytes) else KEPT_BYTES
        if size_bytes > 0 and (total > max_bytes or not usage.account.allows(size_bytes, OPTIONAL)):
            return False
        usage.hold(size_bytes)
        self._kept_bytes = total
        return True

    async def measure(self, selection: Selection, encode: EncodeItems) -> EncodedRead:
        """Reads and encodes all selected keys to find their size in the response.

        Keeps the encoded keys if they are small enough. Raises ResultTooLarge and the errors of `Selection.pages`.
        """
        buffered_pages: list[bytes] | None = []
        size = 0
        async for items in selection.pages():
            page = encode(items)
            _check_size(self._measured_bytes + size + len(page))
            if buffered_pages is not None and self._keep(len(page)):
                buffered_pages.append(page)
            elif buffered_pages is not None:
                self._keep(-size)
                buffered_pages = None
            size += len(page)
        self._measured_bytes += size
        pieces: Sequence[Piece] = [DeferredItems(selection, encode, size)] if buffered_pages is None else buffered_pages
        return EncodedRead(pieces, selection.count, selection.more)

    async def send(self, pieces: Sequence[Piece]) -> bytes | None:
        """Sends a large response in parts, and returns None.

        A small response is not sent here. Its bytes are returned instead, and the caller must send them.
        """
        size = sum(map(len, pieces))
        if size <= PART_BYTES and (message := join_pieces(pieces)) is not None:
            if self._rpc.usage.has_grant:  # The grant would otherwise pass to the next read while this one is unsent.
                await self._rpc.wait_until_writable()
            if not self._rpc.context.took_effect:
                self._rpc.usage.check_response(size)
            return message
        _check_size(size)
        await self._rpc.wait_until_writable()
        self._rpc.call.begin_response(size)
        self._rpc.usage.response_bytes = size
        pending = bytearray()
        for piece in pieces:
            if isinstance(piece, bytes):
                await self._write(pending, piece)
            else:
                usage = self._rpc.usage
                counts = usage.keys, usage.counted_keys
                async for items in piece.selection.pages():
                    await self._write(pending, piece.encode(items))
                usage.keys, usage.counted_keys = counts  # The keys were counted when they were measured.
        self._rpc.call.send_part(bytes(pending))
        return None

    async def _write(self, pending: bytearray, data: bytes) -> None:
        """Appends `data` to the buffer `pending`.

        If the buffer and `data` together have at least PART_BYTES, this method sends both and empties the buffer.
        """
        if len(pending) + len(data) < PART_BYTES:
            pending += data
            return
        call = self._rpc.call
        call.send_part(bytes(pending))
        pending.clear()
        call.send_part(data)
        await self._rpc.wait_until_writable()
        await share_loop(self._scheduler, self._rpc.usage)


async def send_message(rpc: Rpc, message: bytes, reader: PinnedReader, kept_bytes: int) -> None:
    """Sends one message of a streamed read, and waits until the client is ready for the next message.

    During a long wait, other reads can use the working memory, except for the `kept_bytes` of the next page.
    """
    rpc.call.send(message)
    rpc.usage.response_bytes += len(message)
    if await _becomes_writable(rpc, STALLED_SECONDS):
        return
    reader.release_memory()
    rpc.usage.hold(kept_bytes)
    if not await _becomes_writable(rpc, PAUSED_STREAM_SECONDS - STALLED_SECONDS):
        reason = f"oarlock: the client did not read the next keys within {PAUSED_STREAM_SECONDS:g} s; read with a limit"
        raise own_error(Code.UNAVAILABLE, reason)
    if not reader.request_memory(max(WORKING_BYTES, kept_bytes)):
        await reader.wait_for_memory()
    rpc.usage.hold(-kept_bytes)


async def _becomes_writable(rpc: Rpc, seconds: float) -> bool:
    with suppress(TimeoutError):
        async with asyncio.timeout(seconds):
            await rpc.wait_until_writable()
            return True
    return False


def _check_size(size: int) -> None:
    if size > MAX_RESPONSE_BYTES:
        raise ResultTooLarge(
            f"the response would exceed the limit of {MAX_RESPONSE_BYTES} bytes; set a limit, and read page by page"
        )
