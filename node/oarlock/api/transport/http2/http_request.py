"""Passes an HTTP/2 request that is not a gRPC call to the application that also serves HTTP/1.1.

* This module sends its own `not_applied` error only if the application has not received the end of the request (safety
  rule 8, write outcomes).
* One read from a socket can contain thousands of requests. Each request therefore counts toward the memory budget, and
  its task starts in a step of the scheduler (safety rule 53, fair sharing).
* A reset stream looks like a disconnect to the application. Its task is not canceled, so that it can undo its work.
"""

import asyncio
from http import HTTPMethod
from typing import Final
from urllib.parse import unquote

import httptools

from oarlock.api.counters import OTHER
from oarlock.api.http.asgi import (
    ACCOUNT,
    CERTIFICATE_NAME,
    CLIENT,
    LINGER_SECONDS,
    NO_BODY_TIMEOUT,
    NO_STORE,
    ON_UPLOAD,
    WRITER_KEY,
    Message,
    Scope,
)
from oarlock.api.http.errors import CONTENT_TYPE, ApiError, problem_body, to_problem
from oarlock.api.http.fast_path import MAX_BODY_BYTES
from oarlock.api.http.header_bytes import encode_headers
from oarlock.api.transport.endpoint import FastPathApp, HttpEndpoint
from oarlock.api.transport.http1.request_head import head_error, malformed
from oarlock.api.transport.http2.call import CallOwner
from oarlock.api.transport.http2.http_response import HttpResponse
from oarlock.api.transport.http2.session import Fields
from oarlock.api.transport.http2.upload_credit import InputWait
from oarlock.runtime.errors import overloaded
from oarlock.runtime.sharing.memory import out_of_memory
from oarlock.runtime.sharing.uploads import Upload

REQUEST_BYTES: Final = 12 << 10  # the estimated memory of a request and its task, without the headers and the body
MAX_UNREAD_BYTES: Final = 64 << 10  # While more of a body is unread, the stream's flow control window is not renewed.

# HTTP/2 allows any word as a method, but methods become metric labels (safety rule 33, bounded resources).
_METHODS: Final = frozenset(method.encode() for method in HTTPMethod) - {b"CONNECT"}
_NOT_GRPC: Final = "this path is a gRPC method, which requires POST and the content type application/grpc"


