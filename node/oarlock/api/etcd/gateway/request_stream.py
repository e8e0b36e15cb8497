"""Reads the requests of a watch or keepalive stream from the body of an HTTP request.

The client may keep the body open and send further requests while it reads responses. The limits on the size and
duration of a body therefore apply to each request separately, not to the body as a whole.
"""

from __future__ import annotations

import asyncio

from google.protobuf.message import Message

from oarlock.api.etcd.gateway.call import GatewayCall
from oarlock.api.etcd.gateway.json_requests import DocumentSplitter, invalid, parse_request
from oarlock.api.http.asgi import BodyBudget, Receive, body_too_large
from oarlock.service.long_operations import Disconnected


class RequestStream:
    def __init__(self, request_type: type[Message], bodies: BodyBudget, max_bytes: int, seconds: float) -> None:
        self._type, self._bodies, self._max_bytes, self._seconds = request_type, bodies, max_bytes, seconds
        self._splitter = DocumentSplitter()
        self._reserved = 0

    async def deliver(self, receive: Receive, call: GatewayCall) -> None:
        """Passes each request to the call's listener, and returns when the body or the call has ended.

        Raises RpcError for an invalid request, BodyRejected if a size limit is exceeded, and Disconnected if the client
        disconnects.
        """
        deadline: float | None = None
        more = True
        try:
            while more and not call.ended:
                try:
                    async with asyncio.timeout_at(deadline):
                        message = await receive()
                except TimeoutError:
                    raise invalid(f"a request was not complete after {self._seconds:g} s") from None
                if message["type"] == "http.disconnect":
                    raise Disconnected
                more = message.get("more_body", False)
                self._splitter.feed(message.get("body", b""))
                if await self._deliver_complete(call) or not self._splitter.buffered_bytes:
                    deadline = None
                self._reserve(self._splitter.buffered_bytes)
                if self._reserved and deadline is None:
                    deadline = asyncio.get_running_loop().time() + self._seconds
            if self._reserved:
                raise invalid("it ends in the middle of a request")
            if (listener := await call.ready_listener()) is not None:
                listener.on_requests_end()
        finally:
            self._reserve(0)

    async def _deliver_complete(self, call: GatewayCall) -> bool:
        """Passes each fully received request to the call's listener. Returns True if there was at least one."""
        delivered = False
        while (listener := await call.ready_listener()) is not None:
            document = self._splitter.next_document()
            if document is None:
                break
            if len(document) > self._max_bytes:
                raise body_too_large(self._max_bytes)
            listener.on_request(parse_request(document, self._type))
            delivered = True
            if self._splitter.buffered_bytes:
                await call.share_loop()  # One piece of a body can hold thousands of requests.
        return delivered

    def _reserve(self, size: int) -> None:
        """Counts the incomplete request toward the memory budget."""
        self._bodies.received(self._reserved)
        self._bodies.usage.release()
        self._reserved = 0
        if size > self._max_bytes:
            raise body_too_large(self._max_bytes)
        if size:
            self._bodies.reserve(size)
            self._reserved = size
