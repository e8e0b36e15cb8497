"""The merged calls of both clients stay linearizable, and apply once, under faults, cancellations and an upgrade."""

import asyncio
import itertools
import os
import sys
from collections import Counter

import httpx
import pytest
from tests.support.load.merged_clients import MergedLoad
from tests.support.process_cluster import cluster, pause, resume
from tests.support.releases import V0_7_0, python

from oarlock.client import batches

ROUNDS = int(os.environ.get("MERGED_ROUNDS", "1"))


@pytest.fixture
def merged(monkeypatch):
    """Counts the successful batches of writes for each client, and loses the responses of some batches."""
    counts, turn = Counter(), itertools.count(1)
    send, send_async = httpx.HTTPTransport.handle_request, httpx.AsyncHTTPTransport.handle_async_request

    def observe(client, request, response):
        if request.url.path == batches.PATH and response.is_success:
            counts[client] += "idempotency-key" in request.headers
            if next(turn) % 15 == 0:
                raise httpx.ReadError("the response was lost")
        return response

    async def observe_async(transport, request):
        return observe("tasks", request, await send_async(transport, request))

    monkeypatch.setattr(httpx.HTTPTransport, "handle_request", lambda *both: observe("threads", both[1], send(*both)))
    monkeypatch.setattr(httpx.AsyncHTTPTransport, "handle_async_request", observe_async)
    return counts


def check(load, merged):
    assert load.violations() == {}
    assert set(load.outcomes) == {"succeeded", "canceled"}, load.outcomes
    assert min(merged["tasks"], merged["threads"]) > 0


@pytest.mark.slow
async def test_merged_calls_are_linearizable_while_leaders_die_and_freeze(tmp_path, merged):
    async with cluster(tmp_path, "m1", "m2", "m3") as running:
        load = MergedLoad([member.client_url for member in running.members.values()])
        async with load.running():
            for _ in range(ROUNDS):
                await load.progress()
                (leader := running.members[await running.leader()]).kill()
                await load.progress()
                leader.start()
                await running.participating(leader.name)
                pause(leader := running.members[await running.leader()])
                await load.progress()
                resume(leader)  # It now reads the attempts that the clients have retried elsewhere.
                await load.progress()
        check(load, merged)


@pytest.mark.slow
async def test_merging_starts_after_a_rolling_upgrade_and_no_call_fails(tmp_path, merged, monkeypatch):
    monkeypatch.setattr(batches, "RECHECK_SECONDS", 0.2)
    async with cluster(tmp_path, "m1", "m2", "m3", python=python(V0_7_0, tmp_path / "released")) as running:
        load = MergedLoad([member.client_url for member in running.members.values()], ("get", "put", "delete"))
        async with load.running():
            for member in running.members.values():
                await load.progress(100)
                assert merged.total() == 0
                await asyncio.to_thread(member.stop)
                member.python = (sys.executable,)
                member.start()
                await running.participating(member.name)
            async with asyncio.timeout(90):
                while min(merged["tasks"], merged["threads"]) < 10:
                    await load.progress(100)
        check(load, merged)
