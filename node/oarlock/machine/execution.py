"""Defines how the leader executes a state machine's commands, so that the log holds only the resulting changes.

The runtime passes a batch of queued commands to the state machine's `Executor`, and appends the entries that the
executor returns. The execution of one batch is called a round. The executor does not wait until its earlier entries are
applied. It reads the applied state, plus the changes in those entries. However, an earlier entry might not take effect,
for example after a leader change. Each member therefore checks, when it applies an entry, that the entry's execution
was based on the current state. See safety rule 40 (execution on the leader).
"""

from collections.abc import Sequence
from typing import Final, NamedTuple, Protocol

from oarlock.machine.command import MEMBER, Command, Result
from oarlock.machine.interface import Trees
from oarlock.machine.thread_reader import ThreadReader

NEVER_MS: Final = 1 << 62
OWN: Final = -1
"""The value in `PlannedEntry.positions` for a command that no client submitted, such as a timer's command."""

ALL_TICKETS: Final = -1
"""A special `Ticket.number` that refers to all waiting commands of a member instead of a single command."""

ENTRY_BYTES: Final = 1 << 20
ENTRY_COMMANDS: Final = 512


class Assignment(NamedTuple):
    """The input for executing one batch of commands (a round).

    `class_due` is the version of the state machine class that the round should activate, or 0. If `own_work` is True,
    the round may also run background work, such as timers. The runtime sets it to False while the cluster rejects
    writes that need more space.
    """

    commands: Sequence[Command]
    time_ms: int
    wall_ms: int
    class_due: int = 0
    own_work: bool = True
    read_set_bytes: int = 1 << 62  # the memory for the recorded reads of all waiting commands


class PlannedEntry:
    """The commands of one log entry.

    For each command, `positions` has its index in the list `Assignment.commands`, or OWN if no client submitted it.
    """

    __slots__ = ("commands", "positions", "size")

    def __init__(self) -> None:
        self.commands: list[Command] = []
        self.positions: list[int] = []
        self.size = 0


class Round:
    """The output from executing one batch of commands (a round).

    `taken` is the number of commands that the round took from the start of `Assignment.commands`. Each of those
    commands is in exactly one of `entries`, `unconfirmed`, `immediate` and `out_of_memory`.

    * `entries` must be appended in order. If `activation` is set, it must be appended next, as an entry of the kind
      MACHINE.
    * `bodies` has the results that are too large for the log, keyed by the command's position in `Assignment.commands`.
    * `unconfirmed` has results that are not logged. Before the leader returns them to clients, it must confirm its
      leadership and wait until the preceding executions have taken effect.
    * `immediate` has results that are not logged and can be returned without that confirmation.
    * `out_of_memory` has the commands that raised MemoryError. They are not logged, so that a retry runs them again.
    """

    def __init__(self) -> None:
        self.taken = 0
        self.entries: list[PlannedEntry] = []
        self.activation = b""
        self.bodies: dict[int, bytes] = {}
        self.unconfirmed: list[tuple[int, Result]] = []
        self.immediate: list[tuple[int, Result]] = []
        self.out_of_memory: list[int] = []

    def log(self, command: Command, position: int) -> None:
        """Adds a command to the round's last planned log entry, or starts a new entry if the command does not fit.

        See safety rule 32 (entry batching).
        """
        size = len(command.payload)
        entry = self.entries[-1] if self.entries else None
        if entry is None or entry.size + size > ENTRY_BYTES or len(entry.commands) >= ENTRY_COMMANDS:
            entry = PlannedEntry()
            self.entries.append(entry)
        entry.commands.append(command)
        entry.positions.append(position)
        entry.size += size

    def log_own(self, payload: bytes) -> None:
        self.log(Command(payload, by=MEMBER), OWN)


class Ticket(NamedTuple):
    """Identifies a command that raised `NotYet` and is waiting to be retried.

    `member` is the node ID of the member that received the call from the client.
    """

    member: str
    number: int


class Executor(Protocol):
    """Executes commands during one term of a leader.

    Only `run` calls the user's code, and only `run` is called outside the event loop. While `run` is in progress, the
    runtime uses only `running`, `abandon` and `froze`.
    """

    @property
    def running(self) -> object | None:
        """An object that identifies the command that is running now. It is None between commands and during a
        migration."""

    @property
    def resets(self) -> int:
        """Counts how often the executor has dropped its in-memory changes because a log entry did not take effect."""

    @property
    def unsettled(self) -> bool:
        """True if the executor has produced log entries that were not yet applied when `settle` last checked."""

    @property
    def accepts_commands(self) -> bool:
        """Whether `run` may be called now."""

    def settle(self, reader: ThreadReader) -> None:
        """Brings the executor up to date with the applied state in `reader`.

        The executor keeps the changes of its log entries in memory until those entries are applied. This method drops
        the changes that have been applied. If an entry did not take effect, it drops all changes and increments
        `resets`.
        """

    def due_ms(self, class_due: int, *, own_work: bool) -> int:
        """Returns the cluster time at which `run` has work even without commands, or NEVER_MS.

        That work is the activation of a class version or, if `own_work` is True, background work such as a timer.
        """

    def run(self, reader: ThreadReader, assignment: Assignment) -> Round:
        """Executes commands. Raises an exception only if storage fails.

        The caller must first call `settle`, and no entry may be applied between the two calls.
        """

    def finished(self, index: int) -> None:
        """Notifies the executor that the entries from the last `run` are in the log, which now ends at `index`."""

    def abandon(self, time_ms: int, stack: str) -> None:
        """Reports that the running command has exceeded its time limit. The round's output will never be used.

        `stack` is the command's current stack trace, which is logged.
        """

    def froze(self, time_ms: int) -> None:
        """Notifies the executor that this member lost leadership because its event loop was blocked.

        The executor assumes that the most recent slow command blocked the loop, and records a timeout for that command.
        """

    def wake_ms(self) -> int:
        """Returns the cluster time at which `wakes` should be called next, or NEVER_MS."""

    def wakes(self, reader: ThreadReader, time_ms: int) -> list[Ticket]:
        """Returns the tickets of the waiting commands to retry now. A command waits by raising `NotYet`."""

    def stop_waiting(self, ticket: Ticket) -> None:
        """Stops tracking a command that raised `NotYet`, because its caller has given up or has become unreachable."""


class ExecutingMachine(Protocol):
    """A state machine whose commands only the leader executes. Its `executes_since` attribute is nonzero."""

    @property
    def index_check_due(self) -> bool:
        """True if `check_indexes` has work to do."""

    def check_indexes(self, trees: Trees) -> None:
        """Does one short step of comparing the indexes with this member's code. It only reads."""

    def executor(self, term: int) -> Executor:
        """Returns a new Executor for the leader of `term`.

        This method is not called until the cluster version `executes_since` is active.
        """
