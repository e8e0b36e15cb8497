"""A user's own machine in an image of their own: scaled, replaced and upgraded under load, and no money is lost."""

from __future__ import annotations

import asyncio
import pathlib
from collections.abc import Callable

import pytest
from tests.e2e.cluster import ROOT, Kubernetes, until
from tests.e2e.raftcluster import Found, RaftCluster
from tools.images import build

from oarlock import Error
from oarlock.client import AsyncClient

ACCOUNTS = [f"a{number}" for number in range(4)]
DOCKERFILE = """\
FROM oarlock/node:0.2.0
COPY bank.py .
ENV OARLOCK_MACHINE=bank:Bank
"""
NEW = """
    version = 2
    names: Table[str, str]

    @command(since=2)
    def rename(self, who: str, name: str) -> str:
        self.names[who] = name
        return self.names[who]

    def migrate(self, from_version: int) -> None:
        for who in self.accounts:
            self.names[who] = who.upper()

    @query
    def name(self, who: str) -> str | None:
        return self.names.get(who)
"""


def image(kube: Kubernetes, home: pathlib.Path, tag: int) -> str:
    """The bank of examples/, from version 2 on with a new table and a new command."""
    text = (ROOT / "examples/bank.py").read_text()
    home.mkdir()
    (home / "Dockerfile").write_text(DOCKERFILE)
    (home / "bank.py").write_text(text + NEW if tag > 1 else text)
    name = f"docker.io/shop/bank:{tag}"
    kube.load(build.of_user(home, name))
    return name


def delete_disk(cluster: RaftCluster, pod: str) -> None:
    old = cluster.member(pod)["nodeID"]
    cluster.kube.kubectl("delete", "pvc", f"data-{pod}", "--wait=false")
    cluster.kube.kubectl("delete", "pod", pod, "--wait=false")
    until(f"{pod} is another member", lambda: cluster.member(pod).get("nodeID") not in ("", None, old), 180)


def update(cluster: RaftCluster, image: str) -> None:
    def images() -> set[str]:
        return {pod["spec"]["containers"][0]["image"] for pod in cluster.pods()}

    cluster.change(image=image)
    until("every pod is new", lambda: images() == {image}, 300)


class Movers:
    """Four clients that move money all the time."""

    def __init__(self, url: str) -> None:
        self.url, self.done, self.unknown, self.ended = url, 0, 0, False

    async def move(self, number: int) -> None:
        async with AsyncClient(self.url, timeout=60) as bank:
            while not self.ended:
                try:
                    await bank.do("transfer", source=ACCOUNTS[number], target=ACCOUNTS[number - 1], amount=1)
                    self.done += 1
                except Error as error:
                    if error.code not in ("too_little", "unreachable", "timeout"):
                        raise
                    self.unknown += error.outcome == "unknown"
                await asyncio.sleep(0.01)


@pytest.mark.timeout(900)
async def test_bank_machine_loses_no_money_in_scaling_replacement_and_upgrade(
    found: Found, kube: Kubernetes, tmp_path: pathlib.Path
) -> None:
    first, second = [await asyncio.to_thread(image, kube, tmp_path / f"v{tag}", tag) for tag in (1, 2)]
    cluster = await asyncio.to_thread(lambda: found("shop", image=first))
    movers = Movers(cluster.service())

    async def then(act: Callable[[], object], members: int) -> None:
        """And writes go on."""
        await asyncio.to_thread(act)
        await asyncio.to_thread(cluster.wait_members, members, 240)
        before = movers.done
        async with asyncio.timeout(60):
            while movers.done < before + 20:  # noqa: ASYNC110
                await asyncio.sleep(0.1)

    async with AsyncClient(cluster.service(), timeout=60) as bank:
        for who in ACCOUNTS:
            assert await bank.do("open", who=who, amount=1000) == 1000
        async with asyncio.TaskGroup() as group:
            for number in range(len(ACCOUNTS)):
                group.create_task(movers.move(number))
            await then(lambda: cluster.scale(5), 5)
            await then(lambda: cluster.scale(3), 3)
            await then(lambda: cluster.kube.kubectl("delete", "pod", "shop-0"), 3)
            await then(lambda: delete_disk(cluster, "shop-1"), 3)
            await then(lambda: update(cluster, second), 3)
            assert await bank.do("rename", who="a0", name="ann") == "ann"
            assert await bank.query("name", who="a1") == "A1"
            movers.ended = True
        assert await bank.query("total") == 1000 * len(ACCOUNTS)
        moved = await bank.query("moved")
        print(f"{movers.done} transfers were acknowledged, {movers.unknown} are unknown, {moved} were applied")
        assert movers.done <= moved <= movers.done + movers.unknown
