"""Lease and lock timing over HTTP, on three real members in virtual time: pauses, failovers and lagging followers."""

from collections.abc import Iterator

import pytest
from tests.simulation.infrastructure.process import Process
from tests.simulation.scripted import Call, ScriptedCluster, running_cluster

from oarlock.kv.leases import lessor
from oarlock.runtime.clients import leader_state_requests
from oarlock.service.kv import locks

LATE = 0.75  # seconds by which a lease may outlive its TTL on an undisturbed leader


@pytest.fixture(params=[(seed, kind) for kind in ("lease", "ttl") for seed in range(2)], ids="{0[1]}-seed{0[0]}".format)
def cluster(request: pytest.FixtureRequest) -> Iterator[ScriptedCluster]:
    """The leader tracks granted leases and keys with a TTL in different ways."""
    seed, kind = request.param
    with running_cluster(seed) as running:
        running.grants_leases = kind == "lease"
        yield running


@pytest.fixture
def short_minute(monkeypatch: pytest.MonkeyPatch) -> None:
    """Leases above 2 s are checkpointed every 2 s. test_lease_time.py covers the real interval."""
    monkeypatch.setattr(lessor, "CHECKPOINT_ABOVE_MS", 2000)
    monkeypatch.setattr(lessor, "CHECKPOINT_SECONDS", 2.0)


def keepalive(cluster: ScriptedCluster, member: Process, lease: str) -> Call:
    return cluster.send(member, "POST", f"/v1/leases/{lease}/keepalive")


def acquire(cluster: ScriptedCluster, member: Process, **body: object) -> Call:
    return cluster.send(member, "POST", "/v1/locks/job", body)


def release(cluster: ScriptedCluster, holder: Call) -> None:
    assert cluster.call(cluster.leader, "DELETE", "/v1/locks/job", if_match=f'"{holder.json["token"]}"').status == 204


def check_expiry(cluster: ScriptedCluster, key: str, earliest: float, latest: float) -> None:
    cluster.sleep(earliest - cluster.now)
    assert cluster.has_key(key), "the lease expired early"
    cluster.sleep(latest - cluster.now)
    assert not cluster.has_key(key), "the lease outlives its TTL"


# -- pauses and leader changes


@pytest.mark.parametrize("pause", [0.9, 4.0, 30.0])
def test_pause_of_the_only_member_does_not_count_against_a_lease(pause: float) -> None:
    with running_cluster(0, size=1) as cluster:
        (member,) = cluster.members
        start = cluster.now
        lease = cluster.lease_key("key", 6)
        for _ in range(2):
            cluster.sleep(1)
            cluster.pause(member, pause)
        cluster.sleep(0.5)
        remaining = cluster.call(member, "GET", f"/v1/leases/{lease}").json["remaining_seconds"]
        assert 3.5 - 2 * lessor.PAUSE_SECONDS - 0.1 <= remaining <= 3.5 + LATE
        check_expiry(cluster, "key", cluster.now + remaining - 0.1, start + 6 + 2 * pause + LATE)
        start = cluster.now
        cluster.lease_key("later", 2)
        check_expiry(cluster, "later", start + 2, start + 2 + LATE)


@pytest.mark.parametrize("how", ["transfer", "pause", "kill"])
def test_a_leader_that_is_elected_again_does_not_use_its_old_deadlines(cluster: ScriptedCluster, how: str) -> None:
    first, lease = cluster.leader, cluster.lease_key("key", 6)
    cluster.sleep(cluster.rng.uniform(1, 4))
    if how == "transfer":
        cluster.transfer(cluster.followers[0])
    elif how == "pause":
        cluster.pause(first, 4)
    else:
        first.kill()
        cluster.sleep(4)
        first.start()
    for _ in range(3):
        cluster.sleep(2)
        assert cluster.finish(keepalive(cluster, cluster.leader, lease)).status == 200
    start = cluster.now
    cluster.transfer(first)
    check_expiry(cluster, "key", start + 6, cluster.now + 6 + LATE)


@pytest.mark.usefixtures("short_minute")
def test_leader_changes_do_not_extend_a_checkpointed_lease(cluster: ScriptedCluster) -> None:
    start = cluster.now
    cluster.lease_key("key", 12)
    for _ in range(3):
        cluster.sleep(2.5)
        cluster.transfer(cluster.rng.choice(cluster.followers))
    check_expiry(cluster, "key", start + 12, start + 12 + 3 * LATE + LATE)


