"""Defines `Member`, which runs one cluster member inside a host application.

The member installs no signal handlers, and does not change the application's garbage collector or logging settings.
A failed operation raises `oarlock.Error`, whose `outcome` states whether anything may have been changed.
"""

import ipaddress
import time
from collections.abc import AsyncGenerator, AsyncIterator, Callable, Iterable, Sequence
from contextlib import AbstractAsyncContextManager, asynccontextmanager
from pathlib import Path
from typing import Any, Concatenate, Literal
from urllib.parse import urlsplit

from starlette.requests import Request
from starlette.responses import Response

from oarlock.api.framework.app_factory import problem_response
from oarlock.api.http.asgi import Receive, Scope, Send
from oarlock.api.http.errors import ApiError
from oarlock.base.memory_limit import memory_limit_bytes
from oarlock.cluster.scope import check_scope
from oarlock.cluster.token import decode_token
from oarlock.embedded import cluster_admin
from oarlock.embedded.backend import Backend
from oarlock.embedded.calls import checked_key, checked_keyed_wait
from oarlock.embedded.cluster_admin import Peer
from oarlock.embedded.events import Event, follow
from oarlock.embedded.host_server import HostServer
from oarlock.embedded.isolation import Backends
from oarlock.embedded.node_runner import NodeRunner
from oarlock.embedded.threaded import ThreadedMember
from oarlock.errors import Error, Rejected
from oarlock.runtime.memory_sizes import tuning_for
from oarlock.runtime.settings import (
    DEFAULT_COMMAND_TIMEOUT_SECONDS,
    DEFAULT_QUERY_TIMEOUT_SECONDS,
    MAX_TIMEOUT_SECONDS,
    MIN_TIMEOUT_SECONDS,
    NodeSettings,
    RetainSnapshots,
)
from oarlock.runtime.sharing.memory import budget_for
from oarlock.typed import Machine, TypedMachine
from oarlock.typed.calls import accepts_command_keyword
from oarlock.typed.failed_timers import AsyncFailedTimers
from oarlock.typed.user_errors import plain_rejection, retry_after_ms

REQUEST_SECONDS = 5.0


