"""Tests `kubectl raft console` with real members. A script in PATH replaces kubectl and the browser.

The script's `port-forward` reports a member's own client port, so the command connects directly to that member.
"""

from __future__ import annotations

import asyncio
import contextlib
import json
import os
import pathlib
import sys
from collections.abc import AsyncIterator
from typing import Any

import httpx
import pytest
from tests.support.client_certificates import new_ca
from tests.support.process_cluster import ProcessCluster, cluster

from oarlock_operator import names

KUBECTL = """#!/bin/sh
cd "$(dirname "$0")"
case "$*" in
  port-forward*) for word; do case $word in pod/*) pod=${word#pod/};; esac; done
    echo $$ >> forwards; echo "Forwarding from 127.0.0.1:$(cat "$pod.port") -> 2379"; exec sleep 300;;
  get*raftclusters*) cat cluster.json;;
  get*pods*) cat pods.json;;
  get*configmaps*) cat ca.json;;
  http:*) echo "$1" > opening && mv opening opened;;
esac
"""


class Plugin:
    """Runs the plugin for a RaftCluster named `demo`, whose Pods are the members of `running`."""

    def __init__(self, root: pathlib.Path, running: ProcessCluster, spec: dict[str, Any], ca: str = "") -> None:
        self.root = root
        (root / "kubectl").write_text(KUBECTL)
        (root / "kubectl").chmod(0o755)
        annotations = {names.TLS_ANNOTATION: "Required"} if "tls" in spec else {}
        pods = [
            {"metadata": {"name": name, "annotations": annotations}, "status": {"phase": "Running"}}
            for name in running.members
        ]
        self.write("cluster", {"metadata": {"name": "demo", "namespace": "prod"}, "spec": spec})
        self.write("pods", {"items": pods})
        self.write("ca", {"data": {"ca.crt": ca}})
        for name, member in running.members.items():
            (root / f"{name}.port").write_text(str(member.ports[0]))

    def write(self, name: str, content: object) -> None:
        (self.root / f"{name}.json").write_text(json.dumps(content))

    async def _start(self, *options: object) -> asyncio.subprocess.Process:
        environment = {**os.environ, "PATH": f"{self.root}:{os.environ['PATH']}", "BROWSER": f"{self.root}/kubectl"}
        command = [sys.executable, "-m", "oarlock_kubectl", "console", "demo", *map(str, options)]
        pipe = asyncio.subprocess.PIPE
        return await asyncio.create_subprocess_exec(*command, env=environment, stdout=pipe, stderr=pipe)

    async def failure(self, *options: object) -> str:
        process = await self._start(*options)
        try:
            output, errors = await asyncio.wait_for(process.communicate(), 120)
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.terminate()
        assert (process.returncode, output) == (1, b""), errors
        return errors.decode()

    @contextlib.asynccontextmanager
    async def serving(self, *options: object) -> AsyncIterator[httpx.AsyncClient]:
        """Yields a client for the printed address. At the end, checks that the plugin stops its port forwards."""
        process = await self._start(*options)
        try:
            url = (await process.stdout.readline()).decode().strip()
            assert url, await process.stderr.read()
            async with httpx.AsyncClient(base_url=url.removesuffix("/console/"), trust_env=False, timeout=60) as client:
                yield client
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.terminate()
            _, errors = await process.communicate()
        assert process.returncode == 0, errors
        assert b"Traceback" not in errors
        for pid in (self.root / "forwards").read_text().split():
            with pytest.raises(ProcessLookupError):
                os.kill(int(pid), 0)


@pytest.mark.slow
async def test_the_address_stays_valid_when_the_member_stops(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, "demo-0", "demo-1") as running, Plugin(tmp_path, running, {}).serving() as client:
        async with asyncio.timeout(60):
            while not (tmp_path / "opened").exists():  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        assert (await client.get((tmp_path / "opened").read_text().strip())).text.startswith("<!doctype html>")
        assert (await client.get("/v1/status")).json()["node_id"].startswith("demo-0")
        async with httpx.AsyncClient(trust_env=False, timeout=60) as other_site:
            rebound = await other_site.get(client.base_url.join("/v1/status"), headers={"host": "other.test"})
            assert rebound.status_code == 403

        running.members["demo-0"].kill()
        status = None
        for _ in range(3):  # One failure closes the old connection, and a second one ends the port forward.
            with contextlib.suppress(httpx.TransportError):
                status = (await client.get("/v1/status")).json()
        assert status is not None
        assert status["node_id"].startswith("demo-1")


@pytest.mark.long
async def test_tls_is_verified_and_a_client_certificate_is_presented(tmp_path: pathlib.Path) -> None:
    members, clients = new_ca(tmp_path / "members"), new_ca(tmp_path / "clients")
    own = members.issue("member", ["127.0.0.1", "*.demo-peers.prod.svc"])
    options = ["--tls-cert", own.certificate, "--tls-key", own.key, "--tls-ca", own.authority]
    options += ["--tls-client-ca", clients.file]
    async with cluster(tmp_path, "demo-0", options=map(str, options), ca_file=members.file) as running:
        plugin = Plugin(tmp_path, running, {"tls": {}}, ca=clients.file.read_text())
        assert "certificate verify failed" in await plugin.failure()
        plugin.write("ca", {"data": {"ca.crt": members.file.read_text()}})
        assert "requires a client certificate; give --cert-file" in await plugin.failure()

        web = clients.issue("web", ["client.test"])
        async with plugin.serving("--no-browser", "--cert-file", web.certificate, "--key-file", web.key) as client:
            own_page = {"origin": str(client.base_url)}
            assert (await client.put("/v1/kv/k", headers=own_page)).status_code == 201
            assert (await client.put("/v1/kv/k", headers={"origin": "http://other.test"})).status_code == 403
        assert not (tmp_path / "opened").exists()


@pytest.mark.long
async def test_the_command_explains_why_there_is_no_console(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, "demo-0", options=["--no-console"]) as running:
        assert "remove spec.console" in await Plugin(tmp_path, running, {"console": False}).failure()
        plugin = Plugin(tmp_path, running, {})
        assert "demo-0 has no console" in await plugin.failure()
        plugin.write("pods", {"items": [{"metadata": {"name": "demo-0"}, "status": {"phase": "Pending"}}]})
        assert "has no running member" in await plugin.failure()