@pytest.mark.usefixtures("short_minute")
@pytest.mark.parametrize("via", ["leader", "follower"])
def test_a_keepalive_of_a_checkpointed_lease_survives_an_immediate_failover(cluster: ScriptedCluster, via: str) -> None:
    lease = cluster.lease_key("key", 8)
    cluster.sleep(6.5)
    renewed = cluster.finish(keepalive(cluster, cluster.leader if via == "leader" else cluster.followers[0], lease))
    assert renewed.status == 200
    cluster.leader.kill()
    assert cluster.leader.up
    check_expiry(cluster, "key", renewed.sent_at + 8, cluster.now + 8 + LATE)


def test_a_new_leader_serves_no_lease_request_before_it_commits_in_its_term(cluster: ScriptedCluster) -> None:
    """The old leader acknowledges a revocation, and dies before its followers learn that the entry is committed."""
    old, followers, lease = cluster.leader, cluster.followers, cluster.lease_key("key", 30)
    cluster.sleep(0.3)
    assert cluster.call(old, "DELETE", f"/v1/leases/{lease}").status == 204
    revoked_at = old.state.applied.index
    cluster.isolate(old)
    old.kill()
    new = cluster.leader
    assert new.node.active_driver().core.commit_index < revoked_at
    calls = [keepalive(cluster, member, lease) for member in followers]
    calls.append(cluster.send(new, "GET", f"/v1/leases/{lease}"))
    assert [cluster.finish(call).status for call in calls] == [404] * 3


@pytest.mark.usefixtures("short_minute")
def test_a_new_leader_starts_no_ttl_before_it_applies_an_entry_of_its_term(cluster: ScriptedCluster) -> None:
    """The new leader's state still has a checkpoint, which an acknowledged keepalive has cleared."""
    lease = cluster.lease_key("key", 12)
    cluster.sleep(10.5)
    cluster.lagging = set(cluster.followers)
    renewed = cluster.finish(keepalive(cluster, cluster.leader, lease))
    assert renewed.status == 200
    cluster.leader.kill()
    driver = cluster.leader.node.active_driver()
    cluster.until(lambda: driver.core.noop_committed)
    cluster.sleep(0.3)
    assert driver.environment.applied.term < driver.core.term
    cluster.lagging = set()
    cluster.until(lambda: driver.environment.applied.term == driver.core.term)
    check_expiry(cluster, "key", renewed.sent_at + 12, cluster.now + 12 + LATE)


# -- followers


@pytest.mark.usefixtures("short_minute")
def test_keepalives_that_are_forwarded_together_get_their_own_responses(cluster: ScriptedCluster) -> None:
    """The keepalives of checkpointed leases wait for a log entry, and the others do not."""
    ttls = {cluster.lease_key(f"long{ttl}", ttl): ttl for ttl in (30, 31, 32)}
    for _ in range(2):
        cluster.sleep(2.5)
        ttls |= {cluster.lease_key(f"short{cluster.now}", 2): 2}
        leases = cluster.rng.choices([*list(ttls)[:3], list(ttls)[-1], "77"], k=300)  # more than one forward takes
        follower = cluster.followers[0]
        for lease, call in [(lease, keepalive(cluster, follower, lease)) for lease in leases]:
            cluster.finish(call)
            assert (call.status, call.json.get("ttl_seconds")) == ((200, ttls[lease]) if lease in ttls else (404, None))


@pytest.mark.parametrize("lag", [0.0, 1.2])
def test_a_lagging_follower_renews_a_lease_that_it_has_not_applied(cluster: ScriptedCluster, lag: float) -> None:
    """Even without an injected lag, a follower applies an entry later than the leader does."""
    follower = cluster.followers[0]
    cluster.lagging = {follower} if lag else set()
    lease = cluster.lease_key("key", 3)
    cluster.sleep(lag)
    renewed = keepalive(cluster, follower, lease)
    shown = cluster.send(follower, "GET", f"/v1/leases/{lease}")
    cluster.sleep(0.3)
    cluster.lagging = set()
    assert cluster.finish(renewed).status == 200
    assert cluster.finish(shown).json.get("keys") == ["key"]
    check_expiry(cluster, "key", renewed.sent_at + 3, cluster.now + 3 + LATE)


