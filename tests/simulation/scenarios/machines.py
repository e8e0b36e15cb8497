"""Runs a custom state machine in which clients move money between accounts, while its class is upgraded.

Each move has a unique mark, and can fail after it has debited the source. A command that is partly applied, applied
twice or lost therefore shows in the balances, in the ledger or in its client's result.

Every member starts with the cluster version of the previous release. In half of the runs, the upgrade of the class also
brings the latest cluster version.
"""

import itertools
from collections.abc import Collection
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
from tests.simulation.checks.execution import ExecutionOracles
from tests.simulation.checks.oracles import Oracles, violated
from tests.simulation.infrastructure.command_thread import draw_delay
from tests.simulation.infrastructure.process import Process
from tests.simulation.infrastructure.scheduler import Loop
from tests.simulation.scenario import Scenario

from oarlock import Machine as UserMachine
from oarlock import Rejected, Table, command
from oarlock.cluster.versions import OLDEST_SERVED_VERSION
from oarlock.machine import Command, Result, StateMachine, Status, decode_batch
from oarlock.raft.types import Entry, EntryKind
from oarlock.runtime.errors import RequestError
from oarlock.typed import TypedMachine
from oarlock.typed.call_encoding import submitted_call
from oarlock.typed.log_entries import Executed, decode_execution, decode_version_entry

START = 100  # in each account
TIMEOUT_SECONDS = 4.0


def move(accounts: Any, source: str, target: str, amount: int) -> int:
    """Moves an amount in the state machine's table or in the ledger's dict, and returns the source's balance."""
    accounts[source] = accounts.get(source, START) - amount
    if amount % 7 == 0:
        raise ZeroDivisionError
    if accounts[source] < 0:
        raise Rejected("too little")
    accounts[target] = accounts.get(target, START) + amount
    return accounts[source]


class Savings(UserMachine):
    accounts: Table[str, int]

    @command
    def move(self, mark: str, source: str, target: str, amount: int) -> int:
        return move(self.accounts, source, target, amount)


class Newer:
    class Savings(Savings):  # type: ignore[misc]  # the next version of the same class
        version = 2
        moves: Table[str, int]

        @command
        def move(self, mark: str, source: str, target: str, amount: int) -> int:
            if self.context.version >= 2:
                self.moves[source] = self.moves.get(source, 0) + 1
            return move(self.accounts, source, target, amount)

        def migrate(self, from_version: int) -> Any:
            for account in self.accounts:
                self.moves[account] = 1000
                yield


MOVE = Savings._commands["move"]


class OlderRelease(TypedMachine):
    """The adapter of a member of the previous release."""

    version = OLDEST_SERVED_VERSION


@dataclass
class SavingsLedger:
    """Computes the expected balances from the committed log. It replaces the oracles' `Ledger`."""

    index: int = 0
    time_ms: int = 0
    revision: int = 0
    floor: int = 0
    acknowledged: int = 0
    version: int = 0
    accounts: dict[str, int] = field(default_factory=dict)
    moves: dict[str, int] = field(default_factory=dict)
    occurrences: dict[str, list[tuple[int, int]]] = field(default_factory=dict)  # mark -> (index, what it returned)
    cluster_version: int = 0
    execution: tuple[int, int] = (0, 0)  # the term and serial number of the last execution that took effect

    def apply(self, entry: Entry, at_ms: float = 0.0) -> None:
        self.index, self.time_ms = entry.index, entry.time_ms
        if entry.kind == EntryKind.VERSION:
            self.cluster_version = msgspec.msgpack.decode(entry.data)
        elif entry.kind == EntryKind.MACHINE:
            activation = decode_version_entry(entry.data)
            if self._takes_effect(activation.migration) and activation.version > self.version:
                if activation.version == 2 and self.version and self.accounts:
                    self.moves = dict.fromkeys(self.accounts, 1000)
                    self.revision += 1
                self.version = activation.version
        elif entry.kind == EntryKind.COMMANDS:
            for one in decode_batch(entry.data).commands:
                if self._takes_effect(decode_execution(one.payload)) and one.fingerprint:
                    self._move(entry.index, *msgspec.msgpack.decode(one.fingerprint))

    def _takes_effect(self, executed: object) -> bool:
        """Only an execution that follows the previous execution takes effect."""
        if not isinstance(executed, Executed) or executed.base.execution != self.execution:
            return False
        self.execution = (executed.term, executed.serial)
        return True

    def _move(self, index: int, mark: str, source: str, target: str, amount: int) -> None:
        trial = dict(self.accounts)
        try:
            if not self.version:
                raise ZeroDivisionError
            left = move(trial, source, target, amount)
        except Rejected, ZeroDivisionError:
            self.occurrences.setdefault(mark, []).append((index, -1))
            return
        if self.version >= 2:
            self.moves[source] = self.moves.get(source, 0) + 1
        if trial != self.accounts or self.version >= 2:
            self.revision += 1
        self.accounts = trial
        self.occurrences.setdefault(mark, []).append((index, left))


