"""Tests the `reads` and `writes` of `/v1/batch`, the idempotency records of its `operations`, and `/v1/increment`."""

import asyncio
import base64
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any

import httpx
import pytest
from tests.support.in_process_member import RunningMember, running_member, until
from tests.unit.api.support import code, issued

from oarlock.cluster.versions import WRITE_BATCHES_SINCE
from oarlock.kv.commands import MAX_INTEGER, MIN_INTEGER, encode_put
from oarlock.kv.reads import many_keys
from oarlock.machine import RecordDamaged
from oarlock.runtime.errors import overloaded
from oarlock.service.consensus import Consensus
from oarlock.service.deadlines import DeadlineExceeded
from oarlock.service.kv import batch_reads

pytestmark = pytest.mark.asyncio

Json = dict[str, Any]


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path) as running:
        yield running


@pytest.fixture
async def held(tmp_path: Path) -> AsyncIterator[RunningMember]:
    """A member at cluster version 5."""
    async with running_member(tmp_path, holds_version=True) as running:
        yield running


async def activate(member: RunningMember) -> None:
    assert member.node.driver is not None
    version = member.node.driver.replica.version
    version.own = version.own._replace(holds=False)
    await until(member.node, lambda: member.node.environment.cluster_version >= WRITE_BATCHES_SINCE)


async def post(member: RunningMember, body: Json, route: str = "batch", **headers: str) -> httpx.Response:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return await member.client.post(f"/v1/{route}", json=body, headers=named)


async def batch(member: RunningMember, form: str, *operations: Json, **headers: str) -> list[Any]:
    response = await post(member, {form: operations}, **headers)
    assert response.status_code == 200, response.text
    results: list[Any] = response.json()["results"]
    assert len(results) == len(operations)
    return results


def codes(results: list[Any]) -> list[str]:
    return [result["error"]["code"] if result and "error" in result else "" for result in results]


def records(member: RunningMember) -> int:
    return member.node.environment._committed.position.records


def puts(count: int, value: str = "v") -> list[Json]:
    return [{"put": f"k/{number}", "value": value} for number in range(count)]


async def versions(member: RunningMember) -> list[int]:
    return [item["version"] for item in (await member.client.get("/v1/kv?prefix=k/")).json()["items"]]


async def token(member: RunningMember, name: str, **permissions: Any) -> str:
    if not member.node.auth.state.on:
        (await member.peer.post("/admin/access", json={"enabled": True})).raise_for_status()
    return f"Bearer {await issued(member, name, **permissions)}"


def set_low_on_space(member: RunningMember, monkeypatch: pytest.MonkeyPatch, is_low: bool) -> None:
    assert member.node.driver is not None
    monkeypatch.setattr(member.node.driver.replica.reports, "cluster_low_on_space", lambda: is_low)


# -- writes -----------------------------------------------------------------------------------------------------------


async def test_each_write_has_its_own_revision_lease_and_change_record(member: RunningMember) -> None:
    lease = (await post(member, {"ttl_seconds": 60}, "leases")).json()["lease"]
    results = await batch(
        member,
        "writes",
        {"put": "a", "value": "1", "if_revision": 0},
        {"put": "a", "value_b64": "Mg", "if_revision": 1, "lease": lease},
        {"increment": "a", "by": -5},
        {"delete": "absent"},
        {"put_b64": "/w==", "value_b64": "_g==", "ttl_seconds": 30},
        {"delete": "a", "if_revision": 3},
    )
    own_lease = results[4]["lease"]
    assert results == [
        {"revision": 1, "version": 1},
        {"revision": 2, "version": 2, "lease": lease},
        {"revision": 3, "version": 3, "value": -3, "lease": lease},
        {"revision": 3, "deleted": 0},
        {"revision": 4, "version": 1, "lease": own_lease},
        {"revision": 5, "deleted": 1},
    ]
    assert (await member.client.get(f"/v1/leases/{own_lease}")).json()["ttl_seconds"] == 30
    item = {"create_revision": 4, "mod_revision": 4, "version": 1, "value_b64": "/g==", "lease": own_lease}
    assert await batch(member, "reads", {"get_b64": "/w=="}, {"get": "a"}) == [item, None]
    history = (await member.client.get("/v1/history?key=a")).json()["changes"]
    assert [change["mod_revision"] for change in history] == [5, 3, 2, 1]
    assert all(change["time_ms"] and change["caller_type"] == "anonymous" for change in history)


