"""Rule 29 (leases) on three real members in virtual time: heavy transactions do not cost other clients their locks."""

from functools import partial
from types import SimpleNamespace

import pytest
from tests.simulation.scripted import ScriptedCluster, running_cluster

TTL = 3
HEAVY = {"if": [{"prefix": f"{number}/", "exists": False} for number in range(128)], "then": [{"delete": "x"}]}


def pause_between_slices(cluster: ScriptedCluster, seconds: float) -> None:
    """Computing takes no virtual time, so this makes applying slow. HEAVY takes about 60 slices."""
    for member in cluster.members:
        assert member.node is not None
        scheduler = member.node.scheduler
        slow = SimpleNamespace(submit=partial(member.loop.call_later, seconds, scheduler.submit), is_busy=False)
        member.node.active_driver().state.applier._scheduler = slow  # type: ignore[assignment]


@pytest.mark.parametrize("leader_changes", [False, True])
@pytest.mark.parametrize("seed", range(2))
def test_heavy_transactions_do_not_evict_lock_holders_or_waiters(seed: int, leader_changes: bool) -> None:
    with running_cluster(seed) as cluster:
        first, (follower, successor) = cluster.leader, cluster.followers
        held = cluster.call(follower, "POST", "/v1/locks/job", {"ttl_seconds": TTL}).json
        lease = cluster.lease_key("kept", TTL)
        cluster.lease_key("abandoned", TTL)
        waiter = cluster.send(follower, "POST", "/v1/locks/job", {"ttl_seconds": TTL, "wait_seconds": 600})
        cluster.sleep(0.5)
        pause_between_slices(cluster, 0.15)
        for member in (follower, successor):  # Each member admits only one such transaction at a time.
            cluster.send(member, "POST", "/v1/txn", HEAVY)
        cluster.send(first, "PUT", "/v1/kv/kept?ttl_seconds=3", b"competitor", if_none_match="*")
        cluster.sleep(0.2)
        cluster.send(first, "PUT", "/v1/kv/after", b"")
        started_at = cluster.now
        while not cluster.has_key("after") or cluster.has_key("abandoned"):
            assert cluster.now < started_at + 60, "the transactions and the expiry are applied in the end"
            for member in cluster.members:
                by_token = cluster.send(member, "POST", "/v1/locks/job/keepalive", {"token": held["token"]})
                assert cluster.finish(by_token, TTL / 5).status == 200
            if not leader_changes:  # a new leader waits for the competitor's write, which may have been acknowledged
                by_lease = cluster.send(follower, "POST", f"/v1/leases/{lease}/keepalive")
                assert cluster.finish(by_lease, TTL / 5).status == 200
            elif cluster.leader is first:
                cluster.transfer(successor)
            cluster.sleep(TTL / 3)
        assert cluster.now > started_at + 12, "applying took longer than a TTL, and than a queue entry lasts"
        assert waiter.status is None
        pause_between_slices(cluster, 0.0)  # The followers may still be behind.
        cluster.call(follower, "DELETE", "/v1/locks/job", if_match=f'"{held["token"]}"')
        assert cluster.finish(waiter).status == 201
