"""Runs a member's event loop and peer port in a background thread. Other threads can submit coroutines to that loop.

Invariants:
* A caller never waits for a thread that no longer exists. In particular, a forked process does not inherit the member's
  thread, so a call there fails immediately.
* A forked process does not keep the member's port or its data directory in use.
* The member stops cleanly when the interpreter exits.
* Ctrl-C can interrupt `run` at any point. The caller therefore waits for its result on a `SimpleQueue`, whose
  operations cannot be left half done. `run_coroutine_threadsafe` is not used, because an interruption could leave the
  future's lock held or a coroutine unawaited. That function could also cause the `__del__` method of the call's asyncio
  task to run in the caller's thread. Python discards a KeyboardInterrupt that is raised in `__del__`.
"""

import asyncio
import concurrent.futures
import contextlib
import errno
import functools
import os
import queue
import re
import socket
import threading
import time
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any, cast
from urllib.parse import urlsplit

from oarlock.api.http.asgi import Receive, Scope, Send, respond_problem
from oarlock.api.http.errors import ApiError
from oarlock.api.server import Servers, bind
from oarlock.base.event_logging import log
from oarlock.embedded.node_runner import DirectoryBusy, NodeRunner, stopped_error
from oarlock.errors import Error, Outcome
from oarlock.peers.handshake import BadHandshake, split_url
from oarlock.runtime.custom.queries.threads import QueryThread
from oarlock.runtime.node import Node

type _Replies = queue.SimpleQueue[tuple[object, BaseException | None]]  # receives one call's result or exception

STOP_SECONDS = 25.0
RETRY_SECONDS = 0.1  # the interval between attempts to take over the port and the data directory
LATE_SECONDS = 2.0  # A caller waits this much longer than a call's own timeout, in case the event loop is blocked.
DRAIN_SECONDS = 1.0  # After the member has stopped, the calls in progress have this long to report their own errors.

_running: set[MemberThread] = set()

_ADDRESS = re.compile(r"(?:\[(?P<v6>[^\]/]+)\]|(?P<host>[^\[\]:/\s]*)):(?P<port>[0-9]{1,5})")


