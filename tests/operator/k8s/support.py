"""An isolated environment and an idle operator for the tests of the Kubernetes client."""

import asyncio
import random
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest
from tests.support.waiting import async_wait_until

from oarlock_operator import names
from oarlock_operator.k8s import kubeconfig as access
from oarlock_operator.k8s.client import KubeClient
from oarlock_operator.manager import watches
from oarlock_operator.manager.loops import Loops


class Idle:
    async def reconcile(self, *, woken: bool) -> float | None:
        return 600.0

    async def close(self) -> None:
        pass


@pytest.fixture(autouse=True)
def surroundings(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.delenv("KUBERNETES_SERVICE_HOST", raising=False)
    monkeypatch.setenv("KUBECONFIG", str(tmp_path / "config"))
    monkeypatch.setattr(access, "RENEW_SECONDS", 0.1)
    for name in ("HTTP_PROXY", "HTTPS_PROXY", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
        monkeypatch.delenv(name.lower(), raising=False)


@asynccontextmanager
async def operator() -> AsyncIterator[tuple[KubeClient, set[str]]]:
    """Our client, and the names of the RaftClusters that the watches have seen."""
    seen: set[str] = set()

    def make(_: str, name: str, __: str) -> Idle:
        seen.add(name)
        return Idle()

    loops = Loops(make, monotonic=lambda: 0.0, rng=random.Random())
    kube = await KubeClient.connect()
    watching = asyncio.create_task(watches.run_watches(loops, loops.stop, ""))
    try:
        yield kube, seen
        assert not watching.done()
    finally:
        watching.cancel()
        await asyncio.gather(watching, return_exceptions=True)
        await kube.close()


async def until(name: str, seen: set[str]) -> None:
    await async_wait_until(lambda: name in seen, lambda: f"{name} is not in {seen}", seconds=5, interval=0.02)


async def listed(kube: KubeClient) -> list[str]:
    return [one["metadata"]["name"] for one in await kube.list(names.API_VERSION, names.KIND, "")]
