"""Rule 53: a quiet caller is served ahead of a noisy one. The tests check order and memory, not speed."""

import asyncio

import pytest
from tests.support.etcd_kv import KvCaller, put
from tests.support.in_process_member import running_member, until

from oarlock.api.limits import Limits
from oarlock.runtime.sharing import write_admission
from oarlock.runtime.sharing.confirmed_reads import MAX_READS

MIB = 1 << 20
LIST = {"key": b"k", "range_end": b"l"}
TOO_MANY = ("RESOURCE_EXHAUSTED", "etcdserver: too many requests", "not_applied")


@pytest.fixture
async def kv(tmp_path, monkeypatch):
    monkeypatch.setattr(write_admission, "MAX_ROUND_TRIP_SECONDS", 0)
    monkeypatch.setattr(write_admission, "STUCK_SECONDS", 600)
    async with running_member(tmp_path, limits=Limits(request_seconds=60)) as member:
        kv, memory = KvCaller(member), member.node.memory
        kv.noisy, kv.quiet, memory.limit_bytes = memory.account("noisy"), memory.account("quiet"), 32 * MIB
        kv.admission = member.node.driver.admission
        kv.admission._wait_seconds = 50
        await kv.call("Range", key=b"a")
        yield kv
        await until(member.node, lambda: not memory.used_bytes and not memory.waiting)


def flood(kv, count):
    puts = [put(b"k%d" % number) for number in range(128)]
    return [kv.start("Txn", account=kv.noisy, success=puts) for _ in range(count)]


@pytest.mark.slow
@pytest.mark.parametrize("caller", ["quiet", "noisy"])
async def test_a_write_overtakes_the_backlog_of_another_connection(kv, caller):
    before, calls = kv.node.revision, flood(kv, 40)
    quiet = await kv.call("Put", account=kv.node.memory.account(caller), key=b"a")
    revisions = [(await call.response()).header.revision for call in calls]
    assert quiet.header.revision - before < 10
    assert revisions == sorted(revisions)


async def test_writes_that_are_rejected_or_canceled_while_they_wait_are_never_applied(kv):
    before = kv.node.revision
    async with kv.node.driver.state.applier.paused():
        calls = flood(kv, 20)
        await asyncio.sleep(0)
        admitted = 20 - len(kv.admission.waiting)
        kv.admission._wait_seconds = 0
        assert {await call.status() for call in calls[admitted:]} == {TOO_MANY}
        kv.admission._wait_seconds = 50
        for call in flood(kv, 5):
            call.disconnect()
    assert (await kv.call("Put", account=kv.noisy, key=b"a")).header.revision == before + admitted + 1


async def test_a_write_waits_for_room_among_the_bytes_in_flight(kv):
    replica = kv.node.driver.replica
    replica.writes.in_flight_bytes += replica.limits.in_flight_bytes
    call = kv.start("Put", key=b"a")
    await until(kv.node, lambda: kv.admission.waiting or call.ended)
    replica.writes.in_flight_bytes -= replica.limits.in_flight_bytes
    assert (await call.response()).header.revision == kv.node.revision


@pytest.mark.parametrize("serializable", [False, True])
async def test_a_read_of_one_large_value_waits_while_unread_responses_fill_the_budget(kv, serializable):
    await kv.call("Put", key=b"k", value=bytes(MIB))
    kv.noisy.add(30 * MIB)
    calls = [kv.start("Range", account=kv.noisy, slow=True, key=b"k", serializable=serializable) for _ in range(4)]
    await until(kv.node, lambda: kv.node.memory.waiting or any(call.ended for call in calls))
    kv.noisy.add(-30 * MIB)
    for call in calls:
        if not call.ended:
            call.resume()
    assert [len((await call.response()).kvs[0].value) for call in calls] == [MIB] * 4


async def test_a_stopping_member_rejects_its_waiting_writes(kv):
    calls = flood(kv, 20)
    kv.node.driver.halt()
    assert await calls[-1].status() == ("UNAVAILABLE", "etcdserver: server stopped", "not_applied")


async def test_large_lists_wait_for_memory_while_another_caller_lists(kv):
    await kv.call("Txn", success=[put(b"k%d" % number, bytes(10_000)) for number in range(100)])
    kv.node.memory.wait_seconds = 50
    kv.noisy.add(25 * MIB)
    calls = [kv.start("Range", account=kv.noisy, slow=True, **LIST) for _ in range(60)]
    await until(kv.node, lambda: kv.node.memory.waiting or any(call.stalled.is_set() for call in calls))
    assert not any(call.stalled.is_set() for call in calls)
    assert len((await kv.call("Range", account=kv.quiet, **LIST)).kvs) == 100
    assert (await kv.call("Range", account=kv.noisy, limit=1, **LIST)).count == 100
    for call in calls[:30]:
        call.disconnect()
    kv.noisy.add(-25 * MIB)
    for call in calls[30:]:
        call.resume()
    assert {len((await call.response()).kvs) for call in calls[30:]} == {100}


@pytest.mark.parametrize("caller", ["quiet", "noisy"])
async def test_slow_readers_do_not_block_the_lists_of_others(kv, caller):
    await kv.call("Txn", success=[put(b"k%d" % number, bytes(10_000)) for number in range(40)])
    calls = [kv.start("Range", account=kv.noisy, slow=True, **LIST) for _ in range(20)]
    await until(kv.node, lambda: all(call.stalled.is_set() for call in calls))
    assert len((await kv.call("Range", account=kv.node.memory.account(caller), **LIST)).kvs) == 40
    for call in calls:
        call.disconnect()


async def test_requests_beyond_the_budget_are_refused_for_their_caller_only(kv):
    nested = [{"request_txn": {"success": [put(b"k%d" % number, bytes(50_000))]}} for number in range(10)]
    calls = [kv.start("Txn", account=kv.noisy, success=nested) for _ in range(40)]
    quiet = kv.start("Txn", account=kv.quiet, success=nested[:1])
    assert 15 < sum(not call.ended for call in calls) < 22
    assert await calls[-1].status() == TOO_MANY
    assert all([(await call.response()).succeeded for call in (quiet, calls[0])])


@pytest.mark.slow
async def test_a_read_overtakes_a_flood_of_reads_that_were_confirmed_with_it(kv):
    calls = [kv.start("Range", account=kv.noisy, key=b"a") for _ in range(10 * MAX_READS)]
    await kv.call("Range", account=kv.quiet, key=b"a")
    assert not calls[-1].ended
    await calls[-1].response()