class MemberThread:
    """The background thread of one member, which listens unless `address` is None. Public methods are thread-safe."""

    def __init__(self, runner: NodeRunner, address: tuple[str, int] | None, wait_seconds: float) -> None:
        self._runner, self._wait_seconds = runner, wait_seconds
        self._address = address
        self._path = mount_path(runner.settings.peer_url)
        self._pid: int | None = None  # the process in which `start` was called
        self._starting = threading.Lock()
        self._lock = threading.Lock()  # guards `_loop`
        self._loop: asyncio.AbstractEventLoop | None = None  # set while the thread accepts calls
        self._thread: threading.Thread | None = None
        self._listener: socket.socket | None = None
        self._stop: concurrent.futures.Future[None] = concurrent.futures.Future()
        self._calls: dict[_Replies, asyncio.Task[object]] = {}
        self._stopped_by_exit = False

    # -- the callers' threads -----------------------------------------------------------------------------------------

    def start(self) -> None:
        """Starts the member's thread, and waits until its port accepts requests.

        Raises Error if the start fails. You may then call `start` again.
        """
        self._check_process()
        with self._starting:
            if self._stop.done() or self._runner.node is not None:
                name = self._runner.settings.name
                reason = f"the member {name} has already been started; to restart it, create a new one"
                raise Error(reason, code="already_started")
            deadline = time.monotonic() + self._wait_seconds
            while True:
                try:
                    return self._start_once()
                except (PortBusy, DirectoryBusy) as error:
                    if time.monotonic() >= deadline:
                        cause = error.message.partition(";")[0]
                        raise Error(f"{cause}; {conflict_remedy()}", code=error.code) from None
                time.sleep(RETRY_SECONDS)

    def _start_once(self) -> None:
        _install_hooks()
        started: concurrent.futures.Future[None] = concurrent.futures.Future()
        listener = self._listener = None if self._address is None else open_listener(*self._address)
        thread = threading.Thread(target=self._main, args=(listener, started), name="oarlock-member", daemon=True)
        self._pid, self._thread = os.getpid(), thread
        _running.add(self)
        try:
            thread.start()
            error = started.exception()
        except BaseException:  # After Ctrl-C, the caller does not expect a running member.
            self.stop()
            if listener is not None:
                listener.close()
            raise
        if error is not None:
            thread.join()
            self._pid = self._thread = None
            raise error

    def stop(self) -> None:
        """Stops the member and waits for its thread. Does nothing before `start`, or in a forked process."""
        thread = self._thread
        if thread is None or self._pid != os.getpid():
            return
        with contextlib.suppress(concurrent.futures.InvalidStateError):
            self._stop.set_result(None)
        if thread.is_alive() and thread is not threading.current_thread():
            thread.join(STOP_SECONDS)
            if thread.is_alive():
                log.error("stop_timed_out", effect="the member has not stopped; acknowledged writes are durable")

    def run[T](self, work: Callable[[], Awaitable[T]], *, seconds: float | None = None, changes: bool = False) -> T:
        """Runs `work` on the member's event loop, and returns its result.

        If `work` has its own timeout, pass that timeout as `seconds`. This method then stops waiting shortly after the
        timeout has expired. Pass `changes=True` if `work` may change the state. If such a call times out or is
        interrupted by a shutdown, its error has the outcome `unknown` instead of `not_applied`.
        """
        self._check_process()
        caller, node = threading.current_thread(), self._runner.node
        if caller is self._thread or (node and isinstance(caller, QueryThread) and caller.loop is node.loop):
            raise RuntimeError("a command or query must not call the member that runs it; that would deadlock")
        outcome: Outcome = "unknown" if changes else "not_applied"
        limit = None if seconds is None else min(seconds + LATE_SECONDS, threading.TIMEOUT_MAX)
        replies: _Replies = queue.SimpleQueue()
        try:
            with self._lock:
                self._accepting_loop().call_soon_threadsafe(self._start_call, work, replies)
            result, error = replies.get(timeout=limit)
        except BaseException as interruption:
            with self._lock:
                if self._loop is not None:
                    self._loop.call_soon_threadsafe(self._cancel_call, replies)
            if not isinstance(interruption, queue.Empty):
                raise
            reason = f"the member's thread did not respond within {seconds:g} s; a command or query may be blocking it"
            raise Error(reason, code="timeout", outcome=outcome, retryable=not changes, status=504) from None
        if isinstance(error, asyncio.CancelledError):
            reason = "the member stopped before the call had finished"
            raise Error(reason, code="stopping", outcome=outcome, retryable=not changes, status=503)
        if error is not None:
            raise error
        return cast(T, result)

    def inspect[T](self, read: Callable[[Node], T]) -> T:
        """Calls `read` on the member's event loop."""

        async def on_loop() -> T:
            return read(self._runner.running_node())

        return self.run(on_loop, seconds=self._runner.timeout)

    def submit[T](self, work: Coroutine[Any, Any, T]) -> asyncio.Future[T]:
        """Runs `work` on the member's event loop, for a caller on a different event loop. Raises Error."""
        try:
            self._check_process()
            with self._lock:
                return asyncio.wrap_future(asyncio.run_coroutine_threadsafe(work, self._accepting_loop()))
        except Error:
            work.close()
            raise

    def check_running(self) -> None:
        """Raises Error unless the member is running in this process."""
        self._check_process()
        self._accepting_loop()

    def _accepting_loop(self) -> asyncio.AbstractEventLoop:
        if (loop := self._loop) is not None:
            return loop
        if self._stopped_by_exit:
            reason = (
                "this member has stopped because the main thread has ended; join your threads before the program exits"
            )
            raise Error(reason, code="stopping", status=503)
        if self._stop.done():
            raise stopped_error()
        raise Error("the member has not been started; call `start`, or use a `with` block", code="not_started")

    def _check_process(self) -> None:
        if self._pid not in (None, os.getpid()):
            raise Error(
                f"the member was started in process {self._pid}, and cannot be used in the forked process"
                f" {os.getpid()}; start it after the fork, for example in gunicorn's `post_worker_init` hook, or do not"
                " use --preload",
                code="forked",
            )

    # -- the member's thread ------------------------------------------------------------------------------------------

    def _main(self, listener: socket.socket | None, started: concurrent.futures.Future[None]) -> None:
        try:
            with listener or contextlib.nullcontext(), asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
                runner.run(self._serve(listener, started))
        except BaseException as error:
            if started.done():
                raise
            started.set_exception(error)
        finally:
            _running.discard(self)

    async def _serve(self, listener: socket.socket | None, started: concurrent.futures.Future[None]) -> None:
        await self._runner.start(None)
        async with contextlib.AsyncExitStack() as stack:
            stack.push_async_callback(self._runner.stop)
            stack.push_async_callback(self._reject_calls)
            if listener is not None:
                servers = await Servers.start_embedded(self._asgi, listener)
                stack.push_async_callback(servers.stop)
            stack.push_async_callback(self._runner.stop)  # This runs first, because the handover needs the port.
            self._loop = asyncio.get_running_loop()
            started.set_result(None)
            await asyncio.wrap_future(self._stop)

    async def _reject_calls(self) -> None:
        with self._lock:
            self._loop = None
        for _ in range(2):  # A submitted call becomes a task in one iteration, and starts in the next.
            await asyncio.sleep(0)
        if self._calls:
            await asyncio.wait(self._calls.values(), timeout=DRAIN_SECONDS)

    def _start_call(self, work: Callable[[], Awaitable[object]], replies: _Replies) -> None:
        async def call() -> object:
            return await work()

        def reply(task: asyncio.Task[object]) -> None:
            del self._calls[replies]
            error = asyncio.CancelledError() if task.cancelled() else task.exception()
            replies.put((task.result() if error is None else None, error))

        self._calls[replies] = asyncio.create_task(call())
        self._calls[replies].add_done_callback(reply)

    def _cancel_call(self, replies: _Replies) -> None:
        if (task := self._calls.get(replies)) is not None:
            task.cancel()

    async def _asgi(self, scope: Scope, receive: Receive, send: Send) -> None:
        """Serves a request on the peer port. Responds with 404 unless the request's path is under the member's URL."""
        if not scope["path"].startswith(f"{self._path}/"):
            reason = (
                f"this member serves requests only under {self._path}; use the URL {self._runner.settings.peer_url}"
            )
            await respond_problem(send, ApiError("wrong_path", reason, status=404), [(b"connection", b"close")])
            return
        # The scope is changed in place, because the connection reads the keys that the application adds to it.
        scope["path"] = scope["path"].removeprefix(self._path)
        scope["raw_path"] = scope["path"].encode()
        await self._runner.serve(scope, receive, send)

    # -- hooks --------------------------------------------------------------------------------------------------------

    def _at_exit(self) -> None:
        self._stopped_by_exit = True
        self.stop()

    def _after_fork(self) -> None:
        """Runs in a forked child, and closes its inherited copies of the listening socket and the data directory lock.

        The parent process is not affected.
        """
        with contextlib.suppress(OSError):
            if self._listener is not None:
                self._listener.close()
            if self._runner.node is not None:
                self._runner.node.directory.close_after_fork()


