"""Sweeps lasting disk and network delays across the election timeout of 1 s (safety rules 57 and 58)."""

import pytest
from tests.simulation.infrastructure.network import MTU_BYTES, Pipe
from tests.simulation.scripted import running_cluster

from oarlock.raft.errors import ConfigurationRefused

SIZES = (1, 2, 3, 4, 5)


def terms(cluster):
    return {member.node.term for member in cluster.members if member.up}


def losses(member):
    return {str(cause): count for cause, count in member.node.metrics.leader_losses.items() if count}


def impairments(cluster):
    return {one.name: cause for one in cluster.members if one.up and (cause := one.node.status().impairment)}


def use(cluster, members, seconds, value=b"v"):
    """Sends a put and a read every 0.5 s, without waiting for responses. Returns the errors that the clients got."""
    calls = []
    for number in range(round(2 * seconds)):
        member = members[number % len(members)]
        calls += [cluster.send(member, "PUT", "/v1/kv/k", value), cluster.send(member, "GET", "/v1/kv/k")]
        cluster.sleep(0.5)
    return [call.json["code"] for call in calls if cluster.finish(call).status not in (200, 201, 404)]


def wait_for_commit(cluster, seconds):
    """Waits until a running leader has committed an entry in its term."""
    cluster.until(lambda: any(one.up and one.node.driver.core.noop_committed for one in cluster.members), seconds)


@pytest.mark.ci_cases("1-1.5", "3-0.6", "3-1.5", "3-4", "5-1.5")
@pytest.mark.parametrize("sync_seconds", [0.3, 0.6, 1, 1.5, 2.5, 4])
@pytest.mark.parametrize("size", SIZES)
def test_leader_stays_if_all_disks_are_slow(size, sync_seconds) -> None:
    with running_cluster(size, size) as cluster:
        before, leader = terms(cluster), cluster.leader
        for member in cluster.members:
            member.disk.sync_delay = sync_seconds
        errors = use(cluster, cluster.members, 10)
        assert set(errors) <= (set() if sync_seconds < 2 else {"timeout"})  # A write waits for up to two syncs.
        for _ in range(3):  # After a short pause, a write waits behind the watermark's sync.
            cluster.send(leader, "PUT", "/v1/kv/k", b"v")
            cluster.sleep(0.1)
            cluster.until(lambda: leader.node.driver.core.durable_index == leader.node.driver.core.last_index)
            cluster.sleep(0.05)
        assert (terms(cluster), losses(leader), impairments(cluster)) == (before, {}, {})


@pytest.mark.ci_cases("3-1.5-all", "3-4-one", "5-4-all")
@pytest.mark.parametrize("slow", ["all", "one"])
@pytest.mark.parametrize("sync_seconds", [0.3, 0.6, 1, 1.5, 2.5, 4])
@pytest.mark.parametrize("size", [3, 4, 5])
def test_killed_leader_is_replaced_on_slow_disks(size, sync_seconds, slow) -> None:
    with running_cluster(size, size) as cluster:
        leader, followers = cluster.leader, cluster.followers
        for member in followers if slow == "all" else followers[:1]:
            member.disk.sync_delay = sync_seconds
        leader.kill()
        wait_for_commit(cluster, 3 + 15 * sync_seconds)
        elected = max(terms(cluster))
        use(cluster, followers, 10)
        assert max(terms(cluster)) == elected


@pytest.mark.ci_cases("2-1.5", "3-0.6", "3-1.5", "3-60")
@pytest.mark.parametrize("sync_seconds", [0.3, 0.6, 1.5, 4, 60])
@pytest.mark.parametrize("size", SIZES)
def test_leader_with_a_slow_disk_resigns_only_for_a_faster_quorum(size, sync_seconds) -> None:
    with running_cluster(size, size) as cluster:
        leader, followers = cluster.leader, cluster.followers
        leader.disk.sync_delay = sync_seconds
        use(cluster, followers or [leader], 4)
        assert losses(leader) == ({"disk_hung": 1} if size > 2 and sync_seconds > 1 else {})
        if size > 2:
            settled = terms(cluster)
            assert (use(cluster, followers, 10), terms(cluster)) == ([], settled)