@pytest.mark.parametrize("lag", [0.0, 1.2])
def test_a_lagging_follower_does_not_renew_a_revoked_lease(cluster: ScriptedCluster, lag: float) -> None:
    follower, lease = cluster.followers[0], cluster.lease_key("key", 30)
    assert cluster.finish(keepalive(cluster, follower, lease)).status == 200
    cluster.sleep(0.3)
    cluster.lagging = {follower} if lag else set()
    assert cluster.call(cluster.leader, "DELETE", f"/v1/leases/{lease}").status == 204
    calls = [keepalive(cluster, follower, lease), cluster.send(follower, "GET", f"/v1/leases/{lease}")]
    cluster.sleep(lag)
    cluster.lagging = set()
    assert [cluster.finish(call).status for call in calls] == [404, 404]


@pytest.mark.parametrize("lag", [0.0, 1.2])
def test_a_lagging_follower_renews_a_lock_only_for_its_current_holder(cluster: ScriptedCluster, lag: float) -> None:
    """The previous holder's lease still exists, so only the lock's queue shows that it has lost the lock."""
    leader, follower = cluster.leader, cluster.followers[0]
    old = cluster.finish(acquire(cluster, leader, lease=cluster.lease_key("session", 30)))
    cluster.sleep(0.3)
    cluster.lagging = {follower} if lag else set()
    release(cluster, old)
    new = cluster.finish(acquire(cluster, leader, ttl_seconds=3))
    calls = [
        cluster.send(follower, "POST", "/v1/locks/job/keepalive", {"token": one.json["token"]}) for one in (old, new)
    ]
    shown = cluster.send(follower, "GET", "/v1/locks/job")
    cluster.sleep(lag)
    cluster.lagging = set()
    assert [cluster.finish(call).status for call in calls] == [412, 200]
    assert cluster.finish(shown).json["holder"]["token"] == new.json["token"]
    check_expiry(cluster, f"job/{new.json['lease']}", calls[1].sent_at + 3, cluster.now + 3 + LATE)


def test_a_follower_without_a_leader_acknowledges_no_keepalive(cluster: ScriptedCluster) -> None:
    follower, lease = cluster.followers[0], cluster.lease_key("key", 2)
    assert cluster.finish(keepalive(cluster, follower, lease)).status == 200
    cluster.isolate(follower)
    assert cluster.finish(keepalive(cluster, follower, lease)).status in (503, 504)


def test_a_lagging_follower_does_not_grant_a_lock_that_another_client_holds(cluster: ScriptedCluster) -> None:
    follower = cluster.followers[0]
    cluster.lagging = {follower}
    holder = cluster.finish(acquire(cluster, cluster.leader, ttl_seconds=30, owner="first"))
    waiter, impatient = (
        acquire(cluster, follower, ttl_seconds=5, wait_seconds=20),
        acquire(cluster, follower, ttl_seconds=5),
    )
    cluster.sleep(1)
    cluster.lagging = set()
    cluster.sleep(1)
    assert (waiter.status, impatient.status, impatient.json.get("owner")) == (None, 409, "first")
    release(cluster, holder)
    assert cluster.finish(waiter).status == 201


