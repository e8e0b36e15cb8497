"""When a disk is low, and what goes first (rules 5, 19 and 20). Bytes are small numbers here."""

from oarlock.runtime.state.disk_space import SLACK_BYTES, SpaceAction, SpaceFigures, is_low, next_step

MB = 1 << 20


def test_disk_is_not_low_if_real_free_space_alone_suffices() -> None:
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
    space = SpaceFigures(free * MB, copy * MB, newest * MB, older * MB)
    return next_step(space, due=due, accepts_puts=accepts_puts, min_gain_bytes=16 * MB, low_space_bytes=64 * MB)


def test_with_ample_space_a_snapshot_is_taken_only_when_due() -> None:
    assert step(1000, 10, 900, 900, accepts_puts=True) is SpaceAction.NOTHING
    assert step(1000, 10, 900, 900, due=True, accepts_puts=True) is SpaceAction.TAKE


def test_with_low_space_a_snapshot_is_taken_only_if_it_frees_enough() -> None:
    assert step(60, 1, 200, 0) is SpaceAction.TAKE
    assert step(90, 1, 200, 0, accepts_puts=True) is SpaceAction.TAKE
    assert step(60, 1, 16, 0) is SpaceAction.NOTHING
    assert step(200, 100, 124, 0) is SpaceAction.NOTHING, "a quarter of its own size"
    assert step(200, 100, 125, 0) is SpaceAction.TAKE


def test_older_snapshot_is_deleted_only_if_the_next_one_then_fits() -> None:
    assert SLACK_BYTES == MB
    assert step(60, 100, 300, 41) is SpaceAction.PRUNE_AND_TAKE
    assert step(60, 100, 300, 40) is SpaceAction.NOTHING, "it stays, for when the history has expired"
    assert step(90, 100, 300, 41, accepts_puts=True) is SpaceAction.NOTHING, "puts would fill that room"
    assert step(90, 100, 300, 75, accepts_puts=True) is SpaceAction.PRUNE_AND_TAKE


def test_older_snapshot_is_deleted_to_allow_puts_if_a_later_snapshot_fits() -> None:
    assert step(60, 10, 10, 47) is SpaceAction.PRUNE
    assert step(60, 10, 10, 46) is SpaceAction.NOTHING
    assert step(60, 1, 1, 15) is SpaceAction.NOTHING


def test_due_snapshot_is_attempted_even_if_it_does_not_fit() -> None:
    assert step(60, 100, 300, 0, due=True) is SpaceAction.TAKE
