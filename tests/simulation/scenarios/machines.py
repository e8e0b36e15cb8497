"""Stories of clusters that run a user's machine: clients move money between accounts, while the class is upgraded.

Each move says its own mark, takes the money first, and then may fail: so a command that was half applied, applied twice
or lost is seen in the sum, in the log's own account of it, or in what its client was told.
"""

from __future__ import annotations

import itertools
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

import msgspec
from tests.simulation.checks.oracles import Oracles, violated
from tests.simulation.infrastructure.process import Process
from tests.simulation.infrastructure.scheduler import Loop
from tests.simulation.scenario import Story

from oarlock import Machine as UserMachine
from oarlock import Rejected, Table, Value, command
from oarlock.machine import Result, StateMachine, Status, decode_batch
from oarlock.machine.environment import Environment
from oarlock.raft.types import Entry, EntryKind, NodeId
from oarlock.runtime.errors import RequestError
from oarlock.typed import TypedMachine
from oarlock.typed.call_encoding import payload_of
from oarlock.typed.log_entries import decode_command_entry, decode_version_entry

START = 100  # in each account
PATIENCE_SECONDS = 4.0


def move(accounts: Any, source: str, target: str, amount: int) -> int:
    """On the machine's table and on the ledger's dict alike."""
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
    class Savings(Savings):  # type: ignore[misc]  # the same, a version later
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


@dataclass
class Account:
    """What the committed log makes of it all. A `Ledger` for the oracles."""

    index: int = 0
    time_ms: int = 0
    revision: int = 0
    floor: int = 0
    acknowledged: int = 0
    version: int = 0
    accounts: dict[str, int] = field(default_factory=dict)
    moves: dict[str, int] = field(default_factory=dict)
    fates: dict[str, list[tuple[int, int]]] = field(default_factory=dict)  # mark -> (index, what it returned)
    drifts: bool = False  # every command changes something before version 2

    def apply(self, entry: Entry, at_ms: float = 0.0) -> None:
        self.index, self.time_ms = entry.index, entry.time_ms
        if entry.kind == EntryKind.MACHINE and (version := decode_version_entry(entry.data).version) > self.version:
            if version == 2 and self.version and self.accounts:
                self.moves = dict.fromkeys(self.accounts, 1000)
                self.revision += 1
            self.version = version
        if entry.kind != EntryKind.COMMANDS:
            return
        for one in decode_batch(entry.data).commands:
            self._move(entry.index, *msgspec.structs.astuple(MOVE.decode(decode_command_entry(one.payload).arguments)))

    def _move(self, index: int, mark: str, source: str, target: str, amount: int) -> None:
        trial = dict(self.accounts)
        try:
            if not self.version:
                raise ZeroDivisionError
            left = move(trial, source, target, amount)
        except (Rejected, ZeroDivisionError):
            self.fates.setdefault(mark, []).append((index, -1))
            return
        if self.version >= 2:
            self.moves[source] = self.moves.get(source, 0) + 1
        if trial != self.accounts or self.version >= 2 or self.drifts:
            self.revision += 1
        self.accounts = trial
        self.fates.setdefault(mark, []).append((index, left))


