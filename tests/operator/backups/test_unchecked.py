"""An unchecked backup is kept and reported, but nothing is deleted because of it."""

from datetime import UTC, datetime, timedelta
from itertools import product

from tests.operator.backups.support import CLAIM, CLUSTER, DESTINATION, has_complete_backup, last, live, settled
from tests.operator.fake.backups import BackupSim

from oarlock_operator import names
from oarlock_operator.api.backup import BackupRetention
from oarlock_operator.backups.schedules import ScheduledBackup, find_expired


def test_unchecked_backups_never_change_which_verified_backups_expire() -> None:
    now = datetime(2026, 1, 1, tzinfo=UTC)
    for kinds, keep, age in product(product((True, False), repeat=5), (None, 1, 2), (None, 5000)):
        retention = BackupRetention(keep_last=keep, max_age_seconds=age)
        made = [
            ScheduledBackup(str(hours), now - timedelta(hours=hours), verified=kind, unchecked=not kind)
            for hours, kind in enumerate(kinds)
        ]
        gone = find_expired(made, retention, now)
        assert [one for one in gone if one.verified] == find_expired(
            [one for one in made if one.verified], retention, now
        )
        assert made[0] not in gone
        assert sum(one.unchecked for one in made if one not in gone) <= (keep or 5)


async def test_schedule_keeps_its_verified_backup_while_new_backups_are_unchecked() -> None:
    sim = BackupSim()
    sim.add_cluster()
    spec = {
        "cluster": {"name": "demo"},
        "destination": DESTINATION,
        "schedule": "@hourly",
        "retention": {"keepLast": 1},
    }
    sim.put(names.SCHEDULE_KIND, "hourly", spec)
    await live(sim, 90)
    sim.unchecked = "there is no space"
    await live(sim, 180)
    reasons = [sim.condition(one["metadata"]["name"])["reason"] for one in sim.of(names.BACKUP_KIND)]
    assert reasons == ["Verified", "Unchecked"]
    (ready,) = sim.objects[names.SCHEDULE_KIND, "hourly"]["status"]["conditions"]
    assert (ready["reason"], sim.unchecked in ready["message"]) == ("BackupUnchecked", True)


async def test_volumes_outlive_an_unchecked_final_backup() -> None:
    sim = BackupSim()
    sim.unchecked = "there is no space"
    settled(sim, when_deleted="Delete")
    await live(sim, 3)
    sim.remove(CLUSTER)
    await live(sim, 30)
    assert (CLUSTER in sim.objects, CLAIM in sim.objects, has_complete_backup(sim), len(last(sim))) == (
        False,
        True,
        True,
        1,
    )
