"""Runs in which clients transfer amounts between keys, renew or abandon leases, hold locks, and watch the changes.

These runs have four more oracles:
* [sum]: no list shows only a part of a transfer.
* [lease]: no lease expires early, even by the fastest clock.
* [lock]: no two clients hold a lock at the same time, and fencing tokens never decrease.
* [watch]: a watcher receives every revision completely, in order and once, even if it switches members.
"""

import itertools
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import Any
from urllib.parse import urlencode

import msgspec
from tests.simulation.checks.damage import FOUND
from tests.simulation.checks.ledger import Ledger
from tests.simulation.checks.oracles import ROUNDING_MS, Oracles, violated
from tests.simulation.infrastructure.http_exchange import Exchange, Request, Response
from tests.simulation.infrastructure.process import Process
from tests.simulation.infrastructure.scheduler import Loop
from tests.simulation.scenario import Scenario

from oarlock.kv.commands import RevokeLease, StoreDeadlines, decode_operation
from oarlock.machine import Status

TIMEOUT_SECONDS = 4.0
ACCOUNTS = [f"acc/{number}" for number in range(3)]
LOCKS = ["l", "m"]


@dataclass
class Leases(Ledger):
    """A ledger that also records when a leader expired each lease, in the time of `World.fastest_clock_ms`."""

    ended_ms: dict[int, float] = field(default_factory=dict)
    stored_deadlines: int = 0
    _appended_ms: float = 0.0

    def apply(self, entry: Any, at_ms: float = 0.0) -> None:
        self._appended_ms = at_ms
        super().apply(entry, at_ms)

    def _operation(self, payload: bytes, term: int) -> tuple[int, int, bytes]:
        result = super()._operation(payload, term)
        command = decode_operation(payload)
        if isinstance(command, RevokeLease) and command.term and result[0] == Status.OK:
            self.ended_ms[command.lease] = self._appended_ms
        if isinstance(command, StoreDeadlines):
            self.stored_deadlines += len(command.remaining)
        return result


class Actor:
    """A sequential client. `steps` yields a request or a delay in seconds, and receives the response or None."""

    def __init__(self, clients: Coordinators, number: int) -> None:
        self.clients, self.world, self.number = clients, clients.world, number
        self._steps: Any = iter(())
        self.home: Process | None = None  # the member to ask; None: any
        self._attempt = 0

    def begin(self) -> None:
        self.home = None
        if self.clients.stopped:
            self.clients.open.discard(self.number)
            return
        self.clients.open.add(self.number)
        self._steps = self.steps()
        self._advance(None)

    def steps(self) -> Any:
        raise NotImplementedError

    def _advance(self, response: Response | None) -> None:
        self._attempt += 1
        try:
            asked = self._steps.send(response)
        except StopIteration:
            self.clients.open.discard(self.number)
            self.clients.loop.after(self.world.rng.uniform(0.02, 0.4), self.begin)
            return
        if isinstance(asked, float):
            self.clients.loop.after(asked, self._on_response, self._attempt, None)
        else:
            self.clients.ask(
                asked, lambda response, attempt=self._attempt: self._on_response(attempt, response), self.home
            )

    def _on_response(self, attempt: int, response: Response | None) -> None:
        if attempt == self._attempt:
            self._advance(response)


def post(path: str, body: Any, *headers: tuple[bytes, bytes]) -> Request:
    return Request("POST", path, headers, (msgspec.json.encode(body),))


def body_of(response: Response | None, *statuses: int) -> Any:
    """Returns the decoded body if the response has one of these statuses, and otherwise None."""
    return msgspec.json.decode(response.body or b"{}") if response and response.status in statuses else None


class Mover(Actor):
    def steps(self) -> Any:
        """Reads all accounts at one revision, and transfers an amount between two of them unless they have changed."""
        rng = self.world.rng
        listed = body_of((yield Request("GET", "/v1/kv?prefix=acc/")), 200)
        if listed is None:
            return
        items = {item["key"]: item for item in listed["items"]}
        self._check({key: int(item["value"]) for key, item in items.items()}, listed["revision"])
        source, target = rng.sample(ACCOUNTS, 2)
        amount = rng.randrange(1, 9)
        seen = [{"key": key, "mod_revision": items.get(key, {}).get("mod_revision", 0)} for key in (source, target)]
        after = {source: -amount, target: amount}
        puts = [{"put": key, "value": str(int(items.get(key, {}).get("value", 0)) + by)} for key, by in after.items()]
        body = {"if": seen, "then": [*puts, {"get_prefix": "acc/"}], "else": [{"get_prefix": "acc/"}]}
        result = body_of((yield post("/v1/txn", body)), 200)
        if result is not None:
            found = result["results"][-1]["items"]
            self._check({item["key"]: int(item["value"]) for item in found}, result["revision"])
            self.clients.acknowledged += result["succeeded"]
            self.world.reach(f"txn: {'succeeded' if result['succeeded'] else 'met a conflict'}")

    def _check(self, amounts: dict[str, int], revision: int) -> None:
        if sum(amounts.values()):
            raise violated(
                "sum",
                f"the balances at revision {revision} do not add up to 0, so a transfer is partly visible: {amounts}",
            )


