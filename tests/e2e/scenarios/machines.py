"""Runs the job queue of examples/ from a user's image, and scales, replaces and upgrades its members under load."""

import asyncio
import contextlib
import pathlib
import time
from collections import Counter
from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pytest
from tests.e2e.cluster import ROOT, Kubernetes, until
from tests.e2e.raftcluster import Found, RaftCluster
from tools.images import build
from tools.versions import VERSION

from oarlock import Error, Rejected
from oarlock.client import AsyncClient

WORKERS = 4
VISIBILITY_SECONDS = 12  # This leaves enough time to delete the leader's Pod while the timer is pending.
DOCKERFILE = f"""\
FROM localhost/oarlock/node:{VERSION}
COPY job_queue.py .
ENV OARLOCK_MACHINE=job_queue:JobQueue
"""
VERSION_2 = """
    version = 2
    notes: Table[int, str]
    by_worker = Index("jobs", lambda job: job.worker)

    @command
    def annotate(self, id: int, note: str) -> str:
        self.notes[id] += note
        return self.notes[id]

    def migrate(self, from_version: int) -> None:
        for job in self.jobs.values():
            self.notes[job.id] = job.payload.upper()

    @query
    def jobs_of(self, worker: str) -> list[int]:
        return [id for id, _ in self.by_worker.matching(worker)]
"""


def source(version: int) -> str:
    """Returns the job queue's module. Version 2 adds a table, an index, a command and a migration to the class."""
    return (ROOT / "examples/job_queue.py").read_text() + (VERSION_2 if version > 1 else "")


def image(kube: Kubernetes, home: pathlib.Path, version: int) -> str:
    home.mkdir()
    (home / "Dockerfile").write_text(DOCKERFILE)
    (home / "job_queue.py").write_text(source(version))
    name = f"docker.io/shop/jobs:{version}"
    kube.load(build.user_archive(home, name))
    return name


def delete_disk(cluster: RaftCluster, pod: str) -> None:
    old = cluster.member(pod)["nodeID"]
    cluster.kube.kubectl("delete", "pvc", f"data-{pod}", "--wait=false")
    cluster.kube.kubectl("delete", "pod", pod, "--wait=false")
    until(f"{pod} is a new member", lambda: cluster.member(pod).get("nodeID") not in ("", None, old), 180)


def update(cluster: RaftCluster, image: str) -> None:
    def images() -> set[str]:
        return {pod["spec"]["containers"][0]["image"] for pod in cluster.pods()}

    cluster.change(image=image)
    until("every pod is new", lambda: images() == {image}, 300)


class Workers:
    """Clients that continuously put, take and finish jobs. The counters have one entry for each command."""

    def __init__(self, connect: Callable[[], AsyncClient]) -> None:
        self.connect, self.ended = connect, False
        self.acknowledged: Counter[str] = Counter()
        self.unknown: Counter[str] = Counter()
        self.finished: set[int] = set()

    async def work(self, name: str) -> None:
        async with self.connect() as client:
            while not self.ended:
                try:
                    await self.do(client, "put", payload=name)
                    job = await self.do(client, "take", worker=name)
                    await self.do(client, "finish", id=job["id"], receipt=job["receipt"])
                    assert job["id"] not in self.finished, f"job {job['id']} was finished twice"
                    self.finished.add(job["id"])
                except Error as error:
                    if error.code not in ("not_yet", "job_lost", "unreachable", "timeout"):
                        raise
                await asyncio.sleep(0.03)

    async def do(self, client: AsyncClient, command: str, **arguments: Any) -> Any:
        try:
            result = await client.do(command, **arguments)
        except Error as error:
            self.unknown[command] += error.outcome == "unknown"
            raise
        self.acknowledged[command] += 1
        return result


