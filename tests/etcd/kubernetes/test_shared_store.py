"""Runs two Kubernetes clusters on one store, as docs/etcd/clients.md describes it. One of them floods it."""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator
from pathlib import Path

import httpx
import pytest
from tests.etcd.kubernetes.control_plane import (
    CONFIG_MAPS,
    OarlockStore,
    api_server,
    client_of,
    config_map,
    oarlock_store,
)
from tests.support.process_cluster import OARLOCK
from tests.support.waiting import async_wait_until

pytestmark = pytest.mark.long


WRITERS, LISTERS = 64, 32
WAVES, WRITES_EACH, LISTS_EACH = 3, 5, 2
VALUE_BYTES = 50_000


async def oarlock(store: OarlockStore, *arguments: str, token: str = "") -> str:
    members = store.cluster.members.values()
    variables = {
        "OARLOCK_ENDPOINTS": ",".join(member.client_url for member in members),
        "OARLOCK_PEERS": ",".join(member.peer_url for member in members),
        "OARLOCK_CA_FILE": str(store.server_ca),
        "OARLOCK_TOKEN_FILE": str(store.cluster.token_file),
        "OARLOCK_CLIENT_TOKEN": token,
    }
    process = await asyncio.create_subprocess_exec(*OARLOCK, *arguments, env=variables, stdout=asyncio.subprocess.PIPE)
    output, _ = await process.communicate()
    assert process.returncode == 0
    return output.decode().strip()


@contextlib.asynccontextmanager
async def tenant(store: OarlockStore, admin: str, name: str, *flags: str) -> AsyncIterator[httpx.AsyncClient]:
    """Runs a kube-apiserver whose token permits only its own prefix, and checks that it needs nothing else."""
    await oarlock(store, "token", "create", name, "--certificate", f"--read=/{name}/", f"--write=/{name}/", token=admin)
    flags += (*store.as_client(name).flags, f"--etcd-prefix=/{name}", "--etcd-compaction-interval=0")
    async with api_server(store.cluster.root.parent / name, flags) as server, client_of(server) as client:

        async def has_default_namespace() -> bool:
            return (await client.get("/api/v1/namespaces/default")).is_success

        await async_wait_until(has_default_namespace)
        yield client
        log = (server.state / "kube-apiserver.log").read_text().splitlines()
        assert [line for line in log if "permission denied" in line] == []


async def flood(client: httpx.AsyncClient) -> None:
    """Rewrites and lists 3 MB of objects. The store may reject these requests, so they are repeated."""

    async def send(method: str, path: str, body: object = None) -> None:
        async def is_accepted() -> bool:
            response = await client.request(method, path, json=body)
            return response.is_success or response.status_code == httpx.codes.CONFLICT

        await async_wait_until(is_accepted, f"{method} {path}", seconds=120)

    async def write(name: str) -> None:
        for version in range(WRITES_EACH):
            await send("PUT", f"{CONFIG_MAPS}/{name}", config_map(name, str(version).ljust(VALUE_BYTES, "x")))

    async def list_all() -> None:
        for _ in range(LISTS_EACH):  # kube-apiserver reads every object from the store, and then applies the selector.
            await send("GET", f"{CONFIG_MAPS}?labelSelector=absent")

    names = [f"flood-{number}" for number in range(WRITERS)]
    await asyncio.gather(*(send("POST", CONFIG_MAPS, config_map(name, "x" * VALUE_BYTES)) for name in names))
    for _ in range(WAVES):  # Lists finish before writes, but `oarlock top` must see both within the last minute.
        await asyncio.gather(*map(write, names), *(list_all() for _ in range(LISTERS)))


async def use_quietly(client: httpx.AsyncClient, flooding: asyncio.Task[None]) -> int:
    """Updates, watches, reads and lists an object without retries. Returns the number of rounds during the flood."""
    path, rounds = f"{CONFIG_MAPS}/quiet", 0
    created = (await client.post(CONFIG_MAPS, json=config_map("quiet", ""))).raise_for_status().json()
    query = {"watch": "true", "resourceVersion": created["metadata"]["resourceVersion"]}
    async with client.stream("GET", CONFIG_MAPS, params=query) as watch:
        events = watch.raise_for_status().aiter_lines()
        while not flooding.done():
            written = (await client.put(path, json=config_map("quiet", str(rounds)))).raise_for_status().json()
            assert json.loads(await anext(events)) == {"type": "MODIFIED", "object": written}
            assert (await client.get(path)).raise_for_status().json() == written
            listed = (await client.get(CONFIG_MAPS)).raise_for_status().json()["items"]
            assert [item["data"] for item in listed] == [written["data"]]
            (await client.get("/readyz")).raise_for_status()
            rounds += 1
    return rounds


@pytest.mark.long
async def test_a_kube_apiserver_is_served_during_the_flood_of_another_and_the_source_is_named(tmp_path: Path) -> None:
    async with oarlock_store(tmp_path, keeps_all_revisions=False) as store:
        admin = await oarlock(store, "auth", "enable")
        async with (
            tenant(store, admin, "quiet") as quiet,
            tenant(store, admin, "noisy", "--watch-cache=false") as noisy,
        ):
            term = (await store.cluster.status("a"))["term"]
            async with asyncio.TaskGroup() as tasks:
                rounds = await use_quietly(quiet, tasks.create_task(flood(noisy)))
            assert rounds > 1, "the quiet cluster had to wait for the end of the flood"
            assert [status["term"] for status in (await store.cluster.statuses()).values()] == [term] * 3

            load = json.loads(await oarlock(store, "top", "--callers", "--seconds=60", "--json", token=admin))
            assert [row["caller"] for row in load["callers"][:2]] == ["noisy", "quiet"]
            assert (load["prefixes"][0]["caller"], load["prefixes"][0]["prefix"]) == ("noisy", "/noisy/configmaps/")
            rates = load["prefixes"][0]["per_second"]
            assert rates["response_bytes"] > 5 * rates["request_bytes"], "the lists did not reach the store"

        usage = json.loads(await oarlock(store, "usage", "/", "--depth=2", "--json", token=admin))
        assert [child["prefix"] for child in usage["children"]] == ["/noisy/", "/quiet/"]
        largest = usage["children"][0]["children"][0]
        assert largest["prefix"] == "/noisy/configmaps/"
        assert largest["history_bytes"] > largest["live_bytes"] > WRITERS * VALUE_BYTES
        assert store.cluster.complaints() == []
