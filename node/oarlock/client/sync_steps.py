"""Performs the I/O of `Client`: the request attempts and pauses that `retries.py` yields.

Each attempt normally runs in its own thread, so that it can keep waiting for a response while the next attempt starts.
As long as members respond quickly, the first attempt of a call runs in the calling thread instead. If such an attempt
gets no response in time, its connection is closed, because the calling thread has to start the next attempt.
"""

import contextlib
import contextvars
import os
import queue
import socket
import threading
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import httpx

from oarlock.base.http_clients import drop_tracebacks
from oarlock.client.cancellation import Cancellation, on_cancel, raise_if_canceled
from oarlock.client.http_requests import with_body
from oarlock.client.pools import Pools, inherited
from oarlock.client.retries import AttemptResult, AttemptStep, Steps, check_between_steps

type _Replies = queue.SimpleQueue[AttemptResult | Exception | None]  # None only ends the wait.


class StepExecutor:
    def __init__(self, pools: Pools[httpx.BaseTransport]) -> None:
        self._pools = pools
        self._latency = float("inf")  # the duration of the latest attempt in seconds; infinite if it timed out

    def run[T](self, steps: Steps[T], check: Callable[[], None], cancel: Cancellation | None = None) -> T:
        """Performs the attempts and pauses that `steps` yields, and returns the generator's result.

        `check` is called between steps, and may raise an exception to abort the call. If an attempt is no longer
        needed, its thread is not interrupted. The thread continues until the request finishes or reaches its deadline.
        With `cancel`, every attempt runs in a thread, so that this thread can raise Canceled at any time.
        """
        replies: _Replies = queue.SimpleQueue()
        reply: AttemptResult | None = None
        call = attempt = None
        while True:
            if reply is None or not reply.ends_wait:
                check_between_steps(check, attempt)
                raise_if_canceled(cancel)
            try:
                step = steps.send(reply)
            except StopIteration as done:
                result: T = done.value
                return result
            is_first, call = step.call is not call, step.call
            if is_first:
                replies = queue.SimpleQueue()
            if isinstance(step, AttemptStep):
                attempt = step
                # A waiting command also runs in this thread, so that Ctrl-C closes its connection and ends the wait.
                is_fast = is_first and (step.is_waiting_command or self._latency < step.seconds / 4)
                if (is_fast and not step.may_be_slow and cancel is None) or not self._start(step, replies):
                    reply = self._attempt(step, step.seconds)
                    continue
            with on_cancel(cancel, partial(replies.put, None)):
                reply = _next_reply(replies, step.seconds)

    def _start(self, request: AttemptStep, replies: _Replies) -> bool:
        """Starts an attempt in a thread. Returns False if no thread can be started, as during interpreter shutdown."""

        def attempt() -> None:
            try:
                replies.put(self._attempt(request, None))
            except Exception as error:
                replies.put(error)

        context = contextvars.copy_context()  # for tracing libraries that instrument httpx
        try:
            threading.Thread(target=context.run, args=[attempt], name="oarlock-attempt", daemon=True).start()
        except RuntimeError:
            return False
        return True

    def _attempt(self, request: AttemptStep, seconds: float | None) -> AttemptResult:
        started_at, transport = time.monotonic(), self._pools.borrow()
        unused = [transport]
        try:
            response = _exchange(transport, request, seconds)
            if not request.is_waiting_command:
                self._latency = time.monotonic() - started_at
            unused = []  # if give_back is interrupted, `finally` must not close a transport that is back in the pool
            unused = self._pools.give_back(transport)
            return AttemptResult(request, response)
        except httpx.HTTPError as error:
            if isinstance(error, httpx.TimeoutException):
                self._latency = float("inf")
            failure = error
        finally:
            for idle in unused:
                idle.close()
        drop_tracebacks(failure)
        return AttemptResult(request, failure)


def _next_reply(replies: _Replies, seconds: float) -> AttemptResult | None:
    try:
        reply = replies.get(timeout=seconds)
    except queue.Empty:
        return None
    if isinstance(reply, Exception):
        raise reply
    return reply


def _exchange(transport: httpx.BaseTransport, step: AttemptStep, seconds: float | None) -> httpx.Response:
    """Sends a request and reads the response.

    The timeout of httpx limits only a single read, so this function checks the overall deadline after each read.
    """
    response, pieces = transport.handle_request(request := step.build(seconds)), []
    assert isinstance(response.stream, httpx.SyncByteStream)
    for piece in response.stream:
        pieces.append(piece)
        if time.monotonic() > step.deadline:
            raise httpx.ReadTimeout("the response was not complete within the timeout")
    response.stream.close()
    return with_body(response, request, pieces)


@contextlib.contextmanager
def interrupted_by(cancel: Cancellation | None, request: httpx.Request) -> Iterator[None]:
    """Shuts the request's new connection down upon cancellation, which ends a read that blocks another thread."""
    pid = os.getpid()
    sockets: list[socket.socket] = []
    closing = threading.RLock()  # A descriptor that is being closed could already belong to a different socket.

    def shut_down() -> None:
        with closing, contextlib.suppress(OSError):
            for connection in sockets:
                connection.shutdown(socket.SHUT_RDWR)

    def trace(event: str, details: dict[str, Any]) -> None:
        if cancel is not None and event == "connection.connect_tcp.complete":
            with contextlib.suppress(OSError):  # Without a free descriptor, the next heartbeat ends the read.
                sockets.append(details["return_value"].get_extra_info("socket").dup())  # TLS detaches the original.
            if cancel.canceled:
                shut_down()

    if cancel is not None:
        request.extensions["trace"] = trace
    try:
        with on_cancel(cancel, shut_down):
            yield
    finally:
        if os.getpid() != pid:
            inherited.append(sockets)
        with closing:
            while sockets and os.getpid() == pid:
                sockets.pop().close()
