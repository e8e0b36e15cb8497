"""Reaches the limit on members, and tests what can be reached of the limit on the state's size."""

import asyncio
import os
import subprocess
from collections.abc import Collection
from contextlib import ExitStack

import httpx
import pytest
from tests.chaos.cgroups import MemoryLimit, memory_limit
from tests.chaos.limits.clients import error_of, statuses
from tests.chaos.limits.limited_cluster import MIB, NAMES, LimitedCluster, limited_cluster
from tests.support.process_cluster import OARLOCK
from tests.support.waiting import async_wait_until

from oarlock.cluster.request_limits import MIN_MEMORY_LIMIT_BYTES

pytestmark = [pytest.mark.long, pytest.mark.timeout(900)]


async def configure(cluster: LimitedCluster, voters: Collection[str], learners: Collection[str]) -> httpx.Response:
    async def records(names: Collection[str]) -> list[dict[str, str]]:
        found = [await cluster.answering(name) for name in names]
        return [{"id": one["node_id"], "peer_url": one["peer_url"], "client_url": one["client_url"]} for one in found]

    body = {"voters": await records(voters), "learners": await records(learners)}
    current = (await cluster.status(cluster.member.name))["configuration"]["id"]
    return await cluster.http.put(f"{cluster.member.peer_url}/admin/configuration", json={**body, "if_config": current})


async def check_replication(cluster: LimitedCluster, names: Collection[str], key: str) -> None:
    """Writes 20 MiB, and waits until each of these members has applied them."""
    http, value = await cluster.connect(), os.urandom(MIB)
    for _ in range(20):
        written = await http.request(f"PUT /v1/kv/{key}", value)
        assert written.status in (200, 201)

    async def have_applied() -> bool:
        return min([(await cluster.status(name))["revision"] for name in names]) >= revision

    revision = int(written.headers[b"oarlock-revision"])
    await async_wait_until(have_applied, "A member has not applied the writes.", seconds=60, interval=0.5)


@pytest.mark.limit("Members")
async def test_nine_voters_and_nine_learners() -> None:
    voters, learners, spare = [*NAMES, *"defghi"], list("jklmnopqr"), "s"
    with ExitStack() as groups:
        async with limited_cluster() as cluster:
            async with cluster.phase("16 members start, and 15 join"):
                for name in (*voters[len(NAMES) :], *learners, spare):
                    cluster.limits[name] = groups.enter_context(memory_limit(name, MIN_MEMORY_LIMIT_BYTES))
                    cluster.add(name)
                    await cluster.answering(name)  # Starting them all at once would starve the leader on a small host.
                await cluster.reconfigure(*voters)
                assert (await configure(cluster, voters, learners)).status_code == 200
            async with cluster.phase("9 voters and 9 learners"):
                await check_replication(cluster, [*voters, *learners], "before")
                for field, rejected in {
                    "voters": await configure(cluster, [*voters, learners[0]], learners[1:]),
                    "learners": await configure(cluster, voters, [*learners, spare]),
                }.items():
                    assert rejected.status_code == 400
                    assert all(part in rejected.json()["detail"] for part in (field, "at most 9")), rejected.text
                survivors = {*voters, *learners} - {cluster.member.name}
                await cluster.kill_leader()
                await check_replication(cluster, survivors, "after")


@pytest.mark.limit("State")
async def test_state_of_four_times_the_memory() -> None:
    """A state of 1 TiB cannot be reached. This state has 1 GiB, and the page cache counts toward the memory limit."""
    keys, content = 4 * MIN_MEMORY_LIMIT_BYTES // (256 << 10), os.urandom(256 << 10)

    def value(number: int) -> bytes:
        return b"%08d" % number + content[8:]

    async with limited_cluster() as cluster:
        async with cluster.phase("1 GiB is written"):
            connections = [await cluster.connect() for _ in range(4)]
            for start in range(0, keys, len(connections)):
                for number, connection in enumerate(connections, start):
                    connection.send(f"PUT /v1/kv/{number}", value(number))
                assert await statuses(connections) == {201: len(connections)}
        assert (await cluster.status(cluster.member.name))["state_bytes"] >= 4 * MIN_MEMORY_LIMIT_BYTES
        async with cluster.phase("the leader is killed, and 1 GiB is read"):
            await cluster.kill_leader()
            http = await cluster.connect()
            for number in range(keys):
                assert (await http.request(f"GET /v1/kv/{number}")).body == value(number)
            assert (await http.request(f"PUT /v1/kv/{keys}", content)).status == 201


class LittleAddressSpace(MemoryLimit):
    @property
    def wrapper(self) -> list[str]:
        """The member chooses its smallest memory map, of 256 MiB."""
        return [*super().wrapper, "prlimit", f"--as={1800 * MIB}"]


@pytest.mark.limit("State")
async def test_full_memory_map_of_one_voter() -> None:
    """A map of 256 MiB replaces one of 1 TiB. It holds a state of 160 MiB, after the member's reserves."""
    with memory_limit("d", MIN_MEMORY_LIMIT_BYTES) as group:
        async with limited_cluster(shared_errors=["out_of_space"]) as cluster, cluster.phase("a full map"):
            cluster.limits["d"] = LittleAddressSpace(group.group, group.is_v2)
            small = cluster.add("d")
            await cluster.reconfigure(*NAMES, "d")
            http, value, written = await cluster.connect(), os.urandom(MIB), 0

            async def health() -> tuple[int, str]:
                command = [*OARLOCK, "health", "-e", cluster.member.client_url]
                done = await asyncio.to_thread(subprocess.run, command, capture_output=True, text=True)
                return done.returncode, done.stdout.partition("\n")[0]

            while (response := await http.request(f"PUT /v1/kv/{written}", value)).status == 201:
                written += 1
                assert written < 224, "The member's reserve is used up."
                if written == 135:
                    await asyncio.sleep(2)  # The member commits its state, and the overview is renewed.
                    code, verdict = await health()
                    assert (code, verdict[:28]) == (1, "Degraded: The cluster uses 8"), verdict
            assert written > 150
            assert error_of(response) == (507, "out_of_space")
            assert "the host of d-" in response.problem["detail"]
            assert "no address space" in response.problem["detail"]
            assert await health() == (1, "At a limit: the cluster uses 100% of its limit on bytes in the state file")

            await cluster.kill_leader()
            http = await cluster.connect()
            assert error_of(await http.request("PUT /v1/kv/next", value)) == (507, "out_of_space")
            assert (await http.request(f"GET /v1/kv/{written - 1}")).body == value
            for number in range(100):  # These are the steps of the runbook.
                deleted = await http.request(f"DELETE /v1/kv/{number}")
                assert deleted.status in (200, 204)
            compaction = {"revision": int(deleted.headers[b"oarlock-revision"])}
            assert (await http.request("POST /v1/compact", compaction, "Content-Type: application/json")).status == 200
            (await cluster.http.post(f"{small.peer_url}/admin/defragment", timeout=120)).raise_for_status()

            async def accepts_puts() -> bool:
                return (await http.request("PUT /v1/kv/next", value)).status == 201

            await async_wait_until(accepts_puts, "Puts are still rejected.", seconds=20, interval=0.5)
