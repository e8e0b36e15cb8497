"""The operator takes real members from plain HTTP to TLS and back, and replaces who signs, while somebody writes."""

import asyncio
import base64
import contextlib
import pathlib
import ssl
from collections.abc import AsyncIterator

import httpx
import pytest
from tests.integration.support.operator_harness import NAME, Town, town

from oarlock_operator import names

SLOWEST_SECONDS = 10.0  # for one write to find a member, while one after the other is restarted


@contextlib.asynccontextmanager
async def writing(sim: Town) -> AsyncIterator[list[int]]:
    """A client of plain HTTP, which goes on to the next member where one is away. Gives what was acknowledged."""
    acknowledged: list[int] = []
    urls = [f"http://{sim.address(names.pod(NAME, ordinal))}:{names.CLIENT_PORT}" for ordinal in range(3)]

    async def write() -> None:
        while True:
            async with asyncio.timeout(SLOWEST_SECONDS):
                while not await put(len(acknowledged)):  # noqa: ASYNC110
                    await asyncio.sleep(0.02)
            acknowledged.append(len(acknowledged))
            await asyncio.sleep(0.02)

    async def put(number: int) -> bool:
        for url in urls:
            with contextlib.suppress(httpx.TransportError):
                if (await sim.http.put(f"{url}/v1/kv/{number}", content=b"x")).is_success:
                    return True
        return False

    writer = asyncio.create_task(write())
    try:
        yield acknowledged
        assert not writer.done(), writer.exception()
    finally:
        writer.cancel()
        with contextlib.suppress(asyncio.CancelledError, TimeoutError):
            await writer


@pytest.mark.long
@pytest.mark.timeout(600)
async def test_running_cluster_switches_to_tls_rotates_its_ca_and_switches_back(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with town(tmp_path, monkeypatch, 3) as sim:

        def mode() -> str:
            return (sim.objects[(names.KIND, NAME)]["status"].get("tls") or {"mode": "Off"})["mode"]

        def tls(key: str) -> str:
            return str(sim.objects[(names.KIND, NAME)]["status"]["tls"].get(key, ""))

        await sim.until(sim.settled)
        hosts = [sim.address(names.pod(NAME, ordinal)) for ordinal in range(3)]
        async with writing(sim) as acknowledged:
            sim.edit(tls={"mode": "Permissive", "alternativeNames": hosts})
            await sim.until(lambda: mode() == "Permissive" and sim.settled())
            leader = await sim.leader()
            assert leader.configuration is not None
            assert {one.peer_url.partition(":")[0] for one in leader.configuration.voters} == {"https"}

            sim.annotate(names.ROTATE_CA_ANNOTATION, "now")
            await sim.until(lambda: bool(tls("nextAuthority")))
            new = tls("nextAuthority")
            sim.annotate(names.TRUSTED_ANNOTATION, new)
            await sim.until(lambda: tls("authority") == new)
            secret = sim.objects[("Secret", names.certificate_secret(NAME))]["data"]["tls.crt"]
            assert await shows(sim, hosts, secret)

            by = {line.get("certificate") for one in sim.processes.values() for line in one.log_lines()}
            assert names.MANAGER in by, "members write down who changes something"

            before = len(acknowledged)
            sim.edit(tls={"mode": "Off"})
            await sim.until(lambda: mode() == "Off" and sim.settled())
            assert len(acknowledged) > before
        listed = await sim.http.get(f"http://{hosts[0]}:{names.CLIENT_PORT}/v1/kv?count_only=true")
        assert listed.json()["count"] >= len(acknowledged) > 100


async def shows(sim: Town, hosts: list[str], secret: str) -> bool:
    """Every member shows the certificate in the Secret, to who asks by TLS, without having been restarted."""
    wanted = base64.b64decode(secret).decode()
    async with asyncio.timeout(60):
        while True:
            await sim.turn()
            shown = [await asyncio.to_thread(ssl.get_server_certificate, (one, names.CLIENT_PORT)) for one in hosts]
            if all(one.split() == wanted.split() for one in shown):
                return True
            await asyncio.sleep(0.2)
