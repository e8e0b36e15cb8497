"""Computes the points of the overview's charts. This module does no I/O.

`Samples` compares successive observations, so it has detail, but only while somebody views the overview. `History`
merges the coarser samples that each member records at all times.
"""

from collections import deque
from collections.abc import Iterable
from typing import Final

from oarlock.api.overview.observation import Observation, apply_lag
from oarlock.runtime import load_history
from oarlock.wire.admin_models import SampleModel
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


class History:
    """Keeps one sample for each interval of the members' load history. `now` is in seconds on a monotonic clock.

    Members report the age of each sample, so their clocks need not agree. Merging a sample again changes nothing.
    """

    def __init__(self) -> None:
        self._intervals: dict[int, tuple[int, OverviewSample]] = {}  # Each sample is kept with its `_authority`.

    def merge(self, samples: Iterable[SampleModel], now: float, now_ms: int) -> None:
        """Adds the samples that one member has just reported."""
        for reported in samples:
            if not 0 <= reported.age_seconds <= load_history.WINDOW_SECONDS:
                continue
            interval = int((now - reported.age_seconds) // load_history.INTERVAL_SECONDS)
            time_ms = now_ms - round(reported.age_seconds * 1000)
            new = _authority(reported), OverviewSample(time_ms=time_ms, **reported.model_dump())
            self._intervals[interval] = _combine(self._intervals[interval], new) if interval in self._intervals else new

    def recent(self, now: float) -> list[OverviewSample]:
        """Discards the expired samples, and returns the others, oldest first."""
        oldest = (now - load_history.WINDOW_SECONDS) // load_history.INTERVAL_SECONDS
        self._intervals = {key: self._intervals[key] for key in sorted(self._intervals) if key > oldest}
        return [sample for _, sample in self._intervals.values()]


def _authority(sample: SampleModel) -> int:
    """Ranks how well a member knew the cluster's state. A member without a leader may merely have been cut off."""
    if sample.is_leader:
        return 3
    if sample.leaderless:
        return 1
    return 0 if sample.writes_per_second is None else 2


def _combine(old: tuple[int, OverviewSample], new: tuple[int, OverviewSample]) -> tuple[int, OverviewSample]:
    """Keeps the sample with the higher authority, but with the higher of both apply lags and commit latencies."""
    (authority, kept), (_, other) = (new, old) if new[0] > old[0] else (old, new)
    higher = {
        field: value
        for field in ("apply_lag", "commit_latency_ms")
        if (value := getattr(other, field)) is not None and value > (getattr(kept, field) or 0)
    }
    return authority, kept.model_copy(update=higher) if higher else kept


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
        leaderless=observation.leader is None and bool(observation.voters),
    )


def _write_rate(before: Observation, observation: Observation, seconds: float) -> float | None:
    """Returns the write rate between two observations, in revisions per second.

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
    return load_history.mean_latency_ms(commands, new.activity.commit_seconds - old.activity.commit_seconds)
