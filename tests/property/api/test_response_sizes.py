"""Responses of a real member for ranges below, at and above each page size, with the real limits."""

import asyncio
import json
from collections.abc import AsyncIterator, Iterable
from pathlib import Path
from typing import Any

import pytest
from tests.support.in_process_member import RunningMember, running_member

from oarlock.api.kv import txn_parser
from oarlock.api.kv.batch_parser import MAX_BATCH_OPERATIONS
from oarlock.api.limits import Limits
from oarlock.cluster.request_limits import DEFAULT_TXN_OPERATIONS
from oarlock.kv.commands import DeleteKeys, Enter, GrantLease, Operation, PutKey, Txn, encode
from oarlock.kv.reads.query import MAX_PAGE_KEYS, PAGE_BYTES, PAGE_STEPS
from oarlock.service.kv.leases import PAGE_SIZE
from oarlock.service.kv.locks import MAX_LISTED

NDJSON = {"accept": "application/x-ndjson"}


def around(limit: int) -> list[int]:
    return [limit - 1, limit, limit + 1, 2 * limit, 2 * limit + 1]


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path / "data", limits=Limits(request_seconds=60)) as running:
        yield running


async def apply(member: RunningMember, operations: Iterable[Operation]) -> None:
    await asyncio.gather(*(member.node.propose(encode(one)) for one in operations))


async def put(member: RunningMember, keys: Iterable[str], value: str = "v", lease: int = 0) -> None:
    await apply(member, [Txn((), tuple(PutKey(key.encode(), value.encode(), lease) for key in keys))])


def names(count: int, prefix: str = "k/") -> list[str]:
    return [f"{prefix}{number:05}" for number in range(count)]


async def get(member: RunningMember, target: str) -> Any:
    response = await member.client.get(target)
    assert response.status_code == 200, response.text
    return response.json()


async def pages(member: RunningMember, target: str, field: str) -> list[Any]:
    """Follows the `next` links."""
    found: list[Any] = []
    for _ in range(50):
        page = await get(member, target)
        found += page[field]
        if not page["more"]:
            return found
        target = page["next"]
    raise AssertionError("the pages do not end")


async def check_listings(member: RunningMember, wanted: dict[str, str], query: str = "prefix=k/") -> None:
    items = sorted(wanted.items())
    assert [(one["key"], one["value"]) for one in await pages(member, f"/v1/kv?{query}", "items")] == items
    keys = await pages(member, f"/v1/kv?{query}&keys_only=true&limit=700", "items")
    assert [(one["key"], one.get("value")) for one in keys] == [(key, None) for key, _ in items]
    assert (await get(member, f"/v1/kv?{query}&count_only=true"))["count"] == len(items)
    for limit in (None, max(1, len(items) - 1), MAX_PAGE_KEYS, MAX_PAGE_KEYS + 1):
        response = await member.client.get(f"/v1/kv?{query}" + (f"&limit={limit}" if limit else ""), headers=NDJSON)
        assert [(one["key"], one["value"]) for one in map(json.loads, response.text.splitlines())] == items[:limit]


@pytest.mark.parametrize("count", [*around(MAX_PAGE_KEYS), 2 * PAGE_STEPS + 1])
async def test_listings_of_many_keys_are_complete(member: RunningMember, count: int) -> None:
    await put(member, ["k", *names(count), "k0"])
    revision = member.node.revision
    await check_listings(member, dict.fromkeys(names(count), "v"))
    await put(member, names(count + 5)[1::2], "later")
    await check_listings(member, dict.fromkeys(names(count), "v"), f"prefix=k/&revision={revision}")


@pytest.mark.parametrize("dead", [PAGE_STEPS - 1, PAGE_STEPS, 2 * PAGE_STEPS + 1])
async def test_listings_continue_after_pages_of_deleted_keys(member: RunningMember, dead: int) -> None:
    await put(member, [*names(dead, "k/a"), "k/b", *names(dead, "k/c"), "k/d"])
    await apply(member, [Txn((), (DeleteKeys(b"k/a", prefix=True), DeleteKeys(b"k/c", prefix=True)))])
    await check_listings(member, {"k/b": "v", "k/d": "v"})


