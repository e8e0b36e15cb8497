"""Chooses the next leader when the current leader stops or is removed."""

from __future__ import annotations

import math
from collections.abc import Container, Iterable


def choose_transfer_target(
    peers: Iterable[tuple[str, int, float | None]], voters: Container[str], max_age_seconds: float = math.inf
) -> str | None:
    """Returns the most up-to-date voter that has responded within `max_age_seconds`, or None if there is none.

    For each peer of the leader, `peers` has the node ID, the match index, and the seconds since the last response.
    In a quiet cluster, a stopped follower is as up to date as the others, so the latest response breaks a tie.
    """
    candidates = [
        (match_index, -age, node_id)
        for node_id, match_index, age in peers
        if node_id in voters and age is not None and age < max_age_seconds
    ]
    return max(candidates)[2] if candidates else None
