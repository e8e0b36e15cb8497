"""Checks when a member without a leader lets etcd's Go client repeat a write (safety rule 8, write outcomes)."""

import asyncio

import pytest
from tests.integration.support.served_cluster import served_pair
from tests.support.raw_http2 import connect, message

from oarlock.api.rpc import Code
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.runtime.errors import no_leader, unknown_outcome
from oarlock.runtime.lifecycle import client_gate
from oarlock.runtime.lifecycle.client_lifecycle import Phase

PUT = "/etcdserverpb.KV/Put", message(pb.PutRequest(key=b"k").SerializeToString())
DELETE = "/etcdserverpb.KV/DeleteRange", message(pb.DeleteRangeRequest(key=b"k").SerializeToString())
GO = {"client_api_version": "3.7"}


async def test_only_the_go_client_with_enough_time_is_sent_elsewhere(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(client_gate, "ELECTION_TIMEOUTS", 0.1)
    async with served_pair(tmp_path) as (survivor, other):

        async def outcome(request, **metadata):
            async with connect(survivor.ports[0]) as client:
                response = await client.complete(*request, **metadata)
            return response.code if response.code is not Code.UNAVAILABLE else response.text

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