def test_transfer_succeeds_on_slow_disks_under_load() -> None:
    with running_cluster(0) as cluster:
        leader, target = cluster.leader, cluster.followers[0]
        for member in cluster.members:
            member.disk.sync_delay = 1.5
        use(cluster, [leader], 2)
        cluster.send(leader, "PUT", "/v1/kv/k", b"v")
        cluster.sleep(0.1)
        cluster.on(leader, lambda node: node.transfer(target.node.node_id, 15))
        assert (cluster.leader, losses(leader)) == (target, {"transfer": 1})


@pytest.mark.ci_cases("3-0.75-leader", "5-0.75-all")
@pytest.mark.parametrize("slow", ["leader", "follower", "all"])
@pytest.mark.parametrize("round_trip_seconds", [0.2, 0.4, 0.6, 0.75])
@pytest.mark.parametrize("size", SIZES[1:])
def test_reads_and_keepalives_succeed_on_slow_links(size, round_trip_seconds, slow) -> None:
    with running_cluster(size, size) as cluster:
        lease, before = cluster.lease_key("leased", 60), terms(cluster)
        affected = {"leader": [cluster.leader], "follower": cluster.followers[:1], "all": cluster.members}[slow]
        cluster.network.slow = {member.name: round_trip_seconds / 2 for member in affected}
        assert use(cluster, cluster.members, 5) == []
        for member in cluster.members:
            assert cluster.call(member, "POST", f"/v1/leases/{lease}/keepalive").status == 200
        assert (terms(cluster), impairments(cluster)) == (before, {})


@pytest.mark.parametrize(("round_trip_seconds", "expected"), [(1.15, {}), (1.7, {"majority_lost": 1})])
def test_leader_waits_longer_for_replies_than_followers_wait_for_heartbeats(round_trip_seconds, expected) -> None:
    """The leader's silence is the sum of the delays in both directions."""
    with running_cluster(0) as cluster:
        leader = cluster.leader
        cluster.network.slow = {leader.name: round_trip_seconds / 2}
        cluster.sleep(3)
        assert losses(leader) == expected


@pytest.mark.parametrize("size", SIZES[1:])
def test_leader_whose_large_packets_are_dropped_resigns_if_the_others_are_a_quorum(size) -> None:
    with running_cluster(size, size) as cluster:
        leader, followers = cluster.leader, cluster.followers
        cluster.network.small_mtu = {leader.name}
        cluster.send(leader, "PUT", "/v1/kv/k", bytes(4000))
        cluster.sleep(7)
        assert losses(leader) == ({"replication_failed": 1} if size > 2 else {})
        if size > 2:
            settled = terms(cluster)
            assert (use(cluster, followers, 10, bytes(4000)), terms(cluster)) == ([], settled)


def test_dropped_packets_of_one_follower_cause_no_election() -> None:
    with running_cluster(0) as cluster:
        before, (broken, healthy) = terms(cluster), cluster.followers
        cluster.network.small_mtu = {broken.name}
        assert (use(cluster, [cluster.leader, healthy], 10, bytes(4000)), terms(cluster)) == ([], before)


def test_resignations_become_rare_if_all_links_drop_large_packets() -> None:
    with running_cluster(0) as cluster:
        cluster.network.small_mtu = {member.name for member in cluster.members}
        use(cluster, cluster.members, 90, bytes(4000))
        assert 3 <= sum(losses(member).get("replication_failed", 0) for member in cluster.members) <= 9
        cluster.network.small_mtu = set()
        cluster.sleep(5)
        assert use(cluster, cluster.members, 2, bytes(4000)) == []


def impair(cluster, member, cause) -> None:
    """Starts the fault that leads to `cause`, or ends all of the member's faults if `cause` is None."""
    member.disk.unhang()
    member.disk.hung, member.disk.sync_delay = cause == "disk_hung", 2.0 * (cause == "disk_slow")
    cluster.network.small_mtu = {member.name} if cause == "not_receiving" else set()


