"""Tests the read cache behind a proxy that breaks watches without an error, as some load balancers do."""

import asyncio
import copy
import time
from types import SimpleNamespace

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from tests.apiserver.conftest import Port
from tests.apiserver.support import manifest
from tests.support.waiting import async_wait_until

from oarlock_operator.k8s import cache_watches, kubeconfig
from oarlock_operator.k8s.caching_client import CachingClient, has_used_cache, poll
from oarlock_operator.k8s.namespaces import NamespaceAccess

pytestmark = pytest.mark.long


@pytest.mark.parametrize("fault", ["silent", "closed"])
async def test_cache_recovers_from_a_broken_watch(real: Port, monkeypatch: pytest.MonkeyPatch, fault: str) -> None:
    """A silent connection stays open. Otherwise, the proxy closes every resumed watch instead of sending 410 Gone."""
    if fault == "silent":
        monkeypatch.setattr(cache_watches, "SILENT_SECONDS", 3.0)
    upstream, changed, is_expired, closed_watches = real.kube.configuration, asyncio.Event(), False, 0

    async def forward(request: web.BaseRequest) -> web.StreamResponse:
        nonlocal is_expired, closed_watches
        response = web.StreamResponse(headers={"Content-Type": "application/json"})
        await response.prepare(request)
        if "watch" not in request.query:
            is_expired = fault == "closed" and not changed.is_set()
        elif not changed.is_set() or is_expired:
            await (changed if is_expired else asyncio.Event()).wait()
            closed_watches += 1
            return response
        async with session.get(
            upstream.host + request.raw_path, headers={"Accept": request.headers["Accept"]}
        ) as source:
            async for chunk in source.content.iter_any():
                await response.write(chunk)
        return response

    async def read() -> tuple[bool, bool]:
        return await kube.get("v1", "Secret", real.namespace, "demo") is not None, has_used_cache()

    async def is_cached_and_current() -> bool:
        assert closed_watches < 10, "the cache keeps resuming an expired watch"
        return await poll(read) == (changed.is_set(), True)

    async with kubeconfig.create_session(upstream) as session, RawTestServer(forward) as proxy:
        proxied = copy.copy(upstream)
        proxied.host = str(proxy.make_url("/"))
        watches = cache_watches.CacheWatches(SimpleNamespace(configuration=proxied), time.monotonic, cluster_wide=False)
        kube = CachingClient(real.kube, watches.cache, NamespaceAccess(time.monotonic))
        try:
            await async_wait_until(is_cached_and_current, seconds=60, interval=0.1)
            await real.kube.create(manifest(real, "v1", "Secret"))
            changed.set()
            await async_wait_until(is_cached_and_current, seconds=60, interval=0.1)
        finally:
            await watches.stop()