async def test_a_failed_write_has_the_error_of_its_single_route(member: RunningMember) -> None:
    client = member.client
    lock = (await post(member, {"ttl_seconds": 60}, "locks/l")).json()
    fence, lock_key = {"name": "l", "token": lock["token"]}, f"l/{lock['lease']}"
    held, stale = {"oarlock-fence": f"l;{lock['token']}"}, {"oarlock-fence": "l;99"}
    await client.put("/v1/kv/a", content=b"text")
    cases = [
        ({"put": "a", "value": "", "if_revision": 0}, client.put("/v1/kv/a", headers={"if-none-match": "*"})),
        (
            {"put": "a", "value": "", "if_revision": 9, "ttl_seconds": 5},
            client.put("/v1/kv/a?ttl_seconds=5", headers={"if-match": "9"}),
        ),
        ({"delete": "b", "if_revision": 9}, client.delete("/v1/kv/b", headers={"if-match": "9"})),
        ({"put": "a", "value": "", "lease": "77"}, client.put("/v1/kv/a?lease=77")),
        ({"put": "a", "value": "", "ttl_seconds": 0.5}, client.put("/v1/kv/a?ttl_seconds=0.5")),
        ({"put": "k" * 1537, "value": ""}, client.put("/v1/kv/" + "k" * 1537)),
        ({"delete": "a", "fence": fence | {"token": 99}}, client.delete("/v1/kv/a", headers=stale)),
        ({"delete": lock_key, "fence": fence}, client.delete(f"/v1/kv/{lock_key}", headers=held)),
        ({"put": lock_key, "value": "", "fence": fence}, client.put(f"/v1/kv/{lock_key}", headers=held)),
        ({"increment": "a"}, client.post("/v1/increment", json={"key": "a"})),
    ]
    expected = [{"error": (await single).json()} for _, single in cases]
    allowed = [
        {"put": lock_key, "value": "", "lease": lock["lease"], "fence": fence},
        {"increment": "l/count", "fence": fence},
    ]
    results = await batch(member, "writes", *(write for write, _ in cases), *allowed)
    assert results[:-2] == expected
    assert [result["revision"] for result in results[-2:]] == [3, 4]


async def test_an_invalid_operation_fails_alone(member: RunningMember) -> None:
    invalid: list[Json] = [
        {},
        {"put": "a"},
        {"put": "a", "put_b64": "YQ", "value": ""},
        {"put": "a", "delete": "a", "value": ""},
        {"put": "a", "value_b64": "é"},
        {"put": "a", "value": "", "by": 1},
        {"put": "a", "value": "", "lease": "1", "ttl_seconds": 5},
        {"put": "a", "value": "", "lease": "no"},
        {"put": "a", "value": "", "if_revision": -1},
        {"put": "a", "value": "", "if_revision": 1 << 70},
        {"put": "a", "value": "", "fence": {"token": 1}},
        {"put": "a", "value": "", "fence": {"name": "", "token": 1}},
        {"put": "a", "value": "", "fence": {"name": "l", "token": -1}},
        {"delete": "a", "if_revision": 0},
        {"delete": "a", "ttl_seconds": 5},
        {"increment": "a", "if_revision": 1},
        {"increment": "a", "lease": "1"},
        {"increment": "a", "by": MAX_INTEGER + 1},
    ]
    results = await batch(member, "writes", *invalid, {"delete": ""}, {"put": "a", "value": ""}, idempotency_key="1")
    assert codes(results) == [*["invalid_argument"] * len(invalid), "empty_key", ""]
    assert member.node.revision == 1
    reads = await batch(member, "reads", {}, {"get": ""}, {"get": "a", "revision": 0}, {"get": "a"})
    assert codes(reads) == ["invalid_argument", "empty_key", "invalid_argument", ""]


async def test_a_malformed_batch_is_rejected_as_a_whole(member: RunningMember) -> None:
    bodies: list[Json] = [
        {},
        {"reads": [], "writes": []},
        {"writes": [*puts(1), {"get": "a"}]},
        {"writes": [{"put": "a", "value": "", "if_revision": None}]},
        {"writes": puts(1001)},
        {"reads": [{"get": "a"}] * 1001},
    ]
    for body in bodies:
        assert code(await post(member, body)) == (400, "invalid_argument"), body
    for headers in ({"oarlock_fence": "l;1"}, {"if_match": "1"}):
        assert (await post(member, {"writes": puts(1)}, **headers)).status_code == 400
    assert member.node.revision == 0
    assert await batch(member, "writes", idempotency_key="1") == await batch(member, "reads") == []


