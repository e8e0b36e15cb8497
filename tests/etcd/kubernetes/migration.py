"""Moves the three-node cluster from etcd to Oarlock and back while Pods run, as docs/etcd/migrate.md says.

Each move must keep every key with its revision, and must not restart a container. The controllers and kubelets keep
running, and must act on new objects afterward.
"""

import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from tests.e2e.cluster import Kubernetes, until
from tests.etcd.kubernetes.three_nodes import etcdctl_command, member_faults, start_component, three_nodes
from tests.etcd.suites.programs import etcdctl, etcdutl
from tools.kube.services import Services
from tools.kube.store import ENDPOINTS, HOSTS, OARLOCK, OarlockStore

IMAGE = "localhost/kt/pause:1"
PODS = 6


@pytest.fixture
def kube(tmp_path: Path) -> Iterator[Kubernetes]:
    with three_nodes("etcd", tmp_path / "logs") as running:
        yield running


@pytest.mark.timeout(1200)
def test_a_cluster_moves_to_oarlock_and_back_without_restarting_a_container(kube: Kubernetes, tmp_path: Path) -> None:
    kube.kubectl("create", "deployment", "web", f"--image={IMAGE}", f"--replicas={PODS}")
    kube.kubectl("expose", "deployment", "web", "--port=80")
    containers = _scale(kube, PODS)

    for replicas, move in enumerate((_move_to_oarlock, _move_to_etcd), start=PODS + 1):
        started = time.monotonic()
        Services(kube.state).stop("kube-apiserver")
        stopped = time.monotonic()
        start_component(kube, "kube-apiserver", *move(kube, tmp_path))
        until("kube-apiserver is ready", lambda: _is_ready(kube), 120)
        print(f"{move.__name__}: stopping took {stopped - started:.0f} s, the rest {time.monotonic() - stopped:.0f} s")

        earlier, containers = containers, _scale(kube, replicas)
        assert earlier < containers


def _move_to_oarlock(kube: Kubernetes, directory: Path) -> list[str]:
    """Returns the flags that kube-apiserver needs from now on."""
    store, snapshot = OarlockStore(kube.state), directory / "from-etcd.db"
    before = _contents(store.services, *_etcd())
    store.services.run(*_etcd(), "snapshot", "save", snapshot)
    inspected = json.loads(store.services.run(*OARLOCK, "snapshot", "inspect", snapshot, "--json"))
    assert inspected["revision"] == before["revision"]
    store.services.stop("etcd")
    store.create("--from", snapshot, "--keep-revision")
    _assert_same(before, _contents(store.services, *etcdctl_command(store), "--endpoints", ENDPOINTS))
    return store.apiserver_flags


def _move_to_etcd(kube: Kubernetes, directory: Path) -> list[str]:
    """Returns no flags, because kube-apiserver's usual flags name this etcd."""
    store, snapshot, data = OarlockStore(kube.state), directory / "from-oarlock.db", directory / "etcd"
    oarlock = (*etcdctl_command(store), "--endpoints", f"https://{HOSTS[store.leader()]}:2379")
    before = _contents(store.services, *oarlock)
    store.services.run(*oarlock, "snapshot", "save", snapshot)
    for name in HOSTS:
        store.services.stop(name)
    assert member_faults(store) == []

    peer = "http://127.0.0.1:2380"
    identity = ["--name=kt", f"--initial-cluster=kt={peer}", f"--initial-advertise-peer-urls={peer}"]
    subprocess.run([etcdutl(), "snapshot", "restore", snapshot, f"--data-dir={data}", *identity], check=True)
    flags = (kube.state / "etcd.args").read_text().split()
    store.services.start("etcd", kube.binaries / "kt", "etcd", *flags, f"--data-dir={data}")
    _assert_same(before, _contents(store.services, *_etcd()))
    return []


def _etcd() -> tuple[object, ...]:
    return etcdctl(), "--endpoints", "http://127.0.0.1:2379"


def _contents(services: Services, *client: object) -> dict[str, Any]:
    """Returns the revision of the store, and every key with its value, revisions and lease."""
    found = json.loads(services.run(*client, "--command-timeout=60s", "get", "--prefix", "/", "-w", "json"))
    keys = {one["key"]: one for one in found["kvs"]}
    return {"revision": found["header"]["revision"], "keys": keys}


def _assert_same(before: dict[str, Any], after: dict[str, Any]) -> None:
    leased = sum("lease" in one for one in before["keys"].values())
    print(f"{len(before['keys'])} keys at revision {before['revision']}, of which {leased} have a lease")
    assert leased, "the cluster has no Events, so the move of leases is not tested"
    assert after == before


def _is_ready(kube: Kubernetes) -> bool:
    return subprocess.run(kube.command("get", "--raw", "/readyz"), capture_output=True).returncode == 0


def _scale(kube: Kubernetes, replicas: int) -> set[str]:
    """Waits until the Service has this many ready endpoints, and returns the IDs of the running containers."""
    kube.kubectl("scale", "deployment", "web", f"--replicas={replicas}")

    def ready_endpoints() -> int:
        slices = kube.get("endpointslices", "-l", "kubernetes.io/service-name=web")["items"]
        return sum(endpoint["conditions"]["ready"] for one in slices for endpoint in one["endpoints"] or ())

    until(f"the Service has {replicas} endpoints", lambda: ready_endpoints() == replicas, 240, every=2)
    statuses = [pod["status"]["containerStatuses"][0] for pod in kube.get("pods")["items"]]
    assert [status["restartCount"] for status in statuses] == [0] * replicas
    return {status["containerID"] for status in statuses}
