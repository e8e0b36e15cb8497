"""Checks which members and causes the overview names, for real members with lasting faults in virtual time."""

from functools import partial

import pytest
from tests.simulation.infrastructure import process
from tests.simulation.overview import overview
from tests.simulation.scripted import running_cluster

from oarlock.runtime.host.injected_dependencies import Host

CODES = ("commit_stalled", "member_impaired", "slow_syncs", "cpu_throttled", "peer_unreachable", "name_lookup_failed")


def causes(cluster):
    return {problem.summary for problem in overview(cluster).problems if problem.code in CODES}


def write(cluster, seconds, value=b"v"):
    """Sends a put every second, and returns every cause that was named in that time."""
    named, leader = set(), cluster.leader
    for _ in range(seconds):
        cluster.send(leader, "PUT", "/v1/kv/k", value)
        cluster.sleep(1)
        named |= causes(cluster)
    return named


def test_hung_follower_is_named_and_stalls_an_idle_cluster_once_the_other_follower_is_down() -> None:
    with running_cluster(0) as cluster:
        hung, healthy = cluster.followers
        hung.disk.hung = True
        write(cluster, 8)
        assert overview(cluster).verdict.text == f"Degraded: {hung.name} has a hung disk; tolerates no failures"
        healthy.kill()
        cluster.sleep(13)
        assert overview(cluster).verdict.text == f"Stalled: the leader {cluster.leader.name} cannot commit writes"


@pytest.mark.parametrize("sync_seconds", [0.2, 1.5, 4])
def test_slowness_of_all_disks_is_named_but_is_not_a_stall(sync_seconds) -> None:
    with running_cluster(0) as cluster:
        for member in cluster.members:
            member.disk.sync_delay = sync_seconds
        assert write(cluster, 28) == {f"{one.name} has a slow disk" for one in cluster.members if sync_seconds > 0.5}
        assert overview(cluster).verdict.tolerated_failures == 1
        for member in cluster.members:
            member.disk.sync_delay = 0
        write(cluster, 25)
        assert causes(cluster) == set()


@pytest.mark.parametrize("size", [1, 3])
def test_cluster_is_critical_while_all_disks_hang(size) -> None:
    with running_cluster(0, size) as cluster:
        for member in cluster.members:
            member.disk.hung = True
        write(cluster, 25)
        assert causes(cluster) >= {f"{member.name} has a hung disk" for member in cluster.members}
        assert overview(cluster).verdict.level == "critical"
        for member in cluster.members:
            member.disk.unhang()
        cluster.sleep(12)
        assert overview(cluster).verdict.level == "healthy"


def test_leader_that_cannot_replicate_names_the_voter_that_it_waits_for() -> None:
    with running_cluster(0, 2) as cluster:
        cluster.network.small_mtu = {cluster.leader.name}
        write(cluster, 17, bytes(4000))
        stall = overview(cluster).problems[0]
        assert (stall.code, stall.detail) == ("commit_stalled", f"It is waiting for {cluster.followers[0].name}.")


def test_broken_links_are_named_until_they_work() -> None:
    with running_cluster(0) as cluster:
        first, second = (member.name for member in cluster.followers)
        others = ", ".join(sorted((cluster.leader.name, second)))
        cluster.network.cut = {(first, second)}
        assert write(cluster, 8) == set()
        assert write(cluster, 10) == {f"{second} cannot reach {first}"}
        cluster.isolate(cluster.followers[0])
        cluster.sleep(18)
        assert causes(cluster) == {f"{first} cannot reach {others}"}
        cluster.network.heal()
        cluster.sleep(3)
        assert causes(cluster) == set()


def test_members_are_not_blamed_for_a_peer_that_is_down_or_has_just_returned() -> None:
    with running_cluster(0) as cluster:
        leader, follower = cluster.leader, cluster.followers[0]
        follower.kill()
        assert write(cluster, 15) == set()
        cluster.isolate(follower)
        follower.start()
        assert write(cluster, 5) == set()
        assert list(leader.node.status().peer_errors) == [follower.node.node_id]
        cluster.network.heal()
        assert write(cluster, 10) == set()


def test_pause_of_a_leader_is_neither_a_stall_nor_a_slow_disk() -> None:
    with running_cluster(0, 1) as cluster:
        leader = cluster.leader
        leader.disk.sync_delay = 0.3
        cluster.send(leader, "PUT", "/v1/kv/k", b"v")
        cluster.sleep(0.15)
        cluster.pause(leader, 30)
        assert write(cluster, 5) == set()


def host_with(read, **fields):
    return Host(**fields | {"throttled_seconds": partial(read, fields["monotonic"], fields["monotonic"]())})


@pytest.mark.parametrize(("ratio", "seconds", "is_named"), [(0.9, 60, True), (0.9, 10, False), (0.3, 60, False)])
def test_lasting_throttling_is_named_but_impairs_no_member(monkeypatch, ratio, seconds, is_named) -> None:
    monkeypatch.setattr(process, "Host", partial(host_with, lambda now, start: ratio * min(now() - start, seconds)))
    with running_cluster(0) as cluster:
        expected = {f"{member.name} is throttled by its CPU limit" for member in cluster.members if is_named}
        assert write(cluster, 22) == expected
        assert overview(cluster).verdict.tolerated_failures == 1
