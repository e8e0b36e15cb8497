"""A restored cluster starts above the revisions of its predecessors (rule 35, revision jump)."""

import random
import time
from typing import NamedTuple

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from oarlock.cli.backup.revision_options import revision_notes
from oarlock.cluster.revision_jump import (
    EPOCH_SECONDS,
    LUA_LIMIT,
    MARGIN,
    MAX_REVISION,
    SHORT_SCALE,
    RevisionJump,
    first_revision,
)

DAY = 86400
YEAR = 365 * DAY
WRITES_PER_SECOND = 65_000
times = st.integers(EPOCH_SECONDS, EPOCH_SECONDS + 30 * YEAR)
delays = st.integers(1, YEAR)
revisions = st.sampled_from([0, 1, 10**9, 2 * 10**12, 10**13, 10**14, 19 * 10**14, 4 * 10**15])
seeded = settings(max_examples=200, derandomize=True, deadline=None)


def restored(last: int, written: float, now: float, minimum: int = 0) -> int:
    return first_revision(last, RevisionJump(minimum=minimum), written_seconds=written, now_seconds=now)


def restored_by_0_3(last: int, written: float, now: float, minimum: int = 0) -> int:
    return max(last + 2**40, int(now * 2**20))


def restored_by_0_7(last: int, written: float, now: float, minimum: int = 0) -> int:
    start, age = max(last, minimum), now - max(written, EPOCH_SECONDS)
    if start >= 10**15:
        return restored_by_0_3(start + int(age * 2**20), written, now)
    return max(start + 2**32 + int(age * 2**16), int((now - EPOCH_SECONDS) * 2**16))


class Backup(NamedTuple):
    revision: int
    written: float


class History:
    """One cluster at a time runs. A restore keeps the time of the last write, as a real one does."""

    def __init__(self, rng: random.Random, revision: int) -> None:
        self.rng, self.now = rng, EPOCH_SECONDS + YEAR + rng.uniform(0, YEAR / 2)
        self.state, self.highest = Backup(revision, 0), revision
        self.backups = [self.state]

    def run(self) -> None:
        for _ in range(self.rng.randint(1, 3)):
            seconds = self.rng.choice((0.01, 1, 60, 3600, DAY, 5 * DAY))
            self.now += seconds
            if writes := int(seconds * self.rng.choice((0, 1, 1000, WRITES_PER_SECOND))):
                self.state = Backup(self.state.revision + writes, self.now)
            self.highest = max(self.highest, self.state.revision)
            if self.rng.random() < 0.5:
                self.backups.append(self.state)

    def restore(self, release) -> int:
        """Restores any backup, or recovers the current state. Archives and the operator add a known revision."""
        backup = self.rng.choice([self.state, self.rng.choice(self.backups), self.backups[-1]])
        if self.rng.random() < 0.1:  # An export to etcd loses the time.
            backup = backup._replace(written=0) if release is restored else backup
        minimum = self.rng.choice((0, 0, self.highest, self.rng.choice(self.backups).revision))
        self.state = backup._replace(revision=release(*backup, self.now, minimum if release is restored else 0))
        return self.state.revision


@pytest.mark.parametrize(
    ("origin", "earlier_releases", "limit"),
    [
        (1, (), LUA_LIMIT),
        (10**12, (), LUA_LIMIT),
        (1, (restored_by_0_7,) * 8, LUA_LIMIT),
        (LUA_LIMIT, (), MAX_REVISION),
        (19 * 10**14, (restored_by_0_3,) * 5 + (restored_by_0_7,) * 5, MAX_REVISION),
    ],
    ids=["new cluster", "large import", "restored by 0.7", "huge import", "restored by 0.3"],
)
def test_revisions_never_fall_in_any_order_of_backups_and_restores(origin: int, earlier_releases, limit: int) -> None:
    for seed in range(200):
        history = History(random.Random(seed), origin)
        history.state = history.backups[0] = Backup(origin, history.now)
        for release in earlier_releases:
            history.run()
            history.restore(release)
        for _ in range(30):
            history.run()
            assert history.highest < history.restore(restored) < limit, seed


def test_the_scale_is_above_a_thousand_successive_restores_by_0_7() -> None:
    revision, now = 1, EPOCH_SECONDS + YEAR
    for _ in range(1000):
        revision = restored_by_0_7(revision, now, now)
    assert revision < restored(revision, now, now) == restored(1, 0, now)


@seeded
@given(revisions, revisions, st.just(0) | times, st.just(0) | times)
def test_any_backup_restores_above_its_revision_whatever_the_clocks_say(
    last: int, minimum: int, written: int, now: int
) -> None:
    assert max(last, minimum) < restored(last, written, now, minimum) <= MAX_REVISION


@seeded
@given(times, st.integers(0, 10**12), st.none() | st.integers(-60, YEAR), st.floats(0.01, 1))
def test_data_that_is_ahead_of_the_scale_restores_twice_without_reusing_a_revision(
    now: int, lead: int, age: int | None, share: float
) -> None:
    """A burst of writes, a fast clock or an import has put the data there."""
    last, delay = SHORT_SCALE.at(now) + 10**6 + lead, share * (10**6 + lead - 1) / SHORT_SCALE.per_second
    written = 0 if age is None else now - age  # A snapshot of etcd has no time.
    first = restored(last, written, now)
    assert first > last + MARGIN // 2
    assert restored(last, written, now + delay) > first + delay * WRITES_PER_SECOND


@seeded
@given(times, delays, delays)
def test_data_of_an_earlier_release_stays_above_that_releases_restores(written: int, age: int, delay: int) -> None:
    last = restored_by_0_3(1, 0, written)
    issued = restored_by_0_3(last, written, written + age) + delay * WRITES_PER_SECOND
    assert restored(last, written, written + age + delay) > issued


def test_weekly_restores_stay_within_14_digits_for_40_years() -> None:
    revision = 1
    for now in range(EPOCH_SECONDS, EPOCH_SECONDS + 40 * YEAR, 7 * DAY):
        revision = restored(revision + 10**9, now - DAY, now)
    assert revision < LUA_LIMIT


def test_only_a_revision_that_is_off_the_scale_asks_for_a_minimum() -> None:
    now = time.time()
    usual = restored(1, now, now)
    assert revision_notes(usual) == []
    for ahead in (restored(usual, now, now), restored(LUA_LIMIT, now, now)):
        assert "In any later restore" in revision_notes(ahead, knows_later_revisions=True)[0]
    assert "restore again with --min-revision" in revision_notes(restored_by_0_7(1, now, now))[0]
