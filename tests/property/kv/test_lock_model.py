"""Tests repeated and canceled lock requests on three real members, in virtual time.

In the model, a client holds a lock from the response that grants the lock until the client releases it. All requests of
a client use the same lease, so they share one queue entry.
"""

from collections.abc import Iterator

import pytest
from tests.simulation.infrastructure.process import Process
from tests.simulation.scripted import Call, ScriptedCluster, running_cluster

LOCK = "/v1/locks/job"


@pytest.fixture
def cluster() -> Iterator[ScriptedCluster]:
    with running_cluster(0) as running:
        yield running


def grant(cluster: ScriptedCluster) -> str:
    return cluster.call(cluster.leader, "POST", "/v1/leases", {"ttl_seconds": 3600}).json["lease"]


def request(cluster: ScriptedCluster, member: Process, lease: str, path: str = LOCK) -> Call:
    return cluster.send(member, "POST", path, {"lease": lease, "wait_seconds": 600})


def queue(cluster: ScriptedCluster) -> list[int]:
    """Returns the fencing tokens of the holder and the waiters."""
    shown = cluster.call(cluster.leader, "GET", LOCK).json
    return [entry["token"] for entry in (shown["holder"], *shown["queue"]) if entry]


def release(cluster: ScriptedCluster, token: int) -> None:
    assert cluster.call(cluster.leader, "DELETE", LOCK, if_match=f'"{token}"').status == 204


@pytest.mark.parametrize("path", [LOCK, "/v1/elections/job"])
def test_a_canceled_attempt_that_commits_after_its_retry_keeps_the_lock(cluster: ScriptedCluster, path: str) -> None:
    lease, slow = grant(cluster), cluster.followers[0]
    slow.loop.pause()
    request(cluster, slow, lease, path).disconnect()
    retry = cluster.finish(request(cluster, cluster.leader, lease, path))
    slow.loop.resume()
    cluster.sleep(1)
    assert cluster.leader.node.revision > retry.json["token"], "the first attempt was not committed"
    assert queue(cluster) == [retry.json["token"]]


def test_a_canceled_attempt_that_commits_before_its_retry_keeps_the_lock(cluster: ScriptedCluster) -> None:
    holder = cluster.finish(request(cluster, cluster.leader, grant(cluster)))
    lease, slow = grant(cluster), cluster.followers[0]
    attempt = request(cluster, slow, lease)
    cluster.sleep(0.5)
    slow.loop.pause()
    attempt.disconnect()
    release(cluster, holder.json["token"])
    retry = cluster.finish(request(cluster, cluster.leader, lease))
    slow.loop.resume()
    cluster.sleep(1)
    assert queue(cluster) == [retry.json["token"]]


def test_a_canceled_request_releases_a_lock_that_no_other_request_shares(cluster: ScriptedCluster) -> None:
    lease, before = grant(cluster), cluster.leader.node.revision
    request(cluster, cluster.leader, lease).disconnect()
    cluster.sleep(1)
    assert (queue(cluster), cluster.leader.node.revision) == ([], before + 2)


def test_a_waiter_leaves_the_queue_when_its_latest_request_is_canceled(cluster: ScriptedCluster) -> None:
    cluster.finish(request(cluster, cluster.leader, grant(cluster)))
    lease, calls = grant(cluster), []
    for member in cluster.followers:
        calls.append(request(cluster, member, lease))
        cluster.sleep(0.5)
    for call, remaining in zip(calls, (2, 1), strict=True):
        call.disconnect()
        cluster.sleep(0.5)
        assert len(queue(cluster)) == remaining


@pytest.mark.parametrize("seed", range(3))
def test_a_holder_keeps_its_lock_through_repeated_and_canceled_requests(seed: int) -> None:
    with running_cluster(seed) as cluster:
        rng, leases = cluster.rng, [grant(cluster) for _ in range(3)]
        calls: list[Call] = []
        released: set[int] = set()
        for step in range(60):
            slow = rng.choice(cluster.followers)
            slow.loop.pause()
            for number in range(rng.randrange(4)):
                body = {"lease": rng.choice(leases), "wait_seconds": rng.choice((0, 0.1, 600, 600))}
                headers = {"idempotency_key": f"{step}-{number}"} if rng.random() < 0.2 else {}
                calls.append(cluster.send(rng.choice(cluster.members), "POST", LOCK, body, **headers))
                if rng.random() < 0.7:
                    rng.choice(calls[-3:]).disconnect()
                cluster.sleep(rng.choice((0, 0.002, 0.05)))
            slow.loop.resume()
            held = {call.json["token"] for call in calls if call.status == 201} - released
            assert held <= set(queue(cluster)[:1]), "a client lost a lock that it had not released"
            if held and rng.random() < 0.4:
                release(cluster, *held)
                released |= held
        assert len(released) >= 5, "the lock changed hands too rarely to test anything"