@pytest.mark.parametrize("cause", ["disk_slow", "disk_hung", "not_receiving"])
@pytest.mark.parametrize("role", ["leader", "follower"])
def test_impaired_member_is_named_until_it_recovers_even_in_an_idle_cluster(role, cause) -> None:
    with running_cluster(0) as cluster:
        faulty = cluster.leader if role == "leader" else cluster.followers[0]
        others, node = [member for member in cluster.members if member is not faulty], faulty.node
        impair(cluster, faulty, cause)
        cluster.send(cluster.leader, "PUT", "/v1/kv/k", bytes(2000))
        cluster.sleep(8)
        assert use(cluster, others, 0.5, bytes(2000)) == []
        cluster.sleep(15)
        for _ in range(30):
            cluster.sleep(0.5)
            assert impairments(cluster) == {faulty.name: cause}
            assert (node.status().state, node.status().storage.healthy) == ("Lagging", True)
            assert (node.ready, node.drain.has_started) == ((True, False) if cause == "disk_slow" else (False, True))
            assert cluster.leader.node.driver.core.failure_tolerance == 0

        core = cluster.leader.node.driver.core
        kept = [voter for voter in core.placed.configuration.voters if voter.id in (core.node_id, node.node_id)]
        with pytest.raises(ConfigurationRefused, match="would lose quorum"):
            core.change_configuration(kept, (), core.placed.id, cluster.leader.node.host.monotonic())

        impair(cluster, faulty, None)
        cluster.until(lambda: node.ready and core.failure_tolerance == 1 and not impairments(cluster), 12)
        assert use(cluster, [faulty], 1) == []


@pytest.mark.parametrize("size", [1, 2, 3, 5])
def test_members_stay_ready_and_name_the_cause_if_all_disks_hang(size) -> None:
    with running_cluster(size, size) as cluster:
        for member in cluster.members:
            impair(cluster, member, "disk_hung")
        cluster.send(cluster.leader, "PUT", "/v1/kv/k", b"v")
        cluster.sleep(15)
        assert list(impairments(cluster).values()) == size * ["disk_hung"]
        assert all(member.node.ready for member in cluster.members)


def test_impaired_member_serves_stale_reads_again_once_the_majority_is_down() -> None:
    with running_cluster(0) as cluster:
        leader, (hung, healthy) = cluster.leader, cluster.followers
        use(cluster, [leader], 1)
        impair(cluster, hung, "disk_hung")
        use(cluster, [leader], 1)
        cluster.until(lambda: hung.node.drain.has_started)
        leader.kill()
        healthy.kill()
        cluster.until(lambda: hung.node.ready, 7)
        assert cluster.call(hung, "GET", "/v1/kv/k?consistency=stale").status == 200


def test_impaired_member_stays_unready_during_an_election() -> None:
    with running_cluster(0) as cluster:
        hung, healthy = cluster.followers
        impair(cluster, hung, "disk_hung")
        use(cluster, [healthy], 1)
        cluster.until(lambda: hung.node.drain.has_started)
        stages = set()
        hung.node.clients.on_change.append(lambda: stages.add(hung.node.drain.stage))
        cluster.transfer(healthy)
        cluster.sleep(10)
        assert stages == {"draining"}


def test_brief_stalls_and_pauses_impair_no_member() -> None:
    with running_cluster(0) as cluster:
        leader, follower = cluster.leader, cluster.followers[0]
        follower.node.clients.on_change.append(lambda: causes.update(impairments(cluster)))
        causes = {}
        for _ in range(3):
            impair(cluster, follower, "disk_hung")
            use(cluster, [leader], 2.5)
            impair(cluster, follower, None)
            use(cluster, [leader], 2)
        cluster.send(leader, "PUT", "/v1/kv/k", b"v")
        cluster.until(lambda: follower.node.driver.core.unwritten_bytes)
        cluster.pause(follower, 10)
        use(cluster, [leader], 5)
        assert causes == {}


def test_distant_follower_is_not_impaired_by_regular_writes() -> None:
    """Each heartbeat reply leaves before the latest entry arrives, so the leader always sees an idle follower."""
    with running_cluster(0) as cluster:
        leader = cluster.leader
        cluster.network.slow = {cluster.followers[0].name: 0.075}
        for _ in range(60):
            cluster.send(leader, "PUT", "/v1/kv/k", b"v")
            cluster.sleep(0.1)
            assert impairments(cluster) == {}