@pytest.mark.parametrize("entries", [1, 4, 9])
def test_a_lagging_leader_sees_a_revocation_behind_many_unapplied_entries(
    cluster: ScriptedCluster, entries: int
) -> None:
    """The leader reads its unapplied entries in parts. The keepalive of an unrelated lease does not wait for them."""
    leader, revoked, kept = cluster.leader, cluster.lease_key("revoked", 30), cluster.lease_key("kept", 30)
    cluster.lagging = {leader}
    for _ in range(entries):
        cluster.send(leader, "PUT", "/v1/kv/large", bytes(leader_state_requests.PREVIEW_BYTES // 4))
        cluster.sleep(0.02)
    cluster.send(leader, "DELETE", f"/v1/leases/{revoked}")
    cluster.sleep(0.1)
    calls = [keepalive(cluster, leader, lease) for lease in (revoked, kept)]
    cluster.sleep(0.2)
    assert [call.status for call in calls] == [None, 200]
    cluster.lagging = set()
    assert cluster.finish(calls[0]).status == 404


# -- when the time of a lease starts


@pytest.mark.parametrize(("ttl", "wait"), [(2, 1), (2, locks.ENTRY_TTL_SECONDS + 3), (locks.ENTRY_TTL_SECONDS + 2, 2)])
def test_the_ttl_of_a_lock_starts_when_the_waiter_acquires_it(
    cluster: ScriptedCluster, ttl: float, wait: float
) -> None:
    holder = cluster.finish(acquire(cluster, cluster.leader, ttl_seconds=60))
    waiter = acquire(cluster, cluster.rng.choice(cluster.members), ttl_seconds=ttl, wait_seconds=60)
    cluster.sleep(wait)
    assert waiter.status is None
    released_at = cluster.now
    release(cluster, holder)
    assert cluster.finish(waiter, 1).status == 201
    check_expiry(cluster, f"job/{waiter.json['lease']}", released_at + ttl, cluster.now + ttl + LATE)


def test_a_retried_acquire_restarts_the_ttl(cluster: ScriptedCluster) -> None:
    """A client that did not receive the first response counts the TTL from its second request."""
    first = cluster.call(cluster.leader, "POST", "/v1/locks/job", {"ttl_seconds": 3}, idempotency_key="once")
    cluster.sleep(2)
    second = cluster.call(cluster.followers[0], "POST", "/v1/locks/job", {"ttl_seconds": 3}, idempotency_key="once")
    assert second.json == first.json
    check_expiry(cluster, f"job/{first.json['lease']}", second.sent_at + 3, cluster.now + 3 + LATE)


def test_waiting_does_not_renew_a_lease_of_the_client(cluster: ScriptedCluster) -> None:
    cluster.finish(acquire(cluster, cluster.leader, ttl_seconds=60))
    start, ttl = cluster.now, locks.RENEW_SECONDS + 2
    waiter = acquire(cluster, cluster.followers[0], lease=cluster.lease_key("session", ttl), wait_seconds=60)
    check_expiry(cluster, "session", start + ttl, start + ttl + LATE)
    assert cluster.finish(waiter, locks.RENEW_SECONDS + 1).json["code"] == "place_lost"


@pytest.mark.parametrize("delay", [0.0, 0.7])
def test_wait_seconds_count_from_the_request(cluster: ScriptedCluster, delay: float) -> None:
    cluster.finish(acquire(cluster, cluster.leader, ttl_seconds=60))
    cluster.isolate(cluster.followers[0])
    waiter = acquire(cluster, cluster.followers[0], ttl_seconds=5, wait_seconds=4)
    cluster.sleep(delay)
    cluster.network.heal_cuts()
    assert cluster.finish(waiter).json["code"] == "held"
    assert 4 <= cluster.now - waiter.sent_at < 4.4


@pytest.mark.parametrize(("ttl", "entry_ttl"), [(1, 5), (7, 7), (60, 10)])
def test_queue_entry_of_a_dead_waiter_expires_after_its_ttl(cluster: ScriptedCluster, ttl: int, entry_ttl: int) -> None:
    cluster.finish(acquire(cluster, cluster.leader, ttl_seconds=600))
    body = {"ttl_seconds": ttl, "wait_seconds": 600}
    dead = cluster.call(cluster.followers[0], "POST", "/v1/locks/job", body, oarlock_heartbeat="1")
    assert dead.status == 202
    check_expiry(cluster, f"job/{dead.json['lease']}", dead.sent_at + entry_ttl, dead.sent_at + entry_ttl + LATE)


@pytest.mark.parametrize("phase", [0.2, 1.4, 2.8, 3.5])
def test_isolated_member_fails_a_waiting_request_before_its_queue_entry_expires(
    cluster: ScriptedCluster, phase: float
) -> None:
    """The waiter can then retry on another member with the same Idempotency-Key and keep its position."""
    cluster.finish(acquire(cluster, cluster.leader, ttl_seconds=60))
    body = {"ttl_seconds": 5, "wait_seconds": 60}
    waiter = cluster.send(cluster.followers[0], "POST", "/v1/locks/job", body, idempotency_key="waiter")
    cluster.sleep(phase)
    cluster.isolate(cluster.followers[0])
    assert cluster.finish(waiter).status in (503, 504)
    assert len(cluster.call(cluster.leader, "GET", "/v1/locks/job").json["queue"]) == 1