class Member[M: Machine]:
    """A cluster member that runs a custom state machine inside your own ASGI application.

    The application must run the member's lifespan, and serve `asgi` at the member's URL:

        member = Member(Bank, name="b1", data_dir="data/b1", url="http://127.0.0.1:8000/raft")
        app = FastAPI(lifespan=member.lifespan)
        app.mount("/raft", member.asgi)

    A synchronous program, such as a Flask or Django application, uses `in_thread` instead. Tests use
    `oarlock.testing.isolated`.

    Run only one process for each data directory, and use the member only from the event loop that started it. The
    methods and properties that need a running member raise `Error` with the code `not_started` if you use them before
    `start`. After a fatal error such as a disk failure, they raise `Error` with the code `member_failed`. The member
    then reports the failure in its status and metrics, and does not vote until you restart the program.

    The constructor takes these arguments:

    * `machine`: the `Machine` subclass to replicate. Pass the class, not an instance.
    * `name`: a stable name for this member, from which its node ID is derived.
    * `data_dir`: the directory for this member's log and state.
    * `url`: the URL at which the other members reach `asgi`, including the port and the mount path.
    * `token` or `token_file`: the cluster token, which must be the same on all members. A new cluster needs a token
      of at least 16 characters. The token may be omitted only if all URLs are loopback addresses. The member then uses
      a random token that all processes of the current user share, in `~/.local/state/oarlock/embedded-token`.
    * `ca_file`: the CA certificate that signs the certificates at the members' `https` URLs. The default is
      `OARLOCK_CA_FILE`, or else the system's CAs. The application's other connections are not affected.
    * `join`: the URLs of all members, in the same order on each member. A member with an empty data directory joins the
      cluster that it finds at these URLs.
    * `bootstrap`: whether the member may create a cluster. The default is True only for a member without a token. If
      True, and all other members report that they have no cluster, the first member in `join` bootstraps one, which
      accepts commands once all have joined. With an empty `join`, the member bootstraps its own cluster. No member
      bootstraps if it, or a listed member, knows of an earlier cluster. If False, the member waits for
      `oarlock cluster bootstrap`. To restore a backup, start all members with False and with empty data directories.
    * `timeout`: the time limit in seconds for each `do`, `query` and `read`, including its retries. The running time of
      a query is not included.
    * `scope`: a name for this installation of the cluster, like `oarlock serve --scope`. It lets a member detect that
      its data directory was copied from a different installation.
    * `skip`: the indexes of commands to skip because they never finish, like `oarlock serve --skip`. This applies only
      to log entries from before cluster version 3. Pass the same indexes to all members.
    * `command_timeout`: the time in seconds, from 1 to 86,400, after which the leader aborts a command.
    * `query_timeout`: the time in seconds, from 1 to 86,400, after which this member aborts a query.
    * `metrics`: if True, the member serves its Prometheus metrics at `URL/metrics`, without authentication.
    * `console`: if True, the member serves the web console at `URL/console/`, and the HTTP API, including the overview,
      at `URL/v1/`. The API requires the cluster token, or a client token if authentication is enabled.
    * `hold_cluster_version`: if True, the cluster keeps its version, so that you can undo an upgrade of Oarlock.
    * `hold_class_version`: if True, a new version of your class is not activated, so that you can roll it back.
    * `retain_snapshots`: whether the member keeps snapshots beside its state, like `oarlock serve --retain-snapshots`.
    * `auto_defragment`: if False, the member defragments its state file only on request.

    The constructor raises `ValueError` for an invalid scope, index, time limit or `retain_snapshots`, or for a
    missing or invalid token. It raises `OSError` if `token_file` cannot be read.
    """

    def __init__(
        self,
        machine: type[M],
        *,
        name: str,
        data_dir: str | Path,
        url: str,
        token: str | None = None,
        token_file: str | Path | None = None,
        ca_file: str | Path | None = None,
        join: Sequence[str] = (),
        bootstrap: bool | None = None,
        timeout: float = REQUEST_SECONDS,
        scope: str = "",
        skip: Iterable[int] = (),
        command_timeout: float = DEFAULT_COMMAND_TIMEOUT_SECONDS,
        query_timeout: float = DEFAULT_QUERY_TIMEOUT_SECONDS,
        metrics: bool = False,
        console: bool = False,
        hold_cluster_version: bool = False,
        hold_class_version: bool = False,
        retain_snapshots: Literal["auto", "always", "never"] = "auto",
        auto_defragment: bool = True,
    ) -> None:
        """Configures the member. The data directory, the CA file and the user's token are not opened before `start`."""
        check_scope(scope)
        for option, seconds in (("command_timeout", command_timeout), ("query_timeout", query_timeout)):
            if not isinstance(seconds, (int, float)) or not MIN_TIMEOUT_SECONDS <= seconds <= MAX_TIMEOUT_SECONDS:
                raise ValueError(
                    f"{option} must be a number of seconds from {MIN_TIMEOUT_SECONDS} to {MAX_TIMEOUT_SECONDS},"
                    f" not {seconds!r}"
                )
        if retain_snapshots not in list(RetainSnapshots):
            raise ValueError(f"retain_snapshots must be 'auto', 'always' or 'never', not {retain_snapshots!r}")
        url, join = url.rstrip("/"), [join_url.rstrip("/") for join_url in join]
        memory_limit = memory_limit_bytes()
        settings = NodeSettings(
            name,
            Path(data_dir),
            url,
            url,
            _token(token, token_file, [url, *join]),
            scope=scope,
            command_timeout_seconds=command_timeout,
            query_timeout_seconds=query_timeout,
            console=console,
            hold_cluster_version=hold_cluster_version,
            hold_class_version=hold_class_version,
            retain_snapshots=RetainSnapshots(retain_snapshots),
            auto_defragment=auto_defragment,
            # A large limit is meant for the application, so it does not raise the budget.
            request_memory_bytes=min(budget_for(memory_limit), budget_for(None)),
            memory_limit_bytes=memory_limit,
            tuning=tuning_for(memory_limit),
        )
        bootstrap = not settings.token if bootstrap is None else bootstrap
        typed = TypedMachine(machine, _parse_skip(skip))
        ca_file = None if ca_file is None else str(ca_file)
        runner = NodeRunner(
            typed, settings, join, bootstrap=bootstrap, timeout=timeout, metrics=metrics, ca_file=ca_file
        )
        self._backends = Backends(Backend(runner))
        self._server = HostServer(url)

    @property
    def _runner(self) -> NodeRunner:
        return self._backends.current.runner

    # -- lifecycle -------------------------------------------------------------------------------------------------

    @asynccontextmanager
    async def lifespan(self, app: Any = None) -> AsyncIterator[None]:
        """An async context manager that calls `start` on entry and `stop` on exit. `app` is ignored.

        Pass it as the `lifespan` of a FastAPI or Starlette application, or enter it within your own lifespan.
        """
        await self.start()
        try:
            yield
        finally:
            await self.stop()

    def in_thread(self, listen: str | None = None, *, wait_seconds: float = 0.0) -> ThreadedMember[M]:
        """Returns an object that runs this member in a background thread, for use in a synchronous program.

            with member.in_thread(listen="10.0.0.1:2380") as bank:
                bank.do(Bank.open, "ann", 100)

        The thread opens its own port for the other members. It serves plain HTTP there, under the path of `url`.
        `listen` is the address of that port, as `HOST:PORT`, `[IPV6]:PORT`, or `:PORT` for all addresses. The default
        is the host and the port of `url`. Use only the returned object afterward, and not the methods of this `Member`.

        If another process is using the port or the data directory, `start` waits for up to `wait_seconds`. Set this
        argument if your server starts a new worker before the old worker has exited, as gunicorn does on SIGHUP.

        Raises `ValueError` if `listen` or `url` is not valid.
        """
        return ThreadedMember(self._backends, listen, wait_seconds)

    async def start(self) -> None:
        """Opens the data directory and starts the member. A `Member` can be started only once.

        This method does not wait for the cluster. The member joins in the background as soon as the application serves
        `asgi`. To wait until it has joined, call `ready`.

        Raises `Error` with the code `data_directory` if the directory cannot be used, for example because another
        process has it open. The code is `member_failed` if the CA file or the file of the user's token cannot be used,
        and `already_started` for a second call.
        """
        await self._backends.current.start(self._server)

    async def stop(self) -> None:
        """Stops the member, and closes its streams and data directory. A leader first transfers its leadership.

        The member stays in the cluster's configuration, unless you call `leave` first. Repeated or concurrent calls
        wait for the same shutdown. That shutdown continues even if the caller is cancelled.
        """
        await self._backends.current.stop()

    async def ready(self, timeout: float | None = None) -> None:  # noqa: ASYNC109  # The error gives the reason.
        """Waits until this member is a voter that has caught up and reaches a quorum. Use it as a health check.

        In each call, a majority of the voters confirms that this member has applied all acknowledged commands. Nothing
        is written. After `timeout` seconds, the method raises `Error` with the code `timeout` and the reason. The
        majority has one second to respond even if `timeout` is shorter. By default, there is no time limit. A member
        that is low on disk space stays ready, because it still serves queries.

        Do not await this method during the startup phase of the lifespan. The member can join only while the
        application serves `asgi`, and serving begins after that phase.

        Raises `Error` if the member cannot start, has stopped, has failed or has been removed. It also raises `Error`
        if the member is in a state in which it serves no requests, such as `Outdated` or `Corrupt`.

        A wrong token, a wrong URL or a rejection by the cluster can keep the member from joining. If that lasts longer
        than the member's `timeout`, this method raises `Error` with the code `join_failed`. The member still keeps
        trying to join.
        """
        await self._runner.ready(timeout)

    async def leave(self) -> None:
        """Permanently removes this member from the cluster. The member's data directory can be deleted after `stop`.

        Raises `Error` if the removal is rejected or is not confirmed within 30 seconds.
        """
        await cluster_admin.leave(self._backends.current.node_with_peers())

    # -- the peer port ------------------------------------------------------------------------------------------------

    async def asgi(self, scope: Scope, receive: Receive, send: Send) -> None:
        """The ASGI application for requests from other members and for the admin API. Mount it at the path of `url`.

        It requires the cluster token, and responds with status 503 until the member has been started. It also serves
        the metrics and the console, if they are enabled.
        """
        if scope["type"] != "http":
            return
        path, root = scope["path"], scope.get("root_path", "")
        if root and path.startswith(root):
            path = path[len(root) :] or "/"
        with self._server.serving(scope):
            await self._backends.own.runner.serve(
                {**scope, "path": path, "raw_path": path.encode(), "root_path": ""}, receive, send
            )

    # -- commands and reads -------------------------------------------------------------------------------------------

    @accepts_command_keyword
    async def do[R, **P](self, command: Callable[Concatenate[M, P], R], /, *arguments: P.args, **named: P.kwargs) -> R:
        """Replicates a command, waits until it has been applied, and returns its result.

        `command` is a `@command` method of the state machine's class, as in `await member.do(Bank.open, "ann", 100)`.
        Any member accepts commands, because a follower forwards them to the leader.

        If the leader changes, the member retries the command until the timeout. An automatic idempotency key ensures
        that the command is applied at most once. The command runs without a key if its result is too large to be stored
        with the key (over 64 KiB), or if the cluster already stores too many keys. In that case, the member stops
        retrying as soon as an attempt may have been applied.

        Raises:

        * `Rejected` if the command raises `Rejected`, and `MachineError` if it raises any other exception. In both
          cases, nothing was changed.
        * `TypeError` if `command` is not a command of the class, or the arguments do not match its parameters.
        * `Error` for any other failure, such as a timeout. If its `outcome` is `unknown`, the command may have been
          applied. Use `once` to make your own retries safe.
        """
        backend = self._backends.current
        result: R = await backend.run(backend.calls.do("", command, arguments, named))
        return result

    def once(self, key: str) -> Once[M]:
        """Returns an object whose `do` method runs a command with the idempotency key `key`.

        Use it as `await member.once(key).do(...)`. A retry with the same key within five minutes, on any member,
        returns the first result instead of running the command again. `oarlock.client.uuid7` generates suitable keys.

        Raises `ValueError` unless `key` is a string of 1 to 255 visible ASCII characters.
        """
        return Once(self._backends, checked_key(key))

    def waiting(self, seconds: float) -> Waiting[M]:
        """Returns an object whose `do` method waits for up to `seconds` while the command raises `NotYet`.

            job = await member.waiting(30).do(Jobs.take, "w1")

        The command is executed again after each change to the data that it has read. If several calls are waiting, the
        oldest call is executed first. The wait continues during an outage, and ends if the task is cancelled. `seconds`
        may be `math.inf`. Raises `ValueError` if `seconds` is negative or not a number.
        """
        return Waiting(self._backends, "", seconds)

    async def query[R, **P](self, query: Callable[Concatenate[M, P], R], /, *arguments: P.args, **named: P.kwargs) -> R:
        """Runs a `@query` method and returns its result, as in `await member.query(Bank.balance, "ann")`.

        The query is linearizable, so it sees every command that was acknowledged before the call. If the leader
        changes, the member retries until the timeout.

        Raises:

        * `Rejected` if the query raises `Rejected`, and `MachineError` if it raises any other exception.
        * `MachineError` with the code `query_timeout` if the query exceeds its time limit.
        * `TypeError` if `query` is not a query of the class, or the arguments do not match its parameters.
        * `Error` if the member has no cluster, or if the read cannot be confirmed within the timeout.
        """
        backend = self._backends.current
        result: R = await backend.run(backend.calls.query(query, arguments, named))
        return result

    def watch_query[R, **P](
        self, query: Callable[Concatenate[M, P], R], /, *arguments: P.args, **named: P.kwargs
    ) -> AsyncGenerator[R]:
        """Yields the current result of a query, and then each new result. The iteration never ends by itself.

            async for flag in member.watch_query(Flags.get, "dark-mode"): ...

        The first result is linearizable. Intermediate results may be skipped. Each result is newer than the previous
        result and differs from it. After the first result, an outage of the cluster only pauses the iteration.

        Raises the same errors as `query`. If the query raises an exception when it runs again after a change, the
        iteration ends with that error. When the member stops, the iteration raises `Error` with the code `stopping`.
        """
        backend = self._backends.current
        return backend.iterate(backend.live.watch(query, arguments, named))

    def read(self, *, stale: bool = False) -> AbstractAsyncContextManager[M]:
        """Returns an async context manager that provides a read-only instance of the state machine.

            async with member.read() as bank:
                balance = bank.balance("ann")

        The read is linearizable, so it sees every command that was acknowledged before the block was entered. With
        `stale=True`, the read sees this member's local state instead. A stale read works without a leader, but may be
        out of date.

        The block runs on the event loop without a time limit, so use `query` for anything slow.

        Do not `await` inside the block, because the instance is closed when control returns to the event loop. Reading
        a table or a value after that raises `RuntimeError`. Entering the block raises `Error` if the member has no
        cluster, or if the read cannot be confirmed within the timeout.
        """
        return self._backends.current.read(stale=stale)

    @property
    def failed_timers(self) -> AsyncFailedTimers:
        """Lists, retries and discards the cluster's failed timers, as in `await member.failed_timers.retry_all()`."""
        backends = self._backends
        return AsyncFailedTimers(
            lambda start: backends.current.run(backends.current.calls.read_failed_timers(start)),
            lambda *arguments: backends.current.run(backends.current.calls.run_timer_command(*arguments)),
        )

    # -- the cluster --------------------------------------------------------------------------------------------------

    @property
    def id(self) -> str:
        """The node ID of this member."""
        return self._runner.running_node().node_id

    @property
    def members(self) -> list[Peer]:
        """The voters and learners in this member's latest configuration. Empty until the member joins a cluster."""
        return self._backends.current.inspect(cluster_admin.peers)

    async def events(self) -> AsyncIterator[Event]:
        """Yields member events. The first events describe the current status, and each later event describes a change.

        Events are computed by comparing successive statuses, so changes in quick succession may be merged. The
        iteration ends when the member stops, or when the application's server begins to shut down.
        """
        async for event in self._backends.current.iterate(follow(self._runner)):
            yield event

    async def transfer(self, target: str = "") -> None:
        """Transfers leadership to the voter with the node ID `target`. This method works on any member.

        The default target is the first voter in `members` that is not the leader, or another voter if that one is
        silent or impaired. Raises `Error` if the target is not a suitable voter or does not become the leader in time.
        """
        await cluster_admin.transfer(self._backends.current.node_with_peers(), target)

    async def snapshot(self) -> int:
        """Takes a snapshot of this member's state, and returns the index of the last log entry that it includes.

        Members also take snapshots automatically. Raises `Error` if the snapshot cannot be taken.
        """
        return await self._backends.current.run(cluster_admin.snapshot(self._runner.running_node()))


