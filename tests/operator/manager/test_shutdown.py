"""SIGTERM ends the operator's process in order, whatever it waits for. Status 0: without a handler it would be -15, and
as the first process of a container it would not end at all."""

import asyncio
import signal
from collections.abc import Awaitable, Callable
from pathlib import Path
from typing import Any

import httpx
import pytest
from aiohttp import web
from tests.operator.fake.http_api_server import Clusters, api_server, kubeconfig, running
from tests.operator.manager.support import ends, operator
from tests.support.process_cluster import free_ports

from oarlock_operator import names

WATCHED = f"/apis/{names.API_VERSION}/{names.PLURAL}"


async def happens(event: asyncio.Event) -> None:
    async with asyncio.timeout(60):
        await event.wait()


async def silence(_: web.Request) -> web.StreamResponse:
    await asyncio.Event().wait()
    raise AssertionError


def noted(handler: Callable[[web.Request], Awaitable[web.StreamResponse]], path: str = "") -> tuple[Any, asyncio.Event]:
    """The same answers, and an event: this path was asked for."""
    asked = asyncio.Event()

    async def noting(request: web.Request) -> web.StreamResponse:
        if request.path.startswith(path):
            asked.set()
        return await handler(request)

    return noting, asked


@pytest.mark.long
@pytest.mark.parametrize("number", [signal.SIGTERM, signal.SIGINT])
async def test_operator_exits_cleanly_while_the_api_server_does_not_respond(tmp_path: Path, number: int) -> None:
    handler, asked = noted(silence)
    async with api_server(handler) as url, operator(kubeconfig(tmp_path / "config", url)) as process:
        await happens(asked)
        await ends(process, number)


@pytest.mark.long
async def test_operator_is_unready_until_the_crd_is_served_and_then_exits_cleanly(tmp_path: Path) -> None:
    """It is not ready then, and goes on once the resource is there."""
    status, (port,) = [404], free_ports(1)

    async def ready() -> tuple[int, str]:
        async with httpx.AsyncClient(trust_env=False) as http:
            response = await http.get(f"http://127.0.0.1:{port}/readyz")
            return response.status_code, response.text

    handler, asked = noted(Clusters(lambda _: status[0]).respond)
    async with api_server(handler) as url:
        async with operator(kubeconfig(tmp_path / "config", url), port) as process:
            await happens(asked)
            await ends(process)
        async with operator(kubeconfig(tmp_path / "config", url), port) as process:
            asked.clear()
            await happens(asked)
            code, output = await ready()
            assert code == 503
            assert "not served" in output or "not responded recently" in output
            status[0] = 0
            async with asyncio.timeout(30):
                while await ready() != (200, "ok\n"):  # noqa: ASYNC110  # as a kubelet asks
                    await asyncio.sleep(0.1)
            await ends(process)


@pytest.mark.long
async def test_operator_exits_cleanly_while_it_waits_for_credentials(tmp_path: Path) -> None:
    plugin, runs = tmp_path / "plugin", tmp_path / "pid"
    plugin.write_text(f"#!/bin/sh\necho $$ > {runs}.new; mv {runs}.new {runs}; exec sleep 600\n")
    plugin.chmod(0o700)
    user = {"exec": {"apiVersion": "client.authentication.k8s.io/v1", "command": str(plugin)}}
    async with operator(kubeconfig(tmp_path / "config", "http://127.0.0.1:1", user)) as process:
        async with asyncio.timeout(60):
            while not runs.exists():  # noqa: ASYNC110  # a file tells nobody
                await asyncio.sleep(0.02)
        await ends(process)
    assert not running(int(runs.read_text()))


@pytest.mark.long
async def test_operator_exits_cleanly_when_the_api_server_hangs_during_a_watch(tmp_path: Path) -> None:
    clusters, silent, watched = Clusters(), asyncio.Event(), asyncio.Event()

    async def respond(request: web.Request) -> web.StreamResponse:
        if silent.is_set():
            return await silence(request)
        if request.path == WATCHED and "watch" in request.query:
            watched.set()
        return await clusters.respond(request)

    async with api_server(respond) as url, operator(kubeconfig(tmp_path / "config", url)) as process:
        await happens(watched)
        silent.set()
        clusters.end_watches()
        await asyncio.sleep(0.5)
        await ends(process)