class Session(Actor):
    def steps(self) -> Any:
        """Registers a key with a lease, renews the lease for a while, and then usually lets it expire."""
        rng, world = self.world.rng, self.world
        ttl = rng.choice((1.0, 2.0, 4.0))
        if (lease := (yield from self.register(ttl))) is None:
            return
        kept_ms = 0.0
        self.home = rng.choice((None, rng.choice(self.clients.processes)))  # Some clients use only one member.
        for _ in range(rng.randrange(8)):
            yield rng.choice((rng.uniform(0.1, ttl / 2), ttl * rng.uniform(0.95, 1.1)))
            sent_ms = world.fastest_clock_ms()
            response = yield Request("POST", f"/v1/leases/{lease}/keepalive")
            if body_of(response, 200) is not None:
                kept_ms = sent_ms
                self.clients.kept[int(lease, 16)] = kept_ms + ttl * 1000
                world.reach("lease: kept alive")
            elif response is not None and response.status == 404:
                world.reach("lease: had ended")
                return
        if rng.random() < 0.2:
            yield Request("DELETE", f"/v1/leases/{lease}")

    def register(self, ttl: float) -> Any:
        """Returns the lease's ID, or None after a failure."""
        granted = body_of((yield post("/v1/leases", {"ttl_seconds": ttl})), 201)
        if granted is None:
            return None
        key = f"/v1/kv/services/{self.number}?lease={granted['lease']}"
        return body_of((yield Request("PUT", key, (), (b"here",))), 200, 201) and granted["lease"]


class TtlKeySession(Session):
    def register(self, ttl: float) -> Any:
        put = {"put": f"sessions/{next(self.clients.numbers) % 20}", "value": "", "ttl_seconds": ttl}
        sent_ms = self.world.fastest_clock_ms()
        written = body_of((yield post("/v1/txn", {"then": [put]})), 200)
        if written is None:
            return None
        lease = written["results"][0]["lease"]
        self.clients.kept[int(lease, 16)] = sent_ms + ttl * 1000
        return lease


class Holder(Actor):
    def steps(self) -> Any:
        rng, world = self.world.rng, self.world
        name, ttl = rng.choice(LOCKS), rng.choice((1.0, 3.0))
        asked = {"ttl_seconds": ttl, "wait_seconds": rng.choice((0, 1, 3)), "owner": str(self.number)}
        key = b"lock-%d-%d" % (self.number, next(self.clients.numbers))
        response = yield post(f"/v1/locks/{name}", asked, (b"idempotency-key", key))
        held = body_of(response, 201)
        if held is None:
            world.reach(f"lock: not got, {response.status if response else 'no answer'}")
            return
        token, until_ms = held["token"], 0.0
        for _ in range(rng.randrange(1, 4)):
            sent_ms = world.fastest_clock_ms()
            kept = body_of((yield post(f"/v1/locks/{name}/keepalive", {"token": token})), 200)
            if kept is None:
                return
            # No member's clock is faster, so the lock is held at least until this time.
            until_ms = sent_ms + ttl * 1000 - ROUNDING_MS
            if world.fastest_clock_ms() < until_ms:
                self.clients.holds(name, self.number, token, until_ms)
            fence = (b"oarlock-fence", f"{name};{token}".encode())
            yield Request("PUT", f"/v1/kv/guarded/{name}", (fence,), (b"%d" % token,))
            yield rng.uniform(0.0, ttl / 2)
        if rng.random() < 0.7:
            self.clients.record_release(name, token)
            yield Request("DELETE", f"/v1/locks/{name}", ((b"if-match", b'"%d"' % token),))


