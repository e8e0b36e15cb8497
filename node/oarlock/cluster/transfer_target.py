"""Chooses the next leader when the current leader stops or is removed."""

import math
from collections.abc import Container, Iterable


def choose_transfer_target(
    peers: Iterable[tuple[str, int, float | None, bool]], voters: Container[str], max_age_seconds: float = math.inf
) -> str | None:
    """Returns the most up-to-date unimpaired voter that has responded within `max_age_seconds`, if there is one.

    For each peer of the leader, `peers` has the node ID, the match index, the seconds since the last response, and
    whether the peer is impaired. In a quiet cluster, a stopped follower is as up to date as the others, so the latest
    response breaks a tie.
    """
    candidates = [
        (match_index, -age, node_id)
        for node_id, match_index, age, is_impaired in peers
        if node_id in voters and not is_impaired and age is not None and age < max_age_seconds
    ]
    return max(candidates)[2] if candidates else None
