"""Runs a real Node in the process of the test."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from pathlib import Path
from time import monotonic

import pytest
from tests.support.counter_machine import CounterMachine
from tests.support.node_control import settled, stop_housekeeping
from tests.support.waiting import async_wait_until

from oarlock.kv import KvMachine, encode_put
from oarlock.kv.metadata import REVISIONS
from oarlock.peers.handshake import Handshake, HandshakeKind, LocalIdentity, make_handshake
from oarlock.runtime.errors import RequestError
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.lifecycle.owner import HOUSEKEEPING_SECONDS
from oarlock.runtime.node import Node
from oarlock.runtime.settings import NodeSettings, Tuning
from oarlock.storage.filesystem import FileSystem, RealFiles
from oarlock.storage.wal import Wal

PATIENCE = 15.0


def settings(path: Path) -> NodeSettings:
    return NodeSettings(
        name="m",
        data_dir=path / "m",
        peer_url="http://127.0.0.1:1",
        client_url="http://127.0.0.1:2",
        token="secret",
        election_timeout_seconds=0.1,
        heartbeat_seconds=0.02,
        tuning=Tuning(segment_bytes=1 << 20),
        keep_revisions=0,
    )


def never(why: str) -> None:
    raise AssertionError(f"the member ended: {why}")


@contextlib.asynccontextmanager
async def running(
    path: Path, node_settings: NodeSettings | None = None, host: Host | None = None
) -> AsyncIterator[Node]:
    node = await Node.start(node_settings or settings(path), CounterMachine(), never, host)
    try:
        yield node
    finally:
        await node.stop()


async def until(node: Node, *states: str) -> None:
    async with asyncio.timeout(PATIENCE):
        while node.status().state not in states or (states == ("Participating",) and not node.ready):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(0.02):
                    await node.changed.wait()


async def bootstrapped(node: Node, request_id: str = "r1") -> None:
    """A cluster of this member alone, at work."""
    await until(node, "Idle")
    await node.bootstrap(request_id, "main", 1)
    await until(node, "Participating")
    await async_wait_until(lambda: node.status().cluster_version == node.machine.version, "the cluster version")


async def add(node: Node, name: bytes) -> int:
    async with asyncio.timeout(PATIENCE):
        return int((await node.propose(name)).body)


async def count(node: Node, name: bytes) -> int:
    async with asyncio.timeout(PATIENCE):
        await node.read()
    with node.environment.reader() as trees:
        return int(node.machine.query(trees, name))


def handshake(node: Node, cluster_id: str) -> Handshake:
    """A leader's, that has this member in its configuration."""
    leader = LocalIdentity("a-0000000000000061", cluster_id, "http://127.0.0.1:9", "", node.machine.version)
    return make_handshake(leader, node.node_id, HandshakeKind.CONTROL)


MB = 1_000_000


class Clock:
    def __init__(self) -> None:
        self.ahead = 0.0

    def __call__(self) -> float:
        return monotonic() + self.ahead


class Store:
    """A cluster of one member, which keeps house only when it is told to."""

    def __init__(self, node: Node, clock: Clock) -> None:
        self.node, self.clock = node, clock

    @property
    def last_index(self) -> int:
        assert self.node.driver is not None
        return self.node.driver.core.last_index

    @property
    def low(self) -> bool:
        return self.node.status().storage.low_on_space

    async def put(self, key: bytes, value: bytes) -> None:
        async with asyncio.timeout(PATIENCE):
            await self.node.propose(encode_put(key, value))

    async def keep_house(self, seconds: float = HOUSEKEEPING_SECONDS) -> None:
        """A round, and what it proposed is applied."""
        driver = self.node.driver
        assert driver is not None
        async with asyncio.timeout(PATIENCE):  # A write in progress would look like a hung disk.
            while driver.core._state.durability.pending_since is not None:  # noqa: ASYNC110
                await asyncio.sleep(0.001)
        self.clock.ahead += seconds
        driver.replica.tick(self.clock())
        await self.node.housekeeping.run()
        assert self.node.housekeeping.reported.failures == {}
        async with asyncio.timeout(PATIENCE):
            await settled(self.node, PATIENCE)
            await driver.data.log_tail.writer.call(Wal.bytes)  # what was let go of is gone

    async def fill(self) -> int:
        """Rewrites one key until that is refused; how many times."""
        for written in range(1000):
            if self.low:
                with pytest.raises(RequestError, match="low on disk space"):
                    await self.put(b"hot", bytes(MB))
                return written
            await self.put(b"hot", bytes(MB))
            await self.keep_house()
        raise AssertionError("the disk never fills")

    def revisions(self) -> int:
        """That the file holds."""
        with self.node.environment.reader() as trees:
            return int(trees.txn.stat(trees.named[REVISIONS])["entries"])


@contextlib.asynccontextmanager
async def store(
    path: Path, node_settings: NodeSettings | None = None, files: FileSystem | None = None
) -> AsyncIterator[Store]:
    clock = Clock()
    host = Host(monotonic=clock, files=files or RealFiles())
    node = await Node.start(node_settings or settings(path), KvMachine(), never, host)
    try:
        await bootstrapped(node)
        stop_housekeeping(node)
        yield Store(node, clock)
    finally:
        await node.stop()
