"""A cluster that the synchronous tests of one module share. Its event loop runs only while the cluster is changed."""

import asyncio
import contextlib
from collections.abc import Iterator
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

import httpx
from tests.support.process_cluster import MemberProcess, ProcessCluster, pause, resume
from tests.support.waiting import wait_until


@dataclass
class SharedCluster:
    cluster: ProcessCluster
    runner: asyncio.Runner
    http: httpx.Client

    @property
    def urls(self) -> list[str]:
        return [member.client_url for member in self.cluster.members.values()]

    def by_role(self) -> list[MemberProcess]:
        """Returns the leader, and then the followers."""
        self.runner.run(self.cluster.participating(*self.cluster.members))
        leader = self.runner.run(self.cluster.leader())
        return sorted(self.cluster.members.values(), key=lambda member: member.name != leader)

    def entries(self, name: str, url: str = "") -> list[dict[str, Any]]:
        """Returns the holder of a lock or an election, and then its waiters."""
        lock = self.http.get(f"{url or self.urls[0]}/v1/locks/{name}").raise_for_status().json()
        return [lock["holder"], *lock["queue"]] if lock["holder"] else []

    def leases(self) -> list[str]:
        return [one["lease"] for one in self.http.get(f"{self.urls[0]}/v1/leases").raise_for_status().json()["leases"]]


@contextlib.contextmanager
def shared_cluster(root: Path, *names: str, **options: Any) -> Iterator[SharedCluster]:
    with asyncio.Runner() as runner, httpx.Client(trust_env=False, timeout=20) as http:
        cluster = ProcessCluster(root, **options)
        try:
            runner.run(cluster.begin(*names))
            shared = SharedCluster(cluster, runner, http)
            if "--machine" not in cluster.options:  # leases need cluster version 2, which the leader announces
                eventually(lambda: all(http.get(f"{url}/v1/leases/1").status_code == 404 for url in shared.urls))
            yield shared
        finally:
            runner.run(cluster.close())


@contextlib.contextmanager
def frozen(*members: MemberProcess) -> Iterator[None]:
    """The kernel still accepts connections and data for a stopped process."""
    for member in members:
        pause(member)
    try:
        yield
    finally:
        for member in members:
            resume(member)


eventually = partial(wait_until, seconds=30, interval=0.02)
