"""A token expires while a client uses it, on three real members in virtual time (rule 36).

Members cache a token for a second, and expiry changes no replicated state, so only the clock can invalidate the token.
"""

from collections.abc import Iterator
from typing import Any

import pytest
from tests.simulation.scripted import Call, ScriptedCluster, running_cluster

from oarlock.api.admin.tokens import TokenAdmin
from oarlock.api.limits import Limits
from oarlock.machine.auth import tokens as access
from oarlock.runtime.auth_gate import ALONE_SECONDS
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service import auth
from oarlock.service.auth import CLUSTER
from oarlock.wire.auth_models import AuthRequest, TokenRequest

NDJSON = "application/x-ndjson"
ALL = {"read": [""], "write": [""], "lock": [""]}
MARGIN = 0.05  # seconds around the expiry in which a request may go either way


@pytest.fixture(params=range(2), ids="seed{}".format)
def cluster(request: pytest.FixtureRequest) -> Iterator[ScriptedCluster]:
    with running_cluster(request.param) as running:
        running.call(running.leader, "PUT", "/v1/kv/key", b"old")
        running.on(running.leader, lambda node: TokenAdmin(node, Limits()).switch_auth(AuthRequest(enabled=True)))
        running.sleep(0.3)
        yield running


def issue(cluster: ScriptedCluster, name: str, **fields: Any) -> str:
    """Returns the Authorization header of a new token, once every member has applied it."""
    request = TokenRequest(name=name, **(ALL | fields))
    made = cluster.on(cluster.leader, lambda node: TokenAdmin(node, Limits()).issue(request, CLUSTER, RequestUsage()))
    cluster.sleep(0.2)
    return f"Bearer {made.token}"


def test_every_request_succeeds_until_the_expiry_and_none_after_it(cluster: ScriptedCluster) -> None:
    """The requests follow each other closely enough to keep the token in every member's cache."""
    other = issue(cluster, "other")
    held = cluster.call(cluster.leader, "POST", "/v1/locks/job", {"ttl_seconds": 60}, authorization=other).json
    ttl = round(cluster.rng.uniform(1.5, 2.0), 2)
    expires_at, token = cluster.now + ttl, issue(cluster, "short", ttl_seconds=ttl)
    requests = [
        ("PUT", "/v1/kv/key", b"new"),
        ("GET", "/v1/kv/key", None),
        ("GET", "/v1/kv/key?consistency=stale", None),
        ("GET", "/v1/kv?prefix=k", None),
        ("DELETE", "/v1/kv/absent?idempotent", None),
        ("POST", "/v1/txn", {"then": [{"get": "key"}]}),
        ("POST", "/v1/txn", {"then": [{"put": "key", "value": "new"}]}),
        ("POST", f"/v1/leases/{held['lease']}/keepalive", None),
        ("GET", f"/v1/leases/{held['lease']}", None),
        ("GET", "/v1/locks/job", None),
        ("POST", "/v1/locks/job/keepalive", {"token": held["token"]}),
    ]
    calls: list[tuple[str, Call]] = []
    while cluster.now < expires_at + 2 * auth.CACHE_SECONDS:
        for member in cluster.members:
            calls += [(f"{one[0]} {one[1]}", cluster.send(member, *one, authorization=token)) for one in requests]
        cluster.sleep(cluster.rng.uniform(0.2, 0.35))
    for _, call in calls:
        cluster.finish(call)
    before = {(name, call.status) for name, call in calls if (call.finished_at or 0) < expires_at - MARGIN}
    after = {(name, call.status) for name, call in calls if call.sent_at > expires_at + MARGIN}
    assert {status for _, status in before} == {200, 204}, before
    assert [one for one in sorted(after) if one[1] != 401] == []
    assert cluster.call(cluster.leader, "GET", "/v1/kv/key", authorization=other).status == 200


def test_a_request_that_waits_past_the_expiry_returns_no_data(cluster: ScriptedCluster) -> None:
    writer, token = issue(cluster, "writer"), issue(cluster, "short", ttl_seconds=2)
    revision = cluster.call(cluster.leader, "PUT", "/v1/kv/key", b"old", authorization=writer).json["revision"]
    targets = (
        f"/v1/kv/key?wait_revision={revision}",
        f"/v1/kv/key?min_revision={revision + 1}",
        f"/v1/kv?prefix=k&min_revision={revision + 1}",
    )
    calls = [cluster.send(one, "GET", target, authorization=token) for one in cluster.members for target in targets]
    cluster.sleep(2.2)
    cluster.call(cluster.leader, "PUT", "/v1/kv/key", b"secret", authorization=writer)
    assert [cluster.finish(call).status for call in calls] == [401] * len(calls)


