"""Validates and converts the delays of timers and of `NotYet`."""

import math
from datetime import datetime, timedelta
from typing import Final

MAX_SECONDS: Final = 1000 * 365 * 86400.0

type Delay = float | timedelta | datetime
"""A number of seconds, a duration, or the time at which the delay ends."""


def delay_seconds(delay: Delay, wall_time: float, subject: str) -> float:
    """Returns the seconds from the Unix time `wall_time` until the end of the delay, or 0 if that end has passed.

    Raises TypeError or ValueError, with a message that starts with `subject`.
    """
    if isinstance(delay, datetime):
        if delay.utcoffset() is None:
            raise ValueError(f"{subject} cannot be a datetime without a time zone; add one, as in tzinfo=datetime.UTC")
        seconds = round(delay.timestamp() - wall_time, 6)
    elif isinstance(delay, timedelta):
        seconds = delay.total_seconds()
    elif isinstance(delay, (int, float)) and not isinstance(delay, bool):
        seconds = delay
    else:
        raise TypeError(f"{subject} must be a number of seconds, a timedelta or a datetime, not {type(delay).__name__}")
    if not seconds <= MAX_SECONDS:
        raise ValueError(f"{subject} must be at most 1,000 years, not {seconds!r} seconds")
    return max(seconds, 0)


def to_milliseconds(seconds: float) -> int:
    """Rounds up to a whole millisecond, so that a delay never ends early."""
    # The inner rounding removes the error of the multiplication, which turns 4.03 into 4030.0000000000005.
    return math.ceil(round(seconds * 1000, 6))
