"""Checks when a member without a leader lets etcd's Go client repeat a call (safety rule 8, write outcomes)."""

import asyncio
from functools import partial

import pytest
from tests.integration.support.served_cluster import served_pair
from tests.support.raw_http2 import connect, message

from oarlock.api.etcd.redirects import NO_CONNECTION
from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.runtime.errors import no_leader, unknown_outcome
from oarlock.runtime.lifecycle import client_gate
from oarlock.runtime.lifecycle.client_lifecycle import Phase
from oarlock.service import auth

PUT = "/etcdserverpb.KV/Put", message(pb.PutRequest(key=b"k").SerializeToString())
DELETE = "/etcdserverpb.KV/DeleteRange", message(pb.DeleteRangeRequest(key=b"k").SerializeToString())
STALE_READ = "/etcdserverpb.KV/Range", message(pb.RangeRequest(key=b"k", serializable=True).SerializeToString())
AUTH_STATUS = "/etcdserverpb.Auth/AuthStatus", message(b"")
LEADER = "/v3electionpb.Election/Leader", message(b"")
GO = {"client_api_version": "3.7"}


async def outcome_at(member, request, **metadata):
    async with connect(member.ports[0]) as client:
        response = await client.complete(*request, **metadata)
    return response.code if response.code is not Code.UNAVAILABLE else response.text


def login(password: str):
    request = pb.AuthenticateRequest(name="admin", password=password)
    return "/etcdserverpb.Auth/Authenticate", message(request.SerializeToString())


async def test_member_without_a_leader_serves_known_tokens_and_redirects_others(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(client_gate, "ELECTION_TIMEOUTS", 0.1)
    async with served_pair(tmp_path) as (survivor, other):
        outcome = partial(outcome_at, survivor, **GO)
        revoked, token = await survivor.enable_authentication(), await survivor.enable_authentication()
        assert await outcome(PUT, token=token) is Code.OK
        assert await outcome(login(revoked), grpc_timeout="5S") is Code.INVALID_ARGUMENT
        await other.stop()
        await survivor.reach(Phase.NO_LEADER)
        cases = [
            (outcome(login(token), grpc_timeout="5S"), Code.OK),
            (outcome(login(token)), Code.OK),
            (outcome(STALE_READ, token=token, grpc_timeout="5S"), Code.OK),
            (outcome(login(revoked), grpc_timeout="5S"), NO_CONNECTION),
            (outcome(login("unknown"), grpc_timeout="1S"), NO_CONNECTION),
            (outcome(login("unknown")), NO_CONNECTION),
            (outcome(login(token), hasleader="true"), "etcdserver: no leader"),
            (outcome(STALE_READ, token=revoked, grpc_timeout="5S"), "etcdserver: no leader"),
            (outcome(STALE_READ, grpc_timeout="5S"), Code.INVALID_ARGUMENT),
            (outcome(AUTH_STATUS, token=token, grpc_timeout="5S"), Code.DEADLINE_EXCEEDED),
            (outcome(LEADER, token=token), Code.DEADLINE_EXCEEDED),
            (outcome(LEADER, token=token, hasleader="true"), "etcdserver: no leader"),
        ]
        assert await asyncio.gather(*(call for call, _ in cases)) == [expected for _, expected in cases]

        monkeypatch.setattr(auth, "ALONE_SECONDS", 0)  # The member may have missed a revocation by now.
        await asyncio.sleep(auth.CACHE_SECONDS)
        assert await outcome(login(token), grpc_timeout="5S") == NO_CONNECTION
        assert await outcome(STALE_READ, token=token, grpc_timeout="5S") == "etcdserver: no leader"


async def test_only_the_go_client_with_enough_time_is_sent_elsewhere(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(client_gate, "ELECTION_TIMEOUTS", 0.1)
    async with served_pair(tmp_path) as (survivor, other):
        outcome = partial(outcome_at, survivor)
        assert await outcome(PUT) is Code.OK
        await other.stop()
        await survivor.reach(Phase.NO_LEADER)
        last_index = survivor.node.driver.core.last_index
        assert await asyncio.gather(
            outcome(PUT, **GO, grpc_timeout="10S"),
            outcome(DELETE, **GO, grpc_timeout="10S"),
            outcome(PUT, **GO, grpc_timeout="1400m"),
            outcome(PUT, **GO, grpc_timeout="10S", hasleader="true"),
            outcome(PUT, **GO),
            outcome(PUT, grpc_timeout="10S"),
        ) == 2 * [Code.DEADLINE_EXCEEDED] + 4 * ["etcdserver: no leader"]
        assert survivor.node.driver.core.last_index == last_index


@pytest.mark.parametrize(
    ("error", "code"), [(no_leader(), Code.DEADLINE_EXCEEDED), (unknown_outcome("timeout", ""), Code.UNAVAILABLE)]
)
async def test_queued_put_is_repeated_only_if_it_was_not_proposed(tmp_path, error, code) -> None:
    assert await code_after(tmp_path, PUT, error) is code


async def test_write_with_a_handler_is_never_repeated(tmp_path) -> None:
    assert await code_after(tmp_path, DELETE, no_leader()) is Code.UNAVAILABLE


async def code_after(root, request, error):
    async with served_pair(root) as (member, _), connect(member.ports[0]) as client:
        assert (await client.complete(*PUT)).code is Code.OK
        member.node.submit = lambda command, waiter, **_: member.node.loop.call_soon(waiter.set_exception, error)
        return (await client.complete(*request, **GO, grpc_timeout="10S")).code
