"""The operator's second and later recoveries and backups: nothing that an earlier one left behind may disturb them."""

from __future__ import annotations

from datetime import datetime, timedelta
from pathlib import Path

import pytest
from tests.operator.backups.store_support import PLACE, Members, taken
from tests.operator.backups.support import BACKUP, CLUSTER, last, live, settled, whole
from tests.operator.controller.recovery_support import ask, founded, frozen, latch, running, voters
from tests.operator.fake.backups import Land
from tests.operator.planner.support import told
from tests.support.backup_files import intact_backup

from oarlock_operator import names
from oarlock_operator.backups.worker import stores


def backup_names(land: Land) -> list[str]:
    return [one["metadata"]["name"] for one in land.of(names.BACKUP_KIND)]


def stored(land: Land) -> list[str]:
    return [directory for directory, files in land.stored.items() if "manifest" in files]


@pytest.mark.parametrize("survivors", [(0, 0, 0, 0), (2, 1, 0, 2)])
async def test_a_cluster_is_recovered_four_times(survivors: tuple[int, ...]) -> None:
    sim, operator = await running(3)
    clusters, requests = [founded(sim)["clusterID"]], set()
    for survivor in survivors:
        for ordinal in {0, 1, 2} - {survivor}:
            sim.empty_disk(ordinal)
        await sim.run(10, operator)
        assert told(sim, "Available").reason == "QuorumLost"
        ask(sim)
        await sim.run(40, operator)
        assert (voters(sim), frozen(sim), told(sim, "Available").reason) == ([0, 1, 2], [], "QuorumHealthy")
        assert (latch(sim)["outcome"], latch(sim)["clusterID"]) == ("Recovered", clusters[-1])
        assert (founded(sim)["recoveredFrom"], founded(sim)["seed"]) == (clusters[-1], f"demo-{survivor}")
        clusters.append(founded(sim)["clusterID"])
        requests.add(latch(sim)["requestID"])
        sim.annotate(names.RECOVER_ANNOTATION, None)
        await sim.run(3, operator)
    assert len(set(clusters)) - 1 == len(requests) == len(survivors)


async def test_backups_that_reuse_a_name_are_stored_separately() -> None:
    """The Job of the previous backup may still exist, and its result must not count for the next backup."""
    land = Land()
    settled(land)
    for count in (1, 2, 3):
        land.put(names.BACKUP_KIND, "nightly", BACKUP)
        await live(land, 40, until=lambda: land.condition("nightly").get("status") == "True")
        assert land.condition("nightly")["status"] == "True"
        assert len(stored(land)) == count
        children = {key: one for key, one in land.objects.items() if key[1].startswith("nightly-take")}
        land.remove((names.BACKUP_KIND, "nightly"))
        land.objects |= children  # the garbage collector is late


async def test_deleting_one_of_several_backups_leaves_the_others() -> None:
    land = Land()
    land.add_cluster()
    for name in ("one", "two", "three"):
        land.put(names.BACKUP_KIND, name, {**BACKUP, "deletionPolicy": "Delete"})
    await live(land, 20)
    locations = {one["metadata"]["name"]: one["status"]["location"] for one in land.of(names.BACKUP_KIND)}
    for name in ("two", "one", "three"):
        assert sorted(stored(land)) == sorted(locations.values())
        land.remove((names.BACKUP_KIND, name))
        await live(land, 20)
        del locations[name]
    assert stored(land) == []


@pytest.mark.parametrize("keep", [1, 3])
async def test_a_schedule_keeps_its_newest_backups_and_reports_the_last_one(keep: int) -> None:
    land, made = Land(), []
    land.add_cluster()
    land.put(names.SCHEDULE_KIND, "hourly", {**BACKUP, "schedule": "0 * * * *", "retention": {"keepLast": keep}})
    await live(land, 40, step=2)
    for _ in range(6):
        await live(land, 60, step=2)
        due = land.now.replace(minute=0)
        made.append(f"hourly-{int(due.timestamp()) // 60}")
        assert backup_names(land) == made[-keep:]
        assert sorted(stored(land)) == sorted(one["status"]["location"] for one in land.of(names.BACKUP_KIND))
        status = land.objects[names.SCHEDULE_KIND, "hourly"]["status"]
        assert datetime.fromisoformat(status["lastScheduleTime"]) == due
        assert datetime.fromisoformat(status["lastSuccessTime"]) >= due
        assert datetime.fromisoformat(status["nextScheduleTime"]) == due + timedelta(hours=1)


async def test_each_cluster_of_one_name_gets_its_own_final_backup() -> None:
    land = Land()
    for count in (1, 2, 3):
        settled(land)
        await live(land, 3)
        land.remove(CLUSTER)
        await live(land, 30)
        assert CLUSTER not in land.objects
        assert len(last(land)) == len(stored(land)) == count


async def test_a_final_backup_succeeds_after_several_failures() -> None:
    land = Land(seed=1, trouble=1.0)
    settled(land)
    await live(land, 3)
    land.remove(CLUSTER)
    await live(land, 200, until=lambda: len(last(land)) == 3)
    assert (len(last(land)), whole(land), CLUSTER in land.objects) == (3, False, True)
    land.trouble = 0.0
    await live(land, 200, step=2, until=lambda: CLUSTER not in land.objects)
    assert (whole(land), CLUSTER in land.objects) == (True, False)


@pytest.mark.parametrize(("divisor", "less"), [(1, 1), (1, 0), (2, 0), (7, 3)])
async def test_a_backup_of_several_parts_is_read_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, divisor: int, less: int
) -> None:
    monkeypatch.setattr(stores, "PART_BYTES", len(intact_backup()) // divisor - less)
    folder = stores.store(PLACE, "d", {}, str(tmp_path))
    first = await taken(Members(), folder)
    assert b"".join([chunk async for chunk in folder.read(first.file, first.size_bytes)]) == intact_backup()
    assert await taken(Members(), folder) == first, "a second attempt must find the complete backup"
