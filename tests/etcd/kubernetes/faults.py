"""Creates and deletes thousands of objects on the three-node cluster while the members of its store fail.

Afterward, the store must hold exactly the acknowledged writes. kube-apiserver's watch cache and an informer must agree
with it. The garbage collector must delete every remaining object, which it can only do if its own informer saw them.
"""

import asyncio
import contextlib
import itertools
import signal
import sys
import time
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path

import httpx
import pytest
from tests.e2e.cluster import Kubernetes, until
from tests.etcd.kubernetes.informer import Informer, view_of
from tests.etcd.kubernetes.ledger import Ledger
from tests.etcd.kubernetes.three_nodes import member_faults, start_component, stored_revisions, three_nodes
from tests.support import releases
from tools.kube.store import HOSTS, OarlockStore

WRITERS = 8
WRITER_PAUSE_SECONDS = 0.1
CREATIONS_BETWEEN_FAULTS = 250
KEPT_ONE_IN = 4
DOWN_SECONDS = (20, 3, 3, 3, 3)  # The first outage is longer than the 15 seconds for which a leader lease is valid.
PAUSE_SECONDS = (4, 4, 45)  # After 40 seconds, kube-apiserver's keepalive closes its connections to a paused member.
CONTROLLERS = ("kube-controller-manager", "kube-scheduler")

pytestmark = pytest.mark.timeout(1200)


@pytest.fixture(scope="module")
def kube(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Kubernetes]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("OARLOCK_HOLD_CLUSTER_VERSION", "true")  # The members inherit it, so that they can be downgraded.
        with three_nodes("oarlock", Path(tmp_path_factory.mktemp("faults"), "logs")) as running:
            yield running


async def test_kills_and_a_rolling_upgrade_lose_no_object_and_no_leader_lease(kube: Kubernetes) -> None:
    store = OarlockStore(kube.state)
    earlier = releases.python(releases.NEWEST, store.directory / "earlier")
    _restart_controllers(kube, leader_election=True)
    holders = until("both controllers hold a lease", lambda: _lease_holders(kube), 60)

    async with _checked_load(kube, "kills") as load:
        for seconds in DOWN_SECONDS:
            await load.disturb(f"kill of the leader for {seconds} s", _kill_leader, store, seconds)
        for name in HOSTS:
            await load.disturb(f"downgrade of {name}", _restart, store, name, earlier)
        for name in HOSTS:
            await load.disturb(f"upgrade of {name}", _restart, store, name, [sys.executable])

    assert _lease_holders(kube) == holders
    for name in CONTROLLERS:
        store.services.send_signal(name, 0)  # A controller exits when it loses its lease, and then this fails.


async def test_pauses_of_the_leader_lose_no_object(kube: Kubernetes) -> None:
    """A paused member keeps its connections open, so the renewal of a leader lease can time out during a long pause."""
    store = OarlockStore(kube.state)
    _restart_controllers(kube, leader_election=False)
    async with _checked_load(kube, "pauses") as load:
        for seconds in PAUSE_SECONDS:
            await load.disturb(f"pause of the leader for {seconds} s", _pause_leader, store, seconds)


def _kill_leader(store: OarlockStore, seconds: float) -> None:
    leader = store.leader()
    store.services.stop(leader, signal.SIGKILL)
    time.sleep(seconds)
    store.start_member(leader)
    store.await_probe(leader, "ready")


def _pause_leader(store: OarlockStore, seconds: float) -> None:
    leader = store.leader()
    store.services.send_signal(leader, signal.SIGSTOP)
    time.sleep(seconds)
    store.services.send_signal(leader, signal.SIGCONT)
    store.await_probe(leader, "ready")


def _restart(store: OarlockStore, name: str, python: list[str]) -> None:
    store.services.stop(name)
    store.start_member(name, python)
    store.await_probe(name, "ready")


def _restart_controllers(kube: Kubernetes, *, leader_election: bool) -> None:
    """The leader election uses Kubernetes' default timeouts. The higher rate limit speeds up the garbage collector."""
    for name in CONTROLLERS:
        OarlockStore(kube.state).services.stop(name)
        start_component(kube, name, f"--leader-elect={str(leader_election).lower()}", "--kube-api-qps=200")


def _lease_holders(kube: Kubernetes) -> list[tuple[str, str]]:
    """Returns the holder of each controller's lease and the time of its acquisition, or nothing if one is missing."""
    leases = [kube.find("lease", name, "-n", "kube-system") for name in CONTROLLERS]
    return [(one["spec"]["holderIdentity"], one["spec"]["acquireTime"]) for one in leases] if all(leases) else []


