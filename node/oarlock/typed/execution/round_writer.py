"""Encodes the results and changes of one round (one batch of commands) for the Raft log.

The record of one command's result and changes is called an execution. Each command sees the changes of the preceding
command, so its own changes are valid only if that command takes effect. Each execution therefore stores the ID of the
preceding execution, which members check before they apply the changes.
"""

from collections.abc import Iterable, Iterator

from oarlock.machine.command import Command, Status
from oarlock.machine.execution import Assignment, Round
from oarlock.typed import parts
from oarlock.typed.command_context import Context
from oarlock.typed.log_entries import Base, Executed, Writes, encode
from oarlock.typed.rows.overlay import Overlay
from oarlock.typed.rows.source import INTERNAL, Change, Changes
from oarlock.typed.runtime_state import KEPT_RESULT_BYTES


class RoundWriter:
    """Collects the results and changes of one batch of commands (a round), and builds the log entries for them.

    The next command reads `rows`, which include the changes of the round's earlier commands. `base` identifies that
    version of the state.
    """

    def __init__(
        self,
        term: int,
        serials: Iterator[int],
        base: Base,
        rows: Overlay,
        assignment: Assignment,
        *,
        is_repeatable: bool,
    ) -> None:
        self.round = Round()
        self.base, self.rows = base, rows
        self.keys: dict[tuple[str, int], None] = {}  # the idempotency keys that get a record, with their token numbers
        self.kept_bytes = 0
        self.is_large = False  # If this is set, the round must end, and must be applied before the next one starts.
        self._term, self._serials = term, serials
        self._time, self._wall_time = assignment.time_ms / 1000, assignment.wall_ms / 1000
        self._seed = f"{term} {assignment.wall_ms}" if is_repeatable else None

    def context(self, version: int) -> Context:
        """Returns the context for the next command."""
        index = self.base.commands + 1
        return Context(index, self._time, self._wall_time, version, self._seed and f"{index} {self._seed}")

    def add(
        self, command: Command, position: int, name: str, status: Status, body: bytes, changes: Changes, *, counts: bool
    ) -> None:
        """Adds the result and the changes of a client's command to the batch.

        The state's command counter is incremented only if `counts` is True.
        """
        if len(body) > KEPT_RESULT_BYTES:
            self.round.bodies[position], body = body, b""
        if command.key and counts:
            self.keys[command.key, command.by] = None
            self.kept_bytes += len(body)
        self.rows.write(changes)
        executed = self.executed(name, status, body, changes, counts=counts)
        self.round.log(Command(encode(executed), command.key, command.fingerprint, command.by), position)

    def add_own(self, name: str, changes: Changes, *, visible: bool = True) -> None:
        """Adds the changes of the leader's background work to the batch. `rows` must already include these changes.

        `name` is the name of the command if the work was a timer or a periodic command. Otherwise, it is empty.
        """
        self.round.log_own(encode(self.executed(name, Status.OK, b"", changes, counts=bool(name), hidden=not visible)))

    def executed(
        self, name: str, status: int, body: bytes, changes: Iterable[Change], *, counts: bool, hidden: bool = False
    ) -> Executed:
        """Builds the `Executed` record for a command's result and changes.

        Large changes do not go into the record. This method adds them to the batch as separate `Part` records.
        """
        base, serial, count = self.base, next(self._serials), 0
        writes: Writes = []
        size, visible = 0, False
        for key, _, value in changes:
            writes.append((key, value))
            size += len(key) + parts.ROW_BYTES if value is None else len(key) + len(value) + parts.ROW_BYTES
            visible = visible or key[:1] != INTERNAL
        if size > parts.PART_BYTES:
            for part in parts.split(writes, self._term, serial):
                self.round.log_own(part)
                count += 1
            self.is_large, writes = True, []
        self.base = Base(self._term, serial, base.commands + counts, base.version)
        return Executed(
            base, self._term, serial, name, self.base.commands, status, body, visible and not hidden, writes, count
        )
