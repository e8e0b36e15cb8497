"""Runs a custom state machine as before cluster version 3, where the log holds calls that every member executes."""

import tempfile
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, Self

from tests.support.old_entries import legacy_activation, legacy_call
from tests.support.state_machine_driver import Driver

from oarlock import Machine
from oarlock.raft.types import EntryKind
from oarlock.typed import TypedMachine
from oarlock.typed.call_encoding import call_of, value_of


class LegacyMember:
    """Has the methods `do`, `read` and `upgrade` of `LocalMember`."""

    def __init__(self, cls: type[Machine]) -> None:
        self._directory = tempfile.TemporaryDirectory(prefix="oarlock-")
        self._machine = TypedMachine(cls)
        self.driver = Driver(Path(self._directory.name, "state.mdb"), self._machine)
        self.driver.version(2)
        self.upgrade(cls)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.driver.close()
        self._directory.cleanup()

    def restart(self, cls: type[Machine]) -> None:
        """Continues with another class, without activating its version."""
        self.driver.machine = self._machine = TypedMachine(cls)
        self.driver.reopen()

    def upgrade(self, cls: type[Machine]) -> None:
        self.restart(cls)
        self.driver.apply([self.driver.entry(EntryKind.MACHINE, legacy_activation(self._machine, cls.version))])

    def do(self, command: Callable[..., Any], /, *arguments: Any, **named: Any) -> Any:
        call = call_of(self._machine.cls, command)
        return value_of(call, self.driver.command(legacy_call(call, arguments, named)))

    @contextmanager
    def read(self) -> Iterator[Any]:
        with self.driver.environment.reader() as trees:
            yield self._machine.view(trees, self.driver.time_ms)
