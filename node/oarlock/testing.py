"""Lets an application's tests run without a cluster. `LocalMember` runs a user's state machine:

    from oarlock.testing import LocalMember

    def test_a_transfer_moves_money():
        with LocalMember(Bank) as member:
            member.do(Bank.open, "ann", 100)
            member.do(Bank.open, "bob", 0)
            member.do(Bank.transfer, "ann", "bob", 30)
            with member.read() as bank:
                assert bank.balance("bob") == 30

Commands run as they do on a real member. Each command is atomic. If a command raises an exception other than
`Rejected`, the caller gets a `MachineError` with the original exception as its cause.

To test an application that embeds a `Member`, use `isolated`. To test a key-value client, use `LocalStore`.
"""

import math
import tempfile
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import timedelta
from pathlib import Path
from types import TracebackType
from typing import TYPE_CHECKING, Any, Concatenate, Self

import msgspec

from oarlock.base.wait_time import checked_wait
from oarlock.codec import InvalidArguments
from oarlock.errors import Error, MachineError, NotYet
from oarlock.machine.command import Batch, Command, Result, encode_batch
from oarlock.machine.environment import Environment
from oarlock.machine.execution import Assignment
from oarlock.raft.types import Entry, EntryKind
from oarlock.typed import Machine, TypedMachine
from oarlock.typed.call_encoding import SEE_LOG, call_of, query_of, submitted_call, value_of
from oarlock.typed.calls import Call, accepts_command_keyword
from oarlock.typed.execution.timer_commands import Handled
from oarlock.typed.execution.wait_list import CLOCK_MS
from oarlock.typed.failed_timers import FailedTimers, read_page
from oarlock.typed.inspection import RowPage
from oarlock.typed.runtime_state import RuntimeState
from oarlock.typed.user_errors import describe
from oarlock.typed.versions.active_version import ActiveVersion

if TYPE_CHECKING:
    from oarlock.embedded import Member, ThreadedMember
    from oarlock.local_store import LocalStore as LocalStore
else:

    def __getattr__(name: str) -> object:
        """Imports `LocalStore` on first use, because tests that need only `LocalMember` should not load the server."""
        if name != "LocalStore":
            raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
        from oarlock.local_store import LocalStore

        return LocalStore


# An unlimited wait ends after this much simulated time, so that a test fails and does not hang.
ENDLESS_SECONDS = 3600.0


@contextmanager
def isolated[M: Machine](member: Member[M] | ThreadedMember[M]) -> Iterator[ThreadedMember[M]]:
    """Returns a context manager in which an application's member is a new cluster of one, with an empty state.

        with isolated(member) as bank, TestClient(app) as client:
            bank.do(Bank.open, "ann", 100)
            assert client.get("/balance/ann").json() == 100

    In the block, the member and the result of its `in_thread` are ready, whether or not the application's lifespan
    runs. Any thread or asyncio event loop may use them. The block provides a `ThreadedMember` with the same state, for
    the test's own calls. The state is in a temporary directory, which is deleted afterward.

    The member opens no port and no connection. It keeps its class, name and time limits, and ignores its other
    arguments, including `data_dir`, `url`, `join`, `bootstrap` and `ca_file`. It also differs in these ways:

    * `start` and `stop` may be repeated, and keep the state. `stop` only ends live queries, events and long waits,
      including new ones until the next `start`.
    * Calls succeed during the lifespan's startup, whereas a real member can join only after it.
    * `asgi` responds with status 503, and `leave` and `transfer` raise `Error`.

    Timers run in real time. To simulate time, test the class with `LocalMember`.

    Raises `RuntimeError` if the member is already running or isolated, and `Error` if its class cannot be activated.
    """
    from oarlock.embedded import Member, ThreadedMember  # Tests that need only `LocalMember` do not load the server.

    if not isinstance(member, (Member, ThreadedMember)):
        raise TypeError(f"pass the application's `Member`, not {member!r}; to test only a class, use `LocalMember`")
    with member._backends.isolate() as backends:
        yield ThreadedMember(backends, None, 0.0)


