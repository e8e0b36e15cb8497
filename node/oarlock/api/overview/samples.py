"""Computes the points of the overview's charts from successive observations. This module does no I/O."""

from __future__ import annotations

from collections import deque
from typing import Final

from oarlock.api.overview.observation import Observation, apply_lag
from oarlock.wire.overview_models import OverviewSample

WINDOW_SECONDS: Final = 120
MIN_INTERVAL_SECONDS: Final = 0.9  # Rates over shorter intervals would be mostly noise.
MAX_INTERVAL_SECONDS: Final = 10.0  # After a longer pause, a rate would be an average over a time that is not shown.


class Samples:
    """Keeps the samples of the last `WINDOW_SECONDS`. `now` is always in seconds on a monotonic clock."""

    def __init__(self) -> None:
        self._samples: deque[tuple[float, OverviewSample]] = deque()
        self._previous: tuple[float, Observation] | None = None

    def add(self, observation: Observation, now: float) -> list[OverviewSample]:
        """Adds a sample if one is due, and returns all samples, oldest first."""
        previous_time, before = self._previous or (now - 2 * MAX_INTERVAL_SECONDS, observation)
        if now - previous_time >= MIN_INTERVAL_SECONDS:
            self._samples.append(
                (
                    now,
                    _sample(
                        before if now - previous_time <= MAX_INTERVAL_SECONDS else None,
                        observation,
                        now - previous_time,
                    ),
                )
            )
            self._previous = now, observation
        while now - self._samples[0][0] > WINDOW_SECONDS:
            self._samples.popleft()
        return [sample for _, sample in self._samples]


def _sample(before: Observation | None, observation: Observation, seconds: float) -> OverviewSample:
    """Computes one chart point. Its commit lag and apply lag are the highest among the members that responded.

    Stopped members are excluded, because their growing lag would hide the lag of the running members.
    """
    commit_lags = [lag for member in observation.statuses if (lag := observation.commit_lag(member)) is not None]
    return OverviewSample(
        time_ms=observation.time_ms,
        writes_per_second=_write_rate(before, observation, seconds) if before is not None else None,
        commit_latency_ms=_commit_latency_ms(before, observation) if before is not None else None,
        commit_lag=max(commit_lags, default=None),
        apply_lag=max(map(apply_lag, observation.statuses.values()), default=None),
    )


def _write_rate(before: Observation, observation: Observation, seconds: float) -> float | None:
    """Returns the write rate between two observations, in revisions per second.

    The revision is used because every Oarlock release reports it, so the rate is also available for older members.

    The rate is 0 if neither observation has a leader, and None if only one of them has a leader. Revisions are not
    compared without a leader, because the member with the highest revision could still be catching up. Its rising
    revision would be mistaken for new writes.
    """
    if before.leader is None or observation.leader is None:
        return 0.0 if before.leader == observation.leader else None
    old, new = (max(status.revision for status in observed.statuses.values()) for observed in (before, observation))
    return round((new - old) / seconds, 1) if new >= old else None


def _commit_latency_ms(before: Observation, observation: Observation) -> float | None:
    """Returns the mean latency from proposal to commit, for the period between two observations.

    Returns None if the leader changed or restarted in between, or if it committed no commands.
    """
    old, new = before.leader_status, observation.leader_status
    if old is None or new is None or old.term != new.term or old.activity is None or new.activity is None:
        return None
    commands = new.activity.commands_committed - old.activity.commands_committed
    if commands <= 0:
        return None
    return round(1000 * (new.activity.commit_seconds - old.activity.commit_seconds) / commands, 2)