class Once[M: Machine]:
    """Runs a command with a given idempotency key. `Member.once` returns this object."""

    def __init__(self, backends: Backends, key: str) -> None:
        self._backends, self._key = backends, key

    @accepts_command_keyword
    async def do[R, **P](self, command: Callable[Concatenate[M, P], R], /, *arguments: P.args, **named: P.kwargs) -> R:
        """Works like `Member.do`, but uses the idempotency key that was passed to `once`.

        If a command already ran with that key within the last five minutes, this method returns the stored result
        instead of running the command again.

        Raises `Error` with the code `idempotency_key_reused` if the key was used for a different command or different
        arguments. The code is `idempotency_expired` if the key is a UUIDv7 that is so old that the cluster may have
        forgotten it. The command is rejected with the code `result_too_large` if its encoded result exceeds 64 KiB.
        """
        backend = self._backends.current
        result: R = await backend.run(backend.calls.do(self._key, command, arguments, named))
        return result

    def waiting(self, seconds: float) -> Waiting[M]:
        """Works like `Member.waiting`, but the command uses the idempotency key that was passed to `once`.

        A `NotYet` result is not stored under the key, so a later call with the same key runs the command again.

        Raises `ValueError` if the key is a UUIDv7 and `seconds` exceeds 120, because such a key could become too old
        during the wait.
        """
        return Waiting(self._backends, self._key, seconds)