def test_distant_follower_recovers_although_heartbeats_overtake_its_entries(monkeypatch) -> None:
    def put_with_slow_start(pipe, item, size=0, put=Pipe.put):
        if size > MTU_BYTES and distant.name in pipe._way:
            pipe._last = cluster.now + 0.5
        put(pipe, item, size)

    with running_cluster(0) as cluster:
        leader, distant = cluster.leader, cluster.followers[0]
        cluster.network.slow = {distant.name: 0.1}
        impair(cluster, distant, "disk_hung")
        use(cluster, [leader], 6)
        assert impairments(cluster) == {distant.name: "disk_hung"}
        impair(cluster, distant, None)
        monkeypatch.setattr(Pipe, "put", put_with_slow_start)
        for _ in range(5):
            cluster.send(leader, "PUT", "/v1/kv/k", bytes(2000))
            cluster.sleep(2)
        assert (impairments(cluster), distant.node.ready) == ({}, True)


@pytest.mark.parametrize(("pauses", "expected"), [(1, None), (5, "disk_hung")])
def test_pause_during_a_sync_is_not_a_hung_disk_but_does_not_hide_one(pauses, expected) -> None:
    """The disk of a paused virtual machine is paused too, so the sync continues after the pause."""
    with running_cluster(0) as cluster:
        follower = cluster.followers[0]
        impair(cluster, follower, "disk_hung")
        use(cluster, [cluster.leader], 0.5)
        for _ in range(pauses):
            cluster.pause(follower, 6)
            cluster.sleep(0.3)
        impair(cluster, follower, None)
        cluster.sleep(4)
        assert follower.node.status().impairment == expected


def test_drains_of_different_owners_do_not_cancel_each_other() -> None:
    with running_cluster(0, 1) as cluster:
        member = cluster.leader

        def drain(owner, ttl_seconds):
            member.loop.call_soon(member.node.drain.request, 0, ttl_seconds, owner)
            cluster.sleep(1)
            return member.node.ready, member.node.drain.reported_stage

        assert drain("health", 2.5) == (False, "none")
        assert drain("admin", 0) == (False, "none")
        assert drain("admin", 60) == (False, "draining")  # The other drain has expired meanwhile.
        assert drain("admin", 0) == (True, "none")


def test_leader_with_a_hung_disk_resigns_although_it_reaches_only_one_follower() -> None:
    with running_cluster(0) as cluster:
        leader, followers = cluster.leader, cluster.followers
        cluster.network.cut = {(leader.name, followers[0].name), (followers[0].name, leader.name)}
        impair(cluster, leader, "disk_hung")
        cluster.send(leader, "PUT", "/v1/kv/k", b"v")
        cluster.sleep(9)
        assert use(cluster, followers, 2) == []


def test_disk_that_changes_from_hung_to_slow_is_never_reported_as_healthy() -> None:
    with running_cluster(0) as cluster:
        leader, follower = cluster.leader, cluster.followers[0]
        impair(cluster, follower, "disk_hung")
        use(cluster, [leader], 7)
        impair(cluster, follower, "disk_slow")
        for _ in range(30):
            use(cluster, [leader], 0.5)
            assert follower.name in impairments(cluster)
        assert impairments(cluster) == {follower.name: "disk_slow"}


def test_follower_does_not_count_while_its_log_waits_for_space() -> None:
    with running_cluster(0) as cluster:
        leader, full = cluster.leader, cluster.followers[0]
        capacity, full.disk.capacity_bytes = full.disk.capacity_bytes, 0
        use(cluster, [leader], 15, bytes(3000))
        assert (leader.node.driver.core.failure_tolerance, impairments(cluster)) == (0, {})
        full.disk.capacity_bytes = capacity
        cluster.until(lambda: leader.node.driver.core.failure_tolerance == 1, 5)


def test_followers_that_hang_together_never_become_unready() -> None:
    with running_cluster(0) as cluster:
        for member in cluster.followers:
            impair(cluster, member, "disk_hung")
        cluster.send(cluster.leader, "PUT", "/v1/kv/k", b"v")
        for _ in range(20):
            cluster.sleep(0.5)
            assert all(member.node.ready for member in cluster.members)
        assert len(impairments(cluster)) == 2


