"""Implements `api.rpc.Call` for one HTTP/2 stream.

* A call has no task and no timer. Instead, the connection's `sweep` method runs once per second, and checks the time
  limits of the calls that have pending work.
* A method that takes a single request does not start until the request has arrived and the client has closed its side
  of the stream.
* A large single request is an upload, and starts only after its admission (`runtime/sharing/uploads.py`).
* Once a method has started, the request may have taken effect. Any later error from the transport therefore has the
  outcome `unknown`.
"""

from collections.abc import Callable
from math import inf
from typing import Final, Protocol

from oarlock.api.rpc import PAUSED_STREAM_SECONDS, Code, Listener, Method, RpcError
from oarlock.api.transport.departures import silence_of_closed
from oarlock.api.transport.http2.encoding import (
    NOT_APPLIED,
    OK_TRAILERS,
    OUTCOME_UNKNOWN,
    PREFIX,
    PREFIX_BYTES,
    RESPONSE_HEADERS,
    Rejected,
    content_bytes,
    decompress,
    malformed,
    overloaded,
    status_trailers,
    timeout_seconds,
    too_large,
)
from oarlock.api.transport.http2.port import SMALL_BYTES, GrpcPort
from oarlock.api.transport.http2.session import Session
from oarlock.api.transport.http2.upload_credit import InputWait, UploadCredit
from oarlock.api.transport.output import ConnectionOutput
from oarlock.base.event_logging import log
from oarlock.runtime.replica.types import Client
from oarlock.runtime.sharing.memory import EVICTION_SECONDS, REQUEST_COPIES, Account
from oarlock.runtime.sharing.uploads import Upload
from oarlock.runtime.sharing.usage import LARGE_BYTES

MAX_BACKLOG_BYTES: Final = 256 << 10  # A call with this much queued output has no room.
MAX_COPIED_BYTES: Final = 32 << 10  # Copying a larger message costs more than queuing its prefix separately.
MAX_EXPANDING_BYTES: Final = 1 << 20  # The rest of a larger request is mostly values, which parsing does not enlarge.
PROGRESS_BYTES: Final = 16 << 10  # A stream counts as stalled until its client has accepted this much more output.

_FAILURES = (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED, Code.RESOURCE_EXHAUSTED, Code.INTERNAL)
_STOPPED = "etcdserver: server stopped"


class RequestBuffer:
    """Holds the request bytes that a call has received but not yet passed to its procedure, and splits them.

    These bytes count toward the member's memory budget, so the call must release them with `clear`. The buffer
    reserves that memory itself, unless the request is an upload.
    """

    __slots__ = ("_account", "_counted", "_encoding", "_port", "_reserved", "data", "upload")

    def __init__(self, port: GrpcPort, account: Account, encoding: bytes | None) -> None:
        self._port, self._account, self._encoding = port, account, encoding
        self.data = bytearray()
        self._counted = self._reserved = 0
        self.upload: Upload | None = None

    def __len__(self) -> int:
        return len(self.data)

    def first_message_bytes(self) -> int | None:
        """Returns the size of the first message with its prefix, or None if it is incomplete. Raises Rejected."""
        if len(self.data) < PREFIX_BYTES:
            return None
        compressed, size = PREFIX.unpack_from(self.data)
        if compressed > 1:
            raise malformed(f"the compression flag of a message is {compressed}, but must be 0 or 1")
        if size > self._port.max_message_bytes:
            raise too_large(size, self._port.max_message_bytes)
        return PREFIX_BYTES + size if len(self.data) >= PREFIX_BYTES + size else None

    def must_wait(self) -> bool:
        """Returns True if the first message is compressed, and must wait for a step of the scheduler."""
        return bool(self.data[0]) and self._port.scheduler.must_wait()

    def pop(self, size: int) -> bytes:
        """Removes and returns the first message. `size` is the result of `first_message_bytes`. Raises Rejected."""
        port, compressed = self._port, self.data[0]
        message = bytes(memoryview(self.data)[PREFIX_BYTES:size])
        del self.data[:size]
        self.update_reservation()
        if self.upload is not None:
            self.upload.release_memory()  # The procedure counts the request from here on.
        if compressed:
            port.scheduler.occupy()
            message = decompress(message, self._encoding, port.max_message_bytes)
        return message

    def clear(self) -> None:
        self.data.clear()
        self.update_reservation()
        if self.upload is not None:
            self.upload.close()

    def update_reservation(self) -> bool:
        """Returns False if the data exceeds the member's memory budget."""
        counted = len(self.data) if len(self.data) > SMALL_BYTES else 0
        needed = REQUEST_COPIES * counted if self.upload is None else 0
        if needed <= self._reserved:
            self._account.add(needed - self._reserved)
        elif not self._account.reserve(needed - self._reserved):
            return False
        self._port.http_counts.reading_bytes += counted - self._counted
        self._counted, self._reserved = counted, needed
        return True


