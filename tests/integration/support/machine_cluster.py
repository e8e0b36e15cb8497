"""Runs a custom state machine on three member processes, and calls it over HTTP."""

import asyncio
import contextlib
import pathlib
import uuid
from collections.abc import AsyncIterator
from functools import partial
from typing import Any

import httpx
from tests.support.metrics import metric
from tests.support.process_cluster import ProcessCluster, cluster
from tests.support.waiting import async_wait_until

from oarlock.cluster.versions import LATEST_VERSION

PATIENCE_SECONDS = 90.0
NAMES = ("a", "b", "c")


def machine_option(machine: str) -> list[str]:
    """Returns the option that loads `machine`, which is FILE:CLASS relative to this directory."""
    return ["--machine", f"{pathlib.Path(__file__).parent}/{machine}"]


until = partial(async_wait_until, seconds=PATIENCE_SECONDS)


class MachineCluster:
    def __init__(self, running: ProcessCluster) -> None:
        self.running, self.members = running, running.members

    async def post(self, member: str, command: str, /, **arguments: Any) -> httpx.Response:
        """Sends a command to one member, once and without an idempotency key."""
        url = f"{self.members[member].client_url}/v1/commands/{command}"
        return await self.running.http.post(url, json=arguments, timeout=PATIENCE_SECONDS)

    async def submit(self, command: str, /, **arguments: Any) -> httpx.Response:
        """Sends a command to one member after the other with the same idempotency key, until its outcome is known."""
        headers = {"Idempotency-Key": str(uuid.uuid4())}
        async with asyncio.timeout(PATIENCE_SECONDS):
            while True:
                for member in self.members.values():
                    with contextlib.suppress(httpx.TransportError):
                        url = f"{member.client_url}/v1/commands/{command}"
                        response = await self.running.http.post(url, json=arguments, headers=headers)
                        if response.status_code not in (429, 503, 504):
                            return response
                await asyncio.sleep(0.05)

    async def do(self, command: str, /, **arguments: Any) -> Any:
        response = await self.submit(command, **arguments)
        assert response.status_code == 200, response.text
        return response.json()["result"]

    async def query(self, member: str, query: str, /, **parameters: Any) -> Any:
        """Runs a query on one member, as soon as that member has a leader."""
        url = f"{self.members[member].client_url}/v1/queries/{query}"
        async with asyncio.timeout(PATIENCE_SECONDS):
            while (response := await self.running.http.get(url, params=parameters)).status_code in (503, 504):  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        assert response.status_code == 200, response.text
        return response.json()["result"]

    async def metric(self, member: str, series: str) -> float:
        return metric((await self.running.http.get(f"{self.members[member].ops_url}/metrics")).text, series)

    async def reported(self, field: str) -> set[Any]:
        """Returns the distinct values of a status field among the members that respond."""
        return {status[field] for status in (await self.running.statuses()).values()}

    async def wait_for(self, field: str, value: object) -> None:
        async def is_reported() -> bool:
            return await self.reported(field) == {value}

        await until(is_reported)

    async def converge(self) -> None:
        """Waits until all members have applied the same entries, and checks that their states are equal."""
        statuses: list[dict[str, Any]] = []

        async def is_level() -> bool:
            statuses[:] = (await self.running.statuses()).values()
            indexes = {one[field] for one in statuses for field in ("applied_index", "last_index")}
            return len(statuses) == len(NAMES) and len(indexes) == 1

        await until(is_level)
        assert len({one["state_hash"] for one in statuses}) == 1, statuses

    async def follower(self) -> str:
        leader = await self.running.leader()
        return next(name for name in NAMES if name != leader)

    async def crash(self, *names: str, machine: str = "") -> None:
        """Kills members with SIGKILL, and starts them again, with another class if `machine` is given."""
        for name in names:
            self.members[name].kill()
        for name in names:
            member = self.members[name]
            member.options = [*machine_option(machine), *member.options[2:]] if machine else member.options
            member.start()
        await self.running.participating(*names, seconds=PATIENCE_SECONDS)

    async def lead(self, name: str) -> None:
        """Transfers the leadership to a member."""
        target = (await self.running.status(name))["node_id"]

        async def leads() -> bool:
            if (leader := await self.running.leader()) != name:
                url = f"{self.members[leader].peer_url}/admin/transfer"
                response = await self.running.http.post(url, json={"target": target})
                assert response.status_code not in (400, 404, 422), response.text
            return leader == name

        await until(leads)

    def events(self, event: str) -> list[dict[str, Any]]:
        return [line for member in self.members.values() for line in member.log_lines() if line["event"] == event]


@contextlib.asynccontextmanager
async def machine_cluster(root: pathlib.Path, machine: str, *options: str) -> AsyncIterator[MachineCluster]:
    """Yields a cluster whose leader executes commands."""
    async with cluster(root, *NAMES, options=[*machine_option(machine), *options]) as running:
        made = MachineCluster(running)
        await made.wait_for("cluster_version", LATEST_VERSION)
        await made.wait_for("class_version", 1)
        yield made
