"""Runs the state machine of chain.py under all faults, with clients that retry, wait, and lose their tokens."""

import itertools
from collections.abc import Callable, Collection, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any
from unittest.mock import patch

import msgspec
from tests.simulation.checks.execution import CAPACITY, Attempt, ExecutionOracles, History, Operation, Rows
from tests.simulation.checks.oracles import Oracles, violated
from tests.simulation.infrastructure.command_thread import draw_delay
from tests.simulation.infrastructure.http_exchange import Exchange, Request, Response
from tests.simulation.infrastructure.process import Process
from tests.simulation.infrastructure.scheduler import Loop, World
from tests.simulation.scenario import HEALING_EVENTS, Scenario
from tests.simulation.scenarios.chain import SMALL_ENTRY_BYTES, SMALL_PART_BYTES, chain_classes, rows_of

from oarlock.machine import decode_batch, execution, idempotency
from oarlock.machine.auth.tokens import AuthChange, IssueToken, RevokeToken, SwitchAuth, digest_of, encode_change
from oarlock.machine.command import MEMBER, Command
from oarlock.machine.environment import Environment
from oarlock.machine.permissions import ALL_CALLS, Permissions
from oarlock.raft.types import Entry, EntryKind, NodeId
from oarlock.typed import TypedMachine, blocked_calls, parts
from oarlock.typed.log_entries import Executed, Part, decode_execution

SHARES = {"put": 26, "take": 26, "fill": 8, "arm": 14, "disarm": 3, "look": 14}
TIMEOUT_SECONDS = (0.3, 5.0, 5.0, 5.0)
MAX_ATTEMPTS = 5
BLOCK_MS = 2_000  # how long a command is rejected after it has exceeded the time limit
PROBE_SECONDS = 10.0
SECRETS = {"steady": b"steady.secret", "guest": b"guest.secret"}  # Only the guest's token is ever revoked.


def issue(name: str) -> IssueToken:
    return IssueToken(name, digest_of(SECRETS[name]), Permissions(calls=(ALL_CALLS,)))


def access_command(change: AuthChange) -> Command:
    return Command(encode_change(change), by=MEMBER, of_access=True)


class PartCounter:
    """The ledger for `Oracles`. It reads the committed log only to record coverage points."""

    def __init__(self, world: World) -> None:
        self.world = world
        self.index = self.time_ms = self.floor = self.acknowledged = 0
        self._staged_term = 0  # the term of the parts that no execution has followed yet

    def apply(self, entry: Entry, at_ms: float) -> None:
        self.index, self.time_ms = entry.index, entry.time_ms
        if self._staged_term and (entry.term != self._staged_term or entry.kind == EntryKind.MACHINE):
            if entry.term != self._staged_term:
                self.world.reach("execution: a leader change discarded parts")
            self._staged_term = 0
        for command in decode_batch(entry.data).commands if entry.kind == EntryKind.COMMANDS else ():
            logged = None if command.of_access else decode_execution(command.payload)
            if isinstance(logged, (Part, Executed)):
                self._staged_term = entry.term if isinstance(logged, Part) else 0
            elif command.key:
                self.world.reach("execution: a command with a key was logged unexecuted")


class ChainOracles(ExecutionOracles):
    """Compares a member's rows with the model whenever it has applied entries, unless a fault has damaged its state."""

    def __init__(self, world: World, history: History, is_damaged: Callable[[str], bool]) -> None:
        super().__init__(world)
        self.history, self._is_damaged = history, is_damaged
        self.ledger = PartCounter(world)  # type: ignore[assignment]
        self._checked: dict[str, str] = {}  # the state hash at each member's last check

    def _check_state_hash(self, name: str, node_id: NodeId, environment: Environment) -> None:
        super()._check_state_hash(name, node_id, environment)
        if (
            environment.class_version
            and self._checked.get(name) != environment.state_hash
            and not self._is_damaged(name)
        ):
            self._checked[name] = environment.state_hash
            self.history.check_rows(name, rows_in(environment))

    def _check_revision(self, name: str, environment: Environment) -> None:
        """Does nothing, because the model checks the rows instead."""


def rows_in(environment: Environment) -> Rows:
    machine: Any = environment.machine
    with environment.reader() as trees:
        return rows_of(machine.view(trees, 0))


