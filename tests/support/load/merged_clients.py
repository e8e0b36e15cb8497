"""Records the history of tasks that share an `AsyncClient`, and of threads that share a `Client`.

Unlike the clients of generator.py, these merge and retry their calls. Some calls are canceled. A put writes a unique
number, so a write that is applied twice, or after its outcome `not_applied`, makes the history invalid.
"""

import asyncio
import contextlib
import itertools
import math
import random
import time
from collections import Counter, defaultdict
from collections.abc import AsyncIterator, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

from tests.support.load.linearizability import ILLEGAL, Decision, Operation, Verdict, linearizable

from oarlock.client import AsyncClient, Client, Error

GROUPS, TASKS_PER_GROUP = 4, 4  # Each group also has one thread, and uses one key at a time.
CALLS_PER_KEY = 40
UNKNOWN = "unknown"


class Step(NamedTuple):
    kind: str
    number: int  # the value of a put
    result: object


def step(value: int | None, call: Step) -> int | Verdict | None:
    if call.kind == "put":
        return call.number
    if call.kind == "get":
        return value if call.result == value else ILLEGAL
    if call.kind == "delete":
        return None if call.result in (UNKNOWN, value is not None) else ILLEGAL
    return (value or 0) + 1 if call.result in (UNKNOWN, (value or 0) + 1) else ILLEGAL


class MergedLoad:
    def __init__(self, urls: Sequence[str], kinds: Sequence[str] = ("get", "put", "delete", "increment")) -> None:
        self.urls, self.kinds = urls, kinds
        self.histories: dict[str, list[Operation[Step]]] = defaultdict(list)
        self.outcomes: Counter[str] = Counter()
        self._counters, self._numbers = [itertools.count() for _ in range(GROUPS)], itertools.count(1000, 1000)
        self._is_running = True

    @contextlib.asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        loop = asyncio.get_running_loop()
        with Client(self.urls, timeout=60) as blocking, ThreadPoolExecutor(GROUPS) as pool:
            async with AsyncClient(self.urls, timeout=60) as client:
                workers: list[asyncio.Future[None]] = [
                    *(loop.run_in_executor(pool, self._thread, blocking, group) for group in range(GROUPS)),
                    *(asyncio.create_task(self._task(client, seed)) for seed in range(GROUPS * TASKS_PER_GROUP)),
                ]
                try:
                    yield
                finally:
                    self._is_running = False
                    await asyncio.gather(*workers)

    async def progress(self, calls: int = 300) -> None:
        """Waits until that many further calls have succeeded."""
        target = self.outcomes["succeeded"] + calls
        async with asyncio.timeout(90):
            while self.outcomes["succeeded"] < target:  # noqa: ASYNC110
                await asyncio.sleep(0.01)

    def violations(self) -> dict[str, Decision]:
        decisions = {key: linearizable(history, step, None) for key, history in self.histories.items()}
        return {key: decision for key, decision in decisions.items() if decision is not Decision.YES}

    def _thread(self, client: Client, group: int) -> None:
        rng = random.Random(-1 - group)
        while self._is_running:
            with self._recorded(rng, group) as (kind, arguments, results):
                results.append(getattr(client, kind)(*arguments))

    async def _task(self, client: AsyncClient, seed: int) -> None:
        rng = random.Random(seed)
        while self._is_running:
            with self._recorded(rng, seed % GROUPS) as (kind, arguments, results):
                async with asyncio.timeout(rng.choice([0, 0.001, 0.01, 0.3]) if rng.random() < 0.08 else None):
                    results.append(await getattr(client, kind)(*arguments))

    @contextlib.contextmanager
    def _recorded(self, rng: random.Random, group: int) -> Iterator[tuple[str, tuple[str, ...], list[Any]]]:
        key, kind = f"{group}/{next(self._counters[group]) // CALLS_PER_KEY}", rng.choice(self.kinds)
        number, begin, results = next(self._numbers), time.monotonic(), list[Any]()
        try:
            yield kind, (key, str(number)) if kind == "put" else (key,), results
        except (Error, TimeoutError) as error:
            self.outcomes[error.code if isinstance(error, Error) else "canceled"] += 1
            if kind != "get" and getattr(error, "outcome", UNKNOWN) == UNKNOWN:
                self.histories[key].append(Operation(begin, math.inf, Step(kind, number * (kind == "put"), UNKNOWN)))
        else:
            self.outcomes["succeeded"] += 1
            result = int(results[0].text) if kind == "get" and results[0] else results[0]
            self.histories[key].append(Operation(begin, time.monotonic(), Step(kind, number, result)))
