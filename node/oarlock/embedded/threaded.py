"""Defines `ThreadedMember`, which runs one cluster member inside a synchronous program, such as Flask or Django."""

from collections.abc import Callable, Generator
from contextlib import AbstractContextManager
from types import TracebackType
from typing import Concatenate, Self, cast

from oarlock.embedded import cluster_admin
from oarlock.embedded.calls import Calls, checked_key, checked_keyed_wait
from oarlock.embedded.cluster_admin import Peer
from oarlock.embedded.isolation import Backends
from oarlock.embedded.member_thread import MemberThread, listen_address
from oarlock.embedded.node_runner import NodeRunner
from oarlock.embedded.thread_view import ThreadViews
from oarlock.runtime.node import Node
from oarlock.typed import Machine
from oarlock.typed.failed_timers import FailedTimers


class ThreadedMember[M: Machine]:
    """A member that runs in a background thread, as returned by `Member.in_thread`.

    Use it in a `with` block, or call `start` and `stop`. Its methods block, and any number of threads may call them at
    the same time. They raise the same exceptions as the methods of `Member`. There is no `events` method.

    The member belongs to the process that called `start`. In a process that was forked afterward, the methods raise
    `Error` with the code `forked`. If the program does not call `stop`, the member stops when the main thread ends.
    """

    def __init__(self, backends: Backends, listen: str | None, wait_seconds: float) -> None:
        self._backends, runner = backends, backends.own.runner
        self._own_thread = MemberThread(runner, listen_address(listen, runner.settings.peer_url), wait_seconds)
        self._own_views = ThreadViews(backends.own.calls, self._own_thread, runner.timeout)

    @property
    def _runner(self) -> NodeRunner:
        return self._backends.current.runner

    @property
    def _calls(self) -> Calls:
        return self._backends.current.calls

    @property
    def _thread(self) -> MemberThread:
        return isolated.thread if (isolated := self._backends.isolated) else self._own_thread

    @property
    def _views(self) -> ThreadViews:
        return isolated.views if (isolated := self._backends.isolated) else self._own_views

    def __enter__(self) -> Self:
        return self.start()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.stop()

    def start(self) -> Self:
        """Opens the port and the data directory, starts the background thread, and returns this object.

        This method does not wait for the cluster. To wait until the member has joined, call `ready`.

        Raises `Error` with the code `cannot_listen` or `data_directory` if the port or the directory cannot be used.
        After a successful start, another call raises `Error` with the code `already_started`.
        """
        if isolated := self._backends.isolated:
            isolated.set_application_running(True)
        else:
            self._own_thread.start()
        return self

    def stop(self) -> None:
        """Stops the member like `Member.stop`, and waits up to 25 seconds for its thread.

        This method may be called repeatedly.
        """
        if isolated := self._backends.isolated:
            isolated.set_application_running(False)
        else:
            self._own_thread.stop()

    def ready(self, timeout: float | None = None) -> None:
        """Works like `Member.ready`. After `timeout` seconds, it raises `Error` with the code `timeout`."""
        self._thread.run(lambda: self._runner.ready(timeout), seconds=timeout)

    def do[R, **P](self, command: Callable[Concatenate[M, P], R], /, *arguments: P.args, **named: P.kwargs) -> R:
        """Replicates a command and returns its result, like `Member.do`."""
        return ThreadedOnce(self, "").do(command, *arguments, **named)

    def once(self, key: str) -> ThreadedOnce[M]:
        """Returns an object whose `do` method runs a command with the idempotency key `key`, like `Member.once`."""
        return ThreadedOnce(self, checked_key(key))

    def waiting(self, seconds: float) -> ThreadedWaiting[M]:
        """Returns an object whose `do` method waits while the command raises `NotYet`, like `Member.waiting`."""
        return ThreadedWaiting(self, "", seconds)

    def query[R, **P](self, query: Callable[Concatenate[M, P], R], /, *arguments: P.args, **named: P.kwargs) -> R:
        """Runs a linearizable query and returns its result, like `Member.query`."""
        # The time limit applies once to the wait for a thread, and once to the query itself.
        seconds = self._runner.timeout + 2 * self._runner.settings.query_timeout_seconds
        result: R = self._thread.run(lambda: self._calls.query(query, arguments, named), seconds=seconds)
        return result

    def watch_query[R, **P](
        self, query: Callable[Concatenate[M, P], R], /, *arguments: P.args, **named: P.kwargs
    ) -> Generator[R]:
        """Yields the current result of a query, and then waits for each new result, like `Member.watch_query`."""
        return self._backends.current.live.watch_from_thread(self._thread, query, arguments, named)

    def read(self, *, stale: bool = False) -> AbstractContextManager[M]:
        """Returns a context manager that provides a read-only instance of the state machine.

            with member.read() as bank:
                balance = bank.balance("ann")

        The read is linearizable unless `stale` is True, as with `Member.read`. The block runs in the caller's thread
        and does not delay the member. All reads in the block see the same state, even if commands are applied in the
        meantime.

        Keep the block short. The instance is closed after two seconds, or when the member stops or installs a snapshot.
        Reading a table or a value then raises `Error` with the code `view_closed`. Reading the instance after the block
        raises `RuntimeError`.
        """
        return cast("AbstractContextManager[M]", self._views.read(stale=stale))

    @property
    def failed_timers(self) -> FailedTimers:
        """Lists, retries and discards the cluster's failed timers, as in `member.failed_timers.retry_all()`."""
        seconds = self._runner.timeout
        return FailedTimers(
            lambda start: self._thread.run(lambda: self._calls.read_failed_timers(start), seconds=seconds),
            lambda *arguments: self._thread.run(
                lambda: self._calls.run_timer_command(*arguments), seconds=seconds, changes=True
            ),
        )

    @property
    def id(self) -> str:
        """The node ID of this member."""
        return self._inspect(lambda node: node.node_id)

    @property
    def members(self) -> list[Peer]:
        """The voters and learners in this member's latest configuration. Empty until the member joins a cluster."""
        return self._inspect(cluster_admin.peers)

    def transfer(self, target: str = "") -> None:
        """Transfers leadership to the voter with the node ID `target`, like `Member.transfer`."""
        self._thread.run(lambda: cluster_admin.transfer(self._backends.current.node_with_peers(), target), changes=True)

    def snapshot(self) -> int:
        """Takes a snapshot and returns the index of its last log entry, like `Member.snapshot`."""
        return self._thread.run(lambda: cluster_admin.snapshot(self._runner.running_node()))

    def leave(self) -> None:
        """Permanently removes this member from the cluster, like `Member.leave`."""
        self._thread.run(lambda: cluster_admin.leave(self._backends.current.node_with_peers()), changes=True)

    def _inspect[R](self, read: Callable[[Node], R]) -> R:
        return self._thread.inspect(read)


