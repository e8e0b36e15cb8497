"""Tests the read cache of safety rule 44 (one operator per cluster), and lists across several namespaces."""

import asyncio
from collections.abc import Callable

import pytest
from pydantic import ValidationError
from tests.operator.fake.cluster import FakeKube, OpenSim
from tests.support.virtual_time import run_in_virtual_time

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.k8s.caching_client import MAX_CONCURRENT_READS, CachingClient
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.k8s.namespaces import GRACE_SECONDS, RECHECK_SECONDS, RECOVERY_SECONDS, NamespaceAccess
from oarlock_operator.k8s.read_cache import MAX_AGE_SECONDS, Query, ReadCache
from oarlock_operator.settings import Settings

SECRET = Query("v1", "Secret", "ns", "a")
PODS = Query("v1", "Pod", "ns", selector=f"{names.CLUSTER_LABEL}=demo")
EVENTS = Query("v1", "Event", "ns", fields="type=Warning,involvedObject.name=demo")


def item(name: str, namespace: str = "ns", cluster: str = "other") -> Manifest:
    meta = {"name": name, "namespace": namespace, "labels": {names.CLUSTER_LABEL: cluster}}
    return {"metadata": meta, "involvedObject": {"name": cluster}}


class Harness:
    def __init__(self) -> None:
        self.now = 0.0
        self.watches: list[Query] = []
        self.cache = ReadCache(self.watches.append, lambda: self.now, cluster_wide=True)

    async def load(self, query: Query, meanwhile: Callable[[], None] = lambda: None) -> None:
        async def read() -> list[Manifest]:
            meanwhile()
            return [item("a")]

        await self.cache.load(query, read)

    async def fill(self, query: Query) -> Query:
        """Caches a result, and returns its watch."""
        await self.load(query)
        (watch,) = self.watches
        self.cache.opened(watch)
        assert self.cache.find(query) is None
        await self.load(query)
        assert self.cache.find(query) == [item("a")]
        return watch


@pytest.mark.parametrize(
    ("query", "changed", "is_discarded"),
    [
        (SECRET, item("a"), True),
        (SECRET, item("b"), False),
        (SECRET, item("a", "elsewhere"), False),
        (PODS, item("b", cluster="demo"), True),
        (PODS, item("a"), True),  # The Pod has lost its label.
        (PODS, item("b"), False),
        (EVENTS, item("b", cluster="demo"), True),
        (EVENTS, item("b"), False),
        (Query(names.API_VERSION, names.USER_KIND, ""), item("b", "elsewhere"), True),
    ],
)
async def test_change_discards_only_the_affected_results(query: Query, changed: Manifest, is_discarded: bool) -> None:
    harness = Harness()
    harness.cache.changed(await harness.fill(query), changed)
    assert (harness.cache.find(query) is None) == is_discarded


async def test_change_or_interruption_during_a_request_discards_its_result() -> None:
    harness = Harness()
    cache, watch = harness.cache, await harness.fill(PODS)
    await harness.load(PODS, lambda: cache.changed(watch, item("a")))
    assert cache.find(PODS) is None
    await harness.load(PODS, lambda: cache.closed(watch))
    cache.opened(watch)
    assert cache.find(PODS) is None


@pytest.mark.parametrize("query", [PODS, EVENTS])
async def test_list_that_is_wider_than_the_watch_is_not_cached(query: Query) -> None:
    harness, wider = Harness(), Query("v1", query.kind, "ns")
    await harness.fill(query)
    await harness.load(wider)
    assert harness.cache.find(wider) is None


async def test_old_results_expire_and_are_freed() -> None:
    harness = Harness()
    watch = await harness.fill(SECRET)
    harness.now += MAX_AGE_SECONDS + 1
    assert harness.cache.find(SECRET) is None
    await harness.load(PODS)
    assert harness.cache._entries[watch] == {}


def test_burst_of_reads_is_queued_and_does_not_delay_a_write() -> None:
    sim = OpenSim()
    sim.before = lambda *_: asyncio.sleep(1)

    async def test() -> None:
        kube, started_at = CachingClient(FakeKube(sim), Harness().cache, NamespaceAccess(lambda: sim.now)), sim.now
        reads = asyncio.gather(*(kube.get("v1", "Secret", "ns", "a") for _ in range(3 * MAX_CONCURRENT_READS)))
        await asyncio.sleep(0)
        await kube.create({"kind": "Event", "metadata": {"name": "a"}})
        assert sim.now - started_at == 1
        await reads
        assert sim.now - started_at == 3

    run_in_virtual_time(sim, test())


@pytest.mark.parametrize("restarts", [False, True])
async def test_forbidden_namespace_counts_as_empty_unless_it_was_just_readable(restarts: bool) -> None:
    now, forbidden, missing = 0.0, {"c"}, []
    access = NamespaceAccess(lambda: now, missing.append)

    async def read(namespace: str) -> list[Manifest]:
        if namespace in forbidden:
            raise KubeError(403, "forbidden")
        return [item(namespace)]

    async def collect() -> list[str]:
        return [found["metadata"]["name"] for found in await access.collect(["a", "b", "c"], "RaftUser", read)]

    assert await collect() == ["a", "b"]
    forbidden.add("b")
    with pytest.raises(KubeError, match="namespace b"):
        await collect()
    now += GRACE_SECONDS
    assert (await collect(), missing) == (["a"], ["c", "b"])
    forbidden.clear()
    now += RECHECK_SECONDS
    assert await collect() == ["a", "b", "c"]
    forbidden.update("abc")
    if restarts:
        access = NamespaceAccess(lambda: now)
    for _ in range(2):
        now += RECOVERY_SECONDS
        with pytest.raises(KubeError, match="403"):
            await collect()
    forbidden.remove("a")  # An API server that starts may load the RoleBindings one at a time.
    now += RECOVERY_SECONDS - 1
    with pytest.raises(KubeError, match="503"):
        await collect()
    forbidden.remove("b")
    now += 1
    assert await collect() == ["a", "b"]


def test_settings_for_namespaces_and_the_election_are_validated() -> None:
    assert Settings(watch_namespace="a, b,a").watch_namespace == "a,b"
    for invalid in ("a,", "team-*", "a b"):
        with pytest.raises(ValidationError, match="separated by commas"):
            Settings(watch_namespace=invalid)
    with pytest.raises(ValidationError, match="OARLOCK_OPERATOR_NAMESPACE"):
        Settings(leader_lease="leader")
