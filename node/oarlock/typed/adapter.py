"""A user's class on the protocol that the members know (`machine/interface.py`)."""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass

from oarlock.event_logging import log
from oarlock.machine.errors import CannotApply
from oarlock.machine.interface import ContentSummary, StateSummary, Trees
from oarlock.typed import metadata, restore
from oarlock.typed.apply_session import KEPT_RESULT_BYTES, SLOW_SECONDS, TypedSession
from oarlock.typed.command_context import Context
from oarlock.typed.definition import Machine
from oarlock.typed.log_entries import VersionEntry, encode
from oarlock.typed.migration import migrated
from oarlock.typed.row_buffer import Rows
from oarlock.typed.schema import has_grown, is_same


@dataclass(slots=True)
class CommandTimings:
    """Of one command, by name."""

    count: int = 0
    seconds: float = 0.0
    slow: int = 0


class TypedMachine:
    """See machine.protocol.StateMachine. `skip`: numbers of commands that must not run (`serve --skip`)."""

    version = 2
    trees = metadata.TREES
    kept_result_bytes = KEPT_RESULT_BYTES

    def __init__(
        self,
        cls: type[Machine],
        skip: frozenset[int] = frozenset(),
        work_clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        self.cls, self.skip = cls, skip
        self.name = cls.__name__
        self.times: dict[str, CommandTimings] = {}
        self.hold = ""
        self.running: tuple[str, int, float] | None = None  # command, its number, since when
        self._clock = work_clock
        self._schema = cls._schema()

    @property
    def class_version(self) -> int:
        return self.cls.version

    def declaration(self, version: int) -> bytes:
        """What the log says when `version` comes into force."""
        return encode(VersionEntry(version, self._schema if version == self.cls.version else {}))

    def keeper(self) -> None:
        """The leader remembers nothing for it."""

    def check(self, trees: Trees) -> None:
        """Raises CannotApply for a state that this class must not go on with."""
        if in_force := metadata.read_metadata(trees).version:
            self.check_version(in_force, metadata.read_schema(trees))

    def check_version(self, version: int, schema: Mapping[str, str]) -> None:
        """Raises CannotApply unless this class can do what `version`, with this schema, does."""
        mine = self.cls.version
        if version > mine:
            raise CannotApply(f"the cluster has version {version} of {self.name}, and this member {mine}: update it")
        for name in sorted({*schema, *self._schema} if version == mine and schema else schema):
            old, new = schema.get(name, ""), self._schema.get(name, "")
            if version == mine and not (old and new and is_same(old, new)):
                raise CannotApply(
                    f"{self.name}.{name} is another one here than in the cluster, and both are version {mine}: raise"
                    " `version` with every change"
                )
            if not new:
                raise CannotApply(
                    f"{self.name} {mine} has no {name}, and version {version} is still in force: keep it for one"
                    " version more"
                )
            if not has_grown(old, new):
                raise CannotApply(
                    f"{self.name}.{name} has other types in version {mine} than in {version}, which is still in force:"
                    " only new fields and parameters with a default fit both; give another one another name"
                )

    def rehearse(self, trees: Trees, time_ms: int) -> Iterator[None]:
        now = metadata.read_metadata(trees)
        rows = Rows(
            trees, trees.named[metadata.ROWS], writable=True
        )  # nothing is written before a command has succeeded

        def state() -> Machine:
            found = self.cls._at(rows, lambda table: metadata.read_length(trees, table))
            seed = str(now.commands)
            found.__dict__["context"] = Context(now.commands + 1, time_ms / 1000, 0.0, self.cls.version, seed)
            return found

        for changes in migrated(state, rows, now.version, self.cls.version):
            if changes is None:
                yield

    def begin(self, trees: Trees) -> TypedSession:
        return TypedSession(self, trees)

    def head(self, trees: Trees) -> StateSummary:
        return metadata.summary(trees)

    def housekeeping(self, trees: Trees, time_ms: int) -> bytes | None:
        return None

    def maintenance_due(self, trees: Trees) -> bool:
        return False

    def maintain(self, trees: Trees, enough: Callable[[], bool]) -> None:
        """There is nothing that no client can see."""

    def survey(self, trees: Trees, prefix: bytes) -> ContentSummary:
        return restore.survey(trees, prefix)

    def renew(self, trees: Trees, later: Callable[[int], int], prefix: bytes) -> None:
        restore.renew(trees, later)

    def view(self, trees: Trees, time_ms: int) -> Machine:
        """The state for reading, as long as the transaction of `trees` is open."""
        now = metadata.read_metadata(trees)
        rows = Rows(trees, trees.named[metadata.ROWS], writable=False)
        state = self.cls._at(rows, lambda table: metadata.read_length(trees, table))
        state.__dict__["context"] = Context(now.commands, time_ms / 1000, 0.0, now.version, str(now.commands))
        return state

    def failed(self, command: str, index: int, error: BaseException) -> None:
        """A command has raised an exception that is not `Rejected`."""
        log.error("command_failed", command=command, index=index, exc_info=error)

    @contextmanager
    def timed(self, name: str, index: int) -> Iterator[None]:
        """A command at work: every member stands still meanwhile."""
        began = self._clock()
        self.running = (name, index, began)
        try:
            yield
        finally:
            self.running = None
            seconds = self._clock() - began
            times = self.times.get(name)
            if times is None:
                times = self.times[name] = CommandTimings()
            times.count += 1
            times.seconds += seconds
            if seconds >= SLOW_SECONDS:
                times.slow += 1
                log.warning("command_slow", command=name, index=index, seconds=round(seconds, 3))
