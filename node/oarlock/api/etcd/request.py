"""Defines `Procedure`, which describes a method of etcd's API, and `Rpc`, which is one call of such a method.

An `Rpc` ends exactly once. The network protocol's parser and the Raft driver call its callbacks directly, so the
callbacks must never raise.
"""

import asyncio
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from dataclasses import dataclass
from math import inf
from time import perf_counter
from typing import Any, Final, Protocol, cast

from google.protobuf.message import DecodeError, Message

from oarlock.api.etcd.errors import etcd_error, own_error, to_retried_status, to_status, to_stream_status
from oarlock.api.etcd.large_txn import NESTING_LIMIT
from oarlock.api.etcd.redirects import redirect_read, redirect_write
from oarlock.api.http.recording import RequestRecorder
from oarlock.api.rpc import Call, Code, RpcError
from oarlock.api.transport.http2.encoding import TIMEOUT, timeout_seconds
from oarlock.runtime.clients.cold_reads import ColdRead
from oarlock.runtime.clients.pins import Pin
from oarlock.runtime.errors import RequestError
from oarlock.runtime.lifecycle.client_lifecycle import Kind
from oarlock.runtime.node import Node
from oarlock.runtime.request_failures import lack_of_resources
from oarlock.runtime.sharing.usage import CALL_BYTES
from oarlock.service.auth import ANONYMOUS, check_still_valid, current_caller
from oarlock.service.context import RequestContext
from oarlock.service.deadlines import DeadlineExceeded, Deadlines
from oarlock.service.long_operations import Disconnected
from oarlock.service.types import Prepared

MAX_QUEUED_REQUESTS: Final = 64  # If a stream has more unread requests than this, its client is paused.
MAX_OTHER_REQUEST_BYTES: Final = 2 << 20  # --max-request-bytes raises only the limit of writes and transactions.
MAX_QUEUED_BYTES: Final = 64 << 10

type Response = Message | bytes
"""A response, which may already be serialized."""
type Remainder = Callable[["Rpc"], Awaitable[Response | None]]
"""A function that runs in a task and does the remaining work of a call.

An operation from `Procedure.prepare` returns such a function if it cannot produce the response itself.
"""


@dataclass(frozen=True, slots=True)
class Procedure:
    """A method of etcd's API.

    `handler` runs in a task. It returns the response of a unary method, or None if it has already sent its responses.
    If the client streams its requests, the handler receives an empty request, and reads the requests from
    `Rpc.requests`.

    `prepare` is an optional fast path for unary calls, which avoids creating a task. It usually returns a read or a
    write for the service layer to run. That operation produces either the serialized response or a `Remainder`, which
    is a function that finishes the call in a task. `prepare` can also return the serialized response directly, or None
    to leave the request to `handler`.

    If a method has `reject`, missing or unknown credentials do not fail its stream. `handler` then never runs. Instead,
    `reject` returns the response to each request, if there is one.
    """

    path: str
    request_type: type[Message]
    handler: Callable[[Rpc, Any], Awaitable[Response | None]]
    prepare: Callable[[Rpc, Any], Prepared[Any] | bytes | None] | None = None
    writes: bool = False  # True if a call may change the cluster's state, so that a timeout has an unknown outcome
    uses_store: bool = True  # False if the method works before the store can serve etcd's API
    public: bool = False  # True if the method needs no token
    kind: Kind | Callable[[Any], Kind] = Kind.CALL  # the column of the lifecycle table, which may depend on the request
    retried: bool = False  # True if etcd's Go client retries after any `Unavailable` that is not one of etcd's errors
    reject: Callable[[Any, RpcError], bytes | None] | None = None


class RpcOwner(Protocol):
    """The interface that an `Rpc` requires from the adapter."""

    node: Node
    deadlines: Deadlines
    recorder: RequestRecorder

    def finish_in_task(self, rpc: Rpc, remainder: Remainder) -> asyncio.Task[None]: ...