@pytest.mark.parametrize("size", [PAGE_BYTES // 2 - 7, PAGE_BYTES // 2 - 6, PAGE_BYTES + 1])
async def test_listings_of_large_values_are_complete(member: RunningMember, size: int) -> None:
    wanted = {key: key[-1] * size for key in names(4)}
    for key, value in wanted.items():
        await put(member, [key], value)
    await check_listings(member, wanted)


async def test_later_pages_do_not_show_later_writes(member: RunningMember) -> None:
    keys = names(2 * MAX_PAGE_KEYS + 1)
    await put(member, keys)
    page, found = {"next": "/v1/kv?prefix=k/"}, []
    while "next" in page:
        page = await get(member, page["next"])
        found += [(one["key"], one["value"]) for one in page["items"]]
        await put(member, [keys[-1], "k/new"], "later")
    assert found == [(key, "v") for key in keys]


@pytest.mark.parametrize("count", around(PAGE_SIZE))
async def test_many_leases_and_a_lease_with_many_keys_are_listed_and_revoked(member: RunningMember, count: int) -> None:
    await apply(member, (GrantLease(lease, 3_600_000) for lease in range(1, count + 1)))
    found = await pages(member, "/v1/leases", "leases")
    assert [int(one["lease"], 16) for one in found] == list(range(1, count + 1))
    await put(member, names(count), lease=1)
    shown = await get(member, "/v1/leases/1")
    assert (shown["keys"], shown.get("more", False)) == (names(count)[:PAGE_SIZE], count > PAGE_SIZE)
    assert (await member.client.delete("/v1/leases/1")).status_code == 204
    assert (await get(member, "/v1/kv?prefix=k/&count_only=true"))["count"] == 0


@pytest.mark.parametrize(
    "count", [txn_parser.MAX_PREFIX_KEYS - 1, txn_parser.MAX_PREFIX_KEYS, txn_parser.MAX_PREFIX_KEYS + 1]
)
async def test_reads_in_a_transaction_see_exactly_the_earlier_writes(member: RunningMember, count: int) -> None:
    await put(member, [*names(count), *names(count, "old/")])
    last = f"old/{count - 1:05}"
    steps = [
        *({"get": last}, {"delete_prefix": "old/"}, {"get": last}, {"get_prefix": "old/"}),
        *({"get": "new"}, {"put": "new", "value": "1"}, {"get": "new"}, {"get_prefix": "k/"}),
    ]
    results = (await member.client.post("/v1/txn", json={"then": steps})).json()["results"]
    assert [results[at]["item"] and results[at]["item"]["value"] for at in (0, 2, 4, 6)] == ["v", None, None, "1"]
    assert (results[1]["deleted"], results[3]["items"]) == (count, [])
    assert [one["key"] for one in results[7]["items"]] == names(count)[: txn_parser.MAX_PREFIX_KEYS]
    assert results[7]["more"] == (count > txn_parser.MAX_PREFIX_KEYS)
    assert (await member.client.delete("/v1/kv?prefix=k/")).json()["deleted"] == count


async def test_values_that_do_not_fit_a_transaction_response_are_marked(member: RunningMember) -> None:
    value = "x" * (member.limits.max_body_bytes * 2 // 5)
    for key in names(4):
        await put(member, [key], value)
    results = (await member.client.post("/v1/txn", json={"then": [{"get": key} for key in names(4)]})).json()["results"]
    found = [(one["item"].get("value") == value, one["item"].get("value_omitted", False)) for one in results]
    assert found == [(True, False), (True, False), (False, True), (False, True)]


@pytest.mark.parametrize(("count", "status"), [(DEFAULT_TXN_OPERATIONS, 200), (DEFAULT_TXN_OPERATIONS + 1, 400)])
async def test_transaction_is_accepted_only_up_to_the_operation_limit(
    member: RunningMember, count: int, status: int
) -> None:
    body = {
        "if": [{"key": key, "version": 0} for key in names(count)],
        "then": [{"put": key, "value": key} for key in names(count)],
    }
    assert (await member.client.post("/v1/txn", json=body)).status_code == status
    await check_listings(member, {key: key for key in names(count) if status == 200})


@pytest.mark.parametrize("count", [513, MAX_BATCH_OPERATIONS])
async def test_a_large_batch_is_applied_once_and_in_order(member: RunningMember, count: int) -> None:
    body = {"operations": [{"put": key, "value": key} for key in names(count)]}
    first, again = [await member.client.post("/v1/batch", json=body, headers={"idempotency-key": "a"}) for _ in "12"]
    assert [(one["key"], one["revision"]) for one in first.json()["results"]] == list(
        zip(names(count), range(1, count + 1), strict=True)
    )
    assert (again.json(), member.node.revision) == (first.json(), count)
    too_many = {"operations": [{"delete": key} for key in names(MAX_BATCH_OPERATIONS + 1)]}
    assert (await member.client.post("/v1/batch", json=too_many)).status_code == 400
    await check_listings(member, {key: key for key in names(count)})


@pytest.mark.parametrize("count", [MAX_LISTED - 1, MAX_LISTED + 1])
async def test_long_lock_queue_is_listed_starting_with_its_holder(member: RunningMember, count: int) -> None:
    leases = range(count, 0, -1)
    await apply(member, (Enter(b"job", b"%d" % one, one, True, 3_600_000, 3_600_000) for one in leases))
    shown = await get(member, "/v1/locks/job")
    assert [int(one["owner"]) for one in (shown["holder"], *shown["queue"])] == list(leases)[:MAX_LISTED]