class ChainClients:
    """Clients with one operation at a time. They use the HTTP API, and record every attempt."""

    def __init__(self, scenario: ChainScenario, count: int) -> None:
        self.world, self.rng, self.history = scenario.world, scenario.world.rng, scenario.history
        self.processes, self.admin = scenario.processes, scenario.admin
        self.loop = Loop(self.world, "cli")
        self.operations: list[Operation] = []
        self.open: set[int] = set()
        self.stopped = False
        self.acknowledged = 0
        self._pace = self.rng.choice((0.01, 0.05, 0.2))
        self._uses_tokens = self.rng.random() < 0.6
        self._numbers = itertools.count()
        for _ in range(count):
            self.loop.after(self.rng.uniform(0, 0.3), self._next)

    def operation(self, kind: str) -> Operation:
        rng, mark = self.rng, f"m{next(self._numbers)}"
        operation = Operation(kind, mark, {} if kind == "look" else {"mark": mark})
        if kind in ("arm", "disarm"):
            operation.arguments["timer"] = rng.choice(("a", "b", mark))
        if kind == "arm":
            operation.arguments["delay_ms"] = rng.choice((0, 30, 500, 2000))
        self.operations.append(operation)
        return operation

    def _next(self) -> None:
        if self.stopped:
            return
        operation = self.operation(self.rng.choices(list(SHARES), list(SHARES.values()))[0])
        if operation.kind != "look" and self.rng.random() < 0.5:
            operation.key = f"key-{operation.mark}"
        operation.token = "guest" if self.rng.random() < 0.25 else "steady"
        self._try(operation)
        if operation.key and self.rng.random() < 0.25:  # A duplicate races with the original.
            self.loop.after(self.rng.choice((0.0, 0.002, 0.5)), self._duplicate, operation)

    def _duplicate(self, operation: Operation) -> None:
        if not self.stopped:
            self.send(operation, self._choose_member(), lambda: None)

    def _choose_member(self) -> Process:
        members = [one for one in self.processes if one.name in self.admin.wanted]
        return self.rng.choice(members if members and self.rng.random() < 0.95 else self.processes)

    def _try(self, operation: Operation) -> None:
        def finished() -> None:
            is_open = attempt.outcome in ("unknown", "not_applied") and len(operation.attempts) < MAX_ATTEMPTS
            if operation.key and is_open and not self.stopped:
                self.world.reach("client: retried under its key")
                self.loop.after(self.rng.uniform(0.0, 0.2), self._try, operation)
            else:
                pace = self._pace if attempt.outcome != "not_applied" else 0.2
                self.loop.after(pace * self.rng.uniform(0.2, 2.0), self._next)

        rng = self.rng
        wait = rng.choice((0.0, 0.05, 1.0)) if operation.kind == "take" else 0.0
        attempt = self.send(operation, self._choose_member(), finished, wait, rng.choice(TIMEOUT_SECONDS))

    def send(
        self,
        operation: Operation,
        process: Process,
        finished: Callable[[], None],
        wait_seconds: float = 0.0,
        timeout_seconds: float = PROBE_SECONDS,
    ) -> Attempt:
        attempt, number = Attempt(self.world.now), next(self._numbers)
        operation.attempts.append(attempt)
        self.open.add(number)

        def end(response: Response | None, outcome: str = "unknown") -> None:
            if number in self.open:
                self.open.remove(number)
                attempt.end, attempt.outcome = self.world.now, outcome
                if response is not None:
                    self._record(operation, attempt, response, wait_seconds)
                finished()

        def arrive() -> None:
            if process.api is None:
                self.loop.after(0.001, end, None, "not_applied")
                return
            if self._uses_tokens and not self.stopped:
                self._change_tokens(process, operation.token)
            request = request_of(operation, wait_seconds, operation.token if self._uses_tokens else "")
            exchange = Exchange(process, request, lambda response: self.loop.after(0.001, end, response))
            process.loop.after(timeout_seconds, exchange.leave)
            exchange.begin(process.api)

        self.loop.after(timeout_seconds, end, None)
        if process.up:
            process.loop.after(self.rng.uniform(0.0002, 0.002), arrive)
        else:
            self.loop.after(0.001, end, None, "not_applied")
        return attempt

    def _change_tokens(self, process: Process, token: str) -> None:
        """Sometimes revokes the guest's token just before its command, so that both are in the same round."""
        assert process.node is not None
        state, change = process.node.auth.state, None
        if not state.on:
            change = SwitchAuth(True, issue("steady"))
        elif "guest" not in state.tokens:
            change = issue("guest")
        elif token == "guest" and self.rng.random() < 0.3:
            change = RevokeToken("guest")
        if change is not None and process.state is not None and process.state.cluster_version >= 2:
            process.node.propose_command(access_command(change), grows=False).add_done_callback(lambda f: f.exception())

    def _record(self, operation: Operation, attempt: Attempt, response: Response, wait_seconds: float) -> None:
        body = msgspec.json.decode(response.body)
        if response.status == 200 and operation.kind == "look":
            attempt.rows = msgspec.convert(body["result"], Rows)
            attempt.outcome, attempt.head = "ok", attempt.rows.head
        elif response.status == 200:
            attempt.outcome, attempt.head = "ok", body["result"]
            self.acknowledged += 1
            if wait_seconds and attempt.end - attempt.begin > 0.1:
                self.world.reach("client: a waiting command succeeded")
        elif body["code"] in ("full", "not_yet"):
            attempt.outcome, attempt.head = "rejected" if body["code"] == "full" else "not_yet", body["detail"]
        elif response.status in (400, 422, 500) and body["code"] != "command_timeout":
            raise violated("answer", f"{operation} received {response}")
        else:
            attempt.outcome = body["outcome"]
        self.world.reach(f"client: {body.get('code', 'ok')}")

    def check_at_end(self) -> None:
        self.history.check_responses(self.operations)


