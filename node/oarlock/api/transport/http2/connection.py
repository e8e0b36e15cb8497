"""Serves one HTTP/2 connection: it opens a call for each stream, writes the output, and enforces the time limits.

* A stream is either a gRPC call or an ordinary HTTP request. Both kinds share the connection and its limits.
* Output is written once per event loop iteration, and not at all while the socket's buffer is full.
* A connection is idle only while it has no stream, so the idle timeout never closes a connection with an open watch.
  Pings are always answered, however often the client sends them. See `bandwidth_pings.py` for the only delay.
* A graceful shutdown sends two GOAWAY frames. The client can finish its current calls, and sends new calls to another
  member.
"""

import asyncio
from collections.abc import Callable
from functools import partial
from itertools import chain
from operator import methodcaller
from typing import Final

from oarlock.api.rpc import Code, Method
from oarlock.api.transport.connections import SHUTDOWN_GRACE_SECONDS, IdleConnections
from oarlock.api.transport.endpoint import HttpEndpoint
from oarlock.api.transport.http2.bandwidth_pings import BandwidthPings
from oarlock.api.transport.http2.call import PROGRESS_BYTES, GrpcCall
from oarlock.api.transport.http2.encoding import CONTENT_TYPE, TIMEOUT, Rejected, is_grpc, malformed, overloaded
from oarlock.api.transport.http2.frames import FrameTracker
from oarlock.api.transport.http2.http_request import HttpRequest
from oarlock.api.transport.http2.port import SMALL_BYTES, GrpcPort
from oarlock.api.transport.http2.session import FIELD_OVERHEAD_BYTES, MAX_HEADER_FIELDS, Fields, Session, SessionFailed
from oarlock.api.transport.http2.upload_credit import UploadCredit
from oarlock.api.transport.http2.url_authority import without_url_authority
from oarlock.api.transport.output import ConnectionOutput
from oarlock.runtime.sharing.capacity import OPEN_CALL_BYTES, Allotment
from oarlock.runtime.sharing.memory import Account
from oarlock.runtime.sharing.scheduler import CHECKING, Scheduler
from oarlock.tls import certificate_name

MAX_WRITE_BYTES: Final = 256 << 10  # A connection writes at most this much in one event loop iteration.
MAX_PARSED_BYTES: Final = 32 << 10  # Further input of an iteration is left to the scheduler.
SMALL_INPUT_BYTES: Final = 1024  # While the scheduler is busy, it also gets all larger input.
INPUT_PIECE_BYTES: Final = 16 << 10
FULL_INPUT_BYTES: Final = 64 << 10
READ_BYTES: Final = 256  # the overhead of one read, as an amount of input
# A connection with fewer calls may exceed the member's limit on calls, by a sixteenth in total. The connections of a
# heavy caller get only half of that.
FEW_CALLS: Final = 16
MAX_KEPT_FIELDS: Final = 16  # A connection keeps the headers of its last call, unless they have more fields.
ACKNOWLEDGMENT_SECONDS: Final = 1.0  # The final GOAWAY frame waits this long for the client to acknowledge the first.
SHUTDOWN_SECONDS: Final = 1.5  # At shutdown, calls have this long to finish. It is less than the server's grace period.

_NO_METHOD: Final = Method("", False, False, lambda call, request: None)  # Its calls are rejected before they start.


class InputQueue:
    """Holds a connection's input until the scheduler has time to parse it (safety rule 53, fair sharing).

    One read from a socket can contain thousands of calls. While the queue is full, the connection stops reading, so
    further requests stay with the client. `on_change` is called when `is_full` may have changed.
    """

    def __init__(
        self, scheduler: Scheduler, account: Account, parse: Callable[[bytes], None], on_change: Callable[[], None]
    ) -> None:
        self._scheduler, self._account, self._parse, self._on_change = scheduler, account, parse, on_change
        self.data = bytearray()

    @property
    def is_full(self) -> bool:
        return len(self.data) >= FULL_INPUT_BYTES

    def add(self, data: bytes) -> None:
        """Queues input. If the budget is exhausted, parses everything now, which refuses the calls in it."""
        budget = self._account.budget
        if budget.used_bytes >= budget.limit_bytes:
            self._parse(self.take(len(self.data)) + data)
        else:
            if not self.data:
                self._scheduler.submit(self._account.input_flow, self._step)
            self.data += data
            self._account.add(len(data))
        self._on_change()

    def take(self, size: int) -> bytes:
        piece = bytes(memoryview(self.data)[:size])
        del self.data[:size]
        self._account.add(-len(piece))
        return piece

    def _step(self) -> None:
        while self.data:
            self._parse(self.take(INPUT_PIECE_BYTES))
            if self.data and not self._scheduler.has_time():
                self._scheduler.submit(self._account.input_flow, self._step)
                break
        self._on_change()


