"""Runs `kubectl raft console` with real members. A script in PATH replaces kubectl and the browser's launcher.

The script's `port-forward` reports a member's own client port, so the command connects directly to that member.
"""

import asyncio
import base64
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
  get*secrets*demo-client-admin) if [ -f denial ]; then cat denial >&2; exit 1; fi; cat secret.json;;
  http:*|file:*) echo "$1" > opening && mv opening opened;;
esac
"""


class Plugin:
    """Runs the plugin for a RaftCluster named `demo`, whose Pods are the members of `running`."""

    def __init__(self, root: pathlib.Path, running: ProcessCluster, spec: dict[str, Any], ca: str = "") -> None:
        self.root, self.token = root, ""
        self.url = self.notes = ""  # the address and the stderr of the latest run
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

    def store_token(self, token: str) -> None:
        self.token = token
        self.write("secret", {"data": {"token": base64.b64encode(token.encode()).decode()}})

    def forbid_secrets(self) -> None:
        denial = 'Error from server (Forbidden): User "a" cannot get resource "secrets" in API group ""'
        (self.root / "denial").write_text(denial)

    async def opened(self) -> str:
        """Returns the argument with which the plugin has started the browser."""
        async with asyncio.timeout(60):
            while not (self.root / "opened").exists():  # noqa: ASYNC110
                await asyncio.sleep(0.05)
        return (self.root / "opened").read_text().strip()

    async def _start(self, *options: object) -> asyncio.subprocess.Process:
        environment = {**os.environ, "PATH": f"{self.root}:{os.environ['PATH']}", "BROWSER": f"{self.root}/kubectl"}
        environment["HOME"] = str(self.root)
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
        """Yields an anonymous client of the local port. At the end, checks that the plugin stops its port forwards."""
        process = await self._start(*options)
        try:
            self.url = (await process.stdout.readline()).decode().strip()
            assert self.url, await process.stderr.read()
            async with httpx.AsyncClient(base_url=httpx.URL(self.url).join("/"), trust_env=False, timeout=60) as client:
                yield client
        finally:
            with contextlib.suppress(ProcessLookupError):
                process.terminate()
            _, errors = await process.communicate()
        assert process.returncode == 0, errors
        self.notes = errors.decode()
        assert "Traceback" not in self.notes
        assert not list(self.root.glob("oarlock-console-*"))
        for pid in (self.root / "forwards").read_text().split():
            with pytest.raises(ProcessLookupError):
                os.kill(int(pid), 0)


@contextlib.asynccontextmanager
async def default_cluster(root: pathlib.Path) -> AsyncIterator[Plugin]:
    """Runs a member with TLS and authentication, whose RaftCluster has these settings only in its status."""
    authority = new_ca(root / "members")
    own = authority.issue("member", ["127.0.0.1", "*.demo-peers.prod.svc"])
    options = ["--tls-cert", own.certificate, "--tls-key", own.key, "--tls-ca", own.authority]
    async with cluster(root, "demo-0", options=map(str, options), ca_file=authority.file) as running:
        enabled = await running.http.post(f"{running.members['demo-0'].peer_url}/admin/access", json={"enabled": True})
        plugin = Plugin(root, running, {"tls": {}}, ca=authority.file.read_text())
        status = {"security": {"tls": {"mode": "Required"}, "auth": {"enabled": True}}}
        plugin.write("cluster", {"metadata": {"name": "demo", "namespace": "prod"}, "spec": {}, "status": status})
        plugin.store_token(enabled.raise_for_status().json()["token"])
        yield plugin