class _ErrorRecorder(RuntimeState):
    """A `RuntimeState` that stores the exceptions of commands, timers and migrations instead of logging them."""

    is_local = True
    error: BaseException | None = None
    timer_error: tuple[str, BaseException] | None = None

    def failed(self, command: str, index: int, error: BaseException) -> None:
        self.error = error

    def timer_failed(self, command: str, index: int, error: BaseException, effect: str, **details: object) -> None:
        self.timer_error = self.timer_error or (command, error)

    def migration_failed(self, version: int, error: BaseException) -> None:
        self.error = error


class LocalMember[M: Machine]:
    """Runs a state machine in this process, without a cluster. Use it in a `with` block, or call `close`.

    `wall_time` is the Unix time that commands see in `self.context`. Time passes only when you call `advance`, or while
    a command waits. Use a `LocalMember` from one thread at a time.
    """

    def __init__(self, machine: type[M], *, wall_time: float = 1_700_000_000.0) -> None:
        self.wall_time = wall_time
        self._directory = tempfile.TemporaryDirectory(prefix="oarlock-")
        self._time_ms = self._term = 0
        self._active_class: type[Machine] = machine
        self._open(machine)
        self._apply(EntryKind.VERSION, msgspec.msgpack.encode(self._machine.version))
        self._activate()
        self.advance(0)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()

    def close(self) -> None:
        """Deletes the state."""
        self._environment.close()
        self._directory.cleanup()

    @accepts_command_keyword
    def do[R, **P](self, command: Callable[Concatenate[M, P], R], /, *arguments: P.args, **named: P.kwargs) -> R:
        """Runs a command and returns its result. Raises `Rejected`, `MachineError` or `TypeError`, like `Member.do`."""
        result: R = self._do(command, arguments, named)
        return result

    def waiting(self, seconds: float) -> LocalWaiting[M]:
        """Returns an object whose `do` method waits for up to `seconds` if the command that it runs raises `NotYet`.

        The wait advances the member's simulated time. Timers fire in the meantime, and the command is tried again after
        each timer. If `seconds` is `math.inf`, the wait is limited to one hour. If a timer fails, `do` raises
        `MachineError`, as `advance` does.
        """
        return LocalWaiting(self, ENDLESS_SECONDS if checked_wait(seconds) == math.inf else seconds)

    def query[R, **P](self, query: Callable[Concatenate[M, P], R], /, *arguments: P.args, **named: P.kwargs) -> R:
        """Runs a query and returns its result. Raises `TypeError` if the arguments do not match its parameters."""
        call = query_of(self._machine.cls, query)
        bound = call.signature.bind(arguments, named)
        with self.read() as state:
            result: R = self._machine.run_query(call, state, bound)
        call.signature.value_json(result)  # The HTTP API must be able to return the result.
        return result

    def watch_query[R, **P](
        self, query: Callable[Concatenate[M, P], R], /, *arguments: P.args, **named: P.kwargs
    ) -> Iterator[R]:
        """Returns an iterator that yields the query's present result, and then each new result.

        Only the test itself can change the state, so the iterator stops instead of blocking when it has no new result.
        You can iterate over it again after running more commands. `list(watch)` is empty if the result has not changed
        since the iterator last yielded it.
        """
        signature = query_of(self._machine.cls, query).signature
        signature.bind(arguments, named)
        return _Results(lambda: self.query(query, *arguments, **named), signature.value_response, self._query_inputs)

    @contextmanager
    def read(self) -> Iterator[M]:
        """Returns a context manager that provides a read-only instance of the state machine."""
        with self._environment.reader() as trees:
            yield self._machine.view(trees, self._time_ms, int(self.wall_time * 1000))  # type: ignore[misc]  # an M

    @property
    def failed_timers(self) -> FailedTimers:
        """Lists, retries and discards failed timers. A retried timer runs in the next call to `advance`."""
        return FailedTimers(self._read_failed_timers, self._run_timer_command)

    def advance(self, seconds: float | timedelta) -> None:
        """Advances both cluster time and wall time, and runs each timer and periodic command when it becomes due.

        If the command of a timer raises an exception, including `Rejected`, and the timer will not run again, a real
        member logs `timer_failed`. This method instead raises `MachineError`, after it has finished advancing the time.
        The cause of that error is the exception of the first such timer. See also `failed_timers`.
        """
        if isinstance(seconds, timedelta):
            seconds = seconds.total_seconds()
        if not seconds >= 0:
            raise ValueError(f"time cannot advance by {seconds!r} seconds")
        end_ms, end_wall_time = self._time_ms + round(seconds * 1000), self.wall_time + seconds
        while (due_ms := self._due_ms()) <= end_ms:
            self._move_to(due_ms)
            self._run_round()
        self._time_ms, self.wall_time = end_ms, end_wall_time
        failure, self._recorder.timer_error = self._recorder.timer_error, None
        if failure is not None:
            raise MachineError(f"the timer for {failure[0]} raised {type(failure[1]).__name__}") from failure[1]

    def upgrade(self, machine: type[Machine], *, activate: bool = True) -> None:
        """Switches to a different version of the state machine class, and runs its `migrate` if that version is newer.

        Raises an exception if the class is incompatible with the state. If the version cannot be activated, raises a
        `MachineError` whose cause is the original exception. In both cases, the previous class stays in use.

        Once the new class is active, any due timers run, as in `advance`. A failing timer does not undo the upgrade.

        With `activate=False`, the member behaves like an updated leader during a rolling update: the new class runs,
        but the previous version stays active until you call `activate`. You can also call `roll_back` until then.
        """
        previous: Any = self._machine.cls
        self._environment.close()
        try:
            self._open(machine)
            if activate:
                self._activate()
        except BaseException:
            self._environment.close()
            self._open(previous)
            raise
        if machine.version == self._environment.class_version:
            self._active_class = machine
        self.advance(0)

    def activate(self) -> None:
        """Activates the version that `upgrade` has deployed with `activate=False`, and runs its `migrate`.

        Raises `MachineError` if that fails. As in a cluster, the new class then keeps running without being active.
        """
        current: Any = self._machine.cls
        self.upgrade(current)

    def roll_back(self) -> None:
        """Returns to the class of the active version. Raises `RuntimeError` if the current class is already active."""
        if self._machine.cls is self._active_class:
            raise RuntimeError(
                f"version {self._active_class.version} of {self._machine.name} is active, so it cannot be rolled back;"
                " pass `activate=False` to `upgrade`, or revert the release with a higher `version`"
            )
        self.upgrade(self._active_class)

    @property
    def restricted_tables(self) -> tuple[str, ...]:
        """The tables that commands cannot write to until the activation, because an index is changed or removed."""
        return self._active_version().restricted_tables

    def _query_inputs(self) -> object:
        """Returns a value that changes whenever the state, the class or the time changes."""
        return self._environment.applied.index, self._term, self._time_ms, self.wall_time

    def _active_version(self) -> ActiveVersion:
        with self._environment.reader() as trees:
            return self._machine.active_version(trees)

    def _open(self, machine: type[Machine]) -> None:
        self._term += 1
        self._machine = TypedMachine(machine)
        self._machine.runtime = self._recorder = _ErrorRecorder(machine)
        self._environment = Environment.open(Path(self._directory.name, "state.mdb"), self._machine)
        self._executor = self._machine.executor(self._term)
        self._settle()

    def _activate(self) -> None:
        version = self._machine.cls.version
        if version > self._environment.class_version:
            self._run_round(class_due=version)
        if (error := self._recorder.error) is not None:
            raise MachineError(
                f"version {version} of {self._machine.name} cannot be activated: {describe(error)}"
            ) from error

    def _do(self, command: Callable[..., Any], arguments: tuple[Any, ...], named: Mapping[str, Any]) -> Any:
        call = call_of(self._machine.cls, command)
        try:
            bound, active = call.signature.bind(arguments, named), self._active_version()
            payload = submitted_call(call, active.encode_call(call, bound) if active.is_older else bound, keyed=False)
        except InvalidArguments as error:
            raise TypeError(f"{call.name}: {error}") from None
        (result,) = self._run_round([Command(payload)], own_work=False)
        cause, self._recorder.error = self._recorder.error, None
        try:
            return value_of(call, result)
        except MachineError as failed:
            reason = failed.message.partition(SEE_LOG)[0]  # A LocalMember has no log, and attaches the cause instead.
            raise MachineError(reason, code=failed.code) from cause

    def _read_failed_timers(self, start: bytes) -> RowPage:
        with self._environment.reader() as trees:
            return read_page(self._machine.cls, trees, start)

    def _run_timer_command(self, call: Call, timer_id: int | None, cursor: int) -> Handled:
        payload = submitted_call(call, {"timer_id": timer_id, "cursor": cursor}, keyed=False)
        handled: Handled = value_of(call, self._run_round([Command(payload)], own_work=False)[0])
        return handled

    def _wait[R](self, seconds: float, attempt: Callable[[], R]) -> R:
        end_ms = self._time_ms + round(seconds * 1000)
        while True:
            try:
                return attempt()
            except NotYet as error:
                if self._time_ms >= end_ms:
                    raise
                pause_ms = CLOCK_MS if error.retry_after is None else round(error.retry_after * 1000)
            self.advance(max(0, min(end_ms, self._due_ms(), self._time_ms + pause_ms) - self._time_ms) / 1000)

    def _due_ms(self) -> int:
        return self._executor.due_ms(0, own_work=True)

    def _move_to(self, time_ms: int) -> None:
        if time_ms > self._time_ms:
            self.wall_time += (time_ms - self._time_ms) / 1000
            self._time_ms = time_ms

    def _run_round(
        self, commands: Sequence[Command] = (), *, class_due: int = 0, own_work: bool = True
    ) -> list[Result]:
        """Executes a batch of commands as a leader does, applies the entries, and returns the results of `commands`."""
        wall_ms = int(self.wall_time * 1000)
        with self._environment.thread_reader() as reader:
            executed = self._executor.run(reader, Assignment(commands, self._time_ms, wall_ms, class_due, own_work))
        results = dict(executed.unconfirmed + executed.immediate)
        for entry in executed.entries:
            applied = self._apply(EntryKind.COMMANDS, encode_batch(Batch(wall_ms, tuple(entry.commands))))
            results.update(zip(entry.positions, applied, strict=True))
        for position, body in executed.bodies.items():
            results[position] = Result(results[position].status, results[position].revision, body)
        if executed.activation:
            self._apply(EntryKind.MACHINE, executed.activation)
        self._executor.finished(self._environment.applied.index)
        self._settle()
        if executed.out_of_memory:
            raise Error("the member has run out of memory; retry later", code="overloaded", retryable=True, status=429)
        return [results[position] for position in range(len(commands))]

    def _settle(self) -> None:
        with self._environment.thread_reader() as reader:
            self._executor.settle(reader)
            while self._machine.index_check_due:
                self._machine.check_indexes(reader.trees)

    def _apply(self, kind: EntryKind, data: bytes) -> list[Result]:
        entry = Entry(self._environment.applied.index + 1, self._term, kind, self._time_ms, data)
        job = self._environment.begin([entry])
        while not job.run(1.0, lambda: 0.0):
            pass
        return job.commit()[0]