class GrpcConnection(asyncio.Protocol):
    """One HTTP/2 connection.

    The connection registers itself in two collections of its port: in `connections` while it is open, and also in
    `idle_connections` while it is idle.
    """

    def __init__(
        self,
        port: GrpcPort,
        idle_connections: IdleConnections,
        output: ConnectionOutput,
        endpoint: HttpEndpoint,
        allotment: Allotment,
    ) -> None:
        # The allotment keeps the capacity of finished calls until the next sweep, so most calls need not change it.
        self._allotment, self._allotted_calls = allotment, 0
        self._endpoint, self.output, account = endpoint, output, output.account
        self.port, self._connections, self._idle_connections = port, endpoint.state.connections, idle_connections
        self.account, self.session = account, Session(port.limits, port.counts, account)
        self._input: InputQueue | None = InputQueue(port.scheduler, account, self._parse, self._update_reading)
        self.is_reading, self._accepted_bytes = False, 0
        self.certificate_name: str | None = None
        self.after_flush: dict[Callable[[], None], None] = {}
        self.drained = True
        self._calls: dict[int, GrpcCall | HttpRequest] = {}
        self.credit = UploadCredit(self.session, partial(port.call_soon, self.flush))
        self._frames, self._pings = FrameTracker(), BandwidthPings()
        self._last_call: tuple[Fields | None, Method, dict[bytes, bytes]] = None, _NO_METHOD, {}
        self._had_request = False
        self._incomplete: tuple[int, float] | None = None  # The number of an incomplete unit, and when it was seen.
        self._reading, self._has_unsent_rejections = True, False
        self._draining = self._shutting_down = self._evicted = False

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.certificate_name = certificate_name(transport)
        self._connections.add(self)
        self.port.counts.connections += 1

    def connection_lost(self, exc: Exception | None) -> None:
        self._connections.discard(self)
        self.port.counts.connections -= 1
        self.output.on_lost()
        self._release()

    def data_received(self, data: bytes) -> None:
        if self._input is None:
            return
        port, size = self.port, len(data)
        is_long = port.parsed_bytes + size > MAX_PARSED_BYTES or (size > SMALL_INPUT_BYTES and port.scheduler.is_busy)
        if self._input.data or is_long:
            self._input.add(data)
        else:
            port.parsed_bytes += size + READ_BYTES
            self._parse(data)

    def _parse(self, data: bytes) -> None:
        if not self._had_request and (start := self._frames.next_frame) is not None:
            data = without_url_authority(data, start)
        self._frames.feed(data)
        try:
            self.session.receive(data, self)
        except SessionFailed as failure:
            self._fail(failure)
        if self.session.is_changing_window:  # No WINDOW_UPDATE should be unsent when the acknowledgment arrives.
            self.flush()
        self.port.call_soon(self.flush)

    def pause_writing(self) -> None:
        self.output.on_paused()

    def resume_writing(self) -> None:
        if self.output.on_resumed():
            self._has_unsent_rejections = False
            self._update_reading()
            self.port.call_soon(self.flush)

    def _update_reading(self) -> None:
        should_read = not self._has_unsent_rejections and not (self._input is not None and self._input.is_full)
        transport = self.output.transport
        if should_read != self._reading and not transport.is_closing():
            self._reading = should_read
            (transport.resume_reading if should_read else transport.pause_reading)()

    def flush(self) -> None:
        """Writes the next part of the output, and then notifies the calls that were waiting for a socket write."""
        output = self.output
        if output.stalled_since is not None or output.is_closing():
            return
        try:
            data = self.session.take_output(MAX_WRITE_BYTES)
            starts_with_frame, self.drained = self.drained, len(data) < MAX_WRITE_BYTES
            if starts_with_frame:
                data = self._pings.edit(data, self.port.loop.time(), has_backlog=self.session.backlog() > 0)
            if data:
                output.write(data)
            # The callbacks of `dispatch` may queue more output, which this write has not covered.
            callbacks, self.after_flush = self.after_flush, {}
            self.session.dispatch(self)
        except SessionFailed as failure:
            self._abort(failure.reason)
            return
        if not self.drained:
            self.port.call_soon(self.flush)
        for callback in callbacks:
            callback()
        if not self._calls and self not in self._idle_connections and not output.closed:
            self._idle_connections[self] = self.port.loop.time()

    def on_headers(self, stream: int, fields: Fields) -> None:
        port = self.port
        self._had_request = True
        if self in self._idle_connections:
            del self._idle_connections[self]
        port.counts.streams += 1
        has_room = port.counts.streams <= port.limits.max_streams and len(self._calls) < self._allotted_calls
        over_limit = "" if has_room else self._admit_call()
        last_fields, method, metadata = self._last_call
        if fields == last_fields and not over_limit:  # These headers have already passed the following checks.
            self._calls[stream] = GrpcCall(self, stream, method, metadata)
            return
        metadata, size, count = dict(reversed(fields)), sum(map(len, chain(*fields))), len(fields)
        oversized = ""
        if count > MAX_HEADER_FIELDS or size + FIELD_OVERHEAD_BYTES * count > port.limits.max_head_bytes:
            oversized = f"the headers have more than {port.limits.max_head_bytes} bytes or {MAX_HEADER_FIELDS} fields"
        content_type, verb = metadata.get(b"content-type", b""), metadata.get(b":method")
        if verb != b"POST" or (content_type != CONTENT_TYPE and not is_grpc(content_type)):
            request = self._calls[stream] = HttpRequest(self, stream, self._endpoint, is_head=verb == b"HEAD")
            if request.admit(size, oversized, over_limit=over_limit):
                request.start(fields)
            else:
                self._limit_rejections()
            return
        method = port.methods.get(metadata.get(b":path", b""), _NO_METHOD)
        call = self._calls[stream] = GrpcCall(self, stream, method, metadata)
        timeout = metadata.get(b"grpc-timeout")
        if oversized:
            rejected = Rejected("head_too_large", Code.RESOURCE_EXHAUSTED, f"oarlock: {oversized}")
            self._limit_rejections()
        elif over_limit:
            rejected = overloaded("too_many_streams", streams=call.streams, cause=over_limit)
            self._limit_rejections()
        elif size > SMALL_BYTES and not call.reserve_metadata(size):
            rejected = overloaded("too_many_request_bytes", streams=call.streams)
        elif method is _NO_METHOD:
            path = metadata.get(b":path", b"")[:200].decode(errors="replace")
            rejected = Rejected("unknown_method", Code.UNIMPLEMENTED, f"oarlock: unknown method {path}")
        elif timeout is not None and not TIMEOUT.fullmatch(timeout):
            rejected = malformed("grpc-timeout must have at most eight digits, followed by H, M, S, m, u or n")
        else:
            if method.client_streams:
                call.start(b"")
            elif size <= SMALL_BYTES and count <= MAX_KEPT_FIELDS:
                self._last_call = fields, method, metadata
            return
        call.reject(rejected)
        metadata.clear()

    def _admit_call(self) -> str:
        """Makes room for one more call. Returns the limit that prevents this, or an empty string."""
        allotment, max_calls = self._allotment, self.port.limits.max_streams
        has_few_calls = len(self._calls) < FEW_CALLS
        reserve = max_calls // FEW_CALLS // (1 if allotment.capacity.is_light(allotment.name) else 2)
        if self.port.counts.streams > max_calls + (reserve if has_few_calls else 0):
            return f"this member has reached its limit of {max_calls:,} concurrent calls"
        missing = max(0, len(self._calls) + 1 - self._allotted_calls)
        if missing and not allotment.grow(missing * OPEN_CALL_BYTES, is_light_connection=has_few_calls):
            return allotment.capacity.describe_limit()
        self._allotted_calls += missing
        return ""

    def _limit_rejections(self) -> None:
        if self.output.stalled_since is not None:  # Rejections that cannot be sent would accumulate.
            self._has_unsent_rejections = True
            self._update_reading()

    def on_data(self, stream: int, data: bytes, end: bool) -> None:
        call = self._calls.get(stream)
        if call is not None:
            call.receive(data, end)

    def on_stream_closed(self, stream: int) -> None:
        call = self._calls.pop(stream, None)
        if call is not None:
            self.port.counts.streams -= 1
            call.close()
            if self.output.closed:  # The call may have queued output since the connection closed.
                self.session.release()

    def on_credit_ping_acknowledged(self) -> None:
        self.credit.on_ping_acknowledged()

    def on_window_changed(self) -> None:
        self.session.reopen_windows(self._calls)
        self.credit.on_window_changed()

    def on_session_closed(self, reason: str | None) -> None:
        if reason is not None:
            self.port.rejected[reason] += 1
        self.output.close(linger=not self._evicted)  # An evicted connection must make room immediately.
        self._release()

    def drain(self) -> None:
        """Sends a GOAWAY frame and then a ping. The connection closes when its calls have ended.

        When the client acknowledges the ping, it has also seen the GOAWAY frame, so no more requests are in transit.
        """
        if self._draining:
            return
        self._draining = True
        self.session.announce_shutdown()
        self.flush()
        self.session.ping_for_shutdown()
        self.port.call_soon(self.flush)
        self.port.loop.call_later(ACKNOWLEDGMENT_SECONDS, self.on_shutdown_acknowledged)

    def on_shutdown_acknowledged(self) -> None:
        self.session.go_away()
        if self._shutting_down:
            self.port.scheduler.for_each(
                self.account.input_flow, list(self._calls.values()), methodcaller("end_for_shutdown")
            )
        self.port.call_soon(self.flush)

    def shutdown(self) -> None:
        """Drains the connection within the server's short grace period, so streaming calls are not left to finish."""
        self._shutting_down = True
        self.drain()
        self.port.loop.call_later(SHUTDOWN_GRACE_SECONDS, self.on_shutdown_acknowledged)
        self.port.loop.call_later(SHUTDOWN_SECONDS, self.output.abort)

    def evict(self) -> None:
        """Closes an idle connection. The GOAWAY frame tells the client that it may repeat any request in transit."""
        self._evicted = True
        self.session.go_away()
        self.flush()
        self.output.close()
        self._release()

    def sweep(self, now: float) -> None:
        """Enforces the time limits of the connection and of its calls. This method is called once per second."""
        limits = self.port.limits
        self.output.sweep(now)
        if self.output.closed:
            self._release()
        elif self._incomplete_seconds(now) > limits.head_seconds:
            self._abort("slow_head")
        elif now - self._idle_connections.get(self, now) > limits.idle_seconds:
            self.session.go_away()
            self.flush()
        else:
            accepted_before, self._accepted_bytes = self._accepted_bytes, self.session.accepted_bytes
            self.is_reading = self._accepted_bytes - accepted_before >= PROGRESS_BYTES
            # Other connections may have released the memory for which the calls in `after_flush` are waiting.
            if self.after_flush or self._pings.due_at is not None:
                self.port.call_soon(self.flush)
            self.credit.begin_sweep()
            self.session.forget_sent_pieces()
            if (unused := self._allotted_calls - len(self._calls)) > 0:
                self._allotted_calls -= unused
                self._allotment.add(-unused * OPEN_CALL_BYTES)
            streams = [stream for stream, call in self._calls.items() if call.needs_sweep]
            self.port.scheduler.for_each(CHECKING, streams, partial(self._sweep_call, now))

    def _sweep_call(self, now: float, stream: int) -> None:
        if not self.output.closed and (call := self._calls.get(stream)) is not None:
            call.sweep(now, check_output=self.output.stalled_since is None)

    def _incomplete_seconds(self, now: float) -> float:
        """Returns how long the current frame or header block has been incomplete, as observed by `sweep`."""
        if not self._frames.within_unit or not self._reading:
            self._incomplete = None
            return 0.0
        if self._incomplete is None or self._incomplete[0] != self._frames.complete_units:
            self._incomplete = (self._frames.complete_units, now)
        return now - self._incomplete[1]

    def _fail(self, failure: SessionFailed) -> None:
        if failure.farewell and self.drained and self.output.stalled_since is None:  # No frame is partly written.
            self.output.write(failure.farewell)
            self.on_session_closed(failure.reason)
        else:
            self._abort(failure.reason)

    def _abort(self, reason: str) -> None:
        """Closes the connection without a GOAWAY frame, so the client treats the outcome of every call as unknown."""
        self.port.rejected[reason] += 1
        self.output.abort()
        self._release()

    def _release(self) -> None:
        """Ends the calls and frees their memory, after the output has closed."""
        if self._input is None:
            return
        self._idle_connections.pop(self, None)
        self.session.release()
        self.credit.release()
        self._allotment.release()
        self._input.take(len(self._input.data))
        self._input = None  # The queue refers to this connection.
        self._update_reading()
        self.port.scheduler.for_each(self.account.input_flow, list(self._calls), self.on_stream_closed)
        self.after_flush.clear()