async def test_a_duplicate_field_is_rejected_however_quotes_are_escaped(member: RunningMember) -> None:
    for value in (b"v", rb"\"\"", rb"\u0022\u0022", rb"\u0022\u0022\u0022\u0022"):
        for duplicate, status in ((b"", 200), (b',"ttl_seconds":5', 400), (b',"put":"b"', 400)):
            body = b'{"writes":[{"put":"a","value":"%s","ttl_seconds":9%s}]}' % (value, duplicate)
            assert (await member.client.post("/v1/batch", content=body)).status_code == status, body


async def test_each_key_counts_toward_the_load_of_its_own_prefix(member: RunningMember) -> None:
    keys, reads = ["a/1", "b/1", "b/2"], member.node.metrics.reads
    await batch(member, "writes", *({"put": key, "value": ""} for key in keys))
    await batch(member, "operations", *({"delete": key} for key in keys))
    await batch(member, "reads", *({"get": key} for key in keys))
    rows = [(key[1], load.keys) for _, period in member.node.load.periods for key, load in period.items()]
    assert [sum(count for prefix, count in rows if prefix == wanted) for wanted in (b"a/", b"b/")] == [3, 6]
    assert member.node.metrics.reads == reads + 3


async def test_a_full_batch_takes_one_entry_and_one_record_and_is_applied_once(member: RunningMember) -> None:
    fence = {"name": "l", "token": (await post(member, {"ttl_seconds": 60}, "locks/l")).json()["token"]}
    writes = [put | {"ttl_seconds": 60, "if_revision": 0, "fence": fence} for put in puts(1000)]
    index = member.node.environment.applied.index
    first = await batch(member, "writes", *writes, idempotency_key="1")
    assert (member.node.environment.applied.index, records(member)) == (index + 1, 1)
    assert [result["revision"] for result in first] == list(range(2, 1002))
    assert await batch(member, "writes", *writes, idempotency_key="1") == first
    assert await versions(member) == [1] * 1000
    assert code(await post(member, {"writes": writes[1:]}, idempotency_key="1")) == (422, "idempotency_key_reused")


async def test_permissions_apply_to_each_operation(member: RunningMember) -> None:
    caller = await token(member, "web", read=["r/", "rw/"], write=["w/", "rw/"])
    writes: list[Json] = [
        {"put": "w/a", "value": "1"},
        {"put": "r/a", "value": "1"},
        {"delete": "r/a"},
        {"increment": "w/a"},
        {"increment": "r/a"},
        {"increment": "rw/a"},
        {"put": "w/a", "value": "1", "fence": {"name": "other", "token": 1}},
    ]
    results = await batch(member, "writes", *writes, authorization=caller)
    assert codes(results) == ["", "forbidden", "forbidden", "forbidden", "forbidden", "", "forbidden"]
    assert codes(await batch(member, "reads", {"get": "w/a"}, {"get": "rw/a"}, authorization=caller)) == [
        "forbidden",
        "",
    ]
    index = member.node.environment.applied.index
    assert codes(await batch(member, "writes", writes[1], authorization=caller, idempotency_key="1")) == ["forbidden"]
    assert (member.node.environment.applied.index, records(member)) == (index, 0)


@pytest.mark.parametrize("later", [["a/", "b/"], ["b/"], []])
async def test_a_retry_gets_the_first_results_although_the_permissions_changed(
    member: RunningMember, later: list[str]
) -> None:
    writes = [{"increment": "a/count"}, {"increment": "b/count"}]
    tokens = await token(member, "web", read=[""], write=["a/"]), await token(member, "web__2", read=[""], write=later)
    first, second = [await batch(member, "writes", *writes, authorization=one, idempotency_key="1") for one in tokens]
    assert first[0] == second[0] == {"revision": 1, "version": 1, "value": 1}
    assert codes(first) == codes(second) == ["", "forbidden"]
    assert member.node.revision == 1


