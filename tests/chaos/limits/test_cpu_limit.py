"""Hard work is no impairment, even under a small CPU limit (safety rule 58). The test requires root."""

import asyncio
import os
from collections import Counter
from contextlib import ExitStack, closing

import pytest
from tests.chaos.cgroups import cpu_group
from tests.chaos.limits.clients import TXN, Http, codes, nested_txn, put_txn, start_calls
from tests.support import raw_http2
from tests.support.process_cluster import cluster

from oarlock.api.rpc import Code

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

WRITERS, PUTS = 63, 100
THROTTLED_PERIODS = 100
VALUE = os.urandom(4096)
DISRUPTIONS = {"leader_lost", "member_impaired", "client_drain_changed"}


async def test_load_a_snapshot_and_a_large_transaction_disrupt_no_member_at_100m(tmp_path) -> None:
    async def write(number, member) -> None:
        connection = Http(*await asyncio.open_connection("127.0.0.1", member.ports[0]))
        with closing(connection.writer):
            for put in range(PUTS):
                status = (await connection.request(f"PUT /v1/kv/{number}/{put}", VALUE)).status
                statuses[status] += 1

    async def load() -> None:
        await asyncio.gather(*(write(number, members[number % 3]) for number in range(WRITERS)))

    async def snapshot(member) -> None:
        (await running.http.post(f"{member.peer_url}/admin/snapshot", timeout=120)).raise_for_status()

    statuses = Counter()
    with ExitStack() as stack:
        groups = [stack.enter_context(cpu_group(name)) for name in "abc"]
        async with cluster(tmp_path, *"abc", options=["--request-timeout-ms=60000"]) as running:
            members, term = list(running.members.values()), (await running.status("a"))["term"]
            for member, group in zip(members, groups, strict=True):
                (group.group / "cgroup.procs").write_text(str(member.process.pid))
                stack.enter_context(group.limited(0.1))
            while any(group.throttled_periods < THROTTLED_PERIODS for group in groups):
                await load()  # A fast processor needs more rounds before the limit has had its effect.
            await asyncio.gather(load(), *map(snapshot, members))
            async with raw_http2.connect(members[0].ports[0]) as client:
                client.patience_seconds = 120
                large = nested_txn([put_txn(b"large/%d" % number, b"v" * 100) for number in range(10_000)])
                assert await codes(client, await start_calls(client, TXN, [large] * 3)) == {Code.OK: 3}
            await asyncio.sleep(10)  # The followers apply the transactions later.

            assert statuses.keys() == {200, 201}
            assert statuses[201] == WRITERS * PUTS
            assert [line for member in members for line in member.log_lines() if line["event"] in DISRUPTIONS] == []
            assert (await running.status("a"))["term"] == term
