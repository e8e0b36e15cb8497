"""The dashboard's first screen shows the true figures after each step of an eventful history.

The true figures never come from metrics. They come from the script, the Kubernetes API, the members' admin API, and the
errors that this test's clients received. The whole screen is compared, so a panel without a true figure fails the test.
"""

import contextlib
import json
import pathlib
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import grpc
import pytest
from tests.e2e.cluster import Kubernetes, Object, until
from tests.e2e.partitions import cut_off, isolate
from tests.e2e.prometheus import Prometheus, serving
from tests.e2e.raftcluster import Found, RaftCluster
from tests.support import grafana

SCRAPE_SECONDS = 3
PORTS = {"oarlock": 2381, "oarlock-operator": 8080}


def list_targets(kube: Kubernetes) -> list[Object]:
    return [
        {
            "targets": [f"{pod['status']['podIP']}:{PORTS[pod['metadata']['labels']['app.kubernetes.io/name']]}"],
            "labels": {"namespace": pod["metadata"]["namespace"], "pod": pod["metadata"]["name"]},
        }
        for pod in kube.get("pods", "-A", "-l", f"app.kubernetes.io/name in ({','.join(PORTS)})")["items"]
        if pod["status"].get("podIP")
    ]


@contextlib.contextmanager
def scraping_pods(kube: Kubernetes, directory: pathlib.Path) -> Iterator[Prometheus]:
    """Discovers the Pods through a file, because Debian builds Prometheus without Kubernetes service discovery."""
    file, stopped = directory / "targets.json", threading.Event()

    def discover() -> None:
        while not stopped.wait(2):
            file.with_suffix(".new").write_text(json.dumps(list_targets(kube)))
            file.with_suffix(".new").replace(file)

    discovery = {"files": [str(file)], "refresh_interval": "2s"}
    job = {"job_name": "oarlock", "honor_labels": True, "file_sd_configs": [discovery]}
    configuration = {"global": {"scrape_interval": f"{SCRAPE_SECONDS}s"}, "scrape_configs": [job]}
    with ThreadPoolExecutor(1) as pool, serving(directory, configuration) as prometheus:
        discovering = pool.submit(discover)
        try:
            yield prometheus
        finally:
            stopped.set()
            discovering.result()


class History:
    def __init__(self, cluster: RaftCluster, prometheus: Prometheus) -> None:
        self.cluster, self.prometheus, self.access = cluster, prometheus, cluster.access()
        self.errors: dict[str, float] = {"HTTP": 0, "gRPC": 0}
        prometheus.until("count(oarlock_raft_leader_term) == 3", bool, 60)
        self.variables = grafana.chosen(prometheus, cluster.namespace, cluster.name)
        until("a time range starts at a known term", self._start_range, 60)

    def _start_range(self) -> bool:
        self.begin = int(time.time())
        self.first_term = self.last_term = max(status["term"] for status in self._statuses().values())
        return self.prometheus.ask("max(oarlock_raft_leader_term)", at=self.begin) == {"": self.first_term}

    def _statuses(self) -> dict[str, Object]:
        return {pod: self.cluster.admin(pod, "GET", "/admin/status") for pod in self.cluster.ready_pods()}

    def _true_screen(self, members: int, tolerance: int | None) -> grafana.Screen:
        statuses = self._statuses()
        leaders = [pod for pod, status in statuses.items() if status["leader"] == status["node_id"]]
        self.last_term = max([self.last_term, *(statuses[pod]["term"] for pod in leaders)])
        return {
            "Quorum": {"quorum": int(tolerance is not None)},
            "Leader": {"none": 0} if tolerance is None else dict.fromkeys(leaders, 1),
            "Term": {"term": max(status["term"] for status in statuses.values())} if statuses else {},
            "Elections": {"elections": self.last_term - self.first_term},
            "Members": {"ready": len(statuses), "expected": members},
            "Failure tolerance": {} if tolerance is None else {"tolerance": tolerance},
            "Client errors": self.errors if statuses else {},
            "Leader history": {pod: int(pod in leaders) for pod in statuses},
            "Member readiness": dict.fromkeys(statuses, 1),
            "Commit lag": {pod: status["last_index"] - status["commit_index"] for pod, status in statuses.items()},
            "Client error history": self.errors,
        }

    def check(self, step: str, *, members: int, tolerance: int | None) -> grafana.Screen:
        """Waits until Prometheus has scraped the result of a step. `tolerance` is None if there is no quorum."""
        deadline = time.monotonic() + 60
        while True:
            true = self._true_screen(members, tolerance)
            shown = grafana.read_first_screen(self.prometheus, self.variables, self.begin, int(time.time()), 1)
            if shown == true or time.monotonic() > deadline:
                break
            time.sleep(1)
        print(f"{time.time() - self.begin:.0f} s, {step}: {shown}", flush=True)
        assert shown == true, step
        return shown

    def replace(self, pod: str, members: int) -> None:
        self.cluster.kube.kubectl("delete", "pod", pod, "-n", self.cluster.namespace)
        self.cluster.wait_members(members, 120)

    def fail_writes(self, url: str, *, http: int, calls: int) -> None:
        """Sends concurrent writes to a member that cannot commit them."""
        with self.access.etcd(url) as client, self.access.http(60) as web, ThreadPoolExecutor() as pool:
            puts = [pool.submit(web.put, f"{url}/v1/kv/{n}", content=b"1") for n in range(http)]
            started = [client.start("Put", key=b"a", value=b"1") for _ in range(calls)]
            assert {call.code() for call in started} == {grpc.StatusCode.UNAVAILABLE}
            assert {put.result().status_code for put in puts} <= {503, 504}
        self.errors["HTTP"] += http
        self.errors["gRPC"] += calls


