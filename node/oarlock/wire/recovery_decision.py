"""May a cluster that has lost its quorum go on from one member's data, and whose (rule 37)? Pure.

Who recovers a cluster freezes everybody first, then everybody again: only if every answer of the second round says
`before` does no other recovery hold a latch. Then `judge` decides on these answers, and everybody is told whose data
shall go on before it does (recovery_steps.py has these steps).

Rules of this module: every member of every configuration that may be in force is frozen, or gone for good. So the
others can neither decide anything nor be the survivors of another recovery; what any survivor holds of acknowledged
writes, the chosen one holds, too; nobody goes on beside a cluster that may have come of an earlier choice.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from oarlock.wire.admin_models import ConfigurationModel, FrozenResponse, MemberModel, StatusResponse


class RecoveryDecision(NamedTuple):
    missing: tuple[MemberModel, ...]  # neither frozen nor gone: freeze them, or prove that they are gone
    returned: tuple[str, ...]  # ids that were called gone, and answer
    contested: tuple[str, ...]  # ids that another recovery had frozen: freeze everybody once more
    silent: tuple[str, ...]  # addresses without an answer, of which no log says whose they are
    chosen: tuple[str, ...]  # ids by whose data the cluster may have gone on already, and that are not frozen now
    unreadable: tuple[FrozenResponse, ...]  # whose logs may have held later writes
    survivor: FrozenResponse | None  # whose data goes on; None: nobody's can be read

    @property
    def may_go_on(self) -> bool:
        obstacles = (self.missing, self.returned, self.contested, self.silent, self.chosen)
        return self.survivor is not None and not any(obstacles) and not self.outdated

    @property
    def outdated(self) -> tuple[FrozenResponse, ...]:
        """Whose logs are sound, and may hold later writes: a newer version reads them."""
        return tuple(one for one in self.unreadable if one.outdated)


def decide_recovery(
    frozen: Sequence[FrozenResponse], gone: Collection[str], silent: Iterable[str] = (), *, start_over: bool = False
) -> RecoveryDecision:
    """`gone`: ids of members whose data will never run again: their disk is lost, or somebody vouches for it.
    `silent`: peer URLs at which nobody answered. `start_over`: somebody vouches that no cluster has come of an earlier
    recovery, or that it is lost as well.

    Raises ValueError for members of several clusters.
    """
    if len({one.cluster_id for one in frozen}) > 1:
        raise ValueError("the frozen members are of several clusters")
    here = {one.node_id for one in frozen}
    everybody = {m.id: m for configuration in in_force(frozen) for m in members_of(configuration)}
    readable = [one for one in frozen if one.failure is None and one.last_index > 0]
    addresses = {m.peer_url for m in everybody.values()}
    return RecoveryDecision(
        missing=tuple(m for m in everybody.values() if m.id not in here and m.id not in gone),
        returned=tuple(sorted(here.intersection(gone))),
        contested=tuple(one.node_id for one in frozen if not one.before),
        silent=tuple(url for url in silent if url not in addresses),
        chosen=() if start_over else tuple(sorted({one.survivor for one in frozen if one.survivor} - here)),
        unreadable=tuple(one for one in frozen if one.failure is not None),
        survivor=max(readable, key=_up_to_date, default=None),
    )


def in_force(frozen: Iterable[FrozenResponse]) -> list[ConfigurationModel]:
    """The latest configuration that anybody knows to be committed, and every later one in any log. Those before it can
    decide nothing any more: a majority of each has had its successor."""
    found = [configuration for one in frozen for configuration in one.configurations]
    settled = max((_place(c) for c in found if c.committed), default=(0, 0))
    return [c for c in found if _place(c) >= settled]


class Clusters(NamedTuple):
    """Of some members."""

    oldest: tuple[str, ...]  # effective ids: whoever is not the successor of another one here
    successors: dict[str, str]  # of those that were recovered, and still have members here: as which cluster


def clusters_of(statuses: Sequence[StatusResponse]) -> Clusters:
    found = {one.cluster_id: one.recovered_from for one in statuses if one.cluster_id and one.recovered_from}
    here = dict.fromkeys(one.cluster_id for one in statuses if one.cluster_id)
    successors = {before: cluster for cluster, before in found.items() if before in here}
    return Clusters(tuple(one for one in here if one not in successors.values()), successors)


def members_of(configuration: ConfigurationModel) -> tuple[MemberModel, ...]:
    """Those that leave by a joint one included."""
    return (*configuration.voters, *configuration.learners, *configuration.outgoing)


def _up_to_date(one: FrozenResponse) -> tuple[int, int, str]:
    """By Raft's own rule of whom to vote for (paper, 5.4.1). Not by the commit index: an acknowledged write may be
    beyond every survivor's."""
    return one.last_term, one.last_index, one.node_id


def _place(configuration: ConfigurationModel) -> tuple[int, int]:
    term, _, index = configuration.id.partition(".")
    return int(term), int(index)