class Watcher:
    """Reads a watch stream, sometimes slowly, and resumes on a random member when the stream ends."""

    def __init__(self, clients: Coordinators, prefix: bytes, since: int) -> None:
        self.clients, self.world, self.prefix = clients, clients.world, prefix
        self.next = since
        self.paused = False
        self.on_drained: Callable[[], None] = lambda: None
        self._connection = 0
        self._exchange: Exchange | None = None
        self._member = ""  # the member that serves the current connection
        self.received = 0

    def connect(self) -> None:
        rng = self.world.rng
        self._connection += 1
        self.paused, self.on_drained = False, lambda: None
        process = rng.choice(self.clients.processes)
        if not process.up or process.api is None:
            self.clients.loop.after(rng.uniform(0.01, 0.3), self.connect)
            return
        connection, self._member = self._connection, process.name
        asked = {"prefix": self.prefix, "from": self.next}
        request = Request("GET", f"/v1/watch?{urlencode(asked)}", ((b"accept", b"application/x-ndjson"),))

        def refused(response: Response) -> None:
            self.clients.loop.after(0.001, self._on_rejection, connection, msgspec.json.decode(response.body))

        self._exchange = Exchange(process, request, refused, _End(self, connection))
        process.exit_callbacks.append(lambda: self.clients.loop.after(0.001, self._broken, connection))
        process.loop.call_soon(self._exchange.begin, process.api)
        self.clients.loop.after(rng.uniform(0.5, 20.0), self._leave, connection)

    def _leave(self, connection: int) -> None:
        """Closes the connection from the client's side, and reconnects."""
        if connection == self._connection and self._exchange is not None:
            self._exchange.leave()
            self._broken(connection)

    def _broken(self, connection: int) -> None:
        if connection == self._connection:
            self._connection += 1
            self.world.reach("watch: reconnected")
            self.clients.loop.after(self.world.rng.uniform(0.0, 0.5), self.connect)

    def _on_rejection(self, connection: int, problem: dict[str, Any]) -> None:
        if connection != self._connection:
            return
        self.world.reach(f"watch: refused, {problem['code']}")
        if problem["code"] == "compacted" and not (self.world.reached[FOUND] and "damaged" in problem["detail"]):
            ledger = self.clients.ledger
            if self.next > ledger.floor:
                raise violated(
                    "watch",
                    f"{self._member} rejected revision {self.next} as compacted, but the compaction revision is "
                    f"{ledger.floor}",
                )
            self.next = ledger.floor + 1
        self._broken(connection)

    def read(self, connection: int, data: bytes) -> None:
        if connection != self._connection:
            return
        ledger = self.clients.ledger
        for line in data.splitlines():
            message = msgspec.json.decode(line)
            if "code" in message:
                self._on_rejection(connection, message)
                return
            revision, events = message["revision"], message.get("events")
            missed = [r for r in range(self.next, revision + (events is None)) if self._wanted(r)]
            if missed:
                raise violated(
                    "watch",
                    f"{self._member} skipped the revisions {missed[:5]} before {message}; the committed log is at "
                    f"revision {ledger.revision}",
                )
            if events is None:
                self.next = max(self.next, revision + 1)
                continue
            if revision < self.next or self._wanted(revision) != [_event(event) for event in events]:
                raise violated(
                    "watch",
                    f"{self._member} sent {message} after revision {self.next - 1}; expected a later revision with "
                    f"the changes {self._wanted(revision)}",
                )
            self.next = revision + 1
            self.received += 1
            if len(events) > 1:
                self.world.reach("watch: several changes of one revision")

    def behind(self) -> bool:
        return any(map(self._wanted, range(self.next, self.clients.ledger.revision + 1)))

    def _wanted(self, revision: int) -> list[tuple[Any, ...]]:
        changes = self.clients.ledger.changes.get(revision, [])
        return [(key, item and item.value) for key, item in changes if key.startswith(self.prefix)]


def _event(event: dict[str, Any]) -> tuple[Any, ...]:
    return event["key"].encode(), event["value"].encode() if event["type"] == "put" else None


class _End:
    """The client's end of one watch connection, to which the member writes."""

    def __init__(self, watcher: Watcher, connection: int) -> None:
        self._watcher, self._connection = watcher, connection
        self.on_drained: Callable[[], None] = lambda: None
        self._rest = b""
        self.paused = False

    def begin(self, headers: Any) -> None:
        """Ignores the response headers."""

    def write(self, data: bytes) -> None:
        watcher, rng = self._watcher, self._watcher.world.rng
        *lines, self._rest = (self._rest + data).split(b"\n")
        if lines:
            watcher.clients.loop.after(0.001, watcher.read, self._connection, b"\n".join(lines))
        if rng.random() < 0.05 and not self.paused:  # The client's buffer is full.
            self.paused = True
            watcher.world.reach("watch: a slow reader")
            watcher.clients.resume_later(self, rng.choice((0.01, 0.5, 15.0)))

    def end(self, *, complete: bool = True) -> None:
        self._watcher.clients.loop.after(0.002, self._watcher._broken, self._connection)


