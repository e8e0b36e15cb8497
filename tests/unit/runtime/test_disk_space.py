"""When a disk is low, and what goes first (rules 5, 19 and 20). Bytes are small numbers here."""

from __future__ import annotations

from oarlock.runtime.disk_space import SLACK_BYTES, SpaceAction, SpaceFigures, is_low, next_step

MB = 1 << 20


def test_what_was_accepted_by_real_free_space_alone_is_accepted() -> None:
    for needed in (0, 50, 10_000):
        for spare in (0, 1000):
            assert not is_low(100, spare, needed, 100, was_low=False)
            assert not is_low(151, spare, needed, 100, was_low=True)


def test_free_pages_of_the_store_count_while_log_and_snapshots_have_real_space() -> None:
    assert is_low(99, 0, 0, 100, was_low=False)
    assert not is_low(60, 40, 60, 100, was_low=False)
    assert is_low(60, 40, 61, 100, was_low=False)
    assert is_low(60, 90, 40, 100, was_low=True)  # it does not flap
    assert not is_low(61, 90, 40, 100, was_low=True)


def step(
    free: int, copy: int, newest: int, older: int, *, due: bool = False, accepts_puts: bool = False
) -> SpaceAction:
    """In MiB; the bound is 64, and a snapshot is worth its while from 16 on."""
    room = SpaceFigures(free * MB, copy * MB, newest * MB, older * MB)
    return next_step(room, due=due, accepts_puts=accepts_puts, worth_bytes=16 * MB, bound_bytes=64 * MB)


def test_on_a_roomy_disk_the_length_of_the_log_decides() -> None:
    assert step(1000, 10, 900, 900, accepts_puts=True) is SpaceAction.NOTHING
    assert step(1000, 10, 900, 900, due=True, accepts_puts=True) is SpaceAction.TAKE


def test_a_short_disk_takes_a_snapshot_that_gains_and_not_again_and_again() -> None:
    assert step(60, 1, 200, 0) is SpaceAction.TAKE
    assert step(90, 1, 200, 0, accepts_puts=True) is SpaceAction.TAKE
    assert step(60, 1, 16, 0) is SpaceAction.NOTHING
    assert step(200, 100, 124, 0) is SpaceAction.NOTHING, "a quarter of its own size"
    assert step(200, 100, 125, 0) is SpaceAction.TAKE


def test_the_older_snapshot_goes_only_where_the_next_one_then_fits() -> None:
    assert SLACK_BYTES == MB
    assert step(60, 100, 300, 41) is SpaceAction.LET_GO_AND_TAKE
    assert step(60, 100, 300, 40) is SpaceAction.NOTHING, "it stays, for when the history has expired"
    assert step(90, 100, 300, 41, accepts_puts=True) is SpaceAction.NOTHING, "puts would fill that room"
    assert step(90, 100, 300, 75, accepts_puts=True) is SpaceAction.LET_GO_AND_TAKE


def test_the_older_snapshot_goes_for_the_sake_of_puts_where_another_fits_later() -> None:
    assert step(60, 10, 10, 47) is SpaceAction.LET_GO
    assert step(60, 10, 10, 46) is SpaceAction.NOTHING
    assert step(60, 1, 1, 15) is SpaceAction.NOTHING


def test_one_that_is_due_and_fits_nowhere_is_tried_and_says_why() -> None:
    assert step(60, 100, 300, 0, due=True) is SpaceAction.TAKE
