"""A restored cluster starts above the revisions of its predecessors (rule 35, revision jump)."""

from __future__ import annotations

from hypothesis import given, settings
from hypothesis import strategies as st

from oarlock.cluster.revision_jump import EPOCH_SECONDS, LUA_LIMIT, RevisionJump, first_revision, legacy_first_revision

YEAR = 365 * 86400
WRITES_PER_SECOND = 60_000
times = st.integers(EPOCH_SECONDS, EPOCH_SECONDS + 30 * YEAR)
delays = st.integers(1, YEAR)
revisions = st.sampled_from([0, 1, 10**9, 2 * 10**12, 10**14, 19 * 10**14, 4 * 10**15])
seeded = settings(max_examples=200, derandomize=True, deadline=None)


def restored(last: int, written: int, now: int, minimum: int = 0) -> int:
    return first_revision(last, RevisionJump(minimum=minimum), written_seconds=written, now_seconds=now)


@seeded
@given(revisions, revisions, times, st.none() | st.integers(-60, YEAR), delays)
def test_second_restore_exceeds_all_revisions_of_the_first(
    last: int, minimum: int, now: int, age: int | None, delay: int
) -> None:
    written = 0 if age is None else now - age  # A snapshot of etcd has no time.
    first = restored(last, written, now, minimum)
    assert first > max(last, minimum)
    assert restored(last, written, now + delay, minimum) > first + delay * WRITES_PER_SECOND


@seeded
@given(times, delays, delays)
def test_data_of_an_earlier_release_stays_above_that_releases_restores(written: int, age: int, delay: int) -> None:
    last = legacy_first_revision(1, written)
    issued = legacy_first_revision(last, written + age) + delay * WRITES_PER_SECOND
    assert restored(last, written, written + age + delay) > issued


def test_weekly_restores_stay_within_14_digits_for_40_years() -> None:
    revision = 1
    for now in range(EPOCH_SECONDS, EPOCH_SECONDS + 40 * YEAR, 7 * 86400):
        revision = restored(revision + 10**9, now - 86400, now)
    assert revision < LUA_LIMIT
