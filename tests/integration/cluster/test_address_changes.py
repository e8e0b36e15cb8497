"""Members that come back at other addresses: several at once, and all of them."""

import asyncio
import contextlib
import pathlib

import httpx
import pytest
from tests.support import fork_server
from tests.support.process_cluster import ProcessCluster, cluster, free_ports


async def move(running: ProcessCluster, *names: str) -> None:
    """They stop, and start with other ports; the configuration has the old ones."""
    for name in names:
        running.members[name].stop()
        running.members[name].ports = free_ports(3)
    for name in names:
        running.members[name].start()


async def put(running: ProcessCluster, name: str) -> None:
    """Until it is taken: the members have to find each other first."""
    async with asyncio.timeout(30):
        while True:
            with contextlib.suppress(httpx.TransportError):
                if (await running.http.put(f"{running.members[name].client_url}/v1/kv/a", content=b"1")).is_success:
                    return
            await asyncio.sleep(0.1)


async def stored(running: ProcessCluster) -> set[str]:
    leader = await running.leader()
    return {m["peer_url"] for m in (await running.status(leader))["configuration"]["voters"]}


@pytest.mark.long
async def test_cluster_recovers_when_two_of_three_members_change_address_together(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, "a", "b", "c") as running:
        await move(running, "b", "c")
        running.members["a"].kill()  # b and c must find each other without it, once it has told them
        running.members["a"].start()
        await put(running, "b")
        await running.participating("a", "b", "c")
        urls = [running.members[name].peer_url for name in ("b", "c")]
        for url in urls:
            command = ["member", "move", url, "--token-file", str(running.token_file), "-p", ",".join(urls)]
            command[-1] += f",{running.members['a'].peer_url}"
            done = await asyncio.to_thread(fork_server.run, *command)
            assert done.returncode == 0, done.stderr
        assert await stored(running) == {member.peer_url for member in running.members.values()}


@pytest.mark.long
async def test_cluster_recovers_with_the_peers_option_after_all_addresses_change(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, "a", "b", "c") as running:
        for member in running.members.values():
            member.stop()
            member.ports = free_ports(3)
        urls = ",".join(member.peer_url for member in running.members.values())
        for member in running.members.values():
            member.options = [*member.options, "--peers", urls]
            member.start()
        await put(running, "a")
        await running.participating("a", "b", "c")
        assert (await stored(running)).isdisjoint(urls.split(",")), "only a change of the configuration stores them"