def test_a_waiter_does_not_acquire_a_lock_after_the_expiry(cluster: ScriptedCluster) -> None:
    holder, token = issue(cluster, "holder"), issue(cluster, "short", ttl_seconds=2)
    held = cluster.call(cluster.leader, "POST", "/v1/locks/job", {"ttl_seconds": 60}, authorization=holder).json
    body = {"ttl_seconds": 60, "wait_seconds": 30}
    waiter = cluster.send(cluster.rng.choice(cluster.members), "POST", "/v1/locks/job", body, authorization=token)
    cluster.sleep(2.2)
    cluster.call(cluster.leader, "DELETE", "/v1/locks/job", if_match=f'"{held["token"]}"', authorization=holder)
    assert cluster.finish(waiter).status == 401
    assert cluster.call(cluster.leader, "GET", "/v1/locks/job", authorization=holder).json["holder"] is None


def test_idle_streams_end_after_the_expiry(cluster: ScriptedCluster) -> None:
    lasting, token = issue(cluster, "lasting"), issue(cluster, "short", ttl_seconds=2)
    streams = {
        one: [
            cluster.send(member, "GET", target, accept=NDJSON, authorization=one)
            for member in cluster.members
            for target in ("/v1/watch?key=key", "/v1/elections/job/observe")
        ]
        for one in (lasting, token)
    }
    cluster.sleep(1.5)
    assert all(stream.lines and stream.finished_at is None for stream in streams[token])
    cluster.sleep(10)
    assert [stream.lines[-1].get("code") for stream in streams[token]] == ["unauthenticated"] * 6
    assert all(stream.finished_at is None for stream in streams[lasting])


def test_more_tokens_than_the_cache_holds_keep_their_own_permissions(
    cluster: ScriptedCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(auth, "MAX_CACHED", 3)
    tokens = [issue(cluster, f"user{number}", write=[f"{number}/"]) for number in range(7)]
    for _ in range(80):
        user, owner = cluster.rng.randrange(7), cluster.rng.randrange(7)
        call = cluster.call(cluster.leader, "DELETE", f"/v1/kv/{owner}/x?idempotent", authorization=tokens[user])
        assert call.status == (204 if user == owner else 403)


def test_each_replacement_of_a_cached_token_takes_effect(cluster: ScriptedCluster) -> None:
    """The secret stays the same, and the token is replaced more often than it remembers its former numbers."""
    secret = "web." + "s" * 43
    digest, token = access.digest_of(secret.encode()).hex(), f"Bearer {secret}"
    for turn in range(access.MAX_FORMER + 3):
        issue(cluster, "web", sha256=digest, write=[f"{turn}/"], replace=True, ttl_seconds=1)
        for member in cluster.members:
            calls = [
                cluster.call(member, "PUT", f"/v1/kv/{one}/x", b"", authorization=token) for one in (turn, turn - 1)
            ]
            assert [call.status for call in calls] in ([200, 403], [201, 403])
    cluster.sleep(1)
    assert cluster.call(cluster.leader, "PUT", f"/v1/kv/{turn}/x", b"", authorization=token).status == 401


def test_the_leader_decides_the_expiry_for_writes_through_a_follower_with_a_late_clock(
    cluster: ScriptedCluster,
) -> None:
    follower, token = cluster.followers[0], issue(cluster, "short", ttl_seconds=2)
    follower.wall_offset_ms = -60_000
    held = cluster.call(follower, "POST", "/v1/locks/job", {"ttl_seconds": 60}, authorization=token).json
    cluster.sleep(2)
    for request in (("PUT", "/v1/kv/key", b"new"), ("POST", f"/v1/leases/{held['lease']}/keepalive")):
        assert cluster.call(follower, *request, authorization=token).status == 401


def test_continuous_use_does_not_keep_a_token_cached_on_an_isolated_member(cluster: ScriptedCluster) -> None:
    """Such a member cannot learn of a revocation, so it must stop serving stale reads."""
    follower, token = cluster.followers[0], issue(cluster, "lasting")
    cluster.isolate(follower)
    start = cluster.now
    while cluster.call(follower, "GET", "/v1/kv/key?consistency=stale", authorization=token).status == 200:
        assert cluster.now < start + ALONE_SECONDS + auth.CACHE_SECONDS + MARGIN < start + 32
        cluster.sleep(0.4)
    assert cluster.now > start + ALONE_SECONDS - 1
