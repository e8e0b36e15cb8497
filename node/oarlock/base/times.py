"""Parses times and durations as people type them, and formats times so that they can be typed back. It is pure."""

import re
from datetime import UTC, datetime, timedelta

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)
_MAX_SECONDS = 50 * 365 * 86_400
_UNIT_SECONDS = {
    name: seconds
    for names, seconds in (
        ("ms", 0.001),
        ("s sec secs second seconds", 1),
        ("m min mins minute minutes", 60),
        ("h hr hrs hour hours", 3600),
        ("d day days", 86_400),
        ("w week weeks", 604_800),
    )
    for name in names.split()
}
_AMOUNT = r"([0-9]+(?:\.[0-9]+)?) *([a-z]+) *"  # Units are lowercase, because "M" could mean months.
_TIMESTAMP = re.compile(
    r"(?P<local>\d{4}-\d\d-\d\d[T ]\d\d:\d\d(:\d\d([.,]\d+)?)?) ?"
    r"((?P<offset>[+-]\d\d(:?[0-5]\d)?)( [A-Z]+)?|(?P<utc>Z|UTC|GMT)|[A-Z]*)",
    re.ASCII,
)
_FORMS = "use a form such as '10m ago', 2027-01-31T14:05:00Z or 2027-01-31T15:05:00+01:00"


def duration_seconds(text: str) -> float:
    """Parses a duration such as `5s`, `1h30m` or `7 days`. Raises ValueError."""
    amounts = re.findall(_AMOUNT, text)
    if not re.fullmatch(f"({_AMOUNT})+", text.strip()) or any(unit not in _UNIT_SECONDS for _, unit in amounts):
        raise ValueError(
            f"{text!r} is not a duration: use a number with the unit s, m, h, d or w, such as 90s or 1h30m"
        )
    return sum(float(number) * _UNIT_SECONDS[unit] for number, unit in amounts)


def format_duration(seconds: float) -> str:
    """Formats a duration in the largest unit of which it is a whole number, up to days."""
    unit = next((unit for unit in "dhms" if seconds and seconds % _UNIT_SECONDS[unit] == 0), "ms" if seconds else "s")
    return f"{seconds / _UNIT_SECONDS[unit]:.12g}{unit}"


def parse_duration(text: str) -> timedelta:
    """Works like `duration_seconds`, for a duration that will be subtracted from a time."""
    seconds = duration_seconds(text)
    if seconds > _MAX_SECONDS:
        raise ValueError(f"{text!r} is longer than 50 years: use a shorter duration")
    return timedelta(seconds=seconds)


def parse_time(text: str, now: datetime) -> datetime:
    """Parses `now`, `10m ago`, or a date and time with an offset, and returns it in UTC. Raises ValueError.

    A time without an offset is rejected, because a laptop, a Pod and a log file often use different time zones.
    """
    text = " ".join(text.split())
    if text == "now":
        return now.astimezone(UTC)
    if text.endswith("ago"):
        return now.astimezone(UTC) - parse_duration(text.removesuffix("ago").strip())
    match = _TIMESTAMP.fullmatch(text.upper())
    if match is None:
        raise ValueError(f"{text!r} does not identify a point in time: {_FORMS}")
    local = match["local"].replace(" ", "T")
    if not match["offset"] and not match["utc"]:
        raise ValueError(
            f"{text!r} is ambiguous, because it has no UTC offset: write {local}Z for UTC, or add your offset, as in"
            f" {local}+01:00"
        )
    try:
        return datetime.fromisoformat(local + (match["offset"] or "Z")).astimezone(UTC)
    except (ValueError, OverflowError) as error:
        raise ValueError(f"{text!r} is not a valid time ({error}): {_FORMS}") from None


def unix_ms(time: datetime) -> int:
    return (time - _EPOCH) // _MILLISECOND


def format_time(time_ms: int) -> str:
    """Formats Unix milliseconds according to RFC 3339, in UTC."""
    return (_EPOCH + time_ms * _MILLISECOND).isoformat(timespec="milliseconds").replace("+00:00", "Z")