async def time_out_a_job_without_its_leader(cluster: RaftCluster, client: AsyncClient, workers: Workers) -> None:
    """Checks that a new leader fires the old leader's timer, and wakes a worker that waits on a follower."""
    leader, access = await asyncio.to_thread(cluster.leader), await asyncio.to_thread(cluster.access)
    follower = next(url for pod, url in (await asyncio.to_thread(cluster.members)).items() if pod != leader)
    await workers.do(client, "put", payload="abandoned", queue="slow")
    started_at = time.monotonic()
    lost = await client.do("take", worker="crashed", queue="slow", timeout_seconds=VISIBILITY_SECONDS)

    async def wait_for_the_job() -> Any:
        arguments = {"worker": "patient", "queue": "slow", "timeout_seconds": 3600}
        url = f"{follower}/v1/commands/take?wait_seconds=120"
        response = await asyncio.to_thread(access.request, "POST", url, 130, json=arguments)
        assert response.status_code == 200, response.text
        assert time.monotonic() - started_at >= VISIBILITY_SECONDS, "the timer fired early"
        return response.json()["result"]

    job, _ = await asyncio.gather(wait_for_the_job(), asyncio.to_thread(cluster.kube.kubectl, "delete", "pod", leader))
    assert (job["id"], job["attempts"], job["error"]) == (lost["id"], 2, "timed out")
    with pytest.raises(Rejected) as rejected:
        await client.do("finish", id=lost["id"], receipt=lost["receipt"])
    assert rejected.value.code == "job_lost"
    await workers.do(client, "finish", id=job["id"], receipt=job["receipt"])


@pytest.fixture
def stack() -> Iterator[contextlib.ExitStack]:
    with contextlib.ExitStack() as entered:
        yield entered


@pytest.mark.timeout(900)
async def test_job_queue_loses_no_job_in_scaling_replacement_and_upgrade(
    found: Found, kube: Kubernetes, tmp_path: pathlib.Path, stack: contextlib.ExitStack
) -> None:
    first, second = [await asyncio.to_thread(image, kube, tmp_path / f"v{tag}", tag) for tag in (1, 2)]
    cluster = await asyncio.to_thread(lambda: found("shop", image=first))
    access = cluster.access()
    url = stack.enter_context(access.resolved())
    workers = Workers(partial(AsyncClient, url, timeout=60, token=access.token, ca_file=access.write_ca(tmp_path)))

    async def recovers(members: int) -> None:
        """Waits until the cluster has this many members and the workers make progress."""
        await asyncio.to_thread(cluster.wait_members, members, 240)
        before = len(workers.finished)
        async with asyncio.timeout(60):
            while len(workers.finished) < before + 10:  # noqa: ASYNC110
                await asyncio.sleep(0.1)

    async def then(act: Callable[[], object], members: int) -> None:
        await asyncio.to_thread(act)
        await recovers(members)

    async with workers.connect() as client:
        # This job keeps running, with a pending timer, until the end of the scenario.
        await workers.do(client, "put", payload="long", queue="long")
        long = await client.do("take", worker="steady", queue="long", timeout_seconds=3600)
        async with asyncio.TaskGroup() as group:
            for number in range(WORKERS):
                group.create_task(workers.work(f"w{number}"))
            await then(lambda: cluster.scale(5), 5)
            await then(lambda: cluster.scale(3), 3)
            await time_out_a_job_without_its_leader(cluster, client, workers)
            await recovers(3)
            await then(lambda: delete_disk(cluster, "shop-1"), 3)
            await then(lambda: update(cluster, second), 3)
            assert await client.do("annotate", id=long["id"], note="!") == "LONG!"
            assert await client.query("jobs_of", worker="steady") == [long["id"]]
            await workers.do(client, "finish", id=long["id"], receipt=long["receipt"])
            workers.ended = True
        counts = await client.query("counts")
    print(f"acknowledged: {dict(workers.acknowledged)}, unknown: {dict(workers.unknown)}, applied: {counts}")
    for command, applied in (("put", counts["finished"] + counts["unfinished"]), ("finish", counts["finished"])):
        assert 0 <= applied - workers.acknowledged[command] <= workers.unknown[command], command