class Waiting[M: Machine]:
    """Runs commands. If a command raises `NotYet`, the call waits for it to succeed, up to a time limit.

    `Member.waiting` returns this object.
    """

    def __init__(self, backends: Backends, key: str, seconds: float) -> None:
        self._backends, self._key, self._seconds = backends, key, checked_keyed_wait(key, seconds)

    async def do[R, **P](self, command: Callable[Concatenate[M, P], R], /, *arguments: P.args, **named: P.kwargs) -> R:
        """Works like `Member.do`, but raises `NotYet` only after the wait time has expired."""
        backend = self._backends.current
        result: R = await backend.run(backend.calls.do(self._key, command, arguments, named, self._seconds))
        return result


def _token(token: str | None, file: str | Path | None, urls: Sequence[str]) -> str:
    """Returns the configured token, or "" if the member may use the local token of the current user."""
    if token is not None and file is not None:
        raise ValueError("pass either token or token_file, not both")
    if file is not None:
        try:
            return decode_token(Path(file).read_bytes())
        except ValueError as error:
            raise ValueError(f"the token file {file} does not contain a valid token: {error}") from None
    if token:
        return token
    for url in urls:
        host = urlsplit(url).hostname or ""
        try:
            local = ipaddress.ip_address(host).is_loopback
        except ValueError:
            local = host == "localhost"
        if not local:
            raise ValueError(
                f"{url} is not a loopback address, so a cluster token is required; pass the same token= or token_file="
                " to every member"
            )
    return ""


def _parse_skip(skip: Iterable[int]) -> frozenset[int]:
    indexes = list(skip) if isinstance(skip, Iterable) else None
    if indexes is None or not all(type(index) is int and index > 0 for index in indexes):
        raise ValueError(f"skip must be a list of positive integers, such as [42], not {skip!r}")
    return frozenset(indexes)


async def problem(request: Request, error: Exception) -> Response:
    """A FastAPI or Starlette exception handler that returns an `Error` as problem details (RFC 9457).

        app.add_exception_handler(oarlock.Error, oarlock.problem)

    The response has the error's HTTP status. Its JSON body includes `code`, `detail`, `retryable` and `outcome`. Any
    other exception is raised again.
    """
    if not isinstance(error, Error):
        raise error
    pause_ms = retry_after_ms(error, time.time())
    extra = {"retry_after_seconds": pause_ms / 1000} if pause_ms else None
    if isinstance(error, Rejected):  # A query may raise a subclass that lacks some attributes.
        error = plain_rejection(error)
    response = ApiError(
        error.code, error.message, status=error.status, retryable=error.retryable, outcome=error.outcome, extra=extra
    )
    return problem_response(response)
