"""Unplanned faults are diagnosed from `kubectl get` and `kubectl raft doctor` alone, and the advice works.

A real Prometheus evaluates the alerts meanwhile, with a second in place of each minute of their pending periods.
"""

import contextlib
import json
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

import pytest
from tests.e2e.cluster import IMAGES, until
from tests.e2e.prometheus import Prometheus, scraping
from tests.e2e.raftcluster import Found, RaftCluster, is_ready, manifest
from tests.e2e.scenarios.nodes import on_a_worker
from tests.e2e.scenarios.storage import fill
from tests.e2e.shell import Shell
from tools.images import build
from tools.monitoring import alerts

pytestmark = pytest.mark.timeout(900)
SECONDS = 180


@dataclass
class Administrator:
    cluster: RaftCluster
    shell: Shell
    prometheus: Prometheus

    def wait_for_columns(self, *words: str) -> None:
        def has_words() -> bool:
            return set(words) <= set(self.cluster.kube.kubectl("get", f"raft/{self.cluster.name}").split())

        until(f"kubectl get shows {words}", has_words, SECONDS, 2)

    def finding(self, code: str) -> dict:
        def find() -> dict | None:
            report = json.loads(self.shell.run(f"kubectl raft doctor {self.cluster.name} -o json").stdout)
            return next((one for one in report["findings"] if one["code"] == code), None)

        found = until(f"doctor reports {code}", find, SECONDS, 5)
        self.shell.run(f"kubectl raft doctor {self.cluster.name}")  # for the reader of the log
        return found

    def wait_for_alert(self, name: str) -> None:
        until(f"{name} fires", lambda: name in self.firing(), SECONDS)

    def firing(self) -> set[str]:
        name = self.cluster.name
        series = (f'ALERTS{{alertstate="firing",{label}}}' for label in (f'cluster="{name}"', f'pod=~"{name}-.+"'))
        return set(self.prometheus.ask(" or ".join(series), by="alertname"))

    def request(self, method: str, key: str) -> int:
        return self.cluster.request(method, f"/v1/kv/{key}").status_code

    def wait_until_healthy(self) -> None:
        self.wait_for_columns("QuorumHealthy", "Idle")
        self.cluster.wait_members(3, SECONDS)
        assert self.request("GET", "kept") == 200
        assert self.request("PUT", "after") == 201


@contextlib.contextmanager
def administering(cluster: RaftCluster, directory: Path) -> Iterator[Administrator]:
    (rules := directory / "alerts.yaml").write_text(alerts.rules(faster=60))
    operators = cluster.kube.get("pods", "-n", "oarlock-system")["items"]
    jobs = {
        "members": {name: f"{address}:2381" for name, address in cluster.ready_pods().items()},
        "operator": {pod["metadata"]["name"]: f"{pod['status']['podIP']}:8080" for pod in operators if is_ready(pod)},
    }
    with scraping(directory, jobs, {"operator": "oarlock-system"}, [rules]) as prometheus:
        administrator = Administrator(cluster, Shell(cluster.kube, directory), prometheus)
        administrator.wait_for_columns("QuorumHealthy", "Idle", "AllHealthy")
        assert [administrator.request("PUT", key) for key in ("kept", "deleted")] == [201, 201]
        assert "no problems were found" in administrator.shell.check(f"kubectl raft doctor {cluster.name}")
        yield administrator


def test_full_disks(found: Found, tmp_path: Path) -> None:
    with administering(cluster := found("full"), tmp_path) as administrator:
        fill(cluster)
        until("Available is False", lambda: cluster.condition("Available")[1].startswith("DiskFull"), SECONDS)
        administrator.wait_for_columns("DiskFull")
        statuses = [administrator.request(*one) for one in (("PUT", "new"), ("GET", "kept"), ("DELETE", "deleted"))]
        assert statuses == [507, 200, 204]
        finding = administrator.finding("DiskFull")
        assert "rejects writes" in finding["what"]
        administrator.wait_for_alert("OarlockDiskFillingUp")
        assert "OarlockNoLeader" not in administrator.firing()
        administrator.shell.check(finding["commands"][0])
        administrator.wait_for_columns("AllHealthy")
        administrator.wait_until_healthy()


def test_memory_limit_that_is_too_small(found: Found, tmp_path: Path) -> None:
    with administering(cluster := found("memory"), tmp_path) as administrator:
        cluster.kube.kubectl("delete", "raft", cluster.name)
        until("the Pods are gone", lambda: not cluster.pods(), SECONDS)
        too_small = {"memory": "32Mi"}
        cluster.kube.apply(manifest(cluster.name, resources={"requests": too_small, "limits": too_small}))
        until("a condition names the kill", lambda: "OOMKilled" in cluster.condition("Available")[1], SECONDS, 2)
        assert "spec.resources.limits.memory" in cluster.condition("Available")[1]
        finding = administrator.finding("OutOfMemory")
        assert ("32Mi" in finding["what"], "spec.resources.limits.memory" in finding["remedy"]) == (True, True)
        administrator.wait_for_alert("OarlockNoLeader")
        cluster.change(resources={"limits": {"memory": "512Mi"}})
        administrator.wait_until_healthy()


def test_crashing_image(found: Found, tmp_path: Path) -> None:
    (home := tmp_path / "image").mkdir()
    (home / "Dockerfile").write_text(f"FROM {IMAGES['node']}\nENV OARLOCK_MACHINE=missing:Machine\n")
    with administering(cluster := found("crash"), tmp_path) as administrator:
        cluster.kube.load(build.user_archive(home, "localhost/oarlock/node:crashing"))
        cluster.change(image="localhost/oarlock/node:crashing")
        administrator.wait_for_columns("QuorumHealthy", "RolledBack")
        assert "missing" in administrator.finding("RolledBack")["why"].partition("and the output")[2]
        administrator.wait_for_alert("OarlockRolloutStalled")
        cluster.change(image=IMAGES["node"])
        administrator.wait_until_healthy()


def test_lost_node(found: Found, tmp_path: Path) -> None:
    with administering(cluster := found("node"), tmp_path) as administrator:
        _, number = on_a_worker(cluster)
        cluster.kube.stop_node(number)
        cause = f"Node kt-{number} is not ready"
        until("a condition names the Node", lambda: cause in cluster.condition("Degraded")[1], 2 * SECONDS, 2)
        administrator.wait_for_columns("QuorumHealthy", "MembersUnhealthy")
        finding = administrator.finding("NodeNotReady")
        administrator.wait_for_alert("OarlockMemberDown")
        administrator.wait_for_alert("OarlockQuorumAtRisk")
        administrator.shell.check(finding["commands"][-1])
        administrator.wait_until_healthy()
