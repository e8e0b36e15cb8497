"""Simulates clients that write, read and list over HTTP, and checks their responses against the ledger.

Each client has one operation in flight. Without a response, the outcome is `unknown`. Only a write with an
Idempotency-Key is retried, or repeated long after it has finished. Each operation has a unique mark, by which the
ledger finds it in the log.
"""

import itertools
from collections import deque
from dataclasses import replace
from typing import TYPE_CHECKING

from tests.simulation import large_stores
from tests.simulation.checks import coverage, linearizability
from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.oracles import ROUNDING_MS, violated
from tests.simulation.infrastructure.http_exchange import Exchange, Response
from tests.simulation.infrastructure.scheduler import Loop, World
from tests.simulation.operations import LISTS, WRITES, Operation, Rejection, record_response, request_of
from tests.support.load.linearizability import Decision

from oarlock.kv.commands import encode_delete, encode_put
from oarlock.kv.reads.query import KeyValue
from oarlock.machine.records import PAGE_CONTENT_BYTES

if TYPE_CHECKING:
    from tests.simulation.infrastructure.process import Process

TIMEOUT_SECONDS = (0.3, 4.0, 4.0, 4.0, 4.0)  # The members' own request timeout is between these values.
SHARES = {"put": 58, "delete": 8, "read": 26, "list": 3, "stream": 2, "count": 3}
MAX_TRIES = 6
EXPIRED, COMPACTED = "idempotency_expired", "compacted"
OUT_OF_SERVICE = ("idle", "removed", "unreachable")