class Movers:
    """Clients with one move at a time."""

    def __init__(self, scenario: SavingsScenario, count: int) -> None:
        self.world, self.ledger, self.processes = scenario.world, scenario.oracles.ledger, scenario.processes
        self.loop = Loop(self.world, "cli")
        self.open: set[int] = set()
        self.stopped = False
        self.outcomes: dict[str, int | str] = {}  # mark -> returned value, or the outcome of a failed request
        self._asked: dict[int, str] = {}  # client -> the mark that it waits for
        self._marks = itertools.count()
        for number in range(count):
            self.loop.after(self.world.rng.uniform(0, 0.3), self._next, number)

    @property
    def acknowledged(self) -> int:
        return sum(isinstance(outcome, int) for outcome in self.outcomes.values())

    def _next(self, client: int) -> None:
        if self.stopped:
            return
        rng, mark = self.world.rng, f"m{next(self._marks)}"
        names = [f"a{number}" for number in range(4)]
        arguments = (mark, rng.choice(names), rng.choice(names), rng.randrange(30))
        # An execution does not contain its call, so the ledger finds the arguments in the unused fingerprint.
        call = Command(
            submitted_call(MOVE, MOVE.signature.bind(arguments, {}), keyed=False),
            fingerprint=msgspec.msgpack.encode(arguments),
        )
        self.open.add(client)
        self.outcomes[mark], self._asked[client] = "unknown", mark
        process = rng.choice(self.processes)
        self.loop.after(TIMEOUT_SECONDS, self._end, client, mark, "unknown")
        if process.up and process.node is not None:
            process.loop.after(0.001, self._ask, process, client, mark, call)
        else:
            self.loop.after(0.001, self._end, client, mark, "not_applied")

    def _ask(self, process: Process, client: int, mark: str, call: Command) -> None:
        assert process.node is not None
        future = process.node.propose_command(call, grows=True)

        def on_done(done: Any) -> None:
            error = None if done.cancelled() else done.exception()
            if isinstance(error, RequestError):
                outcome: int | str = error.outcome
            else:
                outcome = _returned_value(done.result()) if error is None and not done.cancelled() else "unknown"
            self.loop.after(0.001, self._end, client, mark, outcome)

        future.add_done_callback(on_done)

    def _end(self, client: int, mark: str, outcome: int | str) -> None:
        if client not in self.open or self._asked[client] != mark:
            return  # The request has already finished or timed out.
        self.outcomes[mark] = outcome
        self.open.discard(client)
        self.loop.after(self.world.rng.uniform(0.02, 0.3), self._next, client)

    def check_at_end(self) -> None:
        for mark, outcome in self.outcomes.items():
            occurrences = self.ledger.occurrences.get(mark, [])
            if len(occurrences) > 1:
                raise violated("doubled", f"command {mark} was committed {len(occurrences)} times: {occurrences}")
            if outcome == "not_applied" and occurrences:
                raise violated(
                    "outcome", f"command {mark} was reported as not applied, but was committed: {occurrences}"
                )
            if isinstance(outcome, int) and [returned for _, returned in occurrences] != [outcome]:
                raise violated(
                    "acknowledged", f"command {mark} returned {outcome}, but the committed log yields {occurrences}"
                )


def _returned_value(result: Result) -> int:
    """Returns the command's result, or -1 if the command failed."""
    return MOVE.signature.decode_result(result.body) if result.status == Status.OK else -1


class SavingsScenario(Scenario):
    clients: Movers  # type: ignore[assignment]

    def __init__(self, seed: int, root: Path, without: Collection[str] = ()) -> None:
        super().__init__(seed, root, (*without, "go_astray"))  # That fault damages the key-value store's metadata.
        for process in self.processes:
            process.command_delay = lambda: 0.0 if self.healing else draw_delay(self.world.rng)
        if self.upgrades_release:
            for number in range(len(self.processes)):
                self.control_loop.after(4.0 + number, self.faults.upgrade)

    @property
    def upgrades_release(self) -> bool:
        return self.world.seed % 2 == 1

    def adapter(self, process: Process, cls: type[UserMachine]) -> StateMachine:
        release = TypedMachine if process.newer and self.upgrades_release else OlderRelease
        return release(cls, work_clock=lambda: 0.0)

    def _oracles(self) -> Oracles:
        for process in self.processes:
            process.machine = lambda one: self.adapter(one, Newer.Savings if one.newer else Savings)
        oracles = ExecutionOracles(self.world)
        oracles.ledger = SavingsLedger()  # type: ignore[assignment]
        return oracles

    def _clients(self, count: int, keys: int) -> Any:
        return Movers(self, count)

    def _compare_states(self) -> None:
        ledger: Any = self.oracles.ledger
        if sum(ledger.accounts.values()) != START * len(ledger.accounts):
            raise violated("sum", f"the balances do not add up to {START * len(ledger.accounts)}: {ledger.accounts}")
        for process in self.processes:
            if process.name not in self.admin.wanted or process.node is None:
                continue
            machine: Any = process.node.machine
            with process.node.environment.reader() as trees:
                state = machine.view(trees, 0)
                found = dict(state.accounts.items()), dict(state.moves.items()) if hasattr(state, "moves") else {}
            if found != (ledger.accounts, ledger.moves):
                raise violated("state", f"{process.name} ends with {found}, but the committed log yields {ledger}")
