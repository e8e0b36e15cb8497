"""Measures a response of etcd's KV service, and sends it at the pace of the client.

gRPC announces the size of a response before its content, so the result of every read is first encoded to find its size.
For a small response, the encoded bytes are kept and sent. For a large response, they are discarded, and the keys are
read again from the same revision while the response is sent. Memory use therefore does not depend on the size of a
response (safety rule 33, bounded resources).

While a call waits for its client, it holds no working memory and no decoded page. If the client is slow, the kept bytes
are discarded too, so that only the transport's buffer remains (safety rule 53, fair sharing).
"""

import asyncio
from collections import deque
from collections.abc import Sequence
from contextlib import suppress
from typing import Final

from oarlock.api.etcd.errors import own_error
from oarlock.api.etcd.kv_responses import DeferredItems, EncodedRead, EncodeItems, Piece, join_pieces
from oarlock.api.etcd.request import Rpc
from oarlock.api.rpc import PAUSED_STREAM_SECONDS, Code
from oarlock.runtime.sharing.memory import OPTIONAL
from oarlock.runtime.sharing.scheduler import Scheduler
from oarlock.runtime.sharing.usage import LARGE_BYTES
from oarlock.service.errors import ResultTooLarge
from oarlock.service.long_operations import share_loop
from oarlock.service.reads.selections import Selection

KEPT_BYTES: Final = 8 << 20  # the encoded keys that one response keeps, if the memory budget allows it
KEPT_PAGE_BYTES: Final = 64 << 20  # the same for a page of a list, if memory is plentiful; Kubernetes reads 10,000 keys
PART_BYTES: Final = 64 << 10  # A larger response is sent in parts, and smaller pieces are joined up to this size.
SLOW_SECONDS: Final = 1.0  # The kept keys are discarded after one wait of this length, or in total if memory is scarce.
MAX_RESPONSE_BYTES: Final = (1 << 31) - 1  # protobuf's limit on the size of a message


class Output:
    """Measures and sends the response of one KV call.

    `is_page` is True for a range read with a limit. `plan_bytes` is the part of a transaction's working memory that is
    in use until the call ends.
    """

    __slots__ = ("_deferred", "_is_page", "_kept_bytes", "_measured_bytes", "_plan_bytes", "_rpc", "_scheduler")

    def __init__(self, rpc: Rpc, scheduler: Scheduler, *, is_page: bool = False, plan_bytes: int = 0) -> None:
        self._rpc, self._scheduler, self._is_page, self._plan_bytes = rpc, scheduler, is_page, plan_bytes
        self._kept_bytes = self._measured_bytes = 0
        self._deferred: list[DeferredItems] = []  # the reads whose kept pages can be discarded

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
        if buffered_pages is not None and (self._measured_bytes <= PART_BYTES or size <= LARGE_BYTES):
            return EncodedRead(buffered_pages, selection.count, selection.more)
        deferred = DeferredItems(selection, encode, size, deque(buffered_pages or ()))
        if buffered_pages:
            self._deferred.append(deferred)
        return EncodedRead([deferred], selection.count, selection.more)

    async def send(self, pieces: Sequence[Piece]) -> bytes | None:
        """Sends a large response in parts, and returns None.

        A small response is not sent here. Its bytes are returned instead, and the caller must send them.
        """
        size = sum(map(len, pieces))
        if size <= PART_BYTES and (message := join_pieces(pieces)) is not None:
            if self._rpc.usage.grant is not None:  # A burst of such reads must not fill the transport's buffer.
                await self._wait_for_client()
            if not self._rpc.context.took_effect:
                self._rpc.usage.check_response(size)
            return message
        _check_size(size)
        await self._wait_for_client()
        self._rpc.call.begin_response(size)
        self._rpc.usage.response_bytes = size
        pending = bytearray()
        for piece in pieces:
            if isinstance(piece, DeferredItems):
                await self._send_items(pending, piece)
            elif self._write(pending, piece):
                await self._pace()
        self._rpc.call.send_part(bytes(pending))
        return None

    async def _send_items(self, pending: bytearray, piece: DeferredItems) -> None:
        """Sends the kept pages. If any are missing, reads the keys again, and skips the bytes that were sent."""
        sent_bytes = 0
        while piece.kept_pages:
            sent_bytes += len(piece.kept_pages[0])
            self._keep(-len(piece.kept_pages[0]))
            if self._write(pending, piece.kept_pages.popleft()):
                await self._pace()
        if sent_bytes == piece.size_bytes:
            return
        usage = self._rpc.usage
        counts = usage.keys, usage.counted_keys
        async for items in piece.selection.pages():
            page = piece.encode(items)
            page, sent_bytes = page[sent_bytes:], max(0, sent_bytes - len(page))
            has_sent = self._write(pending, page)
            items.clear()
            del page
            if has_sent:
                await self._pace()
        usage.keys, usage.counted_keys = counts  # The keys were counted when they were measured.

    def _write(self, pending: bytearray, data: bytes) -> bool:
        """Appends `data` to the buffer `pending`.

        If both together have at least PART_BYTES, this method sends them, empties the buffer, and returns True.
        """
        if len(pending) + len(data) < PART_BYTES:
            pending += data
            return False
        call = self._rpc.call
        call.send_part(bytes(pending))
        pending.clear()
        call.send_part(data)
        return True

    async def _pace(self) -> None:
        await self._wait_for_client()
        await share_loop(self._scheduler, self._rpc.usage)

    async def _wait_for_client(self) -> None:
        rpc, usage = self._rpc, self._rpc.usage
        if rpc.call.is_writable and not rpc.call.ended:
            return
        if usage.grant is not None:
            usage.hold(min(self._plan_bytes, usage.grant.reserved_bytes))
            usage.release_grant()
        self._plan_bytes = 0
        if self._deferred:
            is_slow = usage.client_seconds >= SLOW_SECONDS and not usage.account.budget.has_plenty(0)
            if is_slow or not await _becomes_writable(rpc, SLOW_SECONDS):
                self._discard_kept_pages()
        await rpc.wait_until_writable()

    def _discard_kept_pages(self) -> None:
        while self._deferred:
            pages = self._deferred.pop().kept_pages
            self._keep(-sum(map(len, pages)))
            pages.clear()


async def wait_for_stream(rpc: Rpc, kept_bytes: int) -> None:
    """Waits until the client of a streamed read is ready for the next message, which has `kept_bytes`."""
    if rpc.call.is_writable and not rpc.call.ended:
        return
    rpc.usage.release_grant()
    rpc.usage.hold(kept_bytes)
    if not await _becomes_writable(rpc, PAUSED_STREAM_SECONDS):
        reason = f"oarlock: the client did not read the next keys within {PAUSED_STREAM_SECONDS:g} s; read with a limit"
        raise own_error(Code.UNAVAILABLE, reason)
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
