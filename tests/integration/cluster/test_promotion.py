"""No voter leaves before its successor can serve, whichever release leads or joins (rule 13, promotion)."""

import asyncio
import contextlib
import pathlib
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass

import pytest
from tests.integration.support import obstructed_member
from tests.integration.support.commands import Shell
from tests.integration.support.served_cluster import eventually, served_pair
from tests.support.process_cluster import ProcessCluster, cluster
from tests.support.releases import NEWEST, python

from oarlock.machine.errors import StateDamaged
from oarlock.runtime.errors import RequestError

CURRENT = [sys.executable]
CAUSE = "the volume is too small"


@pytest.fixture(scope="module")
def released(tmp_path_factory: pytest.TempPathFactory) -> list[str]:
    return python(NEWEST, tmp_path_factory.mktemp("released"))


@dataclass
class Pair:
    """The only voter `old`, and the member `new`, which cannot apply the log while `marker` exists."""

    running: ProcessCluster
    marker: pathlib.Path
    old_id: str
    new_id: str
    new_url: str

    async def member(self, *arguments: str, seconds: int = 60) -> tuple[int, str]:
        result = await asyncio.to_thread(Shell.of(self.running).run, "member", *arguments, "--timeout", str(seconds))
        return result.returncode, result.stderr.decode()

    async def fails_with_cause(self, *arguments: str) -> None:
        code, text = await self.member(*arguments, seconds=2)
        assert (code != 0, CAUSE in text, "free disk space" in text) == (True, True, True), text

    async def voters(self) -> set[str]:
        return {voter["id"] for voter in (await self.running.status("old"))["configuration"]["voters"]}

    async def read(self, name: str) -> bytes:
        return (await self.running.http.get(f"{self.running.members[name].client_url}/v1/kv/key")).content


@contextlib.asynccontextmanager
async def obstructed_pair(root: pathlib.Path, leader: list[str], learner: list[str]) -> AsyncIterator[Pair]:
    marker = root / "obstructed"
    marker.touch()
    options = [] if learner == CURRENT else ["--hold-cluster-version"]
    async with cluster(root, "old", options=options, python=leader) as running:
        (await running.http.put(f"{running.members['old'].client_url}/v1/kv/key", content=b"value")).raise_for_status()
        running.python = [*learner, obstructed_member.__file__, str(marker)]
        url = running.add("new").peer_url
        old_id, new_id = [(await running.answering(name))["node_id"] for name in ("old", "new")]
        yield Pair(running, marker, old_id, new_id, url)
        assert running.complaints() == []


@pytest.mark.slow
@pytest.mark.parametrize("earlier", ["neither", "leader", "learner"])
async def test_new_member_stays_a_learner_until_it_has_its_state(
    tmp_path: pathlib.Path, released: list[str], earlier: str
) -> None:
    leader, learner = (released if earlier == role else CURRENT for role in ("leader", "learner"))
    async with obstructed_pair(tmp_path, leader, learner) as pair:
        await pair.fails_with_cause("add", pair.new_url)
        await pair.fails_with_cause("replace", pair.old_id, pair.new_url)
        assert (await pair.voters(), await pair.read("old")) == ({pair.old_id}, b"value")
        (marked,) = (await pair.running.status("old"))["configuration"]["learners"]
        assert marked["promote"]
        pair.marker.unlink()
        for step in (("promote", pair.new_id), ("remove", pair.old_id)):
            code, text = await pair.member(*step)
            assert code == 0, text
        assert await pair.read("new") == b"value"


async def test_damaged_learner_is_promoted_only_after_its_repair(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with served_pair(tmp_path) as (leader, learner):
        core, driver = leader.node.driver.core, learner.node.driver
        await leader.configure([leader.configured()], [learner.configured()])
        await eventually(lambda: core.is_caught_up(learner.node.node_id))
        with monkeypatch.context() as patch:
            patch.setattr(driver.data.repair, "start", lambda: None)
            driver.state.integrity.report(StateDamaged("a checksum is wrong"))
            await eventually(lambda: not core.is_caught_up(learner.node.node_id), seconds=5)
            with pytest.raises(RequestError, match="intact state"):
                await leader.configure([learner.configured()], [])
            await leader.configure([leader.configured()], [learner.configured(promote=True)])
        driver.data.repair.start()
        await eventually(lambda: len(core.placed.configuration.voters) == 2)
        assert driver.state.integrity.condition == "intact"
