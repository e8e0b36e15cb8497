"""Runs members with their real ports in the test's process, so that a test can hold a member in any phase."""

import contextlib
import dataclasses
from collections.abc import AsyncIterator
from functools import partial
from pathlib import Path

import httpx
from tests.support.in_process_member import TOKEN, settings, without_gc_tuning
from tests.support.process_cluster import free_ports
from tests.support.waiting import async_wait_until

from oarlock.api.limits import Limits
from oarlock.api.server import Listeners, Servers, bind
from oarlock.kv import KvMachine
from oarlock.raft.types import Member
from oarlock.runtime.lifecycle.client_lifecycle import Phase
from oarlock.runtime.node import Node

eventually = partial(async_wait_until, seconds=30, interval=0.01)


class ServedMember:
    node: Node
    servers: Servers

    def __init__(self, root: Path, name: str, limits: Limits) -> None:
        self.ports, self.limits, self.failures = free_ports(3), limits, []
        self.url, self.peer_url, self.ops_url = (f"http://127.0.0.1:{port}" for port in self.ports)
        self.settings = dataclasses.replace(
            settings(root / name, name),
            client_url=self.url,
            peer_url=self.peer_url,
            election_timeout_seconds=1.0,
            heartbeat_seconds=0.05,
        )

    async def start(self) -> None:
        listeners = Listeners(*(bind("127.0.0.1", port) for port in self.ports))
        self.node = await Node.start(self.settings, KvMachine(), self.failures.append, without_gc_tuning())
        self.servers = await Servers.start(self.node, listeners, self.limits)

    async def stop(self) -> None:
        await self.node.stop()
        await self.servers.stop()

    async def reach(self, phase: Phase) -> None:
        await eventually(lambda: self.node.clients.phase() is phase)

    async def admin(self, path: str, **body: object) -> httpx.Response:
        async with httpx.AsyncClient(trust_env=False, verify=False, timeout=30) as http:
            headers = {"authorization": f"Bearer {TOKEN}"}
            return await http.post(f"{self.peer_url}/admin/{path}", json=body, headers=headers)

    async def drain(self, **options: float) -> None:
        (await self.admin("drain", node_id=self.node.node_id, **options)).raise_for_status()

    async def enable_authentication(self) -> str:
        return (await self.admin("access", enabled=True)).raise_for_status().json()["token"]

    def configured(self, *, promote: bool = False) -> Member:
        return Member(self.node.node_id, self.peer_url, self.url, promote)

    async def configure(self, voters: list[Member], learners: list[Member]) -> None:
        await self.node.change_configuration(voters, learners, self.node.driver.core.placed.id, 20)


@contextlib.asynccontextmanager
async def served_pair(root: Path, **limits: float) -> AsyncIterator[tuple[ServedMember, ServedMember]]:
    """Yields the leader and the follower of a cluster of two, which loses its quorum if either of them stops."""
    leader, follower = pair = [ServedMember(root, name, Limits(**limits)) for name in "ab"]
    async with contextlib.AsyncExitStack() as stack:
        for member in pair:
            await member.start()
            stack.push_async_callback(member.stop)
            await member.reach(Phase.INACTIVE)
        await leader.node.bootstrap("test", "test", 1)
        await eventually(lambda: leader.node.status().cluster_version)
        await leader.configure([leader.configured()], [follower.configured(promote=True)])
        await eventually(lambda: follower.node.ready and _is_settled(leader.node))
        await follower.reach(Phase.SERVING)  # A new voter can be ready before it has applied its own addition.
        yield leader, follower
        for member in pair:
            if member.node.driver is not None:
                member.node.driver.halt()  # The last member would otherwise wait for a leadership transfer.
    assert leader.failures == follower.failures == []


def _is_settled(node: Node) -> bool:
    configuration = node.driver.core.committed_placed.configuration
    return len(configuration.voters) == 2 and not configuration.outgoing
