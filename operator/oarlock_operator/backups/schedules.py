"""When backups are due, and which have had their time. Pure; times have a time zone.

* A time of the schedule is kept once: what was begun for it is known by that time, whatever became of it.
* Of several that were missed, the last is made up for.
* Cron's own rule for clocks that are put forward or back: a backup at a certain hour is made once that day.
* The newest verified backup is never deleted, nor that of an earlier cluster: one that begins empty under the name of a
  lost one would else push the last copy of its data out.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

from cronsim import CronSim, CronSimError

from ..api.backup import BackupRetention, ScheduleSpec

FAILED_KEPT = 3
"""Failed backups of a schedule that are kept, to be looked at."""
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
    """A backup of a schedule. `at`: the time of the schedule that it was made for."""

    name: str
    at: datetime
    verified: bool = False
    failed: bool = False
    cluster_id: str = ""  # whose state it is

    @property
    def under_way(self) -> bool:
        return not (self.verified or self.failed)


def expression(schedule: str, *, both_days: bool = False) -> str:
    """Translates the schedule of a CronJob into the syntax of Debian's cron, which cronsim implements.

    If both day fields are restricted, a CronJob runs when either matches. Debian's cron requires both if one starts
    with `*`, so such a field is written as a range, unless `both_days` asks for Debian's meaning.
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
    """Why it names no times; empty where it does."""
    try:
        zone = ZoneInfo(spec.time_zone)
    except (ValueError, OSError, LookupError):
        return f"There is no time zone {spec.time_zone!r}: name one as Europe/Berlin or Etc/UTC."
    text = expression(spec.schedule, both_days=both_days)
    try:
        if len(text.split()) != 5:
            raise CronSimError(f"it needs five fields, or one of {', '.join(MACROS)}")
        next(CronSim(text, datetime(2026, 1, 1, tzinfo=zone)))
    except (CronSimError, StopIteration) as error:
        why = str(error) or "no day matches it"
        return f"The schedule {spec.schedule!r} is not a valid cron expression: {why}."
    return ""


def following(spec: ScheduleSpec, moment: datetime, *, both_days: bool = False) -> datetime:
    """The first time of the schedule after this moment."""
    times = CronSim(expression(spec.schedule, both_days=both_days), moment.astimezone(ZoneInfo(spec.time_zone)))
    # In the hour that repeats in autumn, cronsim can return a time of the first hour, which is in the past.
    return next(found for one in times if (found := one.astimezone(UTC)) > moment)


def missed(spec: ScheduleSpec, since: datetime, now: datetime, *, both_days: bool = False) -> datetime | None:
    """The last time of the schedule after `since` that has come, and that is not too long ago."""
    second = now.astimezone(UTC).replace(microsecond=0) + timedelta(seconds=1)  # a time that is now has come
    text = expression(spec.schedule, both_days=both_days)
    earlier = CronSim(text, second.astimezone(ZoneInfo(spec.time_zone)), reverse=True)
    last = next((found for one in earlier if (found := one.astimezone(UTC)) <= now), since)
    while (later := following(spec, last, both_days=both_days)) <= now:  # cronsim skipped the first autumn hour
        last = later
    late = spec.starting_deadline_seconds
    return last if last > since and (late is None or (now - last).total_seconds() <= late) else None


def expired(made: Sequence[ScheduledBackup], retention: BackupRetention, now: datetime) -> list[ScheduledBackup]:
    """Those to be deleted."""
    verified = sorted((one for one in made if one.verified), key=lambda one: one.at, reverse=True)
    most = len(verified) if retention.keep_last is None else retention.keep_last
    oldest = math.inf if retention.max_age_seconds is None else retention.max_age_seconds
    newest = {one.cluster_id: one for one in reversed(verified)}
    goes = [
        one
        for place, one in enumerate(verified)
        if one is not newest[one.cluster_id] and (place >= most or (now - one.at).total_seconds() > oldest)
    ]
    failed = sorted((one for one in made if one.failed), key=lambda one: one.at, reverse=True)
    return [*goes, *failed[FAILED_KEPT:]]
