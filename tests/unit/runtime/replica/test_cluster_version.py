"""Tests when the leader raises the cluster version, and that writes wait for it (rule 34, mixed versions)."""

import msgspec
import pytest
from tests.support.raft.cluster import node_id
from tests.support.replica_cluster import ReplicaCluster

from oarlock.raft.types import EntryKind
from oarlock.runtime.replica.cluster_version import MemberVersions

NAMES = "abcd"


def with_data_of(version: int) -> ReplicaCluster:
    """Returns three voters and a learner that have not announced their versions to each other."""
    cluster = ReplicaCluster("abc", "d")
    for name in NAMES:
        cluster.site(name).machine.version = version
        cluster[name].set_cluster_version(version)
        cluster[name].version.own = MemberVersions(7)
    return cluster


def announce(cluster: ReplicaCluster, version: int, names: str = NAMES, holder: str = "") -> None:
    for name in names:
        cluster[name].version.own = versions = MemberVersions(version, holds=name == holder)
        for receiver in NAMES:
            cluster[receiver].note_version(node_id(name), versions)


def raised(cluster: ReplicaCluster) -> list[int]:
    cluster.run(2.0)
    return [msgspec.msgpack.decode(entry.data) for entry in cluster.truth.values() if entry.kind == EntryKind.VERSION]


def test_version_rises_only_as_far_as_every_member_supports_it() -> None:
    cluster = with_data_of(5)
    leader = cluster[cluster.elect("abc")]
    term = leader.core.term
    announce(cluster, 7, "abc")
    assert raised(cluster) == []
    announce(cluster, 6, "d")
    assert raised(cluster) == [6]
    announce(cluster, 7, "d")
    assert raised(cluster) == [6, 7]
    assert ([cluster.site(name).machine.version for name in NAMES], leader.core.term) == ([7] * 4, term)


@pytest.mark.parametrize("old", [0, 1, 2, 4])
def test_old_data_reaches_version_5_without_the_absent_members(old: int) -> None:
    cluster = with_data_of(old)
    cluster.kill("c")
    cluster.kill("d")
    leader = cluster.elect("ab")
    cluster.submit(leader, b"first")
    assert raised(cluster) == [5]
    assert b"first" in cluster.results


@pytest.mark.parametrize("holder", NAMES)
@pytest.mark.parametrize("active", [0, 5])
def test_any_member_can_hold_the_cluster_version(holder: str, active: int) -> None:
    cluster = with_data_of(active)
    announce(cluster, 6, holder=holder)
    version = cluster[cluster.elect("abc")].version
    cluster.run(2.0)
    assert (version.active, version.holders) == (5, [node_id(holder)])
    assert f"cluster version 6 is held back by {node_id(holder)}" in version.explain_wait()
    announce(cluster, 6)
    cluster.run(2.0)
    announce(cluster, 6, holder=holder)
    cluster.run(2.0)
    assert (version.active, version.holders, version.explain_wait()) == (6, [], "")


def test_a_replaying_leader_does_not_lower_the_version() -> None:
    """Its applied state is old, and an absent member allows only version 5."""
    cluster = with_data_of(0)
    announce(cluster, 6)
    first = cluster.elect("abc")
    cluster.run(2.0)
    cluster.kill(first)
    others = "abc".replace(first, "")
    for name in others:
        cluster[name].peer_versions.clear()
        cluster[name].set_cluster_version(0)
        cluster.site(name).apply_waits = True
    cluster.elect(others)
    assert raised(cluster) == [6]


def test_no_write_is_logged_before_version_5() -> None:
    cluster = with_data_of(2)
    for name in NAMES:
        cluster[name].version.obstacle = lambda: "the states differ"
    leader = cluster.elect("abc")
    for name in "abc":
        cluster.submit(name, name.encode())
    cluster.run(5.0)
    errors = [cluster.rejections[name.encode()] for name in "abc"]
    assert {(error.code, error.retryable, error.outcome) for error in errors} == {
        ("version_not_in_force", True, "not_applied")
    }
    assert [entry for entry in cluster.truth.values() if entry.kind == EntryKind.COMMANDS] == []
    assert cluster[leader].version.explain_wait() == "the states differ"


@pytest.mark.parametrize("is_voter", [True, False])
@pytest.mark.parametrize("is_down", [True, False])
def test_a_removed_member_neither_receives_nor_holds_a_version_that_it_lacks(is_voter: bool, is_down: bool) -> None:
    cluster = with_data_of(5)
    leader = cluster.elect("abc")
    old, core = cluster.follower(leader) if is_voter else "d", cluster[leader].core
    announce(cluster, 6)
    announce(cluster, 5, old)
    assert raised(cluster) == []
    if is_down:
        cluster.kill(old)
    cluster.eat = lambda message: message.sender == node_id(old)  # The leader keeps sending to it after the removal.
    before = core.placed.configuration
    voters, learners = ([one for one in some if one.id != node_id(old)] for some in (before.voters, before.learners))
    core.change_configuration(voters, learners, core.placed.id, cluster.now)
    cluster.run(1.0)
    assert raised(cluster) == [6]
    assert [entry for entry in cluster.site(old).disk.entries if entry.kind == EntryKind.VERSION] == []