class Rpc:
    """One call of a method of etcd's API. It implements `api.rpc.Listener` and `service.consensus.Callback`.

    A handler's task is not canceled when the client disconnects, because the handler may have to undo its work. The
    handler learns of the disconnect when `Rpc.wait_until_writable` or `Rpc.requests` raises Disconnected.
    """

    __slots__ = (
        "_ended",
        "_owner",
        "_paused",
        "_queued",
        "_queued_bytes",
        "_requests_ended",
        "_started_at",
        "_streams",
        "_waiters",
        "_writable_callback",
        "call",
        "closing",
        "context",
        "finish",
        "has_handler",
        "has_task",
        "pin",
        "procedure",
        "usage",
    )

    finish: Callable[[Any], bytes | Remainder]  # It is set before a prepared operation starts.

    def __init__(self, owner: RpcOwner, procedure: Procedure, call: Call, *, streams: bool) -> None:
        self._owner, self.procedure, self.call, self._streams = owner, procedure, call, streams
        self.context = RequestContext()
        self.usage = usage = self.context.usage
        usage.account, usage.flow, usage.waits_on_purpose = call.account, call.account.flow, streams
        usage.client = call.client
        usage.restart_timeout = owner.deadlines.restart  # The client's own deadline limits the wait in a burst.
        self.has_task = False  # A task keeps the call's memory until it returns, even if the call is canceled.
        self.has_handler = False  # True once code runs that may propose several commands.
        self.pin: Pin | None = None  # It is released when the call ends.
        self.closing: RequestError | None = None  # See `close_soon`.
        self._started_at = perf_counter()
        self._ended = self._paused = self._requests_ended = False
        self._writable_callback: Callable[[], None] | None = None
        self._waiters: list[asyncio.Future[None]] = []
        self._queued: deque[bytes] | None = deque() if streams else None
        self._queued_bytes = 0

    @property
    def requires_leader(self) -> bool:
        """True if the client sent etcd's `hasleader` metadata, which asks a member without a leader to fail the call
        instead of waiting."""
        return self.call.metadata.get(b"hasleader") == b"true"

    @property
    def seconds_to_move(self) -> float | None:
        """The time left for a unary call of etcd's Go client, which can repeat the call on its next endpoint.

        It is infinite without a deadline. It is None for other clients, and for a call that requires a leader.
        """
        metadata = self.call.metadata
        if self._streams or self.requires_leader or b"client-api-version" not in metadata:
            return None
        timeout = TIMEOUT.fullmatch(metadata.get(b"grpc-timeout", b""))
        return inf if timeout is None else timeout_seconds(timeout[0]) - (perf_counter() - self._started_at)

    def parse(self, message: bytes) -> Any:
        if len(message) > MAX_OTHER_REQUEST_BYTES and not self.procedure.writes:
            raise etcd_error(Code.INVALID_ARGUMENT, "request is too large")
        try:
            return self.procedure.request_type.FromString(message)
        except DecodeError as error:
            reason = f"oarlock: the request cannot be decoded: {error}"
            if self.procedure.request_type.DESCRIPTOR.name == "TxnRequest":  # Protobuf does not report the cause.
                reason += f"; {NESTING_LIMIT}"
            raise own_error(Code.INVALID_ARGUMENT, reason) from None

    # -- for handlers -----------------------------------------------------------------------------------------------

    async def disconnected(self) -> None:
        """Waits until the call has ended, for example because the client disconnected."""
        while not self.call.ended:
            await self._next_event()

    async def until_closing(self) -> None:
        """Waits until the call has ended, or until `close_soon` is called."""
        while not self.call.ended and self.closing is None:
            await self._next_event()

    async def wait_until_writable(self) -> None:
        """Waits until more output may be sent. Raises Disconnected if the call has ended."""
        while not self.call.ended:
            if self.call.is_writable:
                return
            started_at = perf_counter()
            try:
                await self._next_event()
            finally:
                self.usage.client_seconds += perf_counter() - started_at
        raise Disconnected

    def when_writable(self, callback: Callable[[], None]) -> None:
        """Calls `callback`, which must not raise, whenever `call.is_writable` becomes True again.

        The handler must then not use `wait_until_writable`.
        """
        self._writable_callback = callback

    async def requests(self, *, has_caller: bool = True) -> AsyncIterator[Any]:
        """Yields the requests of a stream until the client has sent its last one.

        Raises Disconnected. After `close_soon`, raises that error instead of waiting for another request. If
        `has_caller` is False, the client was not authenticated, so its requests must not be served.
        """
        queued = self._queued
        assert queued is not None, "requests() is only for client-streaming methods"
        while not self.call.ended:
            if queued:
                self._queued_bytes -= len(queued[0])
                caller, node = self.context.caller, self._owner.node
                if has_caller and (caller is not ANONYMOUS or node.auth.state.on):
                    self.context.caller = current_caller(node, caller)  # A stream can outlive its client's access.
                yield self.parse(queued.popleft())  # A variable would keep the request while the stream is idle.
            elif self._paused:
                await self._owner.node.scheduler.turn(self.usage.flow)  # This client sends without pause.
                self._paused = False
                self.call.resume_requests()
            elif self._requests_ended:
                return
            elif self.closing is not None:
                raise self.closing
            else:
                await self._next_event()
        raise Disconnected

    async def _next_event(self) -> None:
        future: asyncio.Future[None] = self._owner.node.loop.create_future()
        self._waiters.append(future)
        await future

    def _wake(self) -> None:
        waiters, self._waiters = self._waiters, []
        for future in waiters:
            if not future.done():
                future.set_result(None)

    # -- the events of the call -------------------------------------------------------------------------------------

    def on_request(self, message: bytes) -> None:
        assert self._queued is not None
        self._queued.append(message)
        self._queued_bytes += len(message)
        if not self._paused and (len(self._queued) >= MAX_QUEUED_REQUESTS or self._queued_bytes >= MAX_QUEUED_BYTES):
            self._paused = True
            self.call.pause_requests()
        self._wake()

    def on_requests_end(self) -> None:
        self._requests_ended = True
        self._wake()

    def on_writable(self) -> None:
        if self._writable_callback is None:
            self._wake()
        else:  # Thousands of streams can become writable together, so their tasks must not wake.
            self._writable_callback()

    def on_cancel(self) -> None:
        self._end(Code.CANCELED)

    # -- the end of the call ----------------------------------------------------------------------------------------

    def close_soon(self, error: RequestError) -> None:
        """Asks the handler of a stream to finish the requests that it has received, and then to raise `error`."""
        self.closing = error
        self._wake()

    def respond(self, response: Response | None) -> None:
        """Sends `response`, if there is one, and ends the call successfully.

        If the call is a read and the caller's token is no longer valid, raises an error instead of sending the
        response.
        """
        if response is None:
            self.call.finish()
        else:
            caller, node = self.context.caller, self._owner.node
            if (
                not self.procedure.writes
                and not self.procedure.public
                and (caller is not ANONYMOUS or node.auth.state.on)
            ):
                check_still_valid(node, caller)
            message = response if type(response) is bytes else cast(Message, response).SerializeToString()
            if (size := len(message)) > CALL_BYTES and not self.procedure.writes:
                self.usage.check_response(size)
            self.usage.response_bytes += size
            self.call.reply(message)
        self._end(Code.OK)

    def done(self) -> bool:
        return self._ended

    def set_result(self, result: Any) -> None:
        try:
            response = self.finish(result)
            if isinstance(response, bytes):
                self.respond(response)
            else:
                self._owner.deadlines.forget(self)  # A large response may take longer than the operation's deadline.
                self.usage.raft_seconds = perf_counter() - self._started_at - self.usage.queue_seconds
                self.has_handler = True
                self._owner.finish_in_task(self, response)
        except ColdRead as cold:
            cold.retry_for(self, result)
        except Exception as error:
            self.set_exception(error)

    def set_exception(self, error: Exception) -> None:
        """Ends the call with the status for `error`."""
        status: RpcError
        if isinstance(error, Disconnected):
            status = own_error(Code.UNAVAILABLE, "oarlock: the client has disconnected", "unknown")
        elif self.procedure.retried:
            status = to_retried_status(error, requires_leader=self.requires_leader)
        elif self._streams:
            status = to_stream_status(error, requires_leader=self.requires_leader)
        else:
            writes, took_effect = self.procedure.writes, self.context.took_effect
            status = to_status(error, writes=writes, took_effect=took_effect, is_proposed=self.usage.is_proposed)
        if status.code is Code.UNAVAILABLE and (seconds_left := self.seconds_to_move) is not None:
            status = self._redirect(error, status, seconds_left)
        self.call.finish(status)
        self._end(status.code)

    def _redirect(self, error: Exception, status: RpcError, seconds_left: float) -> RpcError:
        """Returns the status after which etcd's Go client tries its next endpoint, or `status` if it must not."""
        if self.procedure.writes:
            # Without a handler, the call has at most one command, which gets `no leader` only if it was not proposed.
            is_unproposed = status.message == "etcdserver: no leader" and not self.has_handler
            return redirect_write(status, seconds_left) if is_unproposed else status
        cause = lack_of_resources(error) or error
        if isinstance(cause, RequestError) and cause.code == "overloaded":  # Repeated logins would add to the load.
            return status
        return redirect_read(self.procedure.path, status, seconds_left)

    def cancel(self, msg: object = None) -> None:
        """Ends the call with a timeout error, because the operation from `Procedure.prepare` missed its deadline."""
        self.set_exception(DeadlineExceeded(self._owner.deadlines.seconds))

    def _end(self, code: Code) -> None:
        if self._ended:
            return
        self._ended = True
        self.call.listener = self._writable_callback = None  # Reference cycles would keep the request in memory.
        self.usage.restart_timeout = None
        self._owner.deadlines.forget(self)
        if self.pin is not None:
            self.pin.release()
        self._owner.recorder.finish(self.usage, self.procedure.path, code, self._started_at, not self.has_task)
        if self._waiters:
            self._wake()
