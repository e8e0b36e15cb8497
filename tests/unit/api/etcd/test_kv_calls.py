"""Tests the KV service under compaction, lost pins, slow clients and memory limits, in an exact order of events."""

import asyncio
from collections.abc import AsyncIterator
from pathlib import Path

import pytest
from tests.support.etcd_kv import KvCaller, get, put, values
from tests.support.in_process_member import running_member, until
from tests.support.waiting import async_wait_until

from oarlock.api.etcd import kv_output
from oarlock.api.limits import Limits
from oarlock.runtime.clients import pins
from oarlock.runtime.sharing.memory import MemoryBudget
from oarlock.service.reads import sorting

EVERYTHING = {"key": b"\0", "range_end": b"\0"}
LARGE_VALUES = [bytes([number]) * (600 << 10) for number in range(8)]
TIMED_OUT = ("UNAVAILABLE", "etcdserver: request timed out")
SORT_MEMORY_BYTES = 1 << 20
LONG = b"x" * 20_000


@pytest.fixture
async def kv(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[KvCaller]:
    monkeypatch.setattr(kv_output, "KEPT_BYTES", 4 << 20)
    monkeypatch.setattr(sorting, "MAX_SORTED_BYTES", SORT_MEMORY_BYTES)
    async with running_member(tmp_path / "data", limits=Limits(request_seconds=60)) as member:
        caller = KvCaller(member)
        await caller.call("Range", key=b"a")
        yield caller
        assert member.node.pins.held == set()


async def put_large_values(kv: KvCaller) -> None:
    assert sum(map(len, LARGE_VALUES)) > kv_output.KEPT_BYTES
    for number, value in enumerate(LARGE_VALUES):
        await kv.call("Put", key=b"%d" % number, value=value)


def sweep(kv: KvCaller) -> None:
    while kv.node.housekeeping.maintain():
        pass


async def test_a_compaction_in_the_same_batch_does_not_affect_a_transactions_reads(kv: KvCaller) -> None:
    first = (await kv.call("Put", key=b"a", value=b"1")).header.revision
    await kv.call("Put", key=b"a", value=b"2")
    kv.node.on_applied.append(lambda: sweep(kv))  # The sweep then runs before the transaction can read.
    index = kv.node.environment.applied.index
    txn = kv.start("Txn", success=[get(b"a", revision=first), get(b"a"), put(b"a", b"3", prev_kv=True), get(b"a")])
    await kv.call("Compact", revision=first + 2)
    assert kv.node.environment.applied.index == index + 1
    past, before, written, after = (await txn.response()).responses
    items = [*past.response_range.kvs, *before.response_range.kvs, written.response_put.prev_kv]
    assert values([*items, *after.response_range.kvs]) == [b"1", b"2", b"2", b"3"]
    compacted = ("OUT_OF_RANGE", "etcdserver: mvcc: required revision has been compacted", "not_applied")
    assert await kv.start("Range", key=b"a", range_end=b"b", revision=first + 1).status() == compacted


async def test_a_failed_conditional_put_reads_the_revision_at_which_it_failed(kv: KvCaller) -> None:
    revision = (await kv.call("Put", key=b"a", value=b"1")).header.revision
    kv.node.on_applied.append(lambda: sweep(kv))
    index = kv.node.environment.applied.index
    compact = kv.start("Compact", revision=revision + 2)  # It needs a task, so it is proposed after the other calls.
    txn = kv.start("Txn", compare=[{"key": b"a", "target": "MOD"}], success=[put(b"a", b"2")], failure=[get(b"a")])
    for value in (b"3", b"4"):
        kv.start("Put", key=b"a", value=value)
    await compact.response()
    assert kv.node.environment.applied.index == index + 1
    response = await txn.response()
    assert (response.succeeded, response.header.revision) == (False, revision)
    assert values(response.responses[0].response_range.kvs) == [b"1"]


async def test_a_conditional_put_releases_its_pin_when_its_client_disconnects(kv: KvCaller) -> None:
    txn = kv.start("Txn", success=[put(b"a")], failure=[get(b"a")])
    assert len(kv.node.pins.held) == 1
    txn.disconnect()
    assert not kv.node.pins.held


@pytest.mark.slow
@pytest.mark.parametrize("method", ["Range", "DeleteRange"])
async def test_a_slow_client_gets_one_revision_although_it_is_compacted(kv: KvCaller, method: str) -> None:
    await put_large_values(kv)
    call = kv.start(method, slow=True, **EVERYTHING, **({"prev_kv": True} if method == "DeleteRange" else {}))
    await call.stalled.wait()
    await kv.call("DeleteRange", **EVERYTHING)
    await kv.call("Compact", revision=(await kv.call("Put", key=b"7")).header.revision)
    sweep(kv)
    assert sum(map(len, call.parts)) < 2 * len(LARGE_VALUES[0])
    call.resume()
    response = await call.response()
    assert values(response.kvs if method == "Range" else response.prev_kvs) == LARGE_VALUES


async def test_a_client_that_disconnects_releases_its_pin(kv: KvCaller) -> None:
    await put_large_values(kv)
    call = kv.start("Range", slow=True, **EVERYTHING)
    await call.stalled.wait()
    assert len(kv.node.pins.held) == 1
    call.disconnect()
    await until(kv.node, lambda: not kv.node.pins.held)


async def test_reads_outlast_their_pins(kv: KvCaller, monkeypatch: pytest.MonkeyPatch) -> None:
    await put_large_values(kv)
    monkeypatch.setattr(pins, "MAX_PIN_SECONDS", 0)
    assert values((await kv.call("Range", **EVERYTHING)).kvs) == LARGE_VALUES
    assert values((await kv.call("DeleteRange", prev_kv=True, **EVERYTHING)).prev_kvs) == LARGE_VALUES


async def test_a_range_that_a_compaction_overtakes_can_be_retried(
    kv: KvCaller, monkeypatch: pytest.MonkeyPatch
) -> None:
    await put_large_values(kv)
    monkeypatch.setattr(pins, "MAX_PIN_SECONDS", 0)
    call = kv.start("Range", slow=True, **EVERYTHING)
    await call.stalled.wait()
    await kv.call("Compact", revision=(await kv.call("Put", key=b"a")).header.revision)
    call.resume()
    assert await call.status() == (*TIMED_OUT, "not_applied")


async def test_an_applied_write_that_loses_its_pin_has_an_unknown_outcome(
    kv: KvCaller, monkeypatch: pytest.MonkeyPatch
) -> None:
    await put_large_values(kv)
    monkeypatch.setattr(pins, "MAX_PIN_SECONDS", 0)
    call = kv.start("DeleteRange", slow=True, prev_kv=True, **EVERYTHING)
    await call.stalled.wait()
    await kv.call("Compact", revision=kv.node.revision)
    call.resume()
    assert await call.status() == (*TIMED_OUT, "unknown")
    assert not (await kv.call("Range", **EVERYTHING)).kvs


async def test_an_oversized_response_is_a_rejection_only_if_nothing_was_written(
    kv: KvCaller, monkeypatch: pytest.MonkeyPatch
) -> None:
    await kv.call("Put", key=b"a", value=bytes(600))
    monkeypatch.setattr(kv_output, "MAX_RESPONSE_BYTES", 1000)
    code, message, outcome = await kv.start("Txn", success=[get(b"a")] * 2).status()
    assert (code, outcome) == ("RESOURCE_EXHAUSTED", "not_applied")
    assert "limit of 1000 bytes" in message
    assert await kv.start("Txn", success=[put(b"b"), get(b"a"), get(b"a")]).status() == (*TIMED_OUT, "unknown")


@pytest.mark.slow
async def test_a_sort_beyond_the_memory_limit_fails_unless_it_has_a_limit(kv: KvCaller) -> None:
    stored = [bytes([number]) * (SORT_MEMORY_BYTES // 8) for number in range(24)]
    for number, value in enumerate(stored):
        await kv.call("Put", key=b"%d" % number, value=value)
    by_value = {**EVERYTHING, "sort_target": "VALUE", "sort_order": "DESCEND"}
    code, message, _ = await kv.start("Range", **by_value).status()
    assert code == "RESOURCE_EXHAUSTED"
    assert "more than 1 MiB of memory" in message
    for _ in range(5):  # Each call has the whole budget again.
        assert values((await kv.call("Range", **by_value, limit=2)).kvs) == [stored[-1], stored[-2]]
    by_revision = await kv.call("Range", **EVERYTHING, sort_target="MOD", sort_order="DESCEND")
    assert values(by_revision.kvs) == stored[::-1]


@pytest.mark.slow
async def test_a_large_page_is_kept_only_within_its_limit_and_while_memory_is_plentiful(
    kv: KvCaller, monkeypatch: pytest.MonkeyPatch
) -> None:
    async def is_kept(limit: int, budget_bytes: int) -> bool:
        account = MemoryBudget(budget_bytes).account("lister")
        call = kv.start("Range", slow=True, account=account, limit=limit, **EVERYTHING)
        await call.stalled.wait()
        held_bytes = account.used_bytes
        call.resume()
        assert values((await call.response()).kvs) == LARGE_VALUES
        assert account.used_bytes == 0
        return held_bytes > kv_output.KEPT_BYTES

    await put_large_values(kv)
    assert await is_kept(100, 512 << 20)
    assert not await is_kept(0, 512 << 20)
    assert not await is_kept(100, 32 << 20)
    monkeypatch.setattr(kv_output, "KEPT_PAGE_BYTES", kv_output.KEPT_BYTES)
    assert not await is_kept(100, 512 << 20)


@pytest.mark.parametrize("fields", [{}, {"sort_order": "DESCEND"}, {"min_mod_revision": 1}], ids=str)
@pytest.mark.parametrize("method", ["Range", "Txn"])
async def test_a_slow_client_holds_no_memory_and_still_gets_its_whole_response(
    kv: KvCaller, monkeypatch: pytest.MonkeyPatch, method: str, fields: dict[str, object]
) -> None:
    monkeypatch.setattr(kv_output, "SLOW_SECONDS", 0)
    for number, value in enumerate(LARGE_VALUES[:3]):
        await kv.call("Put", key=b"%d" % number, value=value)
    request = {**EVERYTHING, **fields}
    if method == "Txn":  # A large nested transaction has its own working memory.
        request = {"success": [{"request_txn": {"success": [get(**request), get(b"1"), get(b"x", range_end=LONG)]}}]}
    expected, account = await kv.call(method, **request), MemoryBudget(512 << 20).account("slow")
    call = kv.start(method, slow=True, account=account, **request)
    await call.stalled.wait()
    await async_wait_until(lambda: account.used_bytes < 100_000, seconds=5, interval=0.01)
    call.resume()
    assert (await call.response(), account.used_bytes) == (expected, 0)


async def test_a_wait_for_memory_ends_with_the_outcome_of_its_request(kv: KvCaller) -> None:
    await put_large_values(kv)
    budget = MemoryBudget(32 << 20, wait_seconds=0.02)
    account, others = budget.account("reader"), budget.account("others")
    started = kv.start("Range", slow=True, account=account, **EVERYTHING)
    await started.stalled.wait()
    others.add(budget.limit_bytes - (1 << 20))
    started.resume()
    overloaded = ("RESOURCE_EXHAUSTED", "etcdserver: too many requests", "not_applied")
    assert await started.status() == overloaded
    assert await kv.start("Range", account=account, **EVERYTHING).status() == overloaded
    deletion = kv.start("DeleteRange", account=account, prev_kv=True, **EVERYTHING)
    assert await deletion.status() == (*TIMED_OUT, "unknown")
    assert (account.used_bytes, (await kv.call("Range", **EVERYTHING)).count) == (0, 0)


async def test_responses_are_complete_without_memory_to_keep_them(
    kv: KvCaller, monkeypatch: pytest.MonkeyPatch
) -> None:
    await kv.call("Txn", success=[put(b"a", b"1"), put(b"b", b"2")])
    sorted_read = get(b"a", range_end=b"c", sort_order="DESCEND", limit=1)
    steps = [get(b"a", range_end=b"c"), {"request_txn": {"success": [sorted_read, get(b"c")]}}, get(b"b")]
    kept = await kv.call("Txn", success=steps)
    monkeypatch.setattr(kv_output, "KEPT_BYTES", 0)
    assert await KvCaller(kv.member).call("Txn", success=steps) == kept


async def test_only_a_transaction_with_a_put_needs_free_space(kv: KvCaller, monkeypatch: pytest.MonkeyPatch) -> None:
    submit, growing = kv.node.submit, []

    def record(command: object, waiter: object, *, grows: bool, usage: object) -> None:
        growing.append(grows)
        submit(command, waiter, grows=grows, usage=usage)

    monkeypatch.setattr(kv.node, "submit", record)
    await kv.call("DeleteRange", key=b"a")
    await kv.call("Txn", success=[{"request_delete_range": {"key": b"a"}}], failure=[get(b"a")])
    await kv.call("Txn", failure=[{"request_txn": {"success": [put(b"a")]}}])
    assert growing == [False, False, True]


async def test_frequent_calls_need_no_task(kv: KvCaller) -> None:
    tasks = asyncio.all_tasks()
    calls = [
        kv.start("Put", key=b"a"),
        kv.start("Txn", compare=[{"key": b"b", "target": "MOD"}], success=[put(b"b")]),
        kv.start("Txn", compare=[{"key": b"c", "target": "MOD"}], success=[put(b"c")], failure=[get(b"c")]),
        kv.start("Range", key=b"a"),
        kv.start("Range", key=b"a", serializable=True),
    ]
    assert asyncio.all_tasks() == tasks
    for call in calls:
        await call.response()