@functools.cache
def _install_hooks() -> None:
    def at_exit() -> None:
        for thread in list(_running):
            thread._at_exit()

    def after_fork() -> None:
        for thread in list(_running):
            thread._after_fork()

    # `atexit` runs too late. By then `concurrent.futures` has shut down the thread pools that the member needs in order
    # to stop. That package uses the same private function, whose callbacks run in reverse order of registration.
    threading._register_atexit(at_exit)  # type: ignore[attr-defined]
    os.register_at_fork(after_in_child=after_fork)


class PortBusy(Error):
    """Another socket is already listening on the address."""

    code = "cannot_listen"


def listen_address(listen: str | None, url: str) -> tuple[str, int]:
    """Returns the host and the port from `listen`, or from `url` if `listen` is None. Raises ValueError."""
    try:
        scheme, host, port, _ = split_url(url)
    except BadHandshake as error:
        raise ValueError(f"the member's url cannot be used: {error}") from None
    if listen is None:
        if scheme == "https":
            raise ValueError(
                f"a member in a thread serves plain HTTP, so {url} needs a TLS proxy; pass the address to which that"
                ' proxy forwards as listen="HOST:PORT"'
            )
        return host, port
    match = _ADDRESS.fullmatch(listen) if isinstance(listen, str) else None
    if match is None or not 0 < int(match["port"]) < 65536:
        raise ValueError(f'listen must be "HOST:PORT", "[IPV6]:PORT" or ":PORT" for all addresses, not {listen!r}')
    return match["v6"] or ("" if match["host"] == "*" else match["host"]), int(match["port"])


def mount_path(url: str) -> str:
    return urlsplit(url).path


def open_listener(host: str, port: int) -> socket.socket:
    """Returns a listening socket. Raises Error."""
    try:
        return bind(host, port)
    except OSError as error:
        if error.errno == errno.EADDRINUSE:
            raise PortBusy(str(error.strerror)) from None
        reason = f"{error.strerror}; pass an address of this host as `listen`"
        raise Error(reason, code="cannot_listen") from None


def conflict_remedy() -> str:
    """Returns the most likely remedy if another process is using the member's port or its data directory."""
    if os.environ.get("WERKZEUG_RUN_MAIN") == "true":
        return (
            "Flask's reloader imports the program in two processes; in debug mode, start the member only if"
            " `werkzeug.serving.is_running_from_reloader()` returns True"
        )
    if os.environ.get("RUN_MAIN") == "true":
        return (
            "Django's reloader runs `AppConfig.ready` in two processes; start the member in wsgi.py instead, or only if"
            ' `os.environ.get("RUN_MAIN") == "true"`'
        )
    return (
        "the member needs a port of its own, and only one process can run it, so use one worker with several threads"
        " (--workers 1 --threads 8); if a new worker starts before the old worker has exited, pass `wait_seconds`"
    )
