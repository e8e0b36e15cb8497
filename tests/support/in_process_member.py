"""One real member in the test's own process and loop, bootstrapped alone, with its three applications.

No server and no socket: requests go to the applications through httpx's ASGI transport.
"""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass, replace
from pathlib import Path

import httpx
from tests.support.state_machine_driver import apply

from oarlock.api.client_port import ClientApp
from oarlock.api.counters import HttpCounts
from oarlock.api.limits import Limits
from oarlock.api.ops_port import OpsApp
from oarlock.api.peer_port import PeerApp
from oarlock.kv import KvMachine
from oarlock.machine import Batch, Command, Environment, StateMachine, encode_batch
from oarlock.raft.types import Entry, EntryKind
from oarlock.runtime.host.injected_dependencies import Host
from oarlock.runtime.node import Node
from oarlock.runtime.settings import NodeSettings, Tuning

TOKEN = "a-token-for-tests"
PATIENCE_SECONDS = 20.0


@dataclass(frozen=True)
class RunningMember:
    node: Node
    counts: HttpCounts
    limits: Limits
    client: httpx.AsyncClient  # port 2379
    peer: httpx.AsyncClient  # port 2380, with the token
    stranger: httpx.AsyncClient  # port 2380, without
    ops: httpx.AsyncClient  # port 2381


def settings(directory: Path, name: str = "m1") -> NodeSettings:
    """Quick elections: a test waits for one."""
    return NodeSettings(
        name=name,
        data_dir=directory,
        peer_url="http://127.0.0.1:1",
        client_url="http://127.0.0.1:2",
        token=TOKEN,
        election_timeout_seconds=0.05,
        heartbeat_seconds=0.01,
        tuning=Tuning(segment_bytes=1 << 20, ballast_bytes=0, low_space_bytes=0),
    )


def without_gc_tuning(host: Host | None = None) -> Host:
    """Keeps a member from collecting and freezing all objects of the test process, which takes longer than a test."""
    return replace(host or Host(), after_startup=lambda: None)


@asynccontextmanager
async def running_member(
    directory: Path,
    *,
    bootstrap: bool = True,
    min_voters: int = 1,
    limits: Limits | None = None,
    machine: StateMachine | None = None,
    host: Host | None = None,
    holds_version: bool = False,
) -> AsyncIterator[RunningMember]:
    failures: list[str] = []
    # A leader steps down if a sync outlasts the election timeout, which would change the term in the middle of a test.
    patient = replace(settings(directory), election_timeout_seconds=1.0, hold_cluster_version=holds_version)
    host = host or Host(major_faults=lambda: 0)  # Otherwise, the page cache would affect the timing of responses.
    node = await Node.start(patient, machine or KvMachine(), failures.append, without_gc_tuning(host))
    limits = limits or Limits()
    counts = HttpCounts()

    def client(app: object, headers: dict[str, str] | None = None) -> httpx.AsyncClient:
        transport = httpx.ASGITransport(app, raise_app_exceptions=True)  # type: ignore[arg-type]
        return httpx.AsyncClient(transport=transport, base_url="http://member", headers=headers)

    peer_app = PeerApp(node, limits, counts)
    async with (
        client(ClientApp(node, limits, counts)) as for_clients,
        client(peer_app, {"authorization": f"Bearer {TOKEN}"}) as peer,
        client(peer_app) as stranger,
        client(OpsApp(node, limits, counts)) as ops,
    ):
        try:
            await until(node, lambda: node.status().state != "Replaying")
            if bootstrap:
                await node.bootstrap("test", "test", min_voters)
                # The last entry that comes by itself raises the cluster's version: from then on nothing moves unasked.
                await until(node, lambda: node.leader == node.node_id and node.status().cluster_version > 0)
                if machine is not None:
                    await until(node, lambda: node.ready)
            yield RunningMember(node, counts, limits, for_clients, peer, stranger, ops)
        finally:
            await node.stop()
    assert failures == []


def install(node: Node, path: Path, *payloads: bytes) -> None:
    """Another state takes the place of the member's, at once, as when a snapshot is installed: a copy of it in which
    `payloads` were applied as well, in another term. Its log knows nothing of that: from now on it is for reading.

    If `path` exists, that file is used instead of a new copy.
    """
    assert node.driver is not None
    before = node.driver.environment
    before.flush()
    if not path.exists():
        before.copy_to(path)
    after = Environment.open(path, node.machine)
    applied = after.applied
    batch = encode_batch(Batch(0, tuple([Command(payload) for payload in payloads])))
    apply(after, [Entry(applied.index + 1, applied.term + 1, EntryKind.COMMANDS, applied.time_ms, batch)])
    checkpoints = node.driver.state.checkpoints  # The log lacks that entry, so a checkpoint would wait forever.
    checkpoints._start_if_due = checkpoints._resume_if_due = lambda **_: None
    checkpoints._state.follow(after)
    node.driver.state.switch(after)
    before.close()


async def until(node: Node, true: object) -> None:
    """Waits for `true()`, looking whenever the member announces a change. Raises TimeoutError."""
    async with asyncio.timeout(PATIENCE_SECONDS):
        while not true():  # type: ignore[operator]
            changed = node.changed
            try:
                await asyncio.wait_for(changed.wait(), 0.02)
            except TimeoutError:
                continue