def request_of(operation: Operation, wait_seconds: float, token: str) -> Request:
    headers = [(b"authorization", b"Bearer " + SECRETS[token])] if token else []
    if operation.kind == "look":
        return Request("GET", "/v1/queries/look", tuple(headers))
    if operation.key:
        headers.append((b"idempotency-key", operation.key.encode()))
    target = f"/v1/commands/{operation.kind}" + (f"?wait_seconds={wait_seconds}" if wait_seconds else "")
    return Request("POST", target, tuple(headers), (msgspec.json.encode(operation.arguments),))


class ChainScenario(Scenario):
    clients: ChainClients  # type: ignore[assignment]

    def __init__(self, seed: int, root: Path, without: Collection[str] = ()) -> None:
        self._patches = ExitStack()
        for module, name, value in (
            (parts, "PART_BYTES", SMALL_PART_BYTES),
            (execution, "ENTRY_BYTES", SMALL_ENTRY_BYTES),
            (blocked_calls, "BLOCK_MS", BLOCK_MS),
            (idempotency, "LIFETIME_MS", 1 << 40),  # No record expires, so no command may ever take effect twice.
        ):
            self._patches.enter_context(patch.object(module, name, value))
        super().__init__(seed, root, (*without, "go_astray"))  # That fault damages the key-value store's metadata.
        if self.world.rng.random() < 0.5:
            for number in range(len(self.processes)):
                self.control_loop.after(3.0 + number / 2, self.faults.upgrade)

    def close(self) -> None:
        with self._patches:
            super().close()

    def _oracles(self) -> Oracles:
        self.history = History(self.world)
        older, newer = chain_classes(self.history, self._interrupt_large_change)
        for process in self.processes:
            process.machine = lambda one: TypedMachine(newer if one.newer else older, work_clock=lambda: 0.0)
            process.command_delay = partial(self._command_delay, process)
        return ChainOracles(
            self.world, self.history, lambda name: self.faults.damage.remains_in(self.network.processes[name])
        )

    def _clients(self, count: int, keys: int) -> Any:
        return ChainClients(self, count)

    def _command_delay(self, process: Process) -> float:
        """Draws the duration of a round, and sometimes transfers the leadership while a slow round is running."""
        rng, node = self.world.rng, process.node
        seconds = 0.0 if self.healing else draw_delay(rng)
        if seconds > 0.04 and self.faults.enabled and node is not None and rng.random() < 0.3:
            target = rng.choice(node.environment.placed.configuration.voters).id
            process.loop.create_task(node.transfer(target, 1.0)).add_done_callback(lambda task: task.exception())
        return seconds

    def _interrupt_large_change(self) -> None:
        """Sometimes kills the leader between two entries of a change. Random faults would rarely hit that moment."""
        if self.healing or not self.faults.enabled or self.world.rng.random() > 0.08:
            return

        def inject(steps: int) -> None:
            if steps:
                self.control_loop.after(0.0, inject, steps - 1)
            elif not self.healing and (leader := self.admin.leader()) is not None:
                loop = leader.loop
                loop.pause()  # The entries that it has sent still arrive.
                self.control_loop.after(0.01, lambda: loop.resume() if self.healing else self.faults.kill_leader())
                self.control_loop.after(0.02, loop.resume)

        self.control_loop.after(0.0, inject, self.world.rng.randrange(3))

    # -- the end

    def run(self, events: int) -> None:
        super().run(events)
        self.world.run(HEALING_EVENTS, BLOCK_MS / 1000 * 1.1)
        self.check_progress()
        self.world.run(HEALING_EVENTS, PROBE_SECONDS, self._poll_convergence)
        self._compare_states()
        self.clients.check_at_end()

    @property
    def members(self) -> Sequence[Process]:
        return [one for one in self.processes if one.name in self.admin.wanted]

    def check_progress(self) -> None:
        """Checks that a healed cluster fires all timers, executes every kind of command, and wakes a waiter."""
        world, clients = self.world, self.clients
        if not world.run(HEALING_EVENTS, PROBE_SECONDS, lambda: not self.history.missing_timers):
            raise violated("timer", f"{self.history.missing_timers} never fired: {self.states()}")
        for kind in ("fill", "disarm", "look", *("take",) * CAPACITY):
            self._await(clients.send(clients.operation(kind), world.rng.choice(self.members), lambda: None))
        waiting = clients.send(clients.operation("take"), world.rng.choice(self.members), lambda: None, 60.0)
        world.run(HEALING_EVENTS, 0.2)
        self._await(clients.send(clients.operation("put"), world.rng.choice(self.members), lambda: None))
        self._await(waiting)

    def _await(self, attempt: Attempt) -> None:
        self.world.run(HEALING_EVENTS, PROBE_SECONDS, lambda: attempt.end <= self.world.now)
        if attempt.outcome in ("unknown", "not_applied"):
            raise violated(
                "liveness", f"a command made no progress after the faults ended: {attempt}; members: {self.states()}"
            )

    def _compare_states(self) -> None:
        for process in self.members:
            assert process.state is not None
            if (rows := rows_in(process.state)) != self.history.states[-1].rows:
                raise violated(
                    "state", f"{process.name} has {rows}, but the history ends with {self.history.states[-1].rows}"
                )
