"""Isolates a member until it needs a snapshot, and then interrupts the snapshot's transfer."""

import asyncio
import pathlib

import pytest
from tests.chaos.namespaces import Network, between, beyond
from tests.chaos.scenario import Trial, trial

THREE = ("a", "b", "c")
RECEIVED = 'oarlock_peer_snapshot_bytes_total{direction="received"}'
MIB = 1 << 20


async def fill(t: Trial, leader: str, mebibytes: int) -> None:
    """Writes data so that the isolated follower cannot catch up from the log.

    The amount must exceed the 16 MiB that a leader keeps in memory for lagging followers, plus another 16 MiB that may
    be in flight if the connection survives the partition.
    """
    value = bytes(MIB // 2)
    for n in range(mebibytes * 2):
        response = await t.cluster.http.put(f"{t.member(leader).client_url}/v1/kv/fill/{n % 4}", content=value)
        assert response.status_code in (200, 201), response.text


async def snapshot(t: Trial, leader: str) -> tuple[int, int]:
    """Takes a snapshot, and returns its index and its size in bytes."""
    response = await t.cluster.http.post(f"{t.member(leader).peer_url}/admin/snapshot")
    assert response.status_code == 200, response.text
    return response.json()["index"], response.json()["size_bytes"]


@pytest.mark.parametrize("how", [pytest.param("cut", marks=pytest.mark.long), "kill"])
async def test_long_isolated_member_catches_up_despite_an_interrupted_snapshot(
    tmp_path: pathlib.Path, how: str
) -> None:
    with Network(*THREE) as network:
        async with trial(tmp_path, *THREE, network=network, options=["--log-tail-mib", "0"]) as t:
            leader = await t.leader()
            away = t.others(leader)[0]
            links = between([away], t.others(away))
            url = t.load.members.pop(away)  # Requests to the isolated member would only delay the load.
            t.load.endpoints.remove(url)
            async with t.fault("a member cut off until its log no longer meets the leader's") as seen:
                network.cut(links)
                await fill(t, leader, mebibytes=48)
                index, size = await snapshot(t, leader)
                seen.saw("packets lost", sum(network.lost_packets().values()))
                network.cut(links, which=beyond(3))
                async with asyncio.timeout(30):
                    while (got := await t.cluster.metric(away, RECEIVED)) < MIB:  # noqa: ASYNC110
                        await asyncio.sleep(0.02)
                if how == "cut":
                    network.cut(links)
                    await t.acknowledged(200)
                    got = await t.cluster.metric(away, RECEIVED)
                else:
                    t.member(away).kill()
                seen.saw(f"bytes of {size} at the interruption", 0 < got < size and int(got))
                network.heal()
                if how == "kill":
                    t.member(away).start()
                await t.wait_until_healthy()
                await t.cluster.until("caught up", lambda found: found[away]["applied_index"] >= index, 60)
            installed = [line["index"] for line in t.member(away).log_lines() if line["event"] == "snapshot_installed"]
            assert installed, f"member {away} caught up without installing a snapshot"
            t.load.members[away] = url