class ThreadedOnce[M: Machine]:
    """Runs a command with a given idempotency key. `ThreadedMember.once` returns this object."""

    def __init__(self, member: ThreadedMember[M], key: str) -> None:
        self._member, self._key = member, key

    def do[R, **P](self, command: Callable[Concatenate[M, P], R], /, *arguments: P.args, **named: P.kwargs) -> R:
        """Replicates a command with the idempotency key and returns its result, like `Once.do`."""
        member = self._member
        result: R = member._thread.run(
            lambda: member._calls.do(self._key, command, arguments, named),
            seconds=member._runner.timeout,
            changes=True,
        )
        return result

    def waiting(self, seconds: float) -> ThreadedWaiting[M]:
        """Works like `ThreadedMember.waiting`, but the command uses the key that was passed to `once`.

        See `Once.waiting` for the details.
        """
        return ThreadedWaiting(self._member, self._key, seconds)


class ThreadedWaiting[M: Machine]:
    """Runs commands. If a command raises `NotYet`, the call waits for it to succeed, up to a time limit.

    `ThreadedMember.waiting` returns this object.
    """

    def __init__(self, member: ThreadedMember[M], key: str, seconds: float) -> None:
        self._member, self._key, self._seconds = member, key, checked_keyed_wait(key, seconds)

    def do[R, **P](self, command: Callable[Concatenate[M, P], R], /, *arguments: P.args, **named: P.kwargs) -> R:
        """Works like `ThreadedMember.do`, but raises `NotYet` only after the wait time has expired."""
        member = self._member
        result: R = member._thread.run(
            lambda: member._calls.do(self._key, command, arguments, named, self._seconds),
            seconds=self._seconds
            + 2 * member._runner.timeout,  # One attempt may overlap the end, and another follows it.
            changes=True,
        )
        return result
