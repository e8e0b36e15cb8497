"""Writes the output of a call as an HTTP response, at the pace of the client.

* A large response is converted to JSON in small steps, so that other tasks can run between the steps.
* Each JSON document of a stream is sent as one HTTP chunk, because clients such as etcd3gw parse every chunk
  separately. A chunk starts with its size, so the document must be held in memory until it is complete. The size and
  number of the documents in memory are limited. A document that would exceed these limits is split into several chunks.
  See safety rule 33 (bounded resources).
* If a call fails after part of a document was written, the connection is aborted. A client therefore never mistakes an
  incomplete response for a complete one.
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final

from google.protobuf.message import DecodeError, Message

from oarlock.api.etcd.errors import own_error, to_status, to_stream_status
from oarlock.api.etcd.gateway.call import GatewayCall
from oarlock.api.etcd.gateway.json_responses import Transcoder, to_json
from oarlock.api.etcd.gateway.statuses import error_body, error_headers, http_status, stream_error_body
from oarlock.api.http.asgi import CLIENT_CLOSED, JSON, NO_STORE, UNBUFFERED, DirectWriter, Send, respond
from oarlock.api.http.errors import Headers
from oarlock.api.http.header_bytes import encode_headers
from oarlock.api.rpc import Code, RpcError
from oarlock.runtime.sharing.memory import Grant, out_of_memory

SLICE_BYTES: Final = 16 << 10  # This much protobuf is converted before other tasks run.
HEADERS_SECONDS: Final = 0.1  # An idle stream delays its headers this long, so that an early error sets the status.

SMALL_DOCUMENT_BYTES: Final = 128 << 10
LARGE_DOCUMENT_BYTES: Final = 4 << 20
LARGE_DOCUMENTS: Final = 8
LARGE_DOCUMENT_WAIT_SECONDS: Final = 1.0
"""A JSON document must be buffered before it can be sent as one HTTP chunk. These constants limit that buffering.

