"""The routes that show and clear the alarm of a repair. See safety rule 51 (damage never spreads)."""

from pathlib import Path

import pytest
from tests.support.in_process_member import running_member
from tests.support.waiting import async_wait_until

from oarlock.machine.errors import StateDamaged
from oarlock.runtime.state.result_check import raise_alarm

ALARM = "/v3/maintenance/alarm"


@pytest.mark.parametrize("api", ["admin", "etcd"])
async def test_alarm_is_reported_until_it_is_cleared_and_fails_no_probe(tmp_path: Path, api: str) -> None:
    async with running_member(tmp_path) as member:
        client, peer = member.client, member.peer
        raise_alarm(member.node.directory, "the state differs")
        (listed,) = (await client.post(ALARM, json={})).json()["alarms"]
        assert listed["alarm"] == "CORRUPT"
        assert "alarm:CORRUPT" in (await client.post("/v3/maintenance/status", json={})).text
        assert "repair_changed_results" in (await client.get("/v1/overview")).text
        for probe in ("/health", "/readyz"):
            assert (await client.get(probe)).status_code == 200

        assert (await member.stranger.post("/admin/clear-alarm")).status_code == 401
        for other in ({"memberID": "1"}, {"alarm": "NOSPACE"}):
            (await client.post(ALARM, json={"action": "DEACTIVATE", **listed, **other})).raise_for_status()
        assert (await peer.get("/admin/status")).json()["storage"]["repair_alarm"] == "the state differs"

        if api == "admin":
            assert [(await peer.post("/admin/clear-alarm")).json()["cleared"] for _ in range(2)] == [True, False]
        else:
            assert (await client.post(ALARM, json={"action": "DEACTIVATE", **listed})).json()["alarms"] == [listed]
        assert "alarms" not in (await client.post(ALARM, json={})).json()


@pytest.mark.parametrize("is_repairable", [False, True])
async def test_damage_is_listed_and_fails_probes_only_during_a_repair(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, is_repairable: bool
) -> None:
    async with running_member(tmp_path) as member:
        client, driver = member.client, member.node.driver
        monkeypatch.setattr(driver.data.repair, "start", lambda: None)
        driver.state.integrity.report(StateDamaged("a flipped bit"))
        await async_wait_until(lambda: not driver.state.integrity.is_locating)
        driver.state.integrity.set_repairable(is_repairable)
        (listed,) = (await client.post(ALARM, json={})).json()["alarms"]
        assert listed["alarm"] == "CORRUPT"
        for probe in ("/health", "/readyz"):
            assert (await client.get(probe)).status_code == (503 if is_repairable else 200)
        assert "alarms" not in (await client.post(ALARM, json={"action": "DEACTIVATE", **listed})).json()
        driver.state.integrity.clear(0)
        assert "alarms" not in (await client.post(ALARM, json={})).json()