def test_former_leader_keeps_serving_during_its_stall() -> None:
    with running_cluster(0) as cluster:
        leader = cluster.leader
        impair(cluster, leader, "disk_hung")
        calls = []
        for _ in range(80):
            calls += [cluster.send(one, verb, "/v1/kv/k") for one in cluster.members for verb in ("PUT", "GET")]
            cluster.sleep(0.05)
        assert max(cluster.finish(call).finished_at - call.sent_at for call in calls) < 0.3
        assert ({call.status for call in calls} <= {200, 201, 404}, losses(leader)) == (True, {"disk_hung": 1})


@pytest.mark.parametrize("seconds", [7, 10, 12.5])
def test_recovered_member_starts_no_drain(seconds) -> None:
    with running_cluster(0) as cluster:
        follower, stages = cluster.followers[0], set()
        follower.node.clients.on_change.append(lambda: stages.add(follower.node.drain.stage))
        impair(cluster, follower, "disk_hung")
        assert (use(cluster, [follower], seconds), follower.node.ready) == ([], False)
        impair(cluster, follower, None)
        assert (use(cluster, [follower], 2), follower.node.ready) == ([], True)
        assert (use(cluster, [follower], 8), stages) == ([], {"none"})


def test_member_that_receives_entries_again_starts_no_drain() -> None:
    """No test write can prove that a network has recovered, so the member is still not ready when the drain is due."""
    with running_cluster(0) as cluster:
        follower, stages = cluster.followers[0], set()
        follower.node.clients.on_change.append(lambda: stages.add(follower.node.drain.stage))
        impair(cluster, follower, "not_receiving")
        assert (use(cluster, [cluster.leader], 10, bytes(2000)), follower.node.ready) == ([], False)
        impair(cluster, follower, None)
        assert (use(cluster, [follower], 10), follower.node.ready, stages) == ([], True, {"none"})


@pytest.mark.parametrize(("puts_per_second", "drains"), [(2, False), (150, True)])
def test_slow_follower_steps_aside_only_if_its_clients_wait(puts_per_second, drains) -> None:
    with running_cluster(0) as cluster:
        leader, slow = cluster.leader, cluster.followers[0]
        slow.disk.sync_delay = 4
        for _ in range(20 * puts_per_second):
            cluster.send(leader, "PUT", "/v1/kv/k", b"v")
            cluster.sleep(1 / puts_per_second)
        assert (slow.node.ready, slow.node.drain.has_started) == (not drains, drains)


def test_member_that_the_quorum_needs_is_ready() -> None:
    with running_cluster(0) as cluster:
        leader, (hung, other) = cluster.leader, cluster.followers
        impair(cluster, hung, "disk_hung")
        use(cluster, [leader], 15)
        other.kill()
        cluster.until(lambda: hung.node.ready, 2.5)
        impair(cluster, hung, None)
        cluster.transfer(hung)
        for _ in range(20):  # The new leader has not heard the dead voter, but must not count it.
            cluster.sleep(0.05)
            assert not leader.node.driver.core.is_spare


def test_stalled_member_postpones_its_commits_up_to_a_limit() -> None:
    with running_cluster(0) as cluster:
        stalled, sizes = cluster.followers[0], []
        pending = stalled.node.environment.pending
        impair(cluster, stalled, "disk_hung")
        for _ in range(100):
            assert use(cluster, [stalled], 0.5) == []
            sizes.append(len(pending.entries))
        assert 10 < max(sizes) < 100
        impair(cluster, stalled, None)
        cluster.until(lambda: not pending.entries, 1)


def test_former_leader_does_not_count_before_its_disk_works() -> None:
    with running_cluster(0) as cluster:
        stalled = cluster.leader
        impair(cluster, stalled, "disk_hung")
        use(cluster, [stalled], 2)
        core = cluster.leader.node.driver.core
        kept = [voter for voter in core.placed.configuration.voters if voter.id in (core.node_id, stalled.node.node_id)]
        with pytest.raises(ConfigurationRefused, match="would lose quorum"):
            core.change_configuration(kept, (), core.placed.id, cluster.leader.node.host.monotonic())
        assert (len(kept), core.failure_tolerance) == (2, 0)