class HttpRequest:
    """One request. The connection uses the same methods as for a `GrpcCall`."""

    def __init__(self, owner: CallOwner, stream: int, endpoint: HttpEndpoint, *, is_head: bool) -> None:
        self._owner, self._stream, self._endpoint = owner, stream, endpoint
        self._response = HttpResponse(owner, stream, endpoint.state, is_head=is_head)
        self._scope: Scope = {}
        self._fast_app: FastPathApp | None = None  # It is set while a fast-path request waits for its body.
        self._body = bytearray()  # the input that the application has not read yet
        self._input_ended = self._end_is_unread = self._paused = self._expects_continue = False
        self._has_task = self._closed = False
        self._reserved_bytes = 0
        self._upload: Upload | None = None  # If it is set, it counts the body's memory.
        self._input_wait: InputWait | None = None
        self._responded_at: float | None = None

    def admit(self, header_bytes: int, oversized: str, *, over_limit: str) -> bool:
        """Reserves the request's memory. Responds with an error and returns False if the request exceeds a limit.

        `oversized` describes headers that are too large, and `over_limit` a limit on calls. Both are usually empty.
        """
        size = REQUEST_BYTES + 2 * header_bytes
        if oversized:
            self._reject("head_too_large", ApiError("headers_too_large", oversized))
        elif over_limit:
            self._reject("too_many_streams", to_problem(overloaded(f"{over_limit}; retry, or use another member")))
        elif self._owner.account.reserve(size):
            self._reserved_bytes = size
            return True
        else:
            self._reject("too_many_request_bytes", to_problem(out_of_memory()))
        self._owner.after_flush[self._drop] = None
        return False

    def _drop(self) -> None:
        """Closes the stream of a request that was not admitted, because no limit covers its memory."""
        owner = self._owner
        if self._closed:
            return
        if not owner.drained:
            owner.after_flush[self._drop] = None
        elif owner.session.backlog(self._stream):
            self._response.abort()
        else:
            self._stop_input()

    def start(self, fields: Fields) -> None:
        owner, fast_app = self._owner, self._endpoint.fast_app
        try:
            scope = self._scope = scope_of(self._endpoint, fields)
        except ApiError as error:
            self._reject("malformed", error)
            return
        scope[CERTIFICATE_NAME], scope[ACCOUNT], scope[CLIENT] = owner.certificate_name, owner.account, self._response
        self._expects_continue = dict(fields).get(b"expect", b"").lower() == b"100-continue"
        if scope["raw_path"] in owner.port.methods:
            self._reject("not_grpc", ApiError("not_grpc", _NOT_GRPC))
        elif fast_app is not None and not self._expects_continue and fast_app.has_fast_path(scope):
            self._fast_app = fast_app
        else:
            self._start_task()

    def receive(self, data: bytes, end: bool) -> None:
        """Processes the payload of a DATA frame. `end` is True for the client's last frame."""
        owner, response = self._owner, self._response
        self._input_ended = self._end_is_unread = end
        if response.ended:
            return
        if self._upload is not None:
            if owner.credit.receive(self._stream, self._upload, len(data), end):  # Otherwise, the application responds.
                self._body += data
            response.changed.set()
            return
        if data and not owner.port.reserve(owner.account, len(data)):
            self._reject("too_many_request_bytes", to_problem(out_of_memory()))
            return
        self._body += data
        if self._fast_app is None:
            if len(self._body) > MAX_UNREAD_BYTES and not self._paused:
                self._paused = True
                owner.session.set_receiving(self._stream, False)
            response.changed.set()
        elif len(self._body) > MAX_BODY_BYTES:  # In HTTP/2, a GET can have a body that no header announces.
            self._start_task()
        elif end:
            self._fast_app.serve_fast(self._scope, self._take_body(), response)

    def _take_body(self) -> bytes:
        owner, body = self._owner, bytes(self._body)
        self._body.clear()
        if body and self._upload is None:
            owner.port.reserve(owner.account, -len(body))
        if self._paused:
            self._paused = False
            owner.session.set_receiving(self._stream, True)
            owner.port.call_soon(owner.flush)
        return body

    def _on_upload(self, upload: Upload) -> None:
        owner = self._owner
        if self._response.ended:
            upload.close()
            return
        owner.port.reserve(owner.account, -len(self._body))
        self._upload, self._paused = upload, False
        upload.ready.add_done_callback(lambda _: upload.is_admitted or self._take_body())
        owner.credit.add(self._stream, upload, may_narrow=not owner.session.may_be_httpx)
        owner.credit.receive(self._stream, upload, len(self._body), self._input_ended)

    def _start_task(self) -> None:
        self._fast_app, self._has_task = None, True
        self._scope[WRITER_KEY], self._scope[ON_UPLOAD] = self._response, self._on_upload
        task = self._owner.port.loop.create_task(self._serve())
        self._endpoint.state.tasks.add(task)  # At shutdown, the server waits for these tasks.
        task.add_done_callback(self._on_task_done)

    async def _serve(self) -> None:
        await self._owner.port.scheduler.turn(self._owner.account.flow)
        try:
            if not self._response.ended:
                await self._endpoint.app(self._scope, self._read, self._response.send)
        except Exception as error:
            self._fail(to_problem(error, writes=True))

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._endpoint.state.tasks.discard(task)
        self._has_task = False
        self._scope.pop(ON_UPLOAD, None)  # It refers to this object.
        self._response.end(complete=False)  # This does nothing if the application has completed its response.
        self._release()

    async def _read(self) -> Message:
        """Implements ASGI's `receive`."""
        owner, response = self._owner, self._response
        if self._expects_continue and not self._input_ended and not response.started:
            self._expects_continue = False
            owner.session.send_continue(self._stream)
            owner.port.call_soon(owner.flush)
        while not response.ended:
            if self._body or self._end_is_unread:
                self._end_is_unread = False
                return {"type": "http.request", "body": self._take_body(), "more_body": not self._input_ended}
            response.changed.clear()
            await response.changed.wait()
        return {"type": "http.disconnect"}

    def _reject(self, reason: str, error: ApiError) -> None:
        self._owner.port.counts.rejected[reason] += 1
        self._fail(error)

    def _fail(self, error: ApiError) -> None:
        response = self._response
        if not response.started and not response.ended:
            self._owner.port.http_counts.add(OTHER, error.status, 0.0)
            response(error.status, encode_headers([CONTENT_TYPE, NO_STORE, *error.headers]), problem_body(error), False)
        response.end(complete=False)
        self._take_body()

    @property
    def needs_sweep(self) -> bool:
        return not self._input_ended or self._response.needs_sweep

    def sweep(self, now: float, *, check_output: bool) -> None:
        """Enforces the time limits. Each limit starts at the first sweep that sees its condition."""
        if not self._input_ended and not self._response.ended:
            self._check_input(now)
        if not check_output:
            return
        if self._input_ended or not self._response.ended or not self._owner.session.can_send(self._stream):
            self._response.sweep(now)
        elif self._responded_at is None:  # Some clients drop a response if they cannot finish their upload.
            self._responded_at = now
        elif now - self._responded_at > LINGER_SECONDS:
            self._stop_input()

    def _check_input(self, now: float) -> None:
        seconds = self._owner.port.limits.body_seconds
        is_held_back = self._paused or (self._upload is not None and not self._upload.ready.done())
        self._input_wait = self._owner.credit.continue_wait(None if is_held_back else self._input_wait, now)
        if now - self._input_wait.since > seconds and NO_BODY_TIMEOUT not in self._scope:
            detail = f"the request body made too little progress in {seconds:g} s"
            self._reject("slow_body", ApiError("request_timeout", detail, retryable=True))

    def _stop_input(self) -> None:
        self._owner.session.stop_request(self._stream)
        self._owner.port.call_soon(self._owner.flush)

    def end_for_shutdown(self) -> None:
        """Does nothing, because the application ends its own streams when the member stops."""

    def close(self) -> None:
        """Reports that the stream or its connection has closed."""
        self._closed = True
        self._response.close()
        self._release()

    def _release(self) -> None:
        self._take_body()
        if self._upload is not None:
            self._owner.credit.remove(self._stream)
            if not self._upload.ready.done():
                self._upload.close()
        if self._closed and not self._has_task:
            self._owner.account.add(-self._reserved_bytes)
            self._reserved_bytes = 0


