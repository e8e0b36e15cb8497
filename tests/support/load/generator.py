"""Sends a steady load of numbered writes and linearizable reads to real members, for history_checker.py.

Clients only record their results in the history, which is checked afterward. Each client has one request in flight, and
never retries a write. If a response is lost, the client reads the key to learn the outcome.

    load = Load(endpoints)
    async with load.running():
        async with load.disturb("kill the leader"):  # Waits for a steady load, and measures the pause in writes.
            ...
    verdict = load.check_history(await load.final_reads())
    print(verdict.table())
    verdict.check()
"""

import asyncio
import bisect
import contextlib
import itertools
import json
import os
import random
import time
from collections import Counter
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Self

from tests.support.load.history_checker import (
    ABSENT,
    Disturbance,
    Outcome,
    Read,
    Seen,
    Verdict,
    Write,
    check_history,
    longest_gap,
)
from tests.support.load.http_client import ANONYMOUS, Credentials, LoadClient, Lost, NotSent, Response

STEADY_RATE = 100.0  # the acknowledgments per second that are needed to measure the pause that a fault causes
STEADY_WINDOW_SECONDS = 3.0
STEADY_CLIENTS = 4


class NotSteady(AssertionError):
    """The load did not reach the required rate before a fault, or did not resume after it."""


@dataclass
class _Writer:
    """The state of one client, which is the only writer of its keys."""

    client: int
    keys: list[str]
    known: dict[str, Seen] = field(default_factory=dict)
    unsure: set[str] = field(default_factory=set)  # keys with a write whose outcome is unknown
    numbers: Counter[str] = field(default_factory=Counter)


def _number(value: bytes) -> int:
    return int(value.split(b" ", 1)[0])


