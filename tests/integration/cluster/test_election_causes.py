"""Tests that real members report why they lost a leader, also beside a member of an earlier release."""

import asyncio
import pathlib
import re
from collections import Counter
from typing import Any

from tests.support.process_cluster import ProcessCluster, cluster, pause, resume
from tests.support.waiting import async_wait_until

from oarlock.cluster.transfer_reasons import TransferReason
from oarlock.raft.leadership_events import LossCause
from oarlock.wire.admin_models import StatusResponse
from oarlock.wire.leader_losses import explain_election

SERIES = re.compile(r'^oarlock_raft_leader_losses_total\{cause="(\w+)"\} (\d+)', re.MULTILINE)


async def scrape(running: ProcessCluster, names: str) -> Counter[tuple[str, str]]:
    texts = {name: (await running.http.get(f"{running.members[name].ops_url}/metrics")).text for name in names}
    return Counter({(name, cause): int(count) for name in names for cause, count in SERIES.findall(texts[name])})


async def statuses(running: ProcessCluster, names: str) -> list[StatusResponse]:
    return [StatusResponse.model_validate(await running.status(name)) for name in names]


async def common_leader(running: ProcessCluster, names: str) -> str:
    """Waits until these members agree that one of them leads, and returns its name."""

    async def find() -> str | None:
        found = await statuses(running, names)
        return next((one.name for one in found if all(other.leader == one.node_id for other in found)), None)

    return await async_wait_until(find, "a common leader")


async def transfer(running: ProcessCluster, old: str, new: str) -> None:
    body = {"target": (await running.status(new))["node_id"], "reason": TransferReason.UPDATE}
    (await running.http.post(f"{running.members[old].peer_url}/admin/transfer", json=body)).raise_for_status()
    assert await common_leader(running, "abc") == new


def last_line(running: ProcessCluster, name: str, event: str) -> dict[str, Any]:
    return [line for line in running.members[name].log_lines() if line.get("event") == event][-1]


async def test_metrics_distinguish_a_transfer_a_pause_and_a_kill(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, *"abc") as running:
        assert dict(await scrape(running, "a")) == {("a", cause): 0 for cause in LossCause}

        await transfer(running, "a", "b")
        before = await scrape(running, "abc")
        # The new leader's first entry can reach the third member before the vote request.
        assert +before in [
            {("a", "transfer"): 1, ("b", "transfer"): 1, ("c", c): 1} for c in ("transfer", "superseded")
        ]

        pause(running.members["b"])
        leader = await common_leader(running, "ac")
        resume(running.members["b"])
        await common_leader(running, "abc")
        after = await scrape(running, "abc")
        assert after - before == {("a", "leader_silent"): 1, ("b", "paused"): 1, ("c", "leader_silent"): 1}
        found = await statuses(running, "abc")
        assert explain_election(found, found[0].term).endswith("because b was paused")

        await asyncio.sleep(1)  # The paused member reopens its streams.
        running.members[leader].kill()
        survivors = "abc".replace(leader, "")
        await common_leader(running, survivors)
        assert await scrape(running, survivors) - after == {(name, "connection_closed"): 1 for name in survivors}

        assert last_line(running, "a", "leadership_transfer_started")["reason"] == "update"
        assert last_line(running, "b", "member_paused")["paused_ms"] > 700
        assert last_line(running, leader, "leader_lost")["leader"] == found[1].node_id
        assert running.complaints() == []


async def test_paused_follower_and_stopping_leader_report_themselves(tmp_path: pathlib.Path) -> None:
    async with cluster(tmp_path, *"abc") as running:
        pause(running.members["b"])
        await asyncio.sleep(2.5)
        resume(running.members["b"])
        await asyncio.sleep(2)
        # The follower keeps its leader if it reads a buffered heartbeat before its timer fires.
        assert set(+await scrape(running, "abc")) <= {("b", "paused")}
        assert last_line(running, "b", "member_paused")["paused_ms"] >= 2400
        assert running.members["a"].stop() == 0
        assert last_line(running, "a", "leader_lost")["reason"] == "shutdown"
