"""Runs a user's state machine without a cluster, so that its commands can be unit tested.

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
"""

from __future__ import annotations

import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from types import TracebackType
from typing import Concatenate, Generic, ParamSpec, Self, TypeVar

from oarlock.errors import MachineError
from oarlock.machine.command import Batch, Command, Result, encode_batch
from oarlock.machine.environment import Environment
from oarlock.raft.types import Entry, EntryKind
from oarlock.typed import Machine, TypedMachine
from oarlock.typed.call_encoding import call_of, payload_of, value_of

M = TypeVar("M", bound=Machine)
P = ParamSpec("P")
R = TypeVar("R")


class _Watched(TypedMachine):
    """When a command raises an exception, this class records the exception instead of logging it."""

    error: BaseException | None = None

    def failed(self, command: str, index: int, error: BaseException) -> None:
        self.error = error


class LocalMember(Generic[M]):
    """Runs a state machine in this process, without a cluster. Use it in a `with` block, or call `close`.

    `wall_time` is the Unix time that commands see in `self.context`. Time passes only when you call `advance`.
    """

    def __init__(self, machine: type[M], *, wall_time: float = 1_700_000_000.0) -> None:
        self.wall_time = wall_time
        self._machine = _Watched(machine)
        self._directory = tempfile.TemporaryDirectory(prefix="oarlock-")
        self._time_ms = 0
        self._environment = Environment.open(Path(self._directory.name, "state.mdb"), self._machine)
        self.upgrade(machine)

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

    def do(self, command: Callable[Concatenate[M, P], R], *arguments: P.args, **named: P.kwargs) -> R:
        """Runs a command and returns its result. Raises `Rejected`, `MachineError` or `TypeError`, like `Member.do`."""
        call = call_of(self._machine.cls, command)
        batch = Batch(int(self.wall_time * 1000), (Command(payload_of(call, arguments, named)),))
        (result,) = self._apply(EntryKind.COMMANDS, encode_batch(batch))
        error, self._machine.error = self._machine.error, None
        try:
            value: R = value_of(call, result)
        except MachineError as failed:
            raise failed from error
        return value

    @contextmanager
    def read(self) -> Iterator[M]:
        """Returns a context manager that provides a read-only instance of the state machine."""
        with self._environment.reader() as trees:
            yield self._machine.view(trees, self._time_ms)  # type: ignore[misc]  # it is an M

    def advance(self, seconds: float) -> None:
        """Advances both cluster time and wall time."""
        self._time_ms += int(seconds * 1000)
        self.wall_time += seconds

    def upgrade(self, machine: type[M]) -> None:
        """Switches to a different version of the class, and runs its `migrate` if that version is newer."""
        self._environment.close()
        self._machine = _Watched(machine)
        self._environment = Environment.open(Path(self._directory.name, "state.mdb"), self._machine)
        if machine.version > self._environment.class_version:
            self._apply(EntryKind.MACHINE, self._machine.declaration(machine.version))

    def _apply(self, kind: EntryKind, data: bytes) -> list[Result]:
        entry = Entry(self._environment.applied.index + 1, 1, kind, self._time_ms, data)
        job = self._environment.begin([entry])
        while not job.run(1.0, lambda: 0.0):
            pass
        return job.commit()[0]
