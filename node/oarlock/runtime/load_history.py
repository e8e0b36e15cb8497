"""Remembers a member's load and lag over the last 15 minutes, for the charts of the cluster overview.

* Housekeeping adds the samples, so the history needs no timer of its own. It reads only the member's own counters.
* The history is kept in memory only, and has at most `MAX_SAMPLES` samples. See safety rule 33 (bounded resources).
"""

from collections import deque
from typing import Final, NamedTuple

from oarlock.raft.state import Role
from oarlock.runtime.driver import Driver

WINDOW_SECONDS: Final = 900
INTERVAL_SECONDS: Final = 5
MAX_SAMPLES: Final = WINDOW_SECONDS // INTERVAL_SECONDS


class Reading(NamedTuple):
    """A member's counters at the time `at`, in seconds on its monotonic clock."""

    at: float
    is_leader: bool
    leaderless: bool  # The member is a voter that could follow a leader, but has none.
    is_current: bool  # The member has a leader and has caught up, so a rising revision means new writes.
    revision: int
    commands_committed: int
    commit_seconds: float
    commit_lag: int | None
    apply_lag: int
    started_at: float  # when the member last opened its data, which can change the revision without any write


class LoadSample(NamedTuple):
    """The rates since the previous sample, and the lag at the time `at`. A value is None if it was not measured."""

    at: float
    is_leader: bool
    leaderless: bool
    writes_per_second: float | None
    commit_latency_ms: float | None
    commit_lag: int | None
    apply_lag: int


class LoadHistory:
    def __init__(self) -> None:
        self.samples: deque[LoadSample] = deque(maxlen=MAX_SAMPLES)  # oldest first
        self._previous: Reading | None = None
        self._cluster_id: str | None = None

    def set_cluster(self, cluster_id: str | None) -> None:
        """Discards the samples if the member was bootstrapped, reset or recovered."""
        if cluster_id != self._cluster_id:
            self._cluster_id, self._previous = cluster_id, None
            self.samples.clear()

    def is_due(self, now: float) -> bool:
        return self._cluster_id is not None and (not self.samples or now - self.samples[-1].at >= INTERVAL_SECONDS)

    def add(self, reading: Reading) -> None:
        before, self._previous = self._previous, reading
        rate = latency = None
        if before is not None and before.started_at == reading.started_at:
            commands = reading.commands_committed - before.commands_committed
            latency = mean_latency_ms(commands, reading.commit_seconds - before.commit_seconds)
            rate = _write_rate(before, reading)
        lags = reading.commit_lag, reading.apply_lag
        self.samples.append(LoadSample(reading.at, reading.is_leader, reading.leaderless, rate, latency, *lags))


def mean_latency_ms(commands: int, seconds: float) -> float | None:
    """Returns the mean latency of `commands` that took `seconds` in total, or None if there were no commands."""
    return round(1000 * seconds / commands, 2) if commands > 0 else None


def _write_rate(before: Reading, reading: Reading) -> float | None:
    if before.leaderless and reading.leaderless:
        return 0.0
    if not before.is_current or reading.revision < before.revision:
        return None
    return round((reading.revision - before.revision) / (reading.at - before.at), 1)


def read_counters(driver: Driver, state: str, now: float) -> Reading:
    """`state` is the member's state, such as Participating."""
    core, latency = driver.core, driver.context.metrics.commit_latency
    is_leader = core.role is Role.LEADER
    return Reading(
        at=now,
        is_leader=is_leader,
        leaderless=state == "Isolated" or (state == "Participating" and not core.leader),
        is_current=state == "Participating" and bool(core.leader),
        revision=driver.environment.revision,
        commands_committed=latency.count,
        commit_seconds=latency.total,
        commit_lag=_commit_lag(driver, now - driver.context.settings.election_timeout_seconds) if is_leader else None,
        apply_lag=max(0, core.commit_index - driver.environment.applied.index),
        started_at=driver.started_at,
    )


def _commit_lag(driver: Driver, contact_since: float) -> int:
    """Returns the highest lag among the followers that respond. A stopped follower would hide the lag of the others."""
    core = driver.core
    matches = [peer.match for peer in core.peers.values() if peer.match and (peer.contact_at or 0) >= contact_since]
    return core.commit_index - min([core.commit_index, *matches])
