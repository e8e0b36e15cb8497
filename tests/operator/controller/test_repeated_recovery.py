"""The operator's second and later recoveries and backups: nothing that an earlier one left behind may disturb them."""

from datetime import datetime, timedelta
from pathlib import Path

import pytest
from tests.operator.backups.store_support import DESTINATION, Members, taken
from tests.operator.backups.support import BACKUP, CLUSTER, has_complete_backup, last, live, settled
from tests.operator.controller.recovery_support import ask, bootstrap_record, frozen, recovery_status, running, voters
from tests.operator.fake.backups import BackupSim
from tests.operator.planner.support import condition_of
from tests.support.backup_files import intact_backup

from oarlock_operator import names
from oarlock_operator.backups.worker import stores


def backup_names(sim: BackupSim) -> list[str]:
    return [one["metadata"]["name"] for one in sim.of(names.BACKUP_KIND)]


def stored(sim: BackupSim) -> list[str]:
    return [directory for directory, files in sim.stored.items() if "manifest" in files]


@pytest.mark.long
@pytest.mark.parametrize("survivors", [(0, 0, 0, 0), (2, 1, 0, 2)])
async def test_a_cluster_is_recovered_four_times(survivors: tuple[int, ...]) -> None:
    sim, operator = await running(3)
    clusters, requests = [bootstrap_record(sim)["clusterID"]], set()
    for survivor in survivors:
        for ordinal in {0, 1, 2} - {survivor}:
            sim.empty_disk(ordinal)
        await sim.run(10, operator)
        assert condition_of(sim, "Available").reason == "QuorumLost"
        ask(sim)
        await sim.run(40, operator)
        assert (voters(sim), frozen(sim), condition_of(sim, "Available").reason) == ([0, 1, 2], [], "QuorumHealthy")
        assert (recovery_status(sim)["outcome"], recovery_status(sim)["clusterID"]) == ("Recovered", clusters[-1])
        assert (bootstrap_record(sim)["recoveredFrom"], bootstrap_record(sim)["seed"]) == (
            clusters[-1],
            f"demo-{survivor}",
        )
        clusters.append(bootstrap_record(sim)["clusterID"])
        requests.add(recovery_status(sim)["requestID"])
        sim.annotate(names.RECOVER_ANNOTATION, None)
        await sim.run(3, operator)
    assert len(set(clusters)) - 1 == len(requests) == len(survivors)


async def test_backups_that_reuse_a_name_are_stored_separately() -> None:
    """The Job of the previous backup may still exist, and its result must not count for the next backup."""
    sim = BackupSim()
    settled(sim)
    for count in (1, 2, 3):
        sim.put(names.BACKUP_KIND, "nightly", BACKUP)
        await live(sim, 40, until=lambda: sim.condition("nightly").get("status") == "True")
        assert sim.condition("nightly")["status"] == "True"
        assert len(stored(sim)) == count
        children = {key: one for key, one in sim.objects.items() if key[1].startswith("nightly-take")}
        sim.remove((names.BACKUP_KIND, "nightly"))
        sim.objects |= children  # the garbage collector is late


async def test_deleting_one_of_several_backups_leaves_the_others() -> None:
    sim = BackupSim()
    sim.add_cluster()
    for name in ("one", "two", "three"):
        sim.put(names.BACKUP_KIND, name, {**BACKUP, "deletionPolicy": "Delete"})
    await live(sim, 20)
    locations = {one["metadata"]["name"]: one["status"]["location"] for one in sim.of(names.BACKUP_KIND)}
    for name in ("two", "one", "three"):
        assert sorted(stored(sim)) == sorted(locations.values())
        sim.remove((names.BACKUP_KIND, name))
        await live(sim, 20)
        del locations[name]
    assert stored(sim) == []


@pytest.mark.parametrize("keep", [1, 3])
async def test_a_schedule_keeps_its_newest_backups_and_reports_the_last_one(keep: int) -> None:
    sim, made = BackupSim(), []
    sim.add_cluster()
    sim.put(names.SCHEDULE_KIND, "hourly", {**BACKUP, "schedule": "0 * * * *", "retention": {"keepLast": keep}})
    await live(sim, 40, step=2)
    for _ in range(6):
        await live(sim, 60, step=2)
        due = sim.now.replace(minute=0)
        made.append(f"hourly-{int(due.timestamp()) // 60}")
        assert backup_names(sim) == made[-keep:]
        assert sorted(stored(sim)) == sorted(one["status"]["location"] for one in sim.of(names.BACKUP_KIND))
        status = sim.objects[names.SCHEDULE_KIND, "hourly"]["status"]
        assert datetime.fromisoformat(status["lastScheduleTime"]) == due
        assert datetime.fromisoformat(status["lastSuccessTime"]) >= due
        assert datetime.fromisoformat(status["nextScheduleTime"]) == due + timedelta(hours=1)


async def test_each_cluster_of_one_name_gets_its_own_final_backup() -> None:
    sim = BackupSim()
    for count in (1, 2, 3):
        settled(sim)
        await live(sim, 3)
        sim.remove(CLUSTER)
        await live(sim, 30)
        assert CLUSTER not in sim.objects
        assert len(last(sim)) == len(stored(sim)) == count


async def test_a_final_backup_succeeds_after_several_failures() -> None:
    sim = BackupSim(seed=1, fault_rate=1.0)
    settled(sim)
    await live(sim, 3)
    sim.remove(CLUSTER)
    await live(sim, 200, until=lambda: len(last(sim)) == 3)
    assert (len(last(sim)), has_complete_backup(sim), CLUSTER in sim.objects) == (3, False, True)
    sim.fault_rate = 0.0
    await live(sim, 200, step=2, until=lambda: CLUSTER not in sim.objects)
    assert (has_complete_backup(sim), CLUSTER in sim.objects) == (True, False)


@pytest.mark.parametrize(("divisor", "less"), [(1, 1), (1, 0), (2, 0), (7, 3)])
async def test_a_backup_of_several_parts_is_read_back(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, divisor: int, less: int
) -> None:
    monkeypatch.setattr("oarlock.object_store.folder.PART_BYTES", len(intact_backup()) // divisor - less)
    folder = stores.open_store(DESTINATION, "d", {}, str(tmp_path))
    first = await taken(Members(), folder)
    assert b"".join([chunk async for chunk in folder.read(first.file, first.size_bytes)]) == intact_backup()
    assert await taken(Members(), folder) == first, "a second attempt must find the complete backup"
