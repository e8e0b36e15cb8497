"""Tests the read cache, two replicas, several namespaces and a released operator against a real API server."""

import asyncio
import contextlib
import os
import pathlib
import signal
import subprocess
import sys
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

import httpx
import pytest
from tests.apiserver.conftest import Port
from tests.apiserver.process_support import until
from tests.apiserver.server import ApiServer
from tests.apiserver.support import cluster, manifest
from tests.charts.rendering import OPERATOR, run, sets
from tests.support import releases
from tests.support.process_cluster import free_ports
from tests.support.waiting import async_wait_until
from tools.kube.prepare import kubeconfig

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.k8s import cache_watches
from oarlock_operator.k8s.caching_client import CachingClient, has_used_cache, poll
from oarlock_operator.k8s.namespaces import NamespaceAccess

pytestmark = pytest.mark.long


@dataclass(frozen=True)
class Operator:
    process: subprocess.Popen[bytes]
    port: int

    def get(self, path: str) -> str:
        with contextlib.suppress(httpx.TransportError):
            return httpx.get(f"http://127.0.0.1:{self.port}/{path}", trust_env=False, timeout=60).text
        return ""

    def count_reconciles(self, result: str) -> float:
        lines = [line for line in self.get("metrics").splitlines() if line.startswith("oarlock_operator_reconciles_t")]
        return sum(float(line.split()[-1]) for line in lines if f'result="{result}"' in line)


@contextlib.contextmanager
def start(config: pathlib.Path, python: Sequence[str] = (sys.executable,), **settings: str) -> Iterator[Operator]:
    (port,) = free_ports(1)
    settings |= {"host": "127.0.0.1", "port": str(port)}
    environment = {f"OARLOCK_OPERATOR_{name.upper()}": value for name, value in settings.items()}
    environment |= {"KUBECONFIG": str(config), "NO_PROXY": "*"}
    with subprocess.Popen([*python, "-m", "oarlock_operator"], env=os.environ | environment) as process:
        try:
            yield Operator(process, port)
        finally:
            process.kill()


def read_lease(server: ApiServer, namespace: str, name: str = "demo") -> Manifest:
    path = f"/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases/{names.lease(name)}"
    return {"holderIdentity": "", **server.http.get(path).json().get("spec", {})}


async def test_watch_invalidates_the_cache_across_reconnections(real: Port, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(cache_watches, "WATCH_SECONDS", 1)
    monkeypatch.setattr(cache_watches, "SHORTEST_WATCH_SECONDS", 0)
    watches = cache_watches.CacheWatches(real.kube, time.monotonic, cluster_wide=False)
    kube = CachingClient(real.kube, watches.cache, NamespaceAccess(time.monotonic))

    async def read() -> tuple[Manifest | None, bool]:
        return await kube.get("v1", "Secret", real.namespace, "demo"), has_used_cache()

    async def wait_until_cached(expected: Manifest | None) -> None:
        async def is_cached() -> bool:
            return await poll(read) == (expected, True)

        await async_wait_until(is_cached, seconds=60, interval=0.5)

    try:
        await wait_until_cached(None)
        for size in (1, 200_000, 2):
            secret = await real.kube.apply(manifest(real, "v1", "Secret", metadata={"annotations": {"a": "b" * size}}))
            await wait_until_cached(secret)
        await real.kube.delete(secret, unchanged=False)
        await wait_until_cached(None)
    finally:
        await watches.stop()
    assert await poll(read) == (None, False)


@pytest.mark.long
async def test_released_operator_and_this_one_respect_each_others_lease(
    real: Port, server: ApiServer, tmp_path: pathlib.Path
) -> None:
    """See safety rule 44 (one operator per cluster). Five standby reconciles take longer than a Lease lasts."""
    released, scope = releases.python(releases.NEWEST, tmp_path), {"watch_namespace": real.namespace}
    await real.kube.create(cluster(real))
    with start(server.kubeconfig, released, identity="old", **scope) as old:
        await until(lambda: old.count_reconciles("ok"))
        with start(server.kubeconfig, identity="new", **scope) as new:
            await until(lambda: new.count_reconciles("standby"))
            assert not new.count_reconciles("ok")
            old.process.send_signal(signal.SIGSTOP)
            await until(lambda: new.count_reconciles("ok"))
            old.process.send_signal(signal.SIGCONT)
            await until(lambda: old.count_reconciles("standby") >= 5)
            lease = read_lease(server, real.namespace)
            assert (lease["holderIdentity"], lease["leaseTransitions"]) == ("new", 1)
            new.process.terminate()
            await until(lambda: read_lease(server, real.namespace)["holderIdentity"] == "old")


async def test_two_replicas_manage_the_namespaces_that_exist_with_the_roles_of_the_chart(
    real: Port, server: ApiServer, tmp_path: pathlib.Path
) -> None:
    home, late = f"{real.namespace}-home", Port(real.kube, f"{real.namespace}-late")
    watched = [f"{real.namespace}-missing", late.namespace, real.namespace]

    def upgrade(replicas: int) -> str:
        values = {"replicas": replicas, "watchNamespaces": watched, "crds__install": False, "rbac__readNodes": False}
        flags = ("--install", "--create-namespace", "-n", home, "--kubeconfig", server.kubeconfig)
        done = run("upgrade", "op", OPERATOR, *flags, *sets(values | {"dashboard__configMap": False}))
        assert done.returncode == 0, done.stderr
        return done.stdout

    assert f"no Role in them: {watched[0]},{late.namespace}." in upgrade(1)
    upgrade(2)
    account = f"/api/v1/namespaces/{home}/serviceaccounts/op-oarlock-operator"
    token = server.http.post(f"{account}/token", json={"spec": {}}).json()["status"]["token"]
    kubeconfig(config := tmp_path / "config", server.url, server.state / "pki", token=token)
    deployment = server.http.get(f"/apis/apps/v1/namespaces/{home}/deployments/op-oarlock-operator").json()
    variables = deployment["spec"]["template"]["spec"]["containers"][0]["env"]
    settings = {item["name"].removeprefix("OARLOCK_OPERATOR_"): item.get("value", home) for item in variables}
    await real.kube.create(cluster(real))
    with start(config, identity="first", **settings) as first:
        await until(lambda: first.count_reconciles("ok"))
        server.make("/api/v1/namespaces", {"metadata": {"name": late.namespace}})
        upgrade(2)
        await late.kube.create(cluster(late))
        with start(config, identity="second", **settings) as second:
            await until(lambda: read_lease(server, late.namespace)["holderIdentity"] == "first")
            await until(lambda: first.get("readyz") == second.get("readyz") == "ok\n")
            standby = second.get("metrics")
            assert "\noarlock_operator_leader 0.0" in standby
            assert "\noarlock_operator_ready 1.0" in standby
            assert "\nprocess_cpu_seconds_total " in standby
            assert 'cluster="demo"' not in standby
            first.process.send_signal(signal.SIGSTOP)
            await until(lambda: second.count_reconciles("ok"))
            assert "\noarlock_operator_leader 1.0" in second.get("metrics")
            assert not second.count_reconciles("standby"), "the new leader waited for a cluster's Lease"
            first.process.send_signal(signal.SIGCONT)
            assert await asyncio.to_thread(first.process.wait, 60) == 1
            second.process.terminate()
            assert await asyncio.to_thread(second.process.wait, 60) == 0
    leader = server.http.get(f"/apis/coordination.k8s.io/v1/namespaces/{home}/leases/{settings['LEADER_LEASE']}")
    assert leader.json()["spec"]["holderIdentity"] == ""
    upgrade(1)