class LocalWaiting[M: Machine]:
    """Runs commands on a `LocalMember`. If a command raises `NotYet`, `do` waits and retries it, up to a time limit.

    `LocalMember.waiting` returns this object.
    """

    def __init__(self, member: LocalMember[M], seconds: float) -> None:
        self._member, self._seconds = member, seconds

    def do[R, **P](self, command: Callable[Concatenate[M, P], R], /, *arguments: P.args, **named: P.kwargs) -> R:
        """Works like `LocalMember.do`, but raises `NotYet` only after the wait time has expired."""
        result: R = self._member._wait(self._seconds, lambda: self._member._do(command, arguments, named))
        return result


class _Results[R](Iterator[R]):
    def __init__(self, evaluate: Callable[[], R], encode: Callable[[R], bytes], inputs: Callable[[], object]) -> None:
        self._evaluate, self._encode, self._inputs = evaluate, encode, inputs
        self._last_inputs: object = None
        self._last: bytes | None = None

    def __next__(self) -> R:
        # Comparing results is not enough to end the iteration, because a result can contain a random value.
        if (inputs := self._inputs()) == self._last_inputs:
            raise StopIteration
        result = self._evaluate()
        previous, self._last = self._last, self._encode(result)
        self._last_inputs = inputs
        if previous == self._last:
            raise StopIteration
        return result
