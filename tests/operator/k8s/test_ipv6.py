"""The operator reaches the API server and a backup's Job at IPv6 addresses."""

import asyncio
import socket
from pathlib import Path

import httpx
import pytest
from aiohttp import web
from kubernetes.aio.config import incluster_config
from tests.operator.fake.foreign_certificates import authority
from tests.operator.fake.http_api_server import Clusters, api_server
from tests.operator.k8s.support import listed, operator, surroundings, until  # noqa: F401  # an autouse fixture

from oarlock_operator import names
from oarlock_operator.backups.__main__ import ProgressServer
from oarlock_operator.backups.observe import fetch_progress_over_http

pytestmark = pytest.mark.skipif(not socket.has_dualstack_ipv6(), reason="this kernel has no IPv6")


async def test_the_service_host_of_a_pod_may_be_an_ipv6_address(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def refuses(request: web.Request) -> int:
        return 0 if request.host.startswith("[::1]:") else 400

    clusters = Clusters(refuses)
    (tmp_path / "token").write_text("token")
    monkeypatch.setattr(incluster_config, "SERVICE_TOKEN_FILENAME", str(tmp_path / "token"))
    monkeypatch.setattr(incluster_config, "SERVICE_CERT_FILENAME", str(tmp_path / "ca.crt"))
    monkeypatch.delenv("KUBECONFIG")
    async with api_server(clusters.respond, authority(tmp_path, host="::1"), "::1") as url:
        monkeypatch.setenv("KUBERNETES_SERVICE_HOST", "::1")
        monkeypatch.setenv("KUBERNETES_SERVICE_PORT", url.rpartition(":")[2])
        async with operator() as (kube, seen):
            clusters.add("demo")
            await until("demo", seen)
            assert await listed(kube) == ["demo"]


async def test_the_progress_of_a_job_is_read_at_an_ipv6_address(monkeypatch: pytest.MonkeyPatch) -> None:
    speaker = ProgressServer()
    speaker.record(3, 7)
    async with (
        await asyncio.start_server(speaker.respond, "::1", 0) as server,
        httpx.AsyncClient(trust_env=False) as http,
    ):
        monkeypatch.setattr(names, "PROGRESS_PORT", server.sockets[0].getsockname()[1])
        progress = await fetch_progress_over_http(http, "::1")
    assert progress is not None
    assert (progress.transferred_bytes, progress.size_bytes) == (3, 7)
