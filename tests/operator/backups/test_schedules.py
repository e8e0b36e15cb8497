"""Schedules mean what they mean in a CronJob, also when the clocks change."""

from datetime import UTC, datetime, timedelta

import pytest
from tests.operator.backups.support import BACKUP, schedule
from tests.operator.fake.backups import BackupSim

from oarlock_operator import names
from oarlock_operator.api.backup import BackupRetention
from oarlock_operator.backups.schedules import (
    ScheduledBackup,
    find_expired,
    find_missed_time,
    find_next_time,
    schedule_error,
)

THURSDAY = datetime(2026, 1, 1, 12, tzinfo=UTC)


@pytest.mark.parametrize(
    ("cron", "days"),
    [
        ("@daily", [2, 3, 4, 5]),
        ("@weekly", [4, 11, 18, 25]),
        ("0 3 ? * MON", [5, 12, 19, 26]),
        ("0 3 */10 * ?", [11, 21, 31, 1]),
        ("0 3 */10 * 1", [5, 11, 12, 19]),
        ("0 3 2 * */6", [2, 3, 4, 10]),
        ("0 3 */1 * 1", [5, 12, 19, 26]),
    ],
)
def test_days_are_those_of_a_cronjob(cron: str, days: list[int]) -> None:
    spec, at, found = schedule(cron), THURSDAY, []
    assert not schedule_error(spec)
    for _ in days:
        at = find_next_time(spec, at)
        found.append(at.day)
    assert found == days


def test_an_unsupported_macro_names_the_supported_ones() -> None:
    assert "@hourly" in schedule_error(schedule("@every 1h"))


@pytest.mark.parametrize("minute", [0, 10, 29, 30, 45])
def test_the_repeated_autumn_hour_has_no_second_backup(minute: int) -> None:
    spec = schedule("30 2 * * *", timeZone="Europe/Berlin")
    first, now = datetime(2026, 10, 25, 0, 30, tzinfo=UTC), datetime(2026, 10, 25, 1, minute, tzinfo=UTC)
    assert find_next_time(spec, now) == first + timedelta(hours=25)
    assert find_missed_time(spec, first - timedelta(hours=1), now) == first
    assert find_missed_time(spec, first, now) is None


def test_the_largest_durations_do_not_overflow() -> None:
    most = 2**63 - 1
    assert find_missed_time(schedule(startingDeadlineSeconds=most), THURSDAY - timedelta(days=1), THURSDAY) == THURSDAY
    made = [ScheduledBackup(str(age), THURSDAY - timedelta(days=age), verified=True) for age in range(2)]
    assert find_expired(made, BackupRetention(max_age_seconds=most), THURSDAY) == []


@pytest.mark.parametrize(("existing", "day"), [(True, 11), (False, 5)])
async def test_an_existing_schedule_keeps_its_days_until_it_is_edited(existing: bool, day: int) -> None:
    sim = BackupSim()
    sim.now = datetime(2026, 5, 4, 12, tzinfo=UTC)
    sim.add_cluster()
    made = sim.put(names.SCHEDULE_KIND, "odd", {**BACKUP, "schedule": "0 3 */2 * 1"})
    await sim.reconciler().reconcile(woken=True)
    if existing:
        del made["status"]["effectiveSchedule"]
    for _ in range(2):
        await sim.reconciler().reconcile(woken=True)
        assert made["status"]["nextScheduleTime"] == f"2026-05-{day:02}T03:00:00Z"
    made["spec"]["schedule"] = "0 4 */2 * 1"
    await sim.reconciler().reconcile(woken=True)
    assert made["status"]["nextScheduleTime"] == "2026-05-05T04:00:00Z"
