"""Adapts a subclass of `Machine` to the `StateMachine` protocol that members run (`machine/interface.py`)."""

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
    """The execution statistics of all commands with the same name."""

    count: int = 0
    seconds: float = 0.0
    slow: int = 0


class TypedMachine:
    """Adapts a `Machine` subclass to the low-level protocol `oarlock.machine.interface.StateMachine`.

    `Member`, `LocalMember` and `oarlock serve --machine` create this adapter themselves, so applications rarely need
    it. In its methods, `trees` is an open LMDB transaction on the state, and `time_ms` is cluster time in milliseconds.
    """

    version = 2
    trees = metadata.TREES
    kept_result_bytes = KEPT_RESULT_BYTES

    def __init__(
        self,
        cls: type[Machine],
        skip: frozenset[int] = frozenset(),
        work_clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        """Wraps the class `cls`.

        `skip` contains the indexes (`Context.index`) of commands to skip, as with `oarlock serve --skip`. A skipped
        command fails with `machine_error`. `work_clock` returns the time in seconds, and is used to time commands.
        """
        self.cls, self.skip = cls, skip
        self.name = cls.__name__
        self.times: dict[str, CommandTimings] = {}
        self.hold = ""
        self.running: tuple[str, int, float] | None = None  # the name, index and start time of the running command
        self._clock = work_clock
        self._schema = cls._schema()

    @property
    def class_version(self) -> int:
        """The `version` of this member's class, which may be higher than the version that is active in the cluster."""
        return self.cls.version

    def declaration(self, version: int) -> bytes:
        """Returns the data of the log entry that activates `version`."""
        return encode(VersionEntry(version, self._schema if version == self.cls.version else {}))

    def keeper(self) -> None:
        """Returns None, because a custom state machine has no leader-only state."""

    def check(self, trees: Trees) -> None:
        """Raises `CannotApply` if this member's class is incompatible with the version that is active in the state."""
        if in_force := metadata.read_metadata(trees).version:
            self.check_version(in_force, metadata.read_schema(trees))

    def check_version(self, version: int, schema: Mapping[str, str]) -> None:
        """Raises `CannotApply` unless this member's class can apply the commands of `version`. `schema` describes that
        version."""
        mine = self.cls.version
        if version > mine:
            raise CannotApply(
                f"the cluster uses version {version} of {self.name}, but this member has version {mine}; update this"
                " member"
            )
        for name in sorted({*schema, *self._schema} if version == mine and schema else schema):
            old, new = schema.get(name, ""), self._schema.get(name, "")
            if version == mine and not (old and new and is_same(old, new)):
                raise CannotApply(
                    f"{self.name}.{name} differs between this member and the cluster, but both have version {mine};"
                    " increase `version` with every change to the class"
                )
            if not new:
                raise CannotApply(
                    f"version {mine} of {self.name} does not define {name}, but version {version} is still active and"
                    " needs it; keep it for one more version"
                )
            if not has_grown(old, new):
                raise CannotApply(
                    f"{self.name}.{name} has different types in version {mine} than in the active version {version};"
                    " you can only add fields or parameters that have defaults; for any other change, use a new name"
                )

    def rehearse(self, trees: Trees, time_ms: int) -> Iterator[None]:
        """Runs the migration to `class_version` as a dry run, and writes nothing.

        Yields whenever the migration yields, and raises any exception that the migration raises.
        """
        now = metadata.read_metadata(trees)
        # The writes stay in the buffer, because `rows.write` is never called.
        rows = Rows(trees, trees.named[metadata.ROWS], writable=True)

        def state() -> Machine:
            found = self.cls._at(rows, lambda table: metadata.read_length(trees, table))
            seed = str(now.commands)
            found.__dict__["context"] = Context(now.commands + 1, time_ms / 1000, 0.0, self.cls.version, seed)
            return found

        for changes in migrated(state, rows, now.version, self.cls.version):
            if changes is None:
                yield

    def begin(self, trees: Trees) -> TypedSession:
        """Returns a session that applies commands in the write transaction `trees`."""
        return TypedSession(self, trees)

    def head(self, trees: Trees) -> StateSummary:
        """Returns the revision, the digest and the class version of the state."""
        return metadata.summary(trees)

    def housekeeping(self, trees: Trees, time_ms: int) -> bytes | None:
        """Returns None, because a custom state machine has no periodic commands for the leader to propose."""
        return None

    def maintenance_due(self, trees: Trees) -> bool:
        """Returns False, because a custom state machine needs no background maintenance."""
        return False

    def maintain(self, trees: Trees, enough: Callable[[], bool]) -> None:
        """Does nothing, because a custom state machine keeps no history to clean up."""

    def survey(self, trees: Trees, prefix: bytes) -> ContentSummary:
        """Reads all rows, and returns their number and their content hash.

        Raises `StateDamaged` if the rows do not match their digest, and `CannotRestore` if `prefix` is not empty.
        """
        return restore.survey(trees, prefix)

    def renew(self, trees: Trees, later: Callable[[int], int], prefix: bytes) -> None:
        """Prepares a restored state for a new cluster, by advancing its revision and command index with `later`.

        `prefix` is ignored.
        """
        restore.renew(trees, later)

    def view(self, trees: Trees, time_ms: int) -> Machine:
        """Returns a read-only instance of the class, which is valid while the transaction `trees` is open."""
        now = metadata.read_metadata(trees)
        rows = Rows(trees, trees.named[metadata.ROWS], writable=False)
        state = self.cls._at(rows, lambda table: metadata.read_length(trees, table))
        state.__dict__["context"] = Context(now.commands, time_ms / 1000, 0.0, now.version, str(now.commands))
        return state

    def failed(self, command: str, index: int, error: BaseException) -> None:
        """Logs that a command raised an exception other than `Rejected`."""
        log.error("command_failed", command=command, index=index, exc_info=error)

    @contextmanager
    def timed(self, name: str, index: int) -> Iterator[None]:
        """Measures how long a command blocks the member. Logs `command_slow` if the command takes 0.1 s or more."""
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