ACTORS: Sequence[type[Actor]] = (Mover, Mover, Session, Session, Holder, Holder, Holder)


class Coordinators:
    def __init__(self, scenario: Scenario, count: int, kinds: Sequence[type[Actor]] = ACTORS) -> None:
        self.world, self.processes = scenario.world, scenario.processes
        self.ledger: Leases = scenario.oracles.ledger  # type: ignore[assignment]
        self.loop = Loop(self.world, "cli")
        self.open: set[int] = set()
        self.acknowledged = 0
        self.numbers = itertools.count()
        self.kept: dict[int, float] = {}  # lease -> earliest permitted expiry
        self._held: dict[str, tuple[int, int, float]] = {}  # lock -> (client, token, earliest permitted expiry)
        self._stopped = False
        for number in range(max(count, len(kinds))):
            self.loop.after(self.world.rng.uniform(0, 0.3), kinds[number % len(kinds)](self, number).begin)
        self.watchers = [Watcher(self, prefix, 1) for prefix in (b"", b"acc/", b"l/")]
        for watcher in self.watchers:
            self.loop.after(self.world.rng.uniform(0, 1.0), watcher.connect)

    @property
    def stopped(self) -> bool:
        return self._stopped

    @stopped.setter
    def stopped(self, value: bool) -> None:
        """Stops the clients. The run then waits until all leases have expired and all watchers have caught up."""
        self._stopped = value
        self.open.add(-1)
        self.loop.after(0.1, self._settle)

    def _settle(self) -> None:
        behind = any(one.behind() for one in self.watchers)
        if self.ledger.model.leases or behind:
            self.loop.after(0.1, self._settle)
        else:
            self.open.discard(-1)

    def ask(self, request: Request, on_response: Callable[[Response | None], None], home: Process | None) -> None:
        process = home or self.world.rng.choice(self.processes)
        over = [False]

        def deliver(response: Response | None) -> None:
            if not over[0]:
                over[0] = True
                on_response(response)

        if not process.up or process.api is None:
            self.loop.after(0.01, deliver, None)
            return
        exchange = Exchange(process, request, lambda response: self.loop.after(0.001, deliver, response))
        process.loop.after(0.001, exchange.begin, process.api)

        def late() -> None:
            exchange.leave()
            deliver(None)

        self.loop.after(TIMEOUT_SECONDS, late)

    def resume_later(self, end: _End, seconds: float) -> None:
        def resume() -> None:
            end.paused = False
            end.on_drained()

        self.loop.after(seconds, resume)

    # -- checks

    def holds(self, name: str, client: int, token: int, until_ms: float) -> None:
        before, old, old_until_ms = self._held.get(name, (client, token, 0.0))
        if old != token and self.world.fastest_clock_ms() < old_until_ms:
            raise violated(
                "lock",
                f"client {client} holds the lock {name!r} with token {token}, while client {before} still holds it "
                f"with token {old}",
            )
        if token < old:
            raise violated(
                "lock",
                f"client {client} holds the lock {name!r} with token {token}, which is below the earlier token {old}",
            )
        self._held[name] = client, token, until_ms
        self.world.reach("lock: held")

    def record_release(self, name: str, token: int) -> None:
        client, held, _ = self._held.get(name, (0, 0, 0.0))
        if held == token:
            self._held[name] = client, token, 0.0

    def check_at_end(self) -> None:
        for lease, until_ms in self.kept.items():
            ended_ms = self.ledger.ended_ms.get(lease)
            if ended_ms is not None and ended_ms < until_ms - ROUNDING_MS:
                raise violated(
                    "lease", f"lease {lease:x} expired {until_ms - ended_ms:.0f} ms before the end of its renewed TTL"
                )
        for revision, changes in self.ledger.changes.items():
            touched = {key for key, _ in changes if key.startswith(b"acc/")}
            if len(touched) not in (0, 2):
                raise violated("sum", f"revision {revision} changes {len(touched)} accounts instead of 2: {changes}")


class CoordinationScenario(Scenario):
    clients: Coordinators  # type: ignore[assignment]
    actors = ACTORS

    def _oracles(self) -> Oracles:
        oracles = Oracles(self.world)
        oracles.ledger = Leases(oracles.ledger.lifetime_ms)
        return oracles

    def _clients(self, count: int, keys: int) -> Any:
        return Coordinators(self, count, self.actors)


class TtlKeyScenario(CoordinationScenario):
    actors = (Mover, Holder, *[TtlKeySession] * 6)
