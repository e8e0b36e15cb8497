"""A leader that stops or is removed chooses the voter that can take over soonest."""

import pytest

from oarlock.cluster.transfer_target import choose_transfer_target


@pytest.mark.parametrize(
    ("peers", "expected"),
    [
        pytest.param([("a", 9, 0.5), ("b", 8, 0.1)], "a", id="longest log"),
        pytest.param([("a", 9, 0.1), ("b", 9, 0.5)], "a", id="latest response"),
        pytest.param([("a", 8, 0.1), ("b", 9, 1.0)], "a", id="no recent response"),
        pytest.param([("a", 8, 0.5), ("learner", 9, 0.1)], "a", id="learner"),
        pytest.param([("a", 0, None)], None, id="no response"),
    ],
)
def test_the_target_is_the_most_up_to_date_responding_voter(
    peers: list[tuple[str, int, float | None]], expected: str | None
) -> None:
    peers = [(*peer, False) for peer in peers] + [("impaired", 1000, 0.0, True)]
    assert choose_transfer_target(peers, {"a", "b", "impaired"}, max_age_seconds=1.0) == expected
