"""Compares etcd's Range with a reference, on ranges that span many pages and long stretches of deleted keys."""

import asyncio
import random
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import pytest
from tests.support.etcd_kv import KvCaller, put
from tests.support.in_process_member import install, running_member

from oarlock import kv as store
from oarlock.api.limits import Limits
from oarlock.kv.commands import DeleteRange, RangePut, RangeTxn, encode
from oarlock.kv.reads.query import MAX_PAGE_KEYS, PAGE_STEPS
from oarlock.service.reads import counts as range_counts

KEYS = 8000
DELETED = range(1500, 1600 + PAGE_STEPS)
FIELDS = {"KEY": 0, "VALUE": 1, "CREATE": 2, "MOD": 3, "VERSION": 4}
ALL = {"key": b"k", "range_end": b"l"}

Item = tuple[bytes, bytes, int, int, int]


def key(number: int) -> bytes:
    return b"k%05d" % number


@pytest.fixture
async def kv(tmp_path: Path) -> AsyncIterator[KvCaller]:
    async with running_member(tmp_path / "data", limits=Limits(request_seconds=60)) as member:
        caller = KvCaller(member)
        await caller.call("Range", key=b"a")
        yield caller


@pytest.fixture
async def items(kv: KvCaller) -> list[Item]:
    """Fills the store over several revisions, and returns its content. The range ends with deleted keys."""
    rng, content = random.Random(1), {}
    for _ in range(5):
        puts = [RangePut(key(number), b"%d" % rng.randrange(50)) for number in rng.sample(range(KEYS), KEYS // 3)]
        revision = (await kv.node.propose(encode(RangeTxn((), tuple(puts))))).revision
        for one in puts:
            _, _, created, _, version = content.get(one.key, (0, 0, revision, 0, 0))
            content[one.key] = (one.key, one.value, created, revision, version + 1)
    dead = [key(number) for number in DELETED] + [b"kz%d" % number for number in range(PAGE_STEPS + 100)]
    await kv.node.propose(encode(RangeTxn((), tuple(RangePut(one, b"") for one in dead))))
    deletions = (DeleteRange(key(DELETED.start), key(DELETED.stop)), DeleteRange(b"kz", b"l"))
    await kv.node.propose(encode(RangeTxn((), deletions)))
    return sorted(content[one] for one in content.keys() - set(dead))


@pytest.fixture
def pages(monkeypatch: pytest.MonkeyPatch) -> list[store.Page]:
    """Records every page that is read from the store."""
    read, recorded = store.range_page, []

    def record(*arguments: Any) -> store.Page:
        recorded.append(read(*arguments))
        return recorded[-1]

    monkeypatch.setattr(store, "range_page", record)
    return recorded


def expected(items: list[Item], request: dict[str, Any]) -> tuple[list[Item], int, bool]:
    in_range = [item for item in items if request["key"] <= item[0] < request["range_end"]]
    chosen = [item for item in in_range if item[3] >= request.get("min_mod_revision", 0)]
    field, limit = FIELDS[request.get("sort_target", "KEY")], request.get("limit")
    chosen.sort(key=lambda item: item[field], reverse=request.get("sort_order") == "DESCEND")
    if request.get("keys_only"):
        chosen = [(item[0], b"", *item[2:]) for item in chosen]
    if request.get("count_only"):
        chosen = []
    return chosen[: limit or None], len(in_range), 0 < (limit or 0) < len(chosen)


async def actual(kv: KvCaller, request: dict[str, Any]) -> tuple[list[Item], int, bool]:
    response = await kv.call("Range", **request)
    found = [(one.key, one.value, one.create_revision, one.mod_revision, one.version) for one in response.kvs]
    return found, response.count, response.more


async def test_ranges_match_the_reference_across_page_boundaries(kv: KvCaller, items: list[Item]) -> None:
    rng = random.Random(2)
    limits = [0, 1, 7, MAX_PAGE_KEYS - 1, MAX_PAGE_KEYS, MAX_PAGE_KEYS + 1, len(items) - 1, len(items)]
    requests = [{**ALL, "limit": limit} for limit in limits]
    for _ in range(60):
        request = {"key": key(rng.choice([0, rng.randrange(KEYS)])), "range_end": rng.choice([b"l", key(6000)])}
        request |= {"limit": rng.choice(limits), "keys_only": rng.random() < 0.3, "count_only": rng.random() < 0.1}
        if rng.random() < 0.6:
            request |= {"sort_target": rng.choice(list(FIELDS)), "sort_order": rng.choice(["ASCEND", "DESCEND"])}
        if rng.random() < 0.4:
            request["min_mod_revision"] = rng.randint(2, 7)
        requests.append(request)
    for request in requests:
        assert await actual(kv, request) == expected(items, request), request


@pytest.mark.parametrize("consumed", [100, 60])
async def test_a_paginated_list_counts_its_range_only_once(
    kv: KvCaller, items: list[Item], pages: list[store.Page], consumed: int
) -> None:
    """kube-apiserver continues from the middle of a page if that is where its own limit was reached."""
    request = {**ALL, "limit": 100, "revision": kv.node.revision}
    while (found := await actual(kv, request))[2]:
        assert found == expected(items, request)
        request["key"] = found[0][consumed - 1][0] + b"\0"
    assert found == expected(items, request)
    assert sum(page.count for page in pages if not page.items) <= 2 * len(items)


async def test_a_member_that_serves_every_third_large_page_counts_the_range_only_once(
    kv: KvCaller, pages: list[store.Page], monkeypatch: pytest.MonkeyPatch
) -> None:
    """kube-apiserver lists 10,000 keys at a time, and rotates over the members."""
    monkeypatch.setattr(range_counts, "MAX_GAP_PAGES", 1)
    await kv.node.propose(encode(RangeTxn((), tuple(RangePut(key(number), b"") for number in range(KEYS)))))
    for start in range(0, KEYS, 3 * 320):
        assert (await kv.call("Range", key=key(start), range_end=b"l", limit=320)).count == KEYS - start
    assert sum(page.count for page in pages if not page.items) <= 2 * KEYS


async def test_counts_are_exact_beyond_the_limits_of_their_cache(
    kv: KvCaller, items: list[Item], monkeypatch: pytest.MonkeyPatch
) -> None:
    for limit in ("MAX_RANGES", "MAX_STARTS", "MAX_GAP_PAGES"):
        monkeypatch.setattr(range_counts, limit, 2)
    rng = random.Random(3)
    for _ in range(40):
        start, end = rng.choice([0, 10, 6000, rng.randrange(KEYS)]), rng.choice([b"l", key(7000), key(7500)])
        request = {"key": key(start), "range_end": end, "limit": 3}
        assert await actual(kv, request) == expected(items, request), request


async def test_a_count_belongs_to_one_position_in_history(kv: KvCaller, items: list[Item]) -> None:
    first = {**ALL, "limit": 1}
    steps = [put(b"k"), {"request_range": first}, put(b"k!"), {"request_range": first}]
    assert (await kv.call("Range", **first)).count == len(items)
    responses = (await kv.call("Txn", success=steps)).responses
    assert [one.response_range.count - len(items) for one in responses[1::2]] == [1, 2]
    assert (await kv.call("Range", **first)).count == len(items) + 2


async def test_a_new_state_discards_the_counts(kv: KvCaller, items: list[Item], tmp_path: Path) -> None:
    """After a reset, the same revision can have different content."""
    request = {**ALL, "limit": 1, "serializable": True}
    kv.node.environment.flush()
    kv.node.environment.copy_to(tmp_path / "second")
    install(kv.node, tmp_path / "first", store.encode_put(b"k", b""))
    assert (await kv.call("Range", **request)).count == len(items) + 1
    install(kv.node, tmp_path / "second", store.encode_put(b"other", b""))
    assert (await kv.call("Range", **request)).count == len(items)


async def test_concurrent_ranges_read_about_one_page_per_loop_iteration(
    kv: KvCaller, items: list[Item], pages: list[store.Page]
) -> None:
    requests = [ALL, {**ALL, "count_only": True}, {**ALL, "sort_order": "DESCEND"}, {**ALL, "limit": 500}] * 3
    calls = [kv.start("Range", **request) for request in requests]
    keys_by_iteration = []
    while not all(call.ended for call in calls):
        await asyncio.sleep(0)
        keys_by_iteration.append(sum(page.count for page in pages))
        pages.clear()
    assert 0 < max(keys_by_iteration) <= 2 * PAGE_STEPS
