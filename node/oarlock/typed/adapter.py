"""Adapts a subclass of `Machine` to the `StateMachine` protocol that members run (`machine/interface.py`)."""

import time
from collections.abc import Callable
from typing import Any

from oarlock.cluster.versions import EXECUTES_SINCE, LATEST_VERSION
from oarlock.machine.interface import ContentSummary, MaintenanceLimits, StateSummary, Trees
from oarlock.typed import metadata, restore
from oarlock.typed.apply_session import TypedSession
from oarlock.typed.calls import Call
from oarlock.typed.command_context import Context
from oarlock.typed.definition import Machine
from oarlock.typed.execution.executor import TypedExecutor
from oarlock.typed.rows.buffer import Rows
from oarlock.typed.rows.source import RowSource
from oarlock.typed.rows.stored import StoredRows
from oarlock.typed.runtime_state import KEPT_RESULT_BYTES, RuntimeState
from oarlock.typed.versions.active_version import ActiveVersion
from oarlock.typed.versions.compatibility import check_version, function_digests


class TypedMachine:
    """Wraps a `Machine` subclass so that it implements the low-level `oarlock.machine.interface.StateMachine`.

    `Member`, `LocalMember` and `oarlock serve --machine` create this adapter themselves, so applications rarely need
    it. In its methods, `trees` is an open LMDB transaction on the state, and `time_ms` is cluster time in milliseconds.
    """

    version = LATEST_VERSION
    executes_since = EXECUTES_SINCE
    trees = metadata.TREES
    tree_checks = restore.CHECKS
    kept_result_bytes = KEPT_RESULT_BYTES

    def __init__(
        self,
        cls: type[Machine],
        skip: frozenset[int] = frozenset(),
        work_clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        """Wraps the class `cls`.

        `skip` holds the `Context.index` of each call to skip, like `oarlock serve --skip`. `skip` applies only to log
        entries from before cluster version 3. `work_clock` returns the time in seconds, and is used to time commands.
        """
        self.cls, self.name = cls, cls.__name__
        self.runtime = RuntimeState(cls, skip, work_clock)
        self.hold = ""  # why the member pauses before it replays its log (legacy/watchdog.py)

    @property
    def activation_failure(self) -> str:
        """The reason why this member last failed to activate `class_version`, or an empty string."""
        return self.runtime.activation_failure

    def failing_periodic_commands(self, time_ms: int) -> tuple[str, ...]:
        return self.runtime.failing_periodic_commands(time_ms)

    @property
    def class_version(self) -> int:
        """The `version` of this member's class, which may be higher than the version that is active in the cluster."""
        return self.cls.version

    def leader_state(self) -> None:
        """Returns None, because a custom state machine has no `LeaderState`, which holds data such as lease timers."""

    def executor(self, term: int) -> TypedExecutor:
        """Returns the object that executes commands while this member is the leader of `term`."""
        return TypedExecutor(self.runtime, term)

    @property
    def index_check_due(self) -> bool:
        """True if `check_indexes` has work to do."""
        return self.runtime.index_check_due

    def check_indexes(self, trees: Trees) -> None:
        """Does one short step of comparing the indexes with this member's functions, if those may have changed."""
        self.runtime.check_indexes(trees)

    def check(self, trees: Trees) -> None:
        """Raises `CannotApply` if this member's class is incompatible with the cluster's active class version."""
        function_digests(self.cls)  # This caches the digests at startup, before any command can change a global.
        if active_version := metadata.read_metadata(trees).version:
            check_version(self.cls, active_version, metadata.read_schema(trees))

    def restricted_tables(self, trees: Trees) -> tuple[str, ...]:
        """Returns the tables on which this member, as the leader, may reject writes until its class is active."""
        active = self.active_version(trees)
        return active.restricted_tables if active.is_older else ()

    def begin(self, trees: Trees) -> TypedSession:
        """Returns a session that applies commands in the write transaction `trees`."""
        return TypedSession(self.runtime, trees)

    def head(self, trees: Trees) -> StateSummary:
        """Returns the revision, the digest and the class version of the state."""
        return metadata.summary(trees)

    def housekeeping(self, trees: Trees, time_ms: int, keep_revisions: int | None, keep_ms: int = 0) -> bytes | None:
        """Returns None, because a custom state machine needs no internal commands such as compactions.

        Its periodic commands are run by the object that `executor` returns.
        """
        return None

    def maintenance_due(self, trees: Trees, limits: MaintenanceLimits) -> bool:
        """Returns False, because a custom state machine needs no background maintenance."""
        return False

    def maintain(self, trees: Trees, enough: Callable[[], bool], limits: MaintenanceLimits) -> None:
        """Does nothing, because a custom state machine keeps no history to clean up."""

    def verify_content(self, trees: Trees, prefix: bytes) -> ContentSummary:
        """Reads all rows, and returns their number and their content hash.

        Raises `StateDamaged` if the rows do not match their digest, and `CannotRestore` if `prefix` is not empty.
        """
        return restore.verify_content(trees, prefix)

    def prepare_restore(self, trees: Trees, later: Callable[[int], int], prefix: bytes) -> None:
        """Prepares a restored state for a new cluster, by advancing its revision and its command counter.

        The function `later` maps the old value of each counter to its new value. `prefix` is ignored.
        """
        restore.prepare_restore(trees, later)

    def active_version(self, trees: Trees) -> ActiveVersion:
        """Returns the `ActiveVersion` of the state, which rejects calls that the active class version cannot handle."""
        version = metadata.read_metadata(trees).version
        return self.runtime.active_versions.for_version(version, metadata.read_encoded_schema(trees), StoredRows(trees))

    def view(self, trees: Trees, time_ms: int, wall_ms: int = 0, source: RowSource | None = None) -> Machine:
        """Returns a read-only instance of the class, which is valid while the transaction `trees` is open.

        `wall_ms` is the Unix time in milliseconds. If `source` is given, the instance reads its rows from `source`
        instead of `trees`. Raises `Error` with the code `version_not_in_force` if this member's class has a new default
        for a field, and some stored rows may still rely on the old default.
        """
        return self.view_factory(trees, time_ms, wall_ms)(source or StoredRows(trees))

    def run_query(self, call: Call, view: Machine, arguments: dict[str, Any]) -> Any:
        """Runs a query on a `view`, in any thread. Raises `TypeError` if the query has changed a class attribute."""
        guard = self.runtime.guard
        watches = guard.before(call.name)
        try:
            result = call.run_query(view, arguments)
        finally:
            error = guard.after(call.name, watches)
        if error is not None:
            raise error
        return result

    def view_factory(self, trees: Trees, time_ms: int, wall_ms: int) -> Callable[[RowSource], Machine]:
        """Returns a function that works like `view` in any thread, and reads only from the source that it is given."""
        current, stored = metadata.read_metadata(trees), StoredRows(trees)
        active = self.runtime.active_versions.for_version(current.version, metadata.read_encoded_schema(trees), stored)
        if active.check.indexes:
            active = self.runtime.check_indexes(trees)
            active = active.trusting(active.check.matching)
        active.check_defaults(stored)
        seed = str(current.commands) if self.runtime.is_local else None

        def create(source: RowSource) -> Machine:
            context = Context(current.commands, time_ms / 1000, wall_ms / 1000, current.version, seed)
            return active.instance(Rows(source, writable=False), context)

        return create