class Clients:
    def __init__(self, world: World, ledger: Ledger, processes: list[Process], count: int, keys: int) -> None:
        self.world, self.ledger, self.processes = world, ledger, processes
        self.loop = Loop(world, "cli")
        self.keys = [b"key-%d" % number for number in range(keys)]
        self.seen_revision = 0  # the highest revision that any client has seen, except in stale reads
        self.done: list[Operation] = []
        self.open: set[int] = set()  # the clients that have an operation in flight
        self.stopped = False
        self.pace = world.rng.choice((0.02, 0.1, 0.3))
        self._sizes = large_stores.VALUE_BYTES if large_stores.is_large(world.seed) else (0, 10, 300, 2000)
        self._marks = itertools.count()
        self._last_seen: dict[bytes, int] = {}
        self._known: dict[bytes, KeyValue] = {}
        self._avoided: dict[str, float] = {}  # member that is out of service -> time until which it is avoided
        self._repeats: deque[tuple[float, Operation]] = deque()  # (earliest time, write to repeat)
        for number in range(count):
            self.loop.after(world.rng.uniform(0, self.pace), self._next, number)

    @property
    def acknowledged(self) -> int:
        return sum(op.outcome == "acknowledged" and op.kind in WRITES for op in self.done)

    # -- sending operations

    def _next(self, client: int) -> None:
        if self.stopped:
            return
        op = self._repeat() or self._new()
        op.begin, op.timeout_seconds = self.world.now, self.world.rng.choice(TIMEOUT_SECONDS)
        self.open.add(client)
        self._send(client, op)

    def _new(self) -> Operation:
        rng = self.world.rng
        (kind,) = rng.choices(list(SHARES), list(SHARES.values()))
        op = Operation(b"m%015d" % next(self._marks), kind, rng.choice(self.keys), self.seen_revision)
        if kind in WRITES:
            self._draw_write(op)
            return op
        op.stale = rng.random() < 0.2
        if rng.random() < 0.1:
            op.pinned = max(0, self.seen_revision - rng.choice((0, 10, 100)))
        if kind == "read":
            op.cached = self._known.get(op.key) if rng.random() < 0.1 else None
        else:
            op.key = rng.choice((b"", b"key-", b"key-1"))
            op.limit = rng.choice((0, 0, 1, 3)) if kind != "count" else 0
        return op

    def _draw_write(self, op: Operation) -> None:
        rng, seen = self.world.rng, self._last_seen.get(op.key, 0)
        if op.kind == "put":
            value = op.mark + b"." * rng.choice(self._sizes if rng.random() < 0.2 else (0, 20))
            condition = rng.random()
            op.payload = encode_put(
                op.key, value, if_match=seen if condition < 0.2 and seen else None, if_none_match=0.2 < condition < 0.25
            )
            op.parts, op.unfinished = rng.choice((1, 1, 1, 2)), rng.random() < 0.01
        else:
            op.payload = encode_delete(op.key, seen if rng.random() < 0.3 and seen else None)
        if rng.random() < 0.3:
            op.idempotency = self._uuid7(op.mark) if rng.random() < 0.5 else f"idem-{op.mark.decode()}"
            op.mark = op.idempotency.encode()

    def _uuid7(self, mark: bytes) -> str:
        made_ms = f"{self.world.wall_ms():012x}"
        return f"{made_ms[:8]}-{made_ms[8:]}-7000-8000-{mark[-12:].decode()}"

    def _repeat(self) -> Operation | None:
        """Returns an earlier write that is due to be sent again, as by a client that has forgotten its outcome."""
        if not self._repeats or self._repeats[0][0] > self.world.now:
            return None
        _, op = self._repeats.popleft()
        return replace(op, again=True, end=0.0, outcome="unknown", code="", result=None, tries=1, has_response=False)

    def _send(self, client: int, op: Operation) -> None:
        world = self.world
        op.tries += 1
        attempt = op.tries
        asked = [one for one in self.processes if self._avoided.get(one.name, 0.0) <= world.now]
        process = world.rng.choice(asked or self.processes)
        op.member = process.name
        self.loop.after(op.timeout_seconds, self._on_timeout, client, op, attempt)
        if process.up:
            process.loop.after(world.rng.uniform(0.0002, 0.002), self._arrive, process, client, op, attempt)
        else:
            self.loop.after(0.001, self._on_response, client, op, attempt, None)

    def _arrive(self, process: Process, client: int, op: Operation, attempt: int) -> None:
        """Delivers the request. Runs on the member's event loop."""

        def on_response(response: Response | None) -> None:
            self.loop.after(self.world.rng.uniform(0.0002, 0.002), self._on_response, client, op, attempt, response)

        app = process.api
        if app is None:
            on_response(None)
            return
        exchange = Exchange(process, request_of(op), coverage.observe_response(process, on_response))
        process.loop.after(op.timeout_seconds, exchange.leave)
        exchange.begin(app)

    def _on_timeout(self, client: int, op: Operation, attempt: int) -> None:
        if op.tries == attempt and not op.has_response:
            self.world.reach("client: request timed out")
            if op.unfinished and op.outcome != "unsettled":
                self._on_rejection(client, op, Rejection("unfinished", "not_applied"))
            else:
                self._retry(client, op, "late")

    def _on_response(self, client: int, op: Operation, attempt: int, response: Response | None) -> None:
        """Handles the end of an attempt. `response` is None if the client could not connect."""
        if op.has_response or op.tries != attempt:
            return
        rejection = record_response(op, response) if response is not None else Rejection("unreachable", "not_applied")
        if rejection is not None:
            self._on_rejection(client, op, rejection)
        elif op.next:
            self.world.reach("client: asked for the next page")
            self._send(client, op)
        else:
            op.outcome = "acknowledged"
            self._finish(client, op)

    def _on_rejection(self, client: int, op: Operation, rejection: Rejection) -> None:
        self.world.reach(f"client: refused, {rejection.code}")
        if rejection.code in OUT_OF_SERVICE:
            self._avoided[op.member] = self.world.now + self.world.rng.uniform(0.0, 1.0)
        if rejection.code == COMPACTED and (op.revision or op.pinned) >= self.ledger.floor:
            raise violated(
                "read",
                f"{op.member} rejected revision {op.revision or op.pinned} as compacted, but the compaction revision "
                f"is {self.ledger.floor}: {op}",
            )
        if rejection.outcome == "unknown" or op.outcome == "unsettled":
            self._retry(client, op, rejection.code)
            return
        op.outcome, op.code = "not_applied", rejection.code
        self._finish(client, op)

    def _retry(self, client: int, op: Operation, why: str) -> None:
        op.outcome, op.code = "unsettled", why
        if op.idempotency and op.tries < MAX_TRIES and why != EXPIRED and not self.stopped:
            self.world.reach("client: retried under its key")
            self._send(client, op)
            return
        op.outcome = "unknown"
        self._finish(client, op)

    def _finish(self, client: int, op: Operation) -> None:
        op.has_response, op.end = True, self.world.now
        self.done.append(op)
        self.open.discard(client)
        self._check_now(op)
        if op.outcome == "acknowledged":
            self._learn(op)
        if op.idempotency and op.outcome != "not_applied" and self.world.rng.random() < 0.3:
            self._repeats.append((op.begin + self.ledger.lifetime_ms / 1000 * self.world.rng.uniform(0.5, 1.1), op))
        self.loop.after(self.pace * self.world.rng.uniform(0.2, 2.0), self._next, client)

    def _learn(self, op: Operation) -> None:
        if not op.stale:
            self.seen_revision = max(self.seen_revision, op.revision)
        if op.item is not None:
            self._last_seen[op.key], self._known[op.key] = op.item.mod_revision, op.item
            if len(op.item.value) > PAGE_CONTENT_BYTES:
                self.world.reach("client: read a value of several pages")
        elif op.kind == "put" and op.changes:
            self._last_seen[op.key] = op.revision

    # -- checks

    def _check_now(self, op: Operation) -> None:
        if op.outcome != "acknowledged":
            return
        if op.kind in WRITES:
            self._check_write(op)
            return
        if not op.stale and not op.pinned and op.revision < op.seen_revision:
            raise violated(
                "linearizable",
                f"{op.member} read at revision {op.revision}, but a client had seen revision {op.seen_revision} "
                f"before the read started: {op}",
            )
        if op.kind in LISTS:
            self._check_list(op)
            return
        wanted = self.ledger.at(op.key, op.revision)
        found = op.item
        actual = None if found is None else (found.value, found.create_revision, found.mod_revision, found.version)
        expected = (
            None if wanted is None else (wanted.value, wanted.create_revision, wanted.mod_revision, wanted.version)
        )
        if actual != expected:
            raise violated(
                "read",
                f"{op.member} returned {actual} at revision {op.revision}, but the committed log has {expected}: {op}",
            )

    def _check_write(self, op: Operation) -> None:
        result = op.result
        assert result is not None
        exact = op.kind == "put" and op.changes
        occurrences = self.ledger.occurrences.get(op.mark, [])
        matches = [
            f
            for f in occurrences
            if (f.status, f.body) == (result.status, result.body)
            and (f.revision == result.revision if exact else f.revision <= result.revision)
        ]
        if not matches:
            raise violated(
                "acknowledged", f"{op.member} returned {result}, but the committed log yields {occurrences}: {op}"
            )
        if op.again and not matches[-1].newly_applied:
            self.world.reach("client: a repeat got the recorded result")
        self.ledger.acknowledged = max(self.ledger.acknowledged, matches[0].index)
        op.revision = matches[0].revision
        if op.revision < op.seen_revision or (op.changes and op.tries == 1 and op.revision <= op.seen_revision):
            raise violated(
                "linearizable",
                f"{op.member} acknowledged a write at revision {op.revision}, but a client had seen revision "
                f"{op.seen_revision} before the write started: {op}",
            )

    def _check_list(self, op: Operation) -> None:
        wanted = self.ledger.listed(op.key, op.revision)
        if op.kind == "count":
            if op.count != len(wanted):
                raise violated(
                    "list",
                    f"{op.member} counted {op.count} keys at revision {op.revision}, but the committed log yields "
                    f"{len(wanted)}: {op}",
                )
            return
        if op.kind == "stream" and op.limit:
            wanted = wanted[: op.limit]
        actual = [(i.key, i.value, i.create_revision, i.mod_revision, i.version) for i in op.items]
        expected = [(key, i.value, i.create_revision, i.mod_revision, i.version) for key, i in wanted]
        if actual != expected:
            raise violated(
                "list",
                f"{op.member} listed {actual} at revision {op.revision}, but the committed log has {expected}: {op}",
            )

    def check_at_end(self) -> None:
        """Checks the whole history. Call this only when no further write can be committed."""
        outlived = set()  # keys with a write that was applied again after its idempotency record expired
        for op in self.done:
            occurrences = self.ledger.occurrences.get(op.mark, [])
            if op.outcome == "not_applied" and occurrences and op.tries == 1:
                raise violated(
                    "outcome",
                    f"{op.member} reported a write as not applied, but it was committed as {occurrences}: {op}",
                )
            if len(occurrences) > 1 and not op.idempotency:
                raise violated(
                    "doubled", f"a write to {op.member} was committed {len(occurrences)} times, as {occurrences}: {op}"
                )
            fresh = [occurrence for occurrence in occurrences if occurrence.newly_applied]
            for first, second in itertools.pairwise(fresh):
                outlived.add(op.key)
                self.world.reach("client: a repeat came after its record expired")
                if second.at_ms - first.at_ms < self.ledger.lifetime_ms - ROUNDING_MS:
                    raise violated(
                        "doubled",
                        f"a write was applied at index {first.index} and again at index {second.index}, "
                        f"{second.at_ms - first.at_ms:.0f} ms later, but its idempotency record must last "
                        f"{self.ledger.lifetime_ms} ms: {op}",
                    )
            if op.outcome == "acknowledged" and op.kind in WRITES and not occurrences:
                raise violated("lost", f"{op.member} acknowledged a write that is not in the committed log: {op}")
        for key, response in linearizability.check_keys(op for op in self.done if op.key not in outlived).items():
            if response is not Decision.YES:
                history = "\n".join(str(op) for op in self.done if op.key == key)
                raise violated("search", f"found no linearization for {key!r} (search result: {response}):\n{history}")
            self.world.reach("end: a short history was searched")
