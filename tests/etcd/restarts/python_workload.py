"""Runs a workload with Oarlock's Python client, and reports everything that an application would notice.

The program has the same activities as the Go program, and never retries a call itself. workloads.py describes its
argument and its output.
"""

import asyncio
import collections
import contextlib
import json
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from typing import Any

from oarlock.client import AsyncClient, Error, Lost
from oarlock.client.aio import Transaction

CALL_SECONDS = 10.0
REPORT_SECONDS = 0.2
TTL_SECONDS = 10.0


def violation(kind: str, detail: str) -> None:
    print(json.dumps({"time": time.time(), "kind": kind, "detail": detail}), flush=True)


@contextlib.contextmanager
def reporting(operation: str, lost: str) -> Iterator[None]:
    """Reports an error of the client, and suppresses it. `lost` is the kind of violation that `Lost` stands for."""
    started = time.monotonic()
    try:
        yield
    except Error as error:
        kind = lost if isinstance(error, Lost) else "failed call"
        violation(kind, f"{operation} after {time.monotonic() - started:.3f} s: {error!r}")


class Activities:
    def __init__(self, settings: dict[str, Any]) -> None:
        self.settings = settings
        self.prefix: str = settings["prefix"]
        self.stopping = asyncio.Event()
        self.counts: collections.Counter[str] = collections.Counter()
        self.slowest_seconds = 0.0
        self.contended = False

    def connect(self, first: int) -> AsyncClient:
        """Returns a new client. `first` selects its first endpoint, so that the activities use different members."""
        endpoints = collections.deque(self.settings["endpoints"])
        endpoints.rotate(-first)
        token, ca_file = self.settings["token"] or None, self.settings["ca_file"] or None
        return AsyncClient(*endpoints, timeout=CALL_SECONDS, token=token, ca_file=ca_file)

    async def pause(self, pauses: int) -> bool:
        """Waits for a number of pauses, and returns False if the workload is stopping."""
        await asyncio.sleep(pauses * self.settings["pause_seconds"])
        return not self.stopping.is_set()

    @contextlib.contextmanager
    def call(self, *operations: str, lost: str = "lost lock") -> Iterator[None]:
        """Records the outcome of a block that performs the operations."""
        started = time.monotonic()
        with reporting(", ".join(operations), lost):
            yield
            self.counts.update(operations)
            self.slowest_seconds = max(self.slowest_seconds, time.monotonic() - started)

    @contextlib.asynccontextmanager
    async def watching(self, name: str, last_version: Callable[[], int]) -> AsyncIterator[None]:
        """Watches a key that does not exist yet. The versions of its events must be 1, 2, 3 and so on."""
        received = 0

        async def receive(client: AsyncClient, since: int) -> None:
            nonlocal received
            try:
                async for change in client.watch(self.prefix + name, since=since):
                    if change.version != received + 1:
                        violation("wrong event", f"{name}: version {change.version} follows {received}")
                    received = change.version
                    self.counts[f"{name} event"] += 1
            except Error as error:
                violation("ended watch", f"{name}: {error!r}")
            else:
                violation("ended watch", name)

        async with self.connect(1) as client, asyncio.TaskGroup() as group:
            receiver = group.create_task(receive(client, await client.put(self.prefix + "started", name)))
            yield
            deadline = time.monotonic() + CALL_SECONDS
            while received < last_version() and not receiver.done():
                if time.monotonic() > deadline:
                    violation("wrong event", f"{name}: the events end at version {received} of {last_version()}")
                    break
                await asyncio.sleep(0.01)
            receiver.cancel()

    async def put_and_watch(self) -> None:
        """Writes and reads a watched key. Its version shows whether each put was applied exactly once."""
        attempted = acknowledged = 0
        async with self.connect(0) as client, self.watching("busy", lambda: acknowledged):
            while await self.pause(1):
                attempted += 1
                with self.call("put"):
                    await client.put(self.prefix + "busy", "value")
                    acknowledged += 1
                with self.call("get"):
                    item = await client.get(self.prefix + "busy")
                    version = item.version if item else 0
                    if not acknowledged <= version <= attempted:
                        violation("wrong result", f"the version is {version} after {acknowledged} puts")
                        attempted = acknowledged = version

    async def watch_idle_key(self) -> None:
        """Watches a key that changes only when the workload stops."""
        async with self.connect(0) as client, self.watching("idle", lambda: 1):
            self.counts["idle watch"] += 1
            await self.stopping.wait()
            with self.call("put"):
                await client.put(self.prefix + "idle", "value")

    async def transact(self) -> None:
        async def increment(transaction: Transaction) -> int:
            value = int(await transaction.get(self.prefix + "counter") or 0) + 1
            transaction[self.prefix + "counter"] = value
            return value

        attempted = 0
        async with self.connect(1) as client:
            while await self.pause(2):
                attempted += 1
                with self.call("transaction"):
                    value = await client.transaction(increment)()
                    if not self.counts["transaction"] < value <= attempted:
                        violation("wrong result", f"the counter is {value} after {attempted} transactions")

    async def use_leases(self) -> None:
        """Grants and revokes short-lived leases, while keepalives renew a long-lived lease."""
        with reporting("the long-lived lease", "lost lease"):
            async with self.connect(2) as client, client.lease(TTL_SECONDS) as renewed:
                while await self.pause(5):
                    with self.call("grant", "leased put", "revoke", lost="lost lease"):
                        async with client.lease(TTL_SECONDS) as lease:
                            await client.put(self.prefix + "leased", "value", lease=lease)
                    await client.put(self.prefix + "renewed", "value", lease=renewed)

    async def hold_lock(self) -> None:
        """Holds a lock until the workload stops. An idle standby waits all that time, and must then get the lock."""
        name, released = self.prefix + "held", False

        async def stand_by() -> None:
            with reporting("the standby's lock", "lost lock"):
                async with self.connect(2) as client, client.lock(name, TTL_SECONDS):
                    if not released:
                        violation("lost lock", "the standby got the lock before the holder released it")
                self.counts["takeover"] += 1

        with reporting("the holder's lock", "lost lock"):
            async with self.connect(0) as client, client.lock(name, TTL_SECONDS) as lock:
                standby = asyncio.create_task(stand_by())
                while len(await client.list(f"{name}/")) < 2 and await self.pause(1):
                    pass
                while await self.pause(5) and not lock.lost:
                    with self.call("fenced put"):
                        await client.put(self.prefix + "fenced", "", fence=lock)
                released = True
            try:
                await asyncio.wait_for(standby, CALL_SECONDS)
            except TimeoutError:
                violation("failed call", "the standby did not get the released lock")

    async def contend(self, number: int) -> None:
        async with self.connect(number) as client:
            while await self.pause(1):
                with self.call("lock", "unlock"):
                    async with client.lock(self.prefix + "contended", TTL_SECONDS, wait=CALL_SECONDS):
                        if self.contended:
                            violation("lost lock", "two contenders hold the lock")
                        self.contended = True
                        await self.pause(5)
                        self.contended = False

    async def stop_at_end_of_input(self) -> None:
        reader = asyncio.StreamReader()
        await asyncio.get_running_loop().connect_read_pipe(lambda: asyncio.StreamReaderProtocol(reader), sys.stdin)
        await reader.read()
        self.stopping.set()

    async def run(self) -> None:
        keys = self.put_and_watch(), self.watch_idle_key(), self.transact(), self.use_leases()
        locks = self.hold_lock(), self.contend(1), self.contend(2)
        activities = asyncio.gather(*keys, *locks, self.stop_at_end_of_input())
        while not activities.done():
            await asyncio.wait([activities], timeout=REPORT_SECONDS)
            print(json.dumps({"counts": self.counts, "slowest_seconds": self.slowest_seconds}), flush=True)
        activities.result()


if __name__ == "__main__":
    asyncio.run(Activities(json.loads(sys.argv[1])).run())