async def test_low_disk_space_rejects_only_the_writes_that_need_space(
    member: RunningMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    before = await batch(member, "writes", *puts(2), idempotency_key="before")
    writes: list[Json] = [{"put": "a", "value": ""}, {"delete": "k/0"}, {"increment": "b"}]
    set_low_on_space(member, monkeypatch, True)
    during = await batch(member, "writes", *writes, idempotency_key="during")
    assert codes(during) == ["out_of_space", "", "out_of_space"]
    assert await batch(member, "writes", *puts(2), idempotency_key="before") == before
    assert codes(await batch(member, "writes", *puts(2), idempotency_key="new")) == ["out_of_space"] * 2
    set_low_on_space(member, monkeypatch, False)
    after = await batch(member, "writes", *writes, idempotency_key="during")
    assert (codes(after), after[1], member.node.revision) == (codes(during), during[1], 3)


async def test_the_limit_on_ttl_keys_rejects_only_new_keys(
    member: RunningMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    for module in ("txn", "increments"):
        monkeypatch.setattr(f"oarlock.kv.apply.{module}.MAX_TTL_KEYS", 1)
    writes = [{"increment": key, "ttl_seconds": 60} for key in "aab"]
    results = await batch(member, "writes", *writes, {"put": "c", "value": "", "ttl_seconds": 60}, *puts(1))
    assert codes(results) == ["", "", "too_many_leases", "too_many_leases", ""]
    assert results[2]["error"]["retry_after_seconds"] > 0


# -- reads ------------------------------------------------------------------------------------------------------------


async def test_reads_take_no_entry_and_have_their_own_revisions(member: RunningMember) -> None:
    await batch(member, "writes", *({"put": "a", "value": value} for value in "123"))
    await post(member, {"revision": 2}, "compact")
    index = member.node.environment.applied.index
    reads = [{"get": "a", "revision": revision} for revision in (1, 2, 4)]
    results = await batch(member, "reads", *reads, {"get": "a"}, idempotency_key="ignored")
    singles = [(await member.client.get(f"/v1/kv/a?revision={revision}")).json() for revision in (1, 4)]
    assert [results[0]["error"], results[1]["value"], results[2]["error"], results[3]["value"]] == [
        singles[0],
        "2",
        singles[1],
        "3",
    ]
    assert (member.node.environment.applied.index, records(member)) == (index, 0)


async def test_large_values_and_a_full_response_get_markers(member: RunningMember) -> None:
    for name, size in (("largest", 16 << 10), ("too-large", (16 << 10) + 1), ("huge", 1 << 20), ("empty", 0)):
        await member.client.put(f"/v1/kv/{name}", content=b"\xff" * size)
    results = await batch(member, "reads", *({"get": name} for name in ("too-large", "huge", "empty", "largest")))
    assert results[:2] == [{"omitted": "too_large"}] * 2
    assert (results[2]["value"], base64.b64decode(results[3]["value_b64"])) == ("", b"\xff" * (16 << 10))
    results = await batch(member, "reads", *[{"get": "largest"}] * 1000)
    assert [result.get("omitted") for result in results] == [None] * 64 + ["response_full"] * 936


@pytest.mark.parametrize("compacts", [False, True])
async def test_reads_see_one_revision_although_they_take_several_steps(
    member: RunningMember, monkeypatch: pytest.MonkeyPatch, compacts: bool
) -> None:
    await member.client.put("/v1/kv/a", content=b"old")
    steps = 0

    async def write_between_steps(*_: object) -> None:
        nonlocal steps
        if (steps := steps + 1) == 2:
            await member.node.propose(encode_put(b"a", b"new"))
            if compacts:
                await post(member, {"revision": 2}, "compact")

    monkeypatch.setattr(batch_reads, "share_loop", write_between_steps)
    body = (await post(member, {"reads": [{"get": "a"}] * 200})).json()
    seen = [result.get("value") or result["omitted"] for result in body["results"]]
    assert (body["revision"], member.node.revision) == (1, 2)
    assert seen == ["old"] * 128 + ["response_full" if compacts else "old"] * 72


async def test_a_read_that_times_out_is_retryable(member: RunningMember, monkeypatch: pytest.MonkeyPatch) -> None:
    async def time_out(*_: object) -> None:
        raise DeadlineExceeded(5)

    monkeypatch.setattr(Consensus, "wait_until_fresh", time_out)
    problem = (await post(member, {"reads": [{"get": "a"}]})).json()
    assert (problem["code"], problem["outcome"], problem["retryable"]) == ("timeout", "not_applied", True)


async def test_a_damaged_key_fails_alone(member: RunningMember, monkeypatch: pytest.MonkeyPatch) -> None:
    await batch(member, "writes", *puts(2))
    read_value = many_keys.small_value_at  # type: ignore[attr-defined]

    def fail_for_first_key(trees: Any, tree_key: bytes, key: bytes, *rest: Any) -> bytes | None:
        if key == b"k/0":
            raise RecordDamaged("a secret reason")
        return read_value(trees, tree_key, key, *rest)

    monkeypatch.setattr(many_keys, "small_value_at", fail_for_first_key)
    results = await batch(member, "reads", {"get": "k/0"}, {"get": "k/1"})
    assert codes(results) == ["state_damaged", ""]
    assert "secret" not in results[0]["error"]["detail"]


# -- increments -------------------------------------------------------------------------------------------------------


async def test_increments_are_atomic_and_retried_once(member: RunningMember) -> None:
    keys = [str(number % 50) for number in range(100)]
    body = {"key": "n", "ttl_seconds": 60}
    responses = await asyncio.gather(*(post(member, body, "increment", idempotency_key=key) for key in keys))
    assert sorted(response.json()["value"] for response in responses) == sorted([*range(1, 51)] * 2)
    assert len({response.json()["lease"] for response in responses}) == 1
    assert (await member.client.get("/v1/kv/n")).content == b"50"
    assert code(await post(member, {"key": "n"}, "increment", oarlock_fence="l;1")) == (412, "stale_fence")


async def test_an_increment_changes_only_an_integer_that_stays_in_range(member: RunningMember) -> None:
    cases: list[tuple[bytes, int, int | str]] = [
        (b"5\r\n", 1, 6),
        (b" +007", -10, -3),
        (b"%d" % (MAX_INTEGER - 1), 1, MAX_INTEGER),
        (b"0", MIN_INTEGER, MIN_INTEGER),
        (b"%d" % MAX_INTEGER, 1, "integer_overflow"),
        (b"-1", MIN_INTEGER, "integer_overflow"),
        (b"%d" % (MAX_INTEGER + 1), -1, "not_an_integer"),
        *((value, 1, "not_an_integer") for value in (b"", b"1.0", b"1_0", b"0x1", b"- 1", "٣".encode(), b"1" * 99999)),
    ]
    for value, by, expected in cases:
        await member.client.put("/v1/kv/n", content=value)
        response = await post(member, {"key": "n", "by": by, "ttl_seconds": 60}, "increment")
        stored = await member.client.get("/v1/kv/n")
        if isinstance(expected, int):
            assert (response.json()["value"], stored.content) == (expected, b"%d" % expected)
        else:
            assert (code(response), stored.content) == ((409, expected), value)
        assert "oarlock-lease" not in stored.headers


# -- the activation of cluster version 6 ------------------------------------------------------------------------------


async def test_writes_and_increments_wait_for_the_cluster_version(held: RunningMember) -> None:
    for response in (await post(held, {"writes": puts(1)}), await post(held, {"key": "a"}, "increment")):
        assert (code(response), response.json()["outcome"]) == ((503, "version_not_in_force"), "not_applied")
    assert await batch(held, "reads", {"get": "k/0"}) == [None]
    await activate(held)
    assert codes(await batch(held, "writes", *puts(1))) == [""]


async def test_operations_take_one_record(member: RunningMember) -> None:
    first, second = [await batch(member, "operations", *puts(100), idempotency_key="1") for _ in range(2)]
    assert first == second
    assert (records(member), await versions(member)) == (1, [1] * 100)


async def test_operations_that_were_partly_applied_before_the_activation_are_applied_once(
    held: RunningMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    submit = Consensus.submit

    def accept_only_last(self: Consensus, context: Any, payload: bytes, **options: Any) -> Any:
        if b"k/99" not in payload:
            raise overloaded("the member is busy")
        return submit(self, context, payload, **options)

    with monkeypatch.context() as patched:
        patched.setattr(Consensus, "submit", accept_only_last)
        first = await batch(held, "operations", *puts(100), idempotency_key="1")
    assert [result.get("code") for result in first] == ["overloaded"] * 99 + [None]
    await activate(held)
    second, third = [await batch(held, "operations", *puts(100), idempotency_key="1") for _ in range(2)]
    assert (second[-1], third) == (first[-1], second)
    assert await versions(held) == [1] * 100


@pytest.mark.parametrize(("early_writes", "expected_records"), [(0, 1), (2, 5)])
async def test_operations_that_are_delayed_until_after_their_retry_are_applied_once(
    held: RunningMember, monkeypatch: pytest.MonkeyPatch, early_writes: int, expected_records: int
) -> None:
    submit, arrives = Consensus.submit, asyncio.Event()
    submitted: list[asyncio.Task[Any]] = []

    def delay(self: Consensus, context: Any, payload: bytes, **options: Any) -> Any:
        async def later(is_early: bool) -> Any:
            if not is_early:
                await arrives.wait()
            return await submit(self, context, payload, **options)

        submitted.append(asyncio.create_task(later(len(submitted) < early_writes)))
        return submitted[-1]

    with monkeypatch.context() as patched:
        patched.setattr(Consensus, "submit", delay)
        first = asyncio.create_task(batch(held, "operations", *puts(5), idempotency_key="1"))
        await until(held.node, lambda: len(submitted) == 5 and held.node.revision == early_writes)
    await activate(held)
    second = await batch(held, "operations", *puts(5), idempotency_key="1")
    arrives.set()
    assert await first == second
    assert (records(held), await versions(held)) == (expected_records, [1] * 5)
