"""Computes when scheduled backups are due and which backups have expired. This module is pure.

* At most one backup is created for each scheduled time, even if that backup fails.
* If several scheduled times were missed, only the most recent one gets a backup.
* Daylight saving time is handled as in cron. If a backup is scheduled for a fixed hour, it runs exactly once on the day
  when the clocks change.
* The newest verified backup of each cluster ID is never deleted. This matters if a cluster loses its data and is
  replaced by an empty cluster of the same name. The new cluster's backups must not cause the last backup of the lost
  data to expire.
* An unchecked backup never causes a verified backup to expire.

All times are timezone-aware.
"""

import math
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from ..api.backup import BackupRetention, ScheduleSpec

FAILED_KEPT = 3
"""The number of failed backups that are kept for each schedule, so that users can inspect them."""
MACROS = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


@dataclass(frozen=True, slots=True)
class ScheduledBackup:
    """A backup that a schedule created. `at` is its scheduled time."""

    name: str
    at: datetime
    verified: bool = False
    failed: bool = False
    cluster_id: str = ""  # the cluster that was backed up
    unchecked: bool = False


def translate_schedule(schedule: str, *, both_days: bool = False) -> str:
    """Translates the schedule of a CronJob into the syntax of Debian's cron, which cronsim implements.

    If both the day of the month and the day of the week are restricted, a CronJob runs when either field matches. In
    Debian's cron, both fields must match if one of them starts with `*`. To get the CronJob's behavior, this function
    replaces the `*` with a range, so that `*/2` becomes `1-31/2`, for example. With `both_days`, the function keeps the
    `*`, so Debian's rule applies.
    """
    text = MACROS.get(schedule.strip(), schedule).replace("?", "*")
    fields = text.split()
    if both_days or len(fields) != 5 or not (fields[2].startswith("*") or fields[4].startswith("*")):
        return text
    if any({"*", "*/1"} & set(fields[at].split(",")) for at in (2, 4)):
        return text
    fields[2], fields[4] = fields[2].replace("*", "1-31"), fields[4].replace("*", "0-6")
    return " ".join(fields)


def schedule_error(spec: ScheduleSpec, *, both_days: bool = False) -> str:
    """Returns why the schedule or its time zone is invalid, or an empty string if both are valid."""
    try:
        zone = ZoneInfo(spec.time_zone)
    except ValueError, OSError, LookupError:
        return f"The time zone {spec.time_zone!r} is unknown. Use an IANA name, such as Europe/Berlin or Etc/UTC."
    text = translate_schedule(spec.schedule, both_days=both_days)
    try:
        if len(text.split()) != 5:
            raise CronSimError(f"it needs five fields, or one of {', '.join(MACROS)}")
        next(CronSim(text, datetime(2026, 1, 1, tzinfo=zone)))
    except (CronSimError, StopIteration) as error:
        why = str(error) or "no day matches it"
        return f"The schedule {spec.schedule!r} is not a valid cron expression: {why}."
    return ""


def find_next_time(spec: ScheduleSpec, moment: datetime, *, both_days: bool = False) -> datetime:
    """Returns the first scheduled time after `moment`."""
    times = CronSim(translate_schedule(spec.schedule, both_days=both_days), moment.astimezone(ZoneInfo(spec.time_zone)))
    # When daylight saving time ends, one hour occurs twice. cronsim may then return a past time from its first
    # occurrence.
    return next(utc_time for local_time in times if (utc_time := local_time.astimezone(UTC)) > moment)


def find_missed_time(spec: ScheduleSpec, since: datetime, now: datetime, *, both_days: bool = False) -> datetime | None:
    """Returns the latest time at which a backup was due, between `since` (exclusive) and `now` (inclusive).

    Returns None if there is no such time, or if the deadline for starting that backup has passed.
    """
    second = now.astimezone(UTC).replace(microsecond=0) + timedelta(seconds=1)  # A time equal to `now` is due.
    text = translate_schedule(spec.schedule, both_days=both_days)
    earlier = CronSim(text, second.astimezone(ZoneInfo(spec.time_zone)), reverse=True)
    last = next((utc_time for local_time in earlier if (utc_time := local_time.astimezone(UTC)) <= now), since)
    # When daylight saving time ends, one hour occurs twice. cronsim may have skipped its first occurrence.
    while (later := find_next_time(spec, last, both_days=both_days)) <= now:
        last = later
    late = spec.starting_deadline_seconds
    return last if last > since and (late is None or (now - last).total_seconds() <= late) else None


def find_expired(
    backups: Sequence[ScheduledBackup], retention: BackupRetention, now: datetime
) -> list[ScheduledBackup]:
    """Returns the backups to delete.

    These are the stored backups that exceed the retention limits, and all failed backups except the newest few. A
    verified backup competes only with other verified backups, whereas an unchecked backup competes with both kinds.
    """
    stored = sorted(
        (backup for backup in backups if backup.verified or backup.unchecked),
        key=lambda backup: backup.at,
        reverse=True,
    )
    excess = _find_beyond_limits([backup for backup in stored if backup.verified], retention, now)
    excess += [backup for backup in _find_beyond_limits(stored, retention, now) if backup.unchecked]
    failed = sorted((backup for backup in backups if backup.failed), key=lambda backup: backup.at, reverse=True)
    return [*excess, *failed[FAILED_KEPT:]]


def _find_beyond_limits(
    backups: list[ScheduledBackup], retention: BackupRetention, now: datetime
) -> list[ScheduledBackup]:
    """Returns the backups that exceed a limit, except the newest of each cluster. `backups` is sorted newest first."""
    max_count = len(backups) if retention.keep_last is None else retention.keep_last
    oldest = math.inf if retention.max_age_seconds is None else retention.max_age_seconds
    newest = {backup.cluster_id: backup for backup in reversed(backups)}
    return [
        backup
        for rank, backup in enumerate(backups)
        if backup is not newest[backup.cluster_id] and (rank >= max_count or (now - backup.at).total_seconds() > oldest)
    ]