class Load:
    """Runs writers that together aim at `rate` writes per second, and one reader for each member.

    `endpoints` has the writers' client URLs, and a writer moves to the next URL after a failure. `members` maps each
    member's name to the client URL for its reader. A test may change both and `credentials` during the run, for example
    when a restarted Pod gets a new address.
    """

    def __init__(
        self,
        endpoints: Sequence[str],
        *,
        members: Mapping[str, str] | None = None,
        clients: int = 8,
        keys: int = 32,
        rate: float = 240.0,
        reads_per_member: float = 15.0,
        value_bytes: int = 256,
        timeout_seconds: float = 7.0,
        seed: int = 1,
        prefix: str = "load/",
        credentials: Credentials = ANONYMOUS,
    ) -> None:
        assert clients >= STEADY_CLIENTS, f"a steady load needs at least {STEADY_CLIENTS} clients, but got {clients}"
        assert keys >= clients, f"each of the {clients} clients needs its own key, but there are only {keys} keys"
        self.endpoints = list(endpoints)
        self.members = dict(members or {url: url for url in endpoints})
        self.credentials = credentials
        self.history: list[Write | Read] = []
        self.acknowledged: list[float] = []
        self.disturbances: list[Disturbance] = []
        self.read_failures: Counter[str] = Counter()
        self._names = [f"{prefix}{n}" for n in range(keys)]
        self._writers = [_Writer(c, self._names[c::clients]) for c in range(clients)]
        self._interval = clients / rate
        self._read_interval = 1.0 / reads_per_member
        self._value_bytes = value_bytes
        self._timeout = timeout_seconds
        self._seed = seed
        self._recent_clients: dict[int, float] = {}

    # .. running ..

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[Self]:
        """Runs the writers and readers during the block. An exception in any of them cancels the block."""
        async with asyncio.TaskGroup() as group:
            stop = asyncio.Event()
            for writer in self._writers:
                group.create_task(self._write_on(writer, stop))
            group.create_task(self._readers(stop))
            try:
                yield self
            finally:
                stop.set()

    def rate(self, window_seconds: float = STEADY_WINDOW_SECONDS) -> float:
        """Returns the acknowledgments per second over the last `window_seconds`."""
        since = time.monotonic() - window_seconds
        return (len(self.acknowledged) - bisect.bisect_left(self.acknowledged, since)) / window_seconds

    async def steady(self, timeout_seconds: float = 60.0) -> float:
        """Wait until at least four clients together get `STEADY_RATE`; raises NotSteady, or returns the rate."""
        deadline = time.monotonic() + timeout_seconds
        while True:
            rate, now = self.rate(), time.monotonic()
            clients = sum(t > now - STEADY_WINDOW_SECONDS for t in self._recent_clients.values())
            if rate >= STEADY_RATE and clients >= STEADY_CLIENTS:
                return rate
            if now > deadline:
                raise NotSteady(
                    f"the load is not steady after {timeout_seconds} s: {clients} clients get {rate:.0f} "
                    f"acknowledgments/s, but at least {STEADY_CLIENTS} clients must together get {STEADY_RATE:.0f}/s"
                )
            await asyncio.sleep(0.1)

    @contextlib.asynccontextmanager
    async def disturb(
        self, name: str, *, settle_seconds: float = 60.0, steady_seconds: float = 60.0
    ) -> AsyncIterator[None]:
        """Waits for a steady load, runs the block, waits for the next acknowledgment, and records the longest pause."""
        rate, begin = await self.steady(steady_seconds), time.monotonic()
        yield
        end, count = time.monotonic(), len(self.acknowledged)
        while len(self.acknowledged) == count:
            if time.monotonic() > end + settle_seconds:
                raise NotSteady(f"no write was acknowledged within {settle_seconds} s after {name!r}")
            await asyncio.sleep(0.02)
        gap = longest_gap(self.acknowledged, begin, end)
        self.disturbances.append(Disturbance(name, rate, gap, end - begin))

    async def final_reads(self, timeout_seconds: float = 30.0) -> dict[str, dict[str, Seen]]:
        """Reads every key linearizably through every member. Call it after `running` has exited."""
        final: dict[str, dict[str, Seen]] = {}
        deadline = time.monotonic() + timeout_seconds
        async with self._connect() as http:
            for member in list(self.members):
                final[member] = {}
                for key in self._names:
                    while (seen := await self._read(http, member, self.members[member], key)) is None:
                        if time.monotonic() > deadline:
                            raise AssertionError(
                                f"the final read of {key} through {member} did not succeed within {timeout_seconds} s; "
                                f"failed reads of the whole run: {dict(self.read_failures)}"
                            )
                        await asyncio.sleep(0.2)
                    final[member][key] = seen
        return final

    def check_history(
        self, final: Mapping[str, Mapping[str, Seen]], elected: Iterable[tuple[int, str]] = ()
    ) -> Verdict:
        failures = {"failed reads": self.read_failures.total()}
        return check_history(self.history, final, self.disturbances, elected, failures)

    def record(self) -> None:
        """Appends this load's figures to the file that tools/ci/long.py names, if it started the test."""
        if path := os.environ.get("OARLOCK_LOADS"):
            pauses = [(d.gap_seconds, d.name) for d in self.disturbances]
            with open(path, "a") as file:
                print(json.dumps({"acknowledged": len(self.acknowledged), "pauses": pauses}), file=file)

    # .. clients ..

    def _connect(self) -> LoadClient:
        return LoadClient(self._timeout, lambda: self.credentials)

    async def _write_on(self, writer: _Writer, stop: asyncio.Event) -> None:
        turn = itertools.count(writer.client)
        due = time.monotonic() + self._interval * random.Random(self._seed + writer.client).random()
        async with self._connect() as http:
            endpoint = self.endpoints[next(turn) % len(self.endpoints)]
            for key in itertools.cycle(writer.keys):
                await asyncio.sleep(max(0.0, due - time.monotonic()))
                if stop.is_set():
                    return
                due = max(due, time.monotonic() - self._interval) + self._interval
                if key in writer.unsure and not await self._resolve(http, endpoint, writer, key):
                    outcome = None
                else:
                    outcome = await self._write(http, endpoint, writer, key)
                if outcome not in (Outcome.ACKNOWLEDGED, Outcome.PRECONDITION) or endpoint not in self.endpoints:
                    endpoint = self.endpoints[next(turn) % len(self.endpoints)]
                    due = max(due, time.monotonic() + 0.05)  # Back off, because rejections return immediately.

    async def _resolve(self, http: LoadClient, endpoint: str, writer: _Writer, key: str) -> bool:
        """Reads the key to learn the outcome of an earlier write. Returns False if the read fails."""
        if (seen := await self._read(http, endpoint, endpoint, key, own=True)) is None:
            return False
        writer.known[key] = seen
        return True

    async def _write(self, http: LoadClient, endpoint: str, writer: _Writer, key: str) -> Outcome:
        writer.numbers[key] += 1
        number, base = writer.numbers[key], writer.known.get(key, ABSENT)
        value = f"{number} {key} ".encode().ljust(self._value_bytes, b".")
        condition = {"If-Match": f'"{base.revision}"'} if base.revision else {"If-None-Match": "*"}
        begin = time.monotonic()
        version, revision, why = 0, 0, ""
        try:
            response = await http.request("PUT", f"{endpoint}/v1/kv/{key}", value, condition)
        except NotSent as error:
            outcome, why = Outcome.REFUSED, str(error)
        except Lost as error:
            outcome, why = Outcome.UNKNOWN, str(error)
        else:
            outcome, version, revision = classify_response(response)
            why = "" if outcome is Outcome.ACKNOWLEDGED else code_of(response)
        end = time.monotonic()
        self.history.append(Write(writer.client, key, number, base, begin, end, outcome, version, revision, why))
        match outcome:
            case Outcome.ACKNOWLEDGED:
                self.acknowledged.append(end)
                self._recent_clients[writer.client] = end
                writer.known[key] = Seen(number, version, revision)
                writer.unsure.discard(key)
            case Outcome.UNKNOWN | Outcome.PRECONDITION:
                writer.unsure.add(key)
        return outcome

    async def _readers(self, stop: asyncio.Event) -> None:
        """Keeps one reader running for each member, while members are added and removed."""
        async with asyncio.TaskGroup() as group:
            running: dict[str, asyncio.Task[None]] = {}
            while not stop.is_set():
                for member in self.members:
                    if member not in running or running[member].done():
                        running[member] = group.create_task(self._read_on(member, stop))
                await asyncio.sleep(0.2)

    async def _read_on(self, member: str, stop: asyncio.Event) -> None:
        choice = random.Random(f"{self._seed} {member}")
        async with self._connect() as http:
            while not stop.is_set() and member in self.members:
                await self._read(http, member, self.members[member], choice.choice(self._names))
                await asyncio.sleep(self._read_interval)

    async def _read(self, http: LoadClient, member: str, url: str, key: str, own: bool = False) -> Seen | None:
        begin = time.monotonic()
        try:
            response = await http.request("GET", f"{url}/v1/kv/{key}")
        except (NotSent, Lost) as error:
            self.read_failures[str(error)] += 1
            return None
        if response.status_code == 404 and response.json().get("code") == "key_not_found":
            seen = ABSENT
        elif response.status_code == 200:
            revision = int(response.headers["etag"].strip('"'))
            seen = Seen(_number(response.content), int(response.headers["oarlock-version"]), revision)
        else:
            self.read_failures[str(response.status_code)] += 1
            return None
        self.history.append(Read(member, key, begin, time.monotonic(), seen, own))
        return seen


def code_of(response: Response) -> str:
    """Returns the HTTP status and the error code, for diagnostics."""
    try:
        return f"{response.status_code} {response.json()['code']}"
    except ValueError, KeyError, TypeError:
        return f"{response.status_code} {response.text[:80]!r}"


def classify_response(response: Response) -> tuple[Outcome, int, int]:
    """Returns the outcome, version and revision of a write. A malformed response means an unknown outcome."""
    try:
        body = response.json()
        if response.status_code in (200, 201):
            return Outcome.ACKNOWLEDGED, body["version"], body["revision"]
        if body["outcome"] == "not_applied":
            refused = Outcome.PRECONDITION if response.status_code == 412 else Outcome.REFUSED
            return refused, 0, 0
    except ValueError, KeyError, TypeError:
        pass
    return Outcome.UNKNOWN, 0, 0