A document of up to SMALL_DOCUMENT_BYTES is always buffered. A larger document of up to LARGE_DOCUMENT_BYTES needs a
buffer slot. The member has LARGE_DOCUMENTS slots, and a document waits up to LARGE_DOCUMENT_WAIT_SECONDS for a free
slot. Both size limits refer to the protobuf message, not to its JSON.
"""


class _Incomplete(Exception):
    """The call ended in the middle of a response."""


class Responder:
    """Writes the response to one request.

    `writer` writes directly to the connection, and is None if the application runs on an ASGI server other than
    Oarlock's.

    `on_begin` is called when a response of unknown length starts.
    """

    def __init__(
        self,
        call: GatewayCall,
        response_type: type[Message],
        send: Send,
        writer: DirectWriter | None,
        on_begin: Callable[[], None],
    ) -> None:
        self._call, self._type, self._send, self._writer, self._on_begin = call, response_type, send, writer, on_begin
        self._begun = False
        self._within_document = False  # True if part of the current document has been written.
        self._held: list[bytes] = []
        self._work = 0  # The bytes converted since other tasks last ran.

    async def unary(self) -> int:
        """Writes the response or the error of a unary call, and returns the HTTP status."""
        call = self._call
        try:
            size = await call.next_size()
            if size is None:
                raise call.error or _Incomplete
            await self._convert(size, hold=size <= SMALL_DOCUMENT_BYTES)
            await call.next_size()  # The end of the document is held back, because the call can still fail.
            if call.error is not None or call.disconnected:
                raise call.error or _Incomplete
        except Exception as error:
            return await self._fail(error, error_body)
        if self._begun:
            await self._flush(last=True)
        else:
            await self._respond(200, [JSON, NO_STORE], b"".join(self._held))
        return 200

    async def stream(self, slots: asyncio.Semaphore, *, open_ended: bool) -> int:
        """Writes each response as a line of JSON until the call ends, and returns the HTTP status."""
        call = self._call
        try:
            if open_ended:
                try:
                    async with asyncio.timeout(HEADERS_SECONDS):
                        await call.wait_for_output()
                except TimeoutError:
                    await self._flush()
            while (size := await call.next_size()) is not None:
                has_slot = SMALL_DOCUMENT_BYTES < size <= LARGE_DOCUMENT_BYTES and await _acquire(slots)
                try:
                    await self._write_document(size, hold=has_slot or size <= SMALL_DOCUMENT_BYTES)
                    if has_slot:
                        await self._flush()  # This waits until the client has read the document.
                finally:
                    if has_slot:
                        slots.release()
            if call.error is not None or call.disconnected:
                raise call.error or _Incomplete
        except Exception as error:
            return await self._fail(error, stream_error_body)
        await self._flush(last=True)
        return 200

    async def _write_document(self, size: int, *, hold: bool) -> None:
        with contextlib.ExitStack() as memory:
            if hold and size > SLICE_BYTES:  # The message is in memory as protobuf, in parsed form and as JSON.
                grant = Grant(self._call.account, 4 * size)
                memory.callback(grant.release)
                await grant.ready
                if not grant.is_granted:
                    raise to_stream_status(out_of_memory(), requires_leader=False)
            self._held.append(b'{"result":')
            await self._convert(size, hold=hold)
        self._held.append(b"}\n")
        await self._flush()
        self._within_document = False

    async def _convert(self, size: int, *, hold: bool) -> None:
        """Converts the current response, which has `size` bytes of protobuf, to JSON.

        Without `hold`, the JSON is written as it is produced, except for the last piece, which stays in `_held`. With
        `hold`, nothing is written, and all of the JSON stays in `_held`.
        """
        part = await self._next_part() if size else b""
        if len(part) == size <= SLICE_BYTES:
            with contextlib.suppress(DecodeError):  # Unlike protobuf's parser, the transcoder accepts any nesting.
                self._held.append(to_json(self._type.FromString(part)))
                await self._share_loop(size)
                return
        transcoder = Transcoder(self._type, size)
        while True:
            for start in range(0, len(part), SLICE_BYTES):
                piece = part[start : start + SLICE_BYTES]
                if converted := transcoder.feed(piece):
                    self._held.append(converted)
                    if not hold:
                        self._within_document = True
                        await self._flush()
                await self._share_loop(len(piece))
            size -= len(part)
            if size <= 0:
                break
            part = await self._next_part()
        self._held.append(transcoder.close())

    async def _next_part(self) -> bytes:
        part = await self._call.next_part()
        if part is None:
            raise _Incomplete
        return part

    async def _share_loop(self, converted_bytes: int) -> None:
        self._work += converted_bytes
        if self._work >= SLICE_BYTES:
            self._work = 0
            await self._call.share_loop()
            if self._call.disconnected:
                raise _Incomplete

    async def _flush(self, *, last: bool = False) -> None:
        """Waits until the client has read the earlier chunks, and then writes the JSON in `_held` as one chunk."""
        if not self._begun:
            self._begun = True
            self._on_begin()
            await self._send({"type": "http.response.start", "status": 200, "headers": [JSON, NO_STORE, UNBUFFERED]})
        body, self._held = b"".join(self._held), []
        self._call.account.add(len(body))
        try:
            await self._send({"type": "http.response.body", "body": body, "more_body": not last})
        finally:
            self._call.account.add(-len(body))

    async def _respond(self, status: int, headers: Headers, body: bytes) -> None:
        if self._writer is None or not self._writer(status, encode_headers(headers), body, False):
            await respond(self._send, status, headers, body)

    async def _fail(self, raised: Exception, encode: Callable[[RpcError], bytes]) -> int:
        if self._call.disconnected:
            return 200 if self._begun else CLIENT_CLOSED
        if isinstance(raised, _Incomplete):
            reason = self._call.error.message if self._call.error else "oarlock: the response is incomplete"
            error = own_error(Code.UNAVAILABLE, reason, "unknown")
        else:
            error = to_status(raised, writes=True).with_traceback(None)
        self._call.cancel(error)
        if not self._begun:
            await self._respond(http_status(error), error_headers(error), encode(error))
            return http_status(error)
        if not self._within_document:
            self._held = [encode(error)]
            await self._flush(last=True)
        elif self._writer is not None:  # Other ASGI servers abort the connection when the application returns.
            self._writer.stream().end(complete=False)
        return 200


async def _acquire(slots: asyncio.Semaphore) -> bool:
    try:
        async with asyncio.timeout(LARGE_DOCUMENT_WAIT_SECONDS):
            return await slots.acquire()
    except TimeoutError:
        return False