def scope_of(endpoint: HttpEndpoint, fields: Fields) -> Scope:
    """Returns the scope that the request would have over HTTP/1.1. Raises ApiError if the request is invalid."""
    named = dict(fields)
    method, target = named[b":method"], named.get(b":path", b"")
    if method not in _METHODS:
        raise malformed("the request's method is not supported")
    headers = [(name, value) for name, value in fields if not name.startswith(b":")]
    if (authority := named.get(b":authority")) is not None:
        if b"host" not in named:
            headers.append((b"host", authority))
        elif named[b"host"].lower() != authority.lower():  # A proxy may have checked the other one (RFC 9113, 8.3.1).
            raise malformed("the Host header differs from :authority; send only one of them")
    if (error := head_error(method, "1.1", headers)) is not None:
        raise error
    try:
        url = httptools.parse_url(target)
        path = url.path.decode("ascii")
    except httptools.HttpParserInvalidURLError, UnicodeDecodeError:
        raise malformed("the request's path is invalid; percent-encode its special characters") from None
    return {
        "type": "http",
        "asgi": {"version": "3.0", "spec_version": "2.3"},
        "http_version": "2",
        "scheme": endpoint.scheme,
        "client": endpoint.client,
        "server": endpoint.server,
        "method": method.decode(),
        "root_path": "",
        "path": unquote(path),
        "raw_path": url.path,
        "query_string": url.query or b"",
        "headers": headers,
    }
