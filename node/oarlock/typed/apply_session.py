"""Applies the log entries of a custom state machine within one write transaction.

Invariants (safety rule 40, execution on the leader):
* From cluster version 3 on, applying an entry runs no user code. The leader has already run the command, and the entry
  holds the command's result and changes. This record is called an execution.
* An execution takes effect only if the state has not changed since the execution read it. Otherwise, the execution
  conflicts and changes nothing.
* Whether an execution conflicts depends only on the log, and never on the content of the rows. A member that finds a
  damaged row does not apply the entry (safety rule 50, record checks).

Details of safety rules 24 (non-blocking apply) and 40 (execution on the leader):

* An execution's base is the preceding execution's term and serial number, the command counter and the class version. It
  omits the state hash, or a member with damaged rows would skip writes that the others have acknowledged.
* A conflict stores no idempotency record.
* From cluster version 3 on, applying an entry of a custom state machine can yield after every 256 rows. Calls from
  before that version run on the event loop, and cannot be sliced.
"""

from collections.abc import Generator, Iterator
from functools import cached_property

from oarlock.base.event_logging import log
from oarlock.cluster.versions import EXECUTES_SINCE
from oarlock.machine.command import Result, Status
from oarlock.machine.interface import ApplyContext, Trees
from oarlock.typed import metadata
from oarlock.typed.legacy.session import LegacySession
from oarlock.typed.log_entries import Base, Executed, Part, VersionEntry, decode_execution, decode_version_entry
from oarlock.typed.parts import StagedParts
from oarlock.typed.runtime_state import RuntimeState
from oarlock.typed.versions.compatibility import check_version

ROWS_PER_STEP = 256  # the number of rows between two points at which the event loop may run


class TypedSession:
    """Applies a custom state machine's log entries in one write transaction, as `machine.interface.Session` specifies.

    It passes the entries that were written before cluster version 3 to a `LegacySession`.
    """

    def __init__(self, machine: RuntimeState, trees: Trees) -> None:
        self._machine, self._state = machine, metadata.WritableState(trees)
        self._execution = self._stored_execution = metadata.read_execution(trees)
        self._parts = StagedParts(trees)
        self.changes = 0
        self._check = machine.active_versions.check
        self._writes = self._check.collector() if self._check is not None and self._check.indexes else None
        if self._writes is not None:
            self._state.rows.on_write = self._writes.add

    @cached_property
    def _legacy(self) -> LegacySession:
        return LegacySession(self._machine, self._state)

    def apply(self, payload: bytes, context: ApplyContext) -> Result | Generator[None, None, Result]:
        if context.cluster_version < EXECUTES_SINCE:
            return self._legacy.apply(payload, context)
        executed = decode_execution(payload)
        # The leader did not execute this call, because it expected the token or the idempotency key to determine the
        # result.
        if executed is None:
            return Result(Status.CONFLICT, self._state.revision)
        if isinstance(executed, Part):
            self._parts.add(executed)
            return Result(Status.OK, self._state.revision)
        if not self._can_apply(executed):
            return Result(Status.CONFLICT, self._state.revision)
        if executed.parts or len(executed.writes) > ROWS_PER_STEP:
            return self._write_in_steps(executed)
        self.changes += len(executed.writes)
        for key, value in executed.writes:
            self._state.rows.write(key, value)
        return self._record_execution(executed)

    def is_release(self, payload: bytes) -> bool:
        return False

    def upgrade(self, data: bytes, context: ApplyContext) -> Iterator[None]:
        """Applies a log entry that activates a version of the state machine class.

        Raises CannotApply if this member's class is older than that version, or has an incompatible schema. In that
        case, nothing is changed.
        """
        entry = decode_version_entry(data)
        self._state.changed.everything = True  # A query can read the active version.
        if context.cluster_version < EXECUTES_SINCE:
            yield from self._legacy.upgrade(entry, context)
        elif entry.migration is not None and self._can_apply(entry.migration):
            self._check_class(entry)
            yield from self._write_in_steps(entry.migration)
            if entry.version != self._state.version:
                log.info("class_version_raised", machine=self._machine.cls.__name__, version=entry.version)
            self._state.version = entry.version
            metadata.write_schema(self._state.trees, entry.schema)

    def _check_class(self, entry: VersionEntry) -> None:
        check_version(self._machine.cls, entry.version, entry.schema)

    def _can_apply(self, executed: Executed) -> bool:
        """Returns True if the changes in `executed` can be applied.

        The state must still be the state that the leader ran the command on. If the changes were split into `Part`
        records, this member must have stored all of those records.
        """
        if executed.base != Base(*self._execution, self._state.commands, self._state.version):
            return False
        return not executed.parts or self._parts.are_complete(executed)

    def _write_in_steps(self, executed: Executed) -> Generator[None, None, Result]:
        for writes in self._parts.groups() if executed.parts else (executed.writes,):
            self.changes += len(writes)
            for count, (key, value) in enumerate(writes):
                if count % ROWS_PER_STEP == 0:
                    yield
                self._state.rows.write(key, value)
        return self._record_execution(executed)

    def _record_execution(self, executed: Executed) -> Result:
        if self._parts.count:
            self._parts.discard()
        self._execution, self._state.commands = (executed.term, executed.serial), executed.commands
        self._state.revision += executed.visible
        if (timings := self._machine.times.get(executed.name)) is not None:
            timings.count += 1
        return Result(executed.status, self._state.revision, executed.body)

    def finish(self) -> None:
        digest_before = self._state.digest
        self._state.finish()
        if self._check is not None and self._writes is not None:
            self._check.applied(self._writes, digest_before, self._state.digest)
        if self._state.changed.everything:
            self._machine.has_new_schema = True
        if self._execution != self._stored_execution:
            metadata.write_execution(self._state.trees, self._execution)
        for listener in self._machine.on_changes:
            listener(self._state.changed)
