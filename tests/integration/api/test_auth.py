"""Access rights on real members: as commands switch them on, and on every member from that moment, whatever happens."""

import asyncio
import json
import pathlib
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager

import httpx
import pytest
from tests.integration.api.support import oarlock
from tests.support.process_cluster import ProcessCluster, cluster

KEYS = 3000


@asynccontextmanager
async def strangers(running: ProcessCluster, name: str) -> AsyncIterator[list[int]]:
    """Somebody without a token asks a member all the time, for what it has. The statuses."""
    codes: list[int] = []

    async def ask() -> None:
        url = f"{running.members[name].client_url}/v1/kv/k0?consistency=stale"
        async with httpx.AsyncClient(trust_env=False) as client:
            while True:
                try:
                    codes.append((await client.get(url)).status_code)
                except httpx.TransportError:
                    await asyncio.sleep(0.001)

    asking = [asyncio.create_task(ask()) for _ in range(4)]
    try:
        yield codes
    finally:
        for one in asking:
            one.cancel()
        await asyncio.gather(*asking, return_exceptions=True)


@pytest.mark.slow
async def test_authentication_is_enforced_on_every_member_once_it_is_enabled(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, "a", "b", "c") as running:
        urls = [running.members[name].client_url for name in "abc"]
        async with httpx.AsyncClient(trust_env=False, timeout=20) as client:
            for start in range(0, KEYS, 500):
                operations = [{"put": f"k{n}", "value": "x"} for n in range(start, start + 500)]
                (await client.post(f"{urls[0]}/v1/batch", json={"operations": operations})).raise_for_status()

            code, out, stderr = await oarlock(running, "auth", "enable")
            assert (code, out.count("\n")) == (0, 1), stderr
            admin = {"authorization": f"Bearer {out.strip()}"}
            for url in urls:
                assert (await client.get(f"{url}/v1/kv/k0")).status_code == 401
                assert (await client.get(f"{url}/v1/kv/k0", headers=admin)).status_code == 200

            for number in range(10):  # issued on one member, used on another at once, revoked, and gone at once
                issued = await client.post(
                    f"{urls[number % 3]}/v1/tokens", json={"name": f"t{number}", "read": ["k"]}, headers=admin
                )
                mine = {"authorization": f"Bearer {issued.json()['token']}"}
                used = await asyncio.gather(*[client.get(f"{url}/v1/kv/k1", headers=mine) for url in urls])
                assert [response.status_code for response in used] == [200] * 3
                gone = await client.delete(f"{urls[(number + 1) % 3]}/v1/tokens/t{number}", headers=admin)
                assert gone.status_code == 204
                used = await asyncio.gather(*[client.get(f"{url}/v1/kv/k1", headers=mine) for url in urls])
                assert [response.status_code for response in used] == [401] * 3

            for name in "abc":
                async with strangers(running, name) as codes:
                    running.members[name].kill()
                    running.members[name].start()
                    await running.participating(name)
                    await asyncio.sleep(0.2)
                assert 401 in codes
                assert set(codes) <= {401, 503}, "a restart is never open"

            running.add("d")
            async with strangers(running, "d") as codes:
                await running.reconfigure("a", "b", "c", "d")
            assert set(codes) <= {401, 503}, "nor is a newcomer, while it reads the log"

        code, out, stderr = await oarlock(running, "auth", "enable", "--name", "other", "--json")
        assert code == 0, stderr
        other = json.loads(out)["token"]
        code, out, _ = await oarlock(running, "token", "list", token=other)
        assert [line.split()[0] for line in out.splitlines() if line.strip()] == ["NAME", "admin", "other"]
        assert (await oarlock(running, "get", "k0"))[0] == 1
        assert (await oarlock(running, "get", "k0", token=other))[:2] == (0, "x")
        running.members["b"].kill()
        code, _, stderr = await oarlock(running, "auth", "disable", "--timeout", "3")
        assert code == 3
        assert (await running.status("a"))["node_id"] not in stderr
        assert "b-" in stderr, "it names who does not know yet"
        assert running.complaints() == []