class CallOwner(Protocol):
    """The interface that a call requires from its connection."""

    port: GrpcPort
    output: ConnectionOutput
    session: Session
    credit: UploadCredit
    account: Account
    is_reading: bool  # True if the client has accepted output since the last sweep.
    certificate_name: str | None
    after_flush: dict[Callable[[], None], None]  # These callbacks run once, after the connection's next write.
    drained: bool  # True if the last write took all output that flow control allowed.

    def flush(self) -> None: ...


class GrpcCall:
    """One gRPC call.

    The class has two interfaces. The remote procedure uses the methods that `Call` defines. The HTTP/2 connection uses
    the `receive` method and the methods below it in this file.
    """

    __slots__ = (
        *("_buffer", "_deadline", "_input_ended", "_input_wait", "_method", "_owner", "_part_bytes", "_paused"),
        *("_requests_ended", "_reserved_bytes", "_sent_bytes", "_stalled_at_bytes", "_stalled_since", "_started"),
        *("_stream", "_waits_for_turn", "account", "ended", "listener", "metadata", "needs_sweep"),
    )

    def __init__(self, owner: CallOwner, stream: int, method: Method, metadata: dict[bytes, bytes]) -> None:
        self._owner, self._stream, self._method, self.metadata = owner, stream, method, metadata
        self.listener: Listener | None = None
        self.account = owner.account
        self.ended = self._started = self._paused = self._waits_for_turn = False
        self._input_ended = self._requests_ended = False  # The second flag is set once the listener knows.
        self._buffer: RequestBuffer | None = None
        self._sent_bytes = 0  # The response headers are sent with the first byte.
        self._part_bytes = 0  # The missing size of the response that `begin_response` has announced.
        self._reserved_bytes = 0  # The size of large metadata, which counts as a buffered request.
        self.needs_sweep = True
        self._deadline: float | None = None
        self._input_wait: InputWait | None = None
        self._stalled_since: float | None = None
        self._stalled_at_bytes = 0

    @property
    def certificate_name(self) -> str | None:
        return self._owner.certificate_name

    @property
    def client(self) -> Client:
        return self

    def has_left(self) -> bool:
        """Implements `runtime.replica.types.Client`. HTTP/2 has no half-close of a connection."""
        return self.ended or silence_of_closed(self._owner.output.transport) is not None

    @property
    def streams(self) -> bool:
        return self._method.client_streams or self._method.server_streams

    @property
    def is_writable(self) -> bool:
        """True if the call can accept more output.

        After this property has returned False, the call invokes the listener's `on_writable` as soon as it can accept
        output again.
        """
        owner = self._owner
        if self.ended:
            return False
        if owner.session.backlog(self._stream) >= MAX_BACKLOG_BYTES or (
            owner.session.queued_bytes > SMALL_BYTES and owner.account.is_heavy
        ):
            owner.after_flush[self._report_writable] = None
            return False
        return True

    def _report_writable(self) -> None:
        if self.is_writable and self.listener is not None:
            self._invoke(self.listener.on_writable)

    def reply(self, message: bytes) -> None:
        size = len(message)
        if self._sent_bytes or size > SMALL_BYTES:
            self.send(message)
            self.finish()
        elif not self.ended:
            self._sent_bytes = PREFIX_BYTES + size
            self._owner.session.respond(self._stream, RESPONSE_HEADERS, PREFIX.pack(0, size) + message, OK_TRAILERS)
            self._end_output()

    def send(self, message: bytes) -> None:
        if self._may_queue(len(message), fits=not self._part_bytes):
            if len(message) > MAX_COPIED_BYTES:
                self._queue(PREFIX.pack(0, len(message)))
                self._queue(message)
            else:
                self._queue(PREFIX.pack(0, len(message)) + message)

    def begin_response(self, size: int) -> None:
        if self._may_queue(PREFIX_BYTES, fits=not self._part_bytes and 0 <= size < 1 << 32):
            self._part_bytes = size
            self._queue(PREFIX.pack(0, size))

    def send_part(self, part: bytes) -> None:
        if part and self._may_queue(len(part), fits=len(part) <= self._part_bytes):
            self._part_bytes -= len(part)
            self._queue(part)

    def _may_queue(self, size: int, *, fits: bool) -> bool:
        """Returns True if the call may queue `size` more bytes of output. Otherwise, ends the call with an error."""
        if self.ended:
            return False
        if not fits:
            log.error("grpc_response_size_wrong", method=self._method.path)
            self._fail(Code.INTERNAL, "oarlock: the member failed unexpectedly; see its log for the cause")
        elif self._unreserved_bytes(size) > MAX_BACKLOG_BYTES and not self._owner.account.allows(0):
            self.reject(overloaded("too_many_response_bytes", streams=True))
        return not self.ended

    def _unreserved_bytes(self, size: int) -> int:
        """A unary procedure has already checked that there is memory for its next part."""
        return self._owner.session.backlog(self._stream) + (size if self._method.server_streams else 0)

    def _queue(self, data: bytes) -> None:
        owner = self._owner
        if not self._sent_bytes:
            owner.session.send_headers(self._stream, RESPONSE_HEADERS)
        owner.session.send_data(self._stream, data)
        sent_before, self._sent_bytes = self._sent_bytes, self._sent_bytes + len(data)
        if sent_before <= SMALL_BYTES < self._sent_bytes:
            owner.session.interleave(self._stream)
        self.needs_sweep = True
        owner.port.call_soon(owner.flush)

    def finish(self, error: RpcError | None = None) -> None:
        if self.ended:
            return
        if self._part_bytes and (error is None or error.code is not Code.UNAVAILABLE):
            cause = "oarlock: the response is incomplete" + (f": {error.message}" if error is not None else "")
            error = RpcError(Code.UNAVAILABLE, cause, OUTCOME_UNKNOWN)
        # Clients resume the streams of a stopping member on a different member, so those streams have not failed.
        if error is not None and error.code in _FAILURES and not (self.streams and error.message == _STOPPED):
            self._owner.port.counts.failed += 1
        trailers = OK_TRAILERS if error is None else status_trailers(error)
        if self._sent_bytes:
            self._owner.session.send_trailers(self._stream, trailers)
        else:
            self._owner.session.send_headers(self._stream, (*RESPONSE_HEADERS, *trailers), end=True)
        self._end_output()

    def _end_output(self) -> None:
        owner = self._owner
        self.ended = self.needs_sweep = True
        self.listener = self._stalled_since = None
        if self._buffer is not None:
            self._buffer.clear()
        if not self._input_ended:
            owner.credit.remove(self._stream)
            owner.after_flush[self._stop_request] = None
        owner.port.call_soon(owner.flush)

    def _stop_request(self) -> None:
        """Resets the stream after the call's status has been sent, if the client is still sending.

        Without the reset, grpc-go would leave the stream of a rejected request open. The reset must wait until the
        trailers have been sent, because they contain the status and a reset would discard them. The HTTP/2 library
        (ngh2) may delay the trailers while flow control blocks the stream.
        """
        owner = self._owner
        if self._input_ended:
            return
        if owner.drained and (not self._sent_bytes or owner.session.can_send(self._stream)):
            owner.session.stop_request(self._stream)
            owner.port.call_soon(owner.flush)
        else:
            owner.after_flush[self._stop_request] = None

    def pause_requests(self) -> None:
        if not self.ended and not self._paused:
            self._paused = True
            self._owner.session.set_receiving(self._stream, False)

    def resume_requests(self) -> None:
        owner = self._owner
        if not self.ended and self._paused:
            self._paused, self.needs_sweep = False, True
            owner.session.set_receiving(self._stream, True)
            owner.port.call_soon(self._deliver)
            owner.port.call_soon(owner.flush)

    def receive(self, data: bytes, end: bool) -> None:
        """Processes the payload of a DATA frame. `end` is True for the client's last frame."""
        self._input_ended = end
        if self.ended:
            return
        port = self._owner.port
        if self._buffer is None:
            size = len(data) - PREFIX_BYTES
            is_one_message = 0 <= size <= port.max_message_bytes and PREFIX.unpack_from(data) == (0, size)
            if end and is_one_message and not self._method.client_streams:
                self.start(data[PREFIX_BYTES:])
                return
            encoding = self.metadata.get(b"grpc-encoding")
            self._buffer = RequestBuffer(port, self.account, encoding)
        self.needs_sweep = True
        buffer, new_bytes = self._buffer, len(data)
        buffer.data += data
        if buffer.upload is None and not self._method.client_streams:
            size = content_bytes(buffer.data, LARGE_BYTES, port.max_message_bytes)
            if LARGE_BYTES < size <= port.max_message_bytes:
                buffer.upload, new_bytes = self._begin_upload(size), len(buffer)
        if buffer.upload is not None and not self._owner.credit.receive(self._stream, buffer.upload, new_bytes, end):
            self._reject_upload(buffer.upload)
        elif buffer.update_reservation():
            self._deliver()
        else:
            self.reject(overloaded("too_many_request_bytes", streams=self.streams))

    def _begin_upload(self, size_bytes: int) -> Upload:
        if self._method.expands:  # Otherwise, a burst would be admitted, and then be rejected after parsing.
            size_bytes += 4 * min(size_bytes, MAX_EXPANDING_BYTES)
        upload = Upload(self.account, self._method.token_name(self.metadata, self.certificate_name), size_bytes)
        self.account = upload.account
        self._owner.credit.add(self._stream, upload)
        if not upload.ready.done():
            self._paused = True
            upload.ready.add_done_callback(lambda _: self._continue_upload(upload))
        return upload

    def _continue_upload(self, upload: Upload) -> None:
        self._paused, self.needs_sweep = False, True
        if not upload.is_admitted:
            self._reject_upload(upload)
        elif self._input_ended:
            self._deliver_in_turn()

    def _reject_upload(self, upload: Upload) -> None:
        """Discards the request, and responds at its end, because HAProxy turns an earlier status into `Canceled`."""
        if self._buffer is not None:
            self._buffer.clear()
        is_over = self._input_ended or upload.received_bytes > PREFIX_BYTES + self._owner.port.max_message_bytes
        if upload.outage is not None and (is_over or not self._owner.session.may_be_proxy):
            self._fail(Code.UNAVAILABLE, _STOPPED if upload.outage.code == "stopping" else "etcdserver: no leader")
        elif is_over:
            self.reject(overloaded("too_many_request_bytes", streams=self.streams))

    def reserve_metadata(self, size: int) -> bool:
        """Counts the call's metadata toward the memory budget until the stream closes.

        Returns False if the metadata would exceed that budget.
        """
        if self._owner.port.reserve(self._owner.account, size):
            self._reserved_bytes = size
        return bool(self._reserved_bytes)

    def start(self, request: bytes) -> None:
        self._started = True
        try:
            self._method.start(self, request)
        except Exception:
            self._report_bug()

    def _deliver(self) -> None:
        if self._buffer is None or self.ended:
            return
        try:
            if self._method.client_streams:
                self._deliver_stream(self._buffer)
            else:
                self._deliver_single(self._buffer)
        except Rejected as rejected:
            self.reject(rejected)

    def _deliver_in_turn(self) -> None:
        def step() -> None:
            self._waits_for_turn = False
            self._deliver()

        if not self._waits_for_turn:
            self._waits_for_turn = True
            self._owner.port.scheduler.submit(self.account.flow, step)

    def _deliver_single(self, buffer: RequestBuffer) -> None:
        size = buffer.first_message_bytes()
        if size is not None and len(buffer) > size:
            raise malformed("this method takes one request, but the client sent more")
        if not self._input_ended:
            return
        if size is None:
            raise malformed("the client closed its side of the stream without a complete request")
        if self._paused:
            return
        if buffer.must_wait():
            self._deliver_in_turn()
        else:
            self.start(buffer.pop(size))

    def _deliver_stream(self, buffer: RequestBuffer) -> None:
        while not self._paused and not self.ended and not self._requests_ended:
            size = buffer.first_message_bytes()
            if size is None:
                if not self._input_ended:
                    return
                if len(buffer):
                    raise malformed("the client closed its side of the stream in the middle of a request")
                self._requests_ended = True
                if self.listener is not None:
                    self._invoke(self.listener.on_requests_end)
                return
            self._input_wait = None
            if buffer.must_wait():
                self._deliver_in_turn()
                return
            message = buffer.pop(size)
            if self.listener is not None:
                self._invoke(self.listener.on_request, message)

    def reject(self, rejected: Rejected) -> None:
        if not self.ended:
            self._owner.port.counts.rejected[rejected.reason] += 1
            self._fail(rejected.code, rejected.message)

    def end_for_shutdown(self) -> None:
        """Ends a streaming call, which could last indefinitely. A unary call is left to finish."""
        if self.streams:
            self._fail(Code.UNAVAILABLE, _STOPPED)

    def _fail(self, code: Code, message: str) -> None:
        """Ends the call with an error that the gRPC layer detected, such as an exceeded time limit.

        The procedure itself may have called this method indirectly. To avoid reentering the procedure, the listener's
        `on_cancel` runs in the next event loop iteration.
        """
        listener = self.listener
        self.finish(RpcError(code, message, OUTCOME_UNKNOWN if self._started else NOT_APPLIED))
        if listener is not None:
            self._owner.port.call_soon(listener.on_cancel)

    def close(self) -> None:
        """Releases the call's resources, because its stream or its connection has closed."""
        self._input_ended = True
        if self._reserved_bytes:
            self._owner.port.reserve(self._owner.account, -self._reserved_bytes)
            self._reserved_bytes = 0
        if not self.ended:
            self.ended = True
            # A client cancels a call at its deadline. That is normal only for streams, locks and elections.
            if b"grpc-timeout" in self.metadata and not self.streams and self._method.path.startswith("/etcdserverpb."):
                self._owner.port.counts.failed += 1
            if self._buffer is not None:
                self._buffer.clear()
                self._owner.credit.remove(self._stream)
            listener, self.listener = self.listener, None
            if listener is not None:
                self._invoke(listener.on_cancel)

    def _invoke(self, callback: Callable[..., None], *arguments: bytes) -> None:
        try:
            callback(*arguments)
        except Exception:
            self._report_bug()

    def _report_bug(self) -> None:
        log.exception("grpc_callback_failed", method=self._method.path)
        self._fail(Code.INTERNAL, "oarlock: the member failed unexpectedly; see its log for the cause")

    def sweep(self, now: float, *, check_output: bool) -> None:
        """Enforces the call's time limits. This method is called once per second while the call has pending work.

        Each timeout starts at the first sweep that sees the call's deadline, incomplete request or unsent output. A
        timeout can therefore expire late, but never early.
        """
        self.needs_sweep = False
        if not self.ended:
            self._check_deadline(now)
        if not self.ended:
            self._check_input(now)
        if check_output:
            self._check_output(now)
        else:
            self.needs_sweep = True

    def _check_deadline(self, now: float) -> None:
        """Ends the call if its deadline has passed.

        A client normally cancels the call at the deadline, but it may fail to do so, for example if it is suspended.
        """
        timeout = self.metadata.get(b"grpc-timeout")
        if timeout is None:
            return
        self.needs_sweep = True
        if self._deadline is None:
            self._deadline = now + timeout_seconds(timeout)
        elif now > self._deadline:
            self.reject(Rejected("deadline", Code.UNAVAILABLE, "etcdserver: request timed out"))

    def _check_input(self, now: float) -> None:
        seconds = self._owner.port.limits.body_seconds
        if self._input_ended or self._paused or (self._started and not self._buffer):
            self._input_wait = None
            return
        self.needs_sweep = True
        self._input_wait = self._owner.credit.continue_wait(self._input_wait, now)
        if now - self._input_wait.since > seconds:
            message = f"oarlock: the request made too little progress in {seconds:g} s"
            self.reject(Rejected("slow_body", Code.UNAVAILABLE, message))

    def _allowed_stall_seconds(self) -> float:
        """A running stream has no limit here, because it waits for `is_writable`, so its output cannot keep growing."""
        if self._method.server_streams and not self.ended:
            return inf
        if self._method.server_streams and not self._method.client_streams:
            return PAUSED_STREAM_SECONDS  # A slow client must still get the last messages and the status.
        return self._owner.port.limits.stalled_write_seconds

    def _check_output(self, now: float) -> None:
        """Resets the stream if the client has stopped reading the response for too long.

        The time is short if the caller holds most of the memory budget. A stream that only waits behind other streams
        is not stalled.
        """
        owner, port = self._owner, self._owner.port
        backlog = owner.session.backlog(self._stream)
        if not backlog and not self.ended:
            self._stalled_since = None
            return
        self.needs_sweep = True
        accepted = self._sent_bytes - backlog
        waits_for_others = backlog > 0 and owner.is_reading and owner.session.has_stream_window(self._stream)
        if self._stalled_since is None or waits_for_others or accepted - self._stalled_at_bytes >= PROGRESS_BYTES:
            self._stalled_since, self._stalled_at_bytes = now, accepted
        stalled = now - self._stalled_since
        if stalled > self._allowed_stall_seconds():
            reason = "stalled_answer"
        elif stalled > EVICTION_SECONDS and backlog > SMALL_BYTES and owner.account.must_release:
            reason = "too_many_response_bytes"
        else:
            return
        port.counts.rejected[reason] += 1
        owner.session.abort_stream(self._stream)
        self.close()
        self.needs_sweep = False
        owner.flush()  # This frees the backlog before the sweep examines the next stream.
