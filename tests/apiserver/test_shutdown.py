"""What the operator's process leaves behind at SIGTERM: Leases that its successor need not wait for."""

import asyncio
import signal
from typing import Any

import pytest
from tests.apiserver.conftest import Port
from tests.apiserver.server import ApiServer
from tests.apiserver.support import cluster
from tests.operator.manager.support import ends, operator

pytestmark = pytest.mark.long


async def holder(port: Port) -> Any:
    lease = await port.kube.get("coordination.k8s.io/v1", "Lease", port.namespace, "oarlock-demo")
    return lease["spec"]["holderIdentity"] if lease else ""


async def held(port: Port) -> None:
    async with asyncio.timeout(60):
        while not await holder(port):  # noqa: ASYNC110  # nobody tells
            await asyncio.sleep(0.1)


async def test_operator_releases_its_leases_on_sigterm(
    real: Port, server: ApiServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("OARLOCK_OPERATOR_WATCH_NAMESPACE", real.namespace)
    await real.kube.create(cluster(real))
    async with operator(server.kubeconfig) as process:
        await held(real)
        await ends(process)
    assert await holder(real) == ""


async def test_shutdown_does_not_wait_for_an_unresponsive_api_server(
    real: Port, server: ApiServer, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Longer than its pod has: it would be killed in the middle."""
    monkeypatch.setenv("OARLOCK_OPERATOR_WATCH_NAMESPACE", real.namespace)
    await real.kube.create(cluster(real))
    async with operator(server.kubeconfig) as process:
        await held(real)
        server.signal("kube-apiserver", signal.SIGSTOP)
        try:
            await ends(process)
        finally:
            server.signal("kube-apiserver", signal.SIGCONT)
