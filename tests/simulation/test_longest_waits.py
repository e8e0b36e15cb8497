"""The longest `wait_seconds` run out on time, on a simulated clock."""

from tests.simulation.scripted import running_cluster

WEEK_SECONDS = 7 * 86_400


def test_wait_for_a_key_lasts_300_seconds() -> None:
    with running_cluster(0) as cluster:
        poll = cluster.send(cluster.followers[0], "GET", "/v1/kv/key?wait_revision=0&wait_seconds=300")
        assert cluster.finish(poll, 301).status == 304
        assert cluster.now - poll.sent_at >= 300


def test_wait_for_a_lock_lasts_seven_days() -> None:
    """The member is paused for all but the first and the last minute, because a week has too many heartbeats."""
    with running_cluster(0, size=1) as cluster:
        member, body = cluster.leader, {"ttl_seconds": 2 * WEEK_SECONDS, "wait_seconds": WEEK_SECONDS}
        assert cluster.call(member, "POST", "/v1/locks/job", body).status == 201
        waiter = cluster.send(member, "POST", "/v1/locks/job", body)
        cluster.sleep(60)
        cluster.pause(member, WEEK_SECONDS - 120)
        assert cluster.finish(waiter, 61).json["code"] == "held"
        assert cluster.now - waiter.sent_at >= WEEK_SECONDS
