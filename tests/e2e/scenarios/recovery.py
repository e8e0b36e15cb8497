"""A lost quorum: two of three volumes go with their pods, under load, and a person recovers the cluster."""

import asyncio
import contextlib
import itertools
import json
import pathlib
import time
from collections.abc import Iterator

import pytest
from tests.e2e import operators
from tests.e2e.cluster import until
from tests.e2e.raftcluster import Found, RaftCluster
from tests.e2e.shell import Shell
from tests.support.load.generator import STEADY_CLIENTS, STEADY_RATE, STEADY_WINDOW_SECONDS, classify_response
from tests.support.load.history_checker import Outcome
from tests.support.load.http_client import LoadClient, Lost, NotSent

LAG_SECONDS = 2.0  # a sound follower has what was acknowledged longer ago than this


class Counted:
    """Clients that write numbers under keys of their own; knows which were acknowledged, and when."""

    def __init__(self, cluster: RaftCluster) -> None:
        self._access, self.acknowledged = cluster.access(), dict[int, float]()
        self._url = f"{self._access.service}/v1/kv/counted"

    async def run(self) -> None:
        numbers = itertools.count(1)
        async with asyncio.TaskGroup() as group:
            for _ in range(2 * STEADY_CLIENTS):
                group.create_task(self._write(numbers))

    async def _write(self, numbers: Iterator[int]) -> None:
        async with LoadClient(2.0, self._access.credentials) as http:
            for number in numbers:
                with contextlib.suppress(NotSent, Lost):
                    response = await http.request("PUT", f"{self._url}/{number}", str(number).encode())
                    if classify_response(response)[0] is Outcome.ACKNOWLEDGED:
                        self.acknowledged[number] = time.monotonic()
                await asyncio.sleep(0.03)

    async def steady(self) -> None:
        """Wait until it is a load, as tests/support/load/generator.py has it."""
        async with asyncio.timeout(60):
            while True:
                since = time.monotonic() - STEADY_WINDOW_SECONDS
                if sum(at > since for at in self.acknowledged.values()) >= STEADY_RATE * STEADY_WINDOW_SECONDS:
                    return
                await asyncio.sleep(0.1)

    async def missing(self) -> list[int]:
        """Acknowledged writes that are not there."""
        async with LoadClient(10.0, self._access.credentials) as http:
            return [n for n in self.acknowledged if (await http.request("GET", f"{self._url}/{n}")).status_code != 200]


@pytest.mark.timeout(900)
async def test_quorum_is_recovered_after_two_of_three_volumes_are_lost(found: Found, tmp_path: pathlib.Path) -> None:
    cluster = found("quorum")
    kube, shell = cluster.kube, Shell(cluster.kube, tmp_path)
    before = cluster.get()["status"]["clusterID"]
    counted = Counted(cluster)
    writing = asyncio.create_task(counted.run())
    try:
        await counted.steady()
        lost = sorted(cluster.ready_pods())[1:]
        where = ("-n", cluster.namespace, "--wait=false")
        for pod in lost:
            await asyncio.to_thread(kube.kubectl, "delete", "pvc", f"data-{pod}", *where)
        await asyncio.to_thread(kube.kubectl, "delete", "pod", *lost, *where)
        wait = lambda: cluster.condition("Available")[1].startswith("QuorumLost")  # noqa: E731
        await asyncio.to_thread(until, "QuorumLost", wait, 180)
        last = max(counted.acknowledged.values())  # pods that end serve on for some seconds
        command = f"kubectl raft recover {cluster.name} -n {cluster.namespace} --yes -o json"
        recovering = asyncio.create_task(asyncio.to_thread(shell.check, command))
        recovery_status = lambda: cluster.get()["status"].get("recovery")  # noqa: E731
        await asyncio.to_thread(until, "the recovery begins", recovery_status, 60, 0.05)
        assert operators.kill(), "there is no operator to kill"
        await asyncio.to_thread(operators.replace_pods, kube)
        result = json.loads(await recovering)
        await asyncio.to_thread(cluster.wait_members, 3, 180)
        await asyncio.to_thread(cluster.wait_available, 60)
        await asyncio.sleep(5)
    finally:
        writing.cancel()
        with contextlib.suppress(asyncio.CancelledError):
            await writing
    assert (result["outcome"], result["recovered_from"]) == ("Recovered", before)
    assert max(counted.acknowledged.values()) > last, "no write was acknowledged after the recovery"
    missing = await counted.missing()
    print(f"{len(counted.acknowledged)} writes acknowledged, {len(missing)} lost with the disks")
    assert all(last - LAG_SECONDS < counted.acknowledged[one] <= last for one in missing), missing
