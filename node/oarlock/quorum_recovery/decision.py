"""Decides whether a cluster that lost its quorum can be recovered, and from which member's data.

This module implements the checks of safety rule 37 (quorum recovery), and performs no I/O.

A recovery sends its freeze request to every member twice. The field `before` in the second response is true if the
member was still frozen under the same `request_id`. If `before` is true for every member, no other recovery has frozen
a member between the two requests. `decide_recovery` bases its decision on the responses to the second request. Before
the new cluster is created, every frozen member is told which member's data was chosen. recovery_steps.py implements
these steps.

Invariants:
* In every configuration that may be active, each member is either frozen or permanently gone. The old cluster therefore
  has no active members that could form a quorum or start a second recovery.
* If any surviving member has an acknowledged write, the chosen member has that write too.
* If an earlier recovery may have created a cluster, no second cluster is started.

Details of safety rule 37 (quorum recovery):

* Recovery discovers members only from reachable logs, so the user must give all addresses. A silent address stops it,
  unless a reachable log assigns that address to a member that the user has declared gone.
* A later recovery stops unless the recorded survivor is still frozen, because a new cluster may exist. `--start-over`
  overrides the record.
* The chosen member, or survivor, is the voter or learner whose last entry has the highest term, and then the highest
  index, so it has every acknowledged write that any remaining member has. The lost leader may have acknowledged entries
  that nobody knows to be committed, so the choice ignores the commit index, and the survivor applies all its entries.
* A damaged member is skipped and reported. An `Outdated` member blocks the recovery, because its intact log may have
  writes that the others lack.
* The configurations that may be active are the latest one that is known to be committed, and all later ones.
"""

from collections.abc import Collection, Iterable, Sequence
from typing import NamedTuple

from oarlock.wire.admin_models import ConfigurationModel, FrozenResponse, MemberModel, StatusResponse


class RecoveryDecision(NamedTuple):
    missing: tuple[MemberModel, ...]  # Members that are neither frozen nor gone. Freeze them, or prove they are gone.
    returned: tuple[str, ...]  # The IDs of members that were declared gone but responded.
    contested: tuple[str, ...]  # The IDs of members that another recovery had frozen. Freeze all members again.
    silent: tuple[str, ...]  # The URLs that did not respond and that are not in any possibly active configuration.
    # The IDs of members that an earlier recovery chose, but that are not frozen. That recovery may have created a
    # cluster from their data.
    chosen: tuple[str, ...]
    unreadable: tuple[FrozenResponse, ...]  # Members with unreadable logs. Those logs may have contained later writes.
    survivor: FrozenResponse | None  # The member whose data will be used, or None if no member's data is readable.

    @property
    def can_proceed(self) -> bool:
        obstacles = (self.missing, self.returned, self.contested, self.silent, self.chosen)
        return self.survivor is not None and not any(obstacles) and not self.outdated

    @property
    def outdated(self) -> tuple[FrozenResponse, ...]:
        """The members whose logs require a newer version of Oarlock.

        Those logs are intact, and may contain more recent writes than the readable logs.
        """
        return tuple(response for response in self.unreadable if response.outdated)


def decide_recovery(
    frozen: Sequence[FrozenResponse], gone: Collection[str], silent: Iterable[str] = (), *, start_over: bool = False
) -> RecoveryDecision:
    """Chooses the frozen member whose data will be used (the survivor), and lists anything that blocks the recovery.

    `gone` lists the IDs of members that will never run again. Either their disks are lost, or an administrator has
    declared them gone. `silent` lists the peer URLs that did not respond. With `start_over`, an administrator confirms
    that no earlier recovery created a cluster, or that any such cluster is also lost.

    Raises ValueError if the members belong to different clusters.
    """
    if len({response.cluster_id for response in frozen}) > 1:
        raise ValueError("the frozen members belong to different clusters")
    frozen_ids = {response.node_id for response in frozen}
    members = {m.id: m for configuration in possibly_active(frozen) for m in configuration.member_records}
    readable = [response for response in frozen if response.failure is None and response.last_index > 0]
    addresses = {m.peer_url for m in members.values()}
    return RecoveryDecision(
        missing=tuple(m for m in members.values() if m.id not in frozen_ids and m.id not in gone),
        returned=tuple(sorted(frozen_ids.intersection(gone))),
        contested=tuple(response.node_id for response in frozen if not response.before),
        silent=tuple(url for url in silent if url not in addresses),
        chosen=()
        if start_over
        else tuple(sorted({response.survivor for response in frozen if response.survivor} - frozen_ids)),
        unreadable=tuple(response for response in frozen if response.failure is not None),
        survivor=max(readable, key=_log_recency, default=None),
    )


def possibly_active(frozen: Iterable[FrozenResponse]) -> list[ConfigurationModel]:
    """Returns the configurations that may be active.

    The result includes the latest configuration that any member knows to be committed. It also includes all later
    configurations in any member's log.

    An earlier configuration cannot form a quorum anymore, because a majority of its voters has received the
    configuration that replaced it.
    """
    configurations = [configuration for response in frozen for configuration in response.configurations]
    last_committed = max((_log_position(c) for c in configurations if c.committed), default=(0, 0))
    return [c for c in configurations if _log_position(c) >= last_committed]


class Clusters(NamedTuple):
    """The IDs of the clusters that a given set of members belongs to.

    A quorum recovery creates a new cluster from an old one, so the set can have members of both. Each cluster ID
    includes its random suffix.
    """

    oldest: tuple[str, ...]  # The clusters that were not recovered from another cluster in the set.
    successors: dict[str, str]  # Maps an old cluster to the cluster recovered from it, if both have members in the set.


def clusters_of(statuses: Sequence[StatusResponse]) -> Clusters:
    predecessors = {
        status.cluster_id: status.recovered_from for status in statuses if status.cluster_id and status.recovered_from
    }
    cluster_ids = dict.fromkeys(status.cluster_id for status in statuses if status.cluster_id)
    successors = {predecessor: cluster for cluster, predecessor in predecessors.items() if predecessor in cluster_ids}
    return Clusters(tuple(cluster for cluster in cluster_ids if cluster not in successors.values()), successors)


def _log_recency(response: FrozenResponse) -> tuple[int, int, str]:
    """Returns a sort key that orders logs by how up to date they are, as in section 5.4.1 of the Raft paper.

    The commit index is not used, because the leader can acknowledge a write before the followers learn that it is
    committed. An acknowledged write may therefore have a higher index than any frozen member's commit index.
    """
    return response.last_term, response.last_index, response.node_id


def _log_position(configuration: ConfigurationModel) -> tuple[int, int]:
    term, _, index = configuration.id.partition(".")
    return int(term), int(index)