class Movers:
    """Clients with one move at a time."""

    def __init__(self, story: SavingsStory, count: int) -> None:
        self.world, self.ledger, self.processes = story.world, story.oracles.ledger, story.processes
        self.loop = Loop(self.world, "cli")
        self.open: set[int] = set()
        self.stopped = False
        self.told: dict[str, int | str] = {}  # mark -> what it returned, or why not
        self._asked: dict[int, str] = {}  # client -> the mark that it waits for
        self._marks = itertools.count()
        for number in range(count):
            self.loop.after(self.world.rng.uniform(0, 0.3), self._next, number)

    @property
    def acknowledged(self) -> int:
        return sum(isinstance(said, int) for said in self.told.values())

    def _next(self, client: int) -> None:
        if self.stopped:
            return
        rng, mark = self.world.rng, f"m{next(self._marks)}"
        names = [f"a{number}" for number in range(4)]
        payload = payload_of(MOVE, (mark, rng.choice(names), rng.choice(names), rng.randrange(30)), {})
        self.open.add(client)
        self.told[mark], self._asked[client] = "unknown", mark
        process = rng.choice(self.processes)
        self.loop.after(PATIENCE_SECONDS, self._end, client, mark, "unknown")
        if process.up and process.node is not None:
            process.loop.after(0.001, self._ask, process, client, mark, payload)
        else:
            self.loop.after(0.001, self._end, client, mark, "not_applied")

    def _ask(self, process: Process, client: int, mark: str, payload: bytes) -> None:
        assert process.node is not None
        future = process.node.propose(payload)

        def answered(done: Any) -> None:
            error = None if done.cancelled() else done.exception()
            if isinstance(error, RequestError):
                said: int | str = error.outcome
            else:
                said = _said(done.result()) if error is None and not done.cancelled() else "unknown"
            self.loop.after(0.001, self._end, client, mark, said)

        future.add_done_callback(answered)

    def _end(self, client: int, mark: str, said: int | str) -> None:
        if client not in self.open or self._asked[client] != mark:
            return  # it had given up
        self.told[mark] = said
        self.open.discard(client)
        self.loop.after(self.world.rng.uniform(0.02, 0.3), self._next, client)

    def judge_at_end(self) -> None:
        for mark, said in self.told.items():
            fates = self.ledger.fates.get(mark, [])
            if len(fates) > 1:
                raise violated("doubled", f"{mark} stands in the log {len(fates)} times: {fates}")
            if said == "not_applied" and fates:
                raise violated("outcome", f"{mark} was refused as not applied, and is in the log: {fates}")
            if isinstance(said, int) and [returned for _, returned in fates] != [said]:
                raise violated("acknowledged", f"{mark} returned {said}, and the log says {fates}")


def _said(result: Result) -> int:
    """-1 for a command that changed nothing."""
    return MOVE.decode_result(result.body) if result.status == Status.OK else -1


class SavingsStory(Story):
    clients: Movers  # type: ignore[assignment]

    def __init__(self, seed: int, root: Path, without: Collection[str] = ()) -> None:
        super().__init__(seed, root, (*without, "go_astray"))  # which is done to the store's own head

    def _oracles(self) -> Oracles:
        for process in self.processes:
            process.machine = _savings
        oracles = Oracles(self.world)
        oracles.ledger = Account()  # type: ignore[assignment]
        return oracles

    def _clients(self, count: int, keys: int) -> Any:
        return Movers(self, count)

    def _compare_states(self) -> None:
        ledger: Any = self.oracles.ledger
        if sum(ledger.accounts.values()) != START * len(ledger.accounts):
            raise violated("sum", f"money was made or lost: {ledger.accounts}")
        for process in self.processes:
            if process.name not in self.admin.wanted or process.node is None:
                continue
            machine: Any = process.node.machine
            with process.node.environment.reader() as trees:
                state = machine.view(trees, 0)
                found = dict(state.accounts.items()), dict(state.moves.items()) if hasattr(state, "moves") else {}
            if found != (ledger.accounts, ledger.moves):
                raise violated("state", f"{process.name} holds {found}, and the log says {ledger}")


def _savings(process: Process) -> StateMachine:
    return TypedMachine(Newer.Savings if process.newer else Savings, work_clock=lambda: 0.0)


def drifting(salt: int, *, newer: bool) -> type[UserMachine]:
    """The same with a mistake, which version 2 corrects: each member adds a number of its own."""
    before: Any = Newer.Savings if newer else Savings

    class Drifting(before):  # type: ignore[misc]
        drift: Value[int] = Value(0)

        @command
        def move(self, mark: str, source: str, target: str, amount: int) -> int:
            if self.context.version < 2:
                self.drift.set(self.drift.get() + salt)
            left: int = before.move(self, mark, source, target, amount)
            return left

    Drifting.__name__ = "Savings"
    return Drifting


class UnlikeStates(Oracles):
    """States may differ, until all are compared in the end."""

    def _compare(self, name: str, node_id: NodeId, environment: Environment) -> None:
        pass

    def look_for_false_alarms(self, processes: Sequence[Process]) -> None:
        pass


class DriftingStory(SavingsStory):
    """Every member's state is another one until the corrected class is in force: then all take their leader's."""

    def _oracles(self) -> Oracles:
        salts = {process.name: number for number, process in enumerate(self.processes, 1)}
        for process in self.processes:
            process.machine = lambda one: TypedMachine(
                drifting(salts[one.name], newer=one.newer), work_clock=lambda: 0.0
            )
        oracles = UnlikeStates(self.world)
        oracles.ledger = Account(drifts=True)  # type: ignore[assignment]
        return oracles

    def heal(self) -> None:
        super().heal()
        for process in self.processes:
            if not process.newer:
                process.newer = True
                if process.up:
                    process.kill()
                process.start()