class _Load:
    """Creates ConfigMaps that all have the same owner, and deletes most of them. It repeats no request."""

    def __init__(self, client: httpx.AsyncClient, path: str, owner: dict[str, str]) -> None:
        self._client, self._path, self._owner = client, path, owner
        self._acknowledged_at: list[float] = []
        self.ledger = Ledger()
        self.stopping = False

    async def write(self, writer: int) -> None:
        for number in itertools.takewhile(lambda _: not self.stopping, itertools.count()):
            name = f"object-{writer}-{number}"
            body = {"metadata": {"name": name, "ownerReferences": [self._owner]}, "data": {"value": name * 50}}
            if response := await self._request(name, "POST", self._path, body):
                self.ledger.created[name] = int(response.json()["metadata"]["resourceVersion"])
                if number % KEPT_ONE_IN and await self._request(name, "DELETE", f"{self._path}/{name}"):
                    self.ledger.deleted.add(name)
            await asyncio.sleep(WRITER_PAUSE_SECONDS)

    async def disturb(self, description: str, fault: Callable[..., None], *arguments: object) -> None:
        """Injects the fault, and waits until the load has made progress again."""
        first, failed = len(self._acknowledged_at) - 1, len(self.ledger.unknown)
        await asyncio.to_thread(fault, *arguments)
        await self.progress()
        gap = max(later - earlier for earlier, later in itertools.pairwise(self._acknowledged_at[first:]))
        print(f"{description}: no write for {gap:.1f} s, {len(self.ledger.unknown) - failed} failed requests")

    async def progress(self) -> None:
        target = len(self.ledger.created) + CREATIONS_BETWEEN_FAULTS
        await asyncio.to_thread(until, "the load makes progress", lambda: len(self.ledger.created) >= target, 120)

    async def _request(self, name: str, method: str, path: str, body: object = None) -> httpx.Response | None:
        """Returns None if the outcome is unknown. A 404 or 409 would mean a lost or repeated write, so it raises."""
        try:
            response = await self._client.request(method, path, json=body)
        except httpx.TransportError:
            response = None
        if response is None or response.is_server_error or response.status_code == httpx.codes.TOO_MANY_REQUESTS:
            self.ledger.unknown.add(name)
            return None
        assert response.is_success, f"{method} {name}: {response.text}"
        self._acknowledged_at.append(time.monotonic())
        return response


@contextlib.asynccontextmanager
async def _checked_load(kube: Kubernetes, namespace: str) -> AsyncIterator[_Load]:
    path, store = f"/api/v1/namespaces/{namespace}/configmaps", OarlockStore(kube.state)
    kube.kubectl("create", "namespace", namespace)
    kube.kubectl("create", "secret", "generic", "owner", "-n", namespace)
    uid = kube.get("secret", "owner", "-n", namespace)["metadata"]["uid"]

    def stored() -> dict[str, int]:
        return _own(stored_revisions(store, f"/registry/configmaps/{namespace}/"))

    async with kube.client() as client, asyncio.TaskGroup() as tasks:
        informer = Informer(client, path)
        load = _Load(client, path, {"apiVersion": "v1", "kind": "Secret", "name": "owner", "uid": uid})
        following = tasks.create_task(informer.run())
        writers = [tasks.create_task(load.write(writer)) for writer in range(WRITERS)]
        await load.progress()
        yield load
        load.stopping = True
        await asyncio.gather(*writers)

        ledger, truth = load.ledger, await asyncio.to_thread(stored)
        print(f"{len(ledger.created)} created, {len(ledger.deleted)} deleted, {len(ledger.unknown)} unknown")
        assert ledger.violations(truth) == []
        await asyncio.to_thread(until, "the informer agrees with the store", lambda: _own(informer.view) == truth, 60)
        cached = (await client.get(path, params={"resourceVersion": "0"})).raise_for_status().json()
        assert _own(view_of(cached)) == truth
        assert informer.violations == []
        print(f"{len(truth)} objects remain; the informer listed {informer.lists} times")
        following.cancel()

    kube.kubectl("delete", "secret", "owner", "-n", namespace)
    until("the garbage collector has deleted every object", lambda: not stored(), 180, every=2)
    assert member_faults(store) == []


def _own(view: dict[str, int]) -> dict[str, int]:
    """Leaves out the ConfigMap that Kubernetes creates in every namespace."""
    return {name: version for name, version in dict(view).items() if name != "kube-root-ca.crt"}
