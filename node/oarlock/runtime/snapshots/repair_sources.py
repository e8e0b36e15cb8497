"""Decides where a damaged member gets an intact state, and who should lead meanwhile. It does no I/O.

See safety rule 51 (damage never spreads).
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from oarlock.peers.messages import Fitness, StateCondition
from oarlock.raft.types import NOBODY, NodeId, SnapshotMeta

RETRY_SECONDS = 5.0
MAX_RETRY_SECONDS = 600.0


class Source(NamedTuple):
    """A peer, or a snapshot of this member. With neither, the state is rebuilt from the whole log."""

    peer: NodeId = NOBODY
    snapshot: SnapshotMeta | None = None

    def __str__(self) -> str:
        return self.peer or (f"the snapshot at index {self.snapshot.index}" if self.snapshot else "the log")


def list_sources(
    snapshots: Sequence[SnapshotMeta],
    log_start: int,
    commit: int,
    peers: Mapping[NodeId, StateCondition],
    leader: NodeId,
) -> list[Source]:
    """Returns the sources from which the log continues, best first. The log has the entries after `log_start`."""
    own = [Source(snapshot=meta) for meta in reversed(snapshots) if log_start <= meta.index <= commit]
    intact = [c for c in peers.values() if c.fitness == Fitness.INTACT and c.applied_index >= max(1, log_start)]
    intact.sort(key=lambda condition: (condition.sender != leader, -condition.applied_index, condition.sender))
    return [*own, *([] if log_start else [Source()]), *(Source(condition.sender) for condition in intact)]


def fitter_voters(
    own: Fitness, voters: Iterable[NodeId], peers: Mapping[NodeId, StateCondition], *, has_waited: bool
) -> list[NodeId]:
    """Returns the best of the voters that should lead instead of this member.

    An earlier release does not report its condition, and counts as intact once this member `has_waited` for reports.
    """
    unknown = Fitness.INTACT if has_waited else own
    fitness = {voter: peers[voter].fitness if voter in peers else unknown for voter in voters}
    return [voter for voter, value in fitness.items() if own > value == min(fitness.values())]


class Failures:
    """Remembers the sources that have failed, so that the member serves clients between ever rarer attempts."""

    def __init__(self) -> None:
        self._delays: dict[str, float] = {}
        self._retry_at: dict[str, float] = {}

    def record(self, source: Source, now: float, *, is_final: bool) -> None:
        delay = self._delays.get(str(source), RETRY_SECONDS)
        self._delays[str(source)] = min(2 * delay, MAX_RETRY_SECONDS)
        self._retry_at[str(source)] = math.inf if is_final else now + delay

    def first_usable(self, sources: Iterable[Source], now: float) -> Source | None:
        return next((source for source in sources if now >= self._retry_at.get(str(source), now)), None)