@pytest.mark.timeout(900)
def test_first_screen_shows_the_true_figures(found: Found, tmp_path: pathlib.Path) -> None:
    # With this timeout, an isolated leader has time to append the writes that cause its commit lag.
    cluster = found("board", electionTimeoutMilliseconds=3000)
    with scraping_pods(cluster.kube, tmp_path) as prometheus:
        history = History(cluster, prometheus)
        history.check("at rest", members=3, tolerance=1)

        for pod in ("board-1", "board-2", "board-0"):
            cluster.transfer(pod)
            history.replace(pod, 3)
        history.check("every Pod replaced while it was the leader", members=3, tolerance=1)
        assert len(prometheus.label_values("oarlock_raft_term", "instance")) > 3

        for pod in ("board-0", "board-1", "board-2", "board-0"):
            cluster.transfer(pod)
        assert history.check("rapid elections", members=3, tolerance=1)["Elections"]["elections"] >= 6

        leader = cluster.leader()
        url = cluster.members()[leader]
        with cut_off(cluster.kube, min(cluster.ready_pods().keys() - {leader})):
            history.check("one follower isolated", members=3, tolerance=0)
            with cut_off(cluster.kube, leader):
                history.fail_writes(url, http=4, calls=7)
                assert history.check("quorum lost", members=3, tolerance=None)["Commit lag"][leader] > 0
        history.check("quorum regained", members=3, tolerance=1)

        history.replace(leader, 3)
        cluster.scale(5)
        cluster.wait_members(5, 120)
        history.check("the member with the errors replaced, and a scale-up", members=5, tolerance=2)

        # The Pods stay down because they cannot be scheduled. Without the partition, the stopping members could hold
        # an election after their last scrape.
        for pod in cluster.ready_pods():
            isolate(cluster.kube, pod)
        history.check("all members isolated", members=5, tolerance=None)
        cluster.kube.kubectl("cordon", "kt-0", "kt-1", "kt-2")
        cluster.kube.kubectl("delete", "pod", *cluster.ready_pods(), "-n", cluster.namespace, "--grace-period=1")
        assert history.check("all members down", members=5, tolerance=None)["Members"]["ready"] == 0

        variables = grafana.chosen(prometheus, cluster.namespace, cluster.name)
        for query in grafana.queries():  # This fails if any panel has two series for one member.
            grafana.series(prometheus, query, variables, history.begin, int(time.time()), SCRAPE_SECONDS)
