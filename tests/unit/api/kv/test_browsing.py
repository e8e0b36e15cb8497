"""Tests the summaries of the store: `/v1/browse`, `/v1/history` and `GET /v1/locks`."""

import asyncio
import base64
import itertools
import random
from collections.abc import AsyncIterator
from pathlib import Path
from typing import Any
from urllib.parse import urlencode

import pytest
import pytest_asyncio
from tests.support.in_process_member import RunningMember, running_member

from oarlock.kv.reads import prefix_history
from oarlock.kv.reads.browsing import MAX_COUNTED_WAITERS, MAX_DELETED_IN_GROUP, PREVIEW_BYTES, READ_BYTES
from oarlock.kv.reads.query import PAGE_STEPS

pytestmark = pytest.mark.asyncio(loop_scope="module")

Json = dict[str, Any]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def member(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path_factory.mktemp("member") / "data") as running:
        yield running


async def read(member: RunningMember, route: str, **parameters: bytes | str | int) -> Json:
    response = await member.client.get(f"/v1/{route}?{urlencode(parameters)}")
    assert response.status_code == 200, response.text
    body: Json = response.json()
    return body


async def batch(member: RunningMember, operation: str, keys: list[bytes]) -> None:
    value = {"value": "v"} if operation == "put" else {}
    operations = [{f"{operation}_b64": base64.b64encode(key).decode(), **value} for key in keys]
    for at in range(0, len(keys), 1000):
        response = await member.client.post("/v1/batch", json={"operations": operations[at : at + 1000]})
        assert all("code" not in result for result in response.json()["results"])


def bytes_of(body: Json, name: str) -> bytes | None:
    if f"{name}_b64" in body:
        return base64.b64decode(body[f"{name}_b64"])
    return body[name].encode() if name in body else None


async def all_pages(member: RunningMember, route: str, field: str, prefix: bytes, limit: int) -> list[Json]:
    found: list[Json] = []
    start: bytes | None = b""
    while start is not None:
        page = await read(member, route, prefix=prefix, start=start, limit=limit)
        start = bytes_of(page, "next_start")
        assert page["more"] == (start is not None)
        assert len(page[field]) == limit or not page["more"]
        assert page[field] or not found, "the previous page announced entries that do not exist"
        found += page[field]
    return found


async def enqueue(member: RunningMember, name: str, value: str = "") -> str:
    """Adds a queue entry in the way that etcd's clients do, and returns its lease."""
    lease: str = (await member.client.post("/v1/leases", json={"ttl_seconds": 3600})).json()["lease"]
    put = {"put": f"{name}/{lease}", "value": value, "lease": lease}
    assert (await member.client.post("/v1/txn", json={"then": [put]})).status_code == 200
    return lease


@pytest.mark.slow
async def test_levels_match_a_model_for_random_keys(member: RunningMember) -> None:
    generator = random.Random(44)
    keys = sorted({b"r" + bytes(generator.choices(b"\0./0a\xff", k=generator.randrange(11))) for _ in range(900)})
    deleted = generator.sample(keys, len(keys) // 2)
    await batch(member, "put", keys + keys[::3])
    await batch(member, "delete", deleted)
    for prefix in (b"r", b"r/", b"r//", b"r\xff", b"ra/", b"r."):
        expected = set()
        for key in set(keys) - set(deleted):
            if key.startswith(prefix):
                head, slash, _ = key[len(prefix) :].partition(b"/")
                expected.add((prefix + head + slash, bool(slash)))
        for limit in (3, 100):
            entries = await all_pages(member, "browse", "entries", prefix, limit)
            found = [(bytes_of(one, "key") or bytes_of(one, "prefix"), "version" not in one) for one in entries]
            assert found == sorted(expected)


@pytest.mark.slow
async def test_level_skips_groups_and_limits_the_search_through_deleted_keys(
    member: RunningMember, monkeypatch: pytest.MonkeyPatch
) -> None:
    inner = [b"many/group/%d" % number for number in range(2 * PAGE_STEPS + 5)]
    await batch(member, "put", [b"many/a", *inner, b"many/group/last", b"many/z"])
    page = await read(member, "browse", prefix="many/")
    assert (page["entries"][1], page["examined"]) == ({"prefix": "many/group/"}, 3)

    await batch(member, "delete", inner)
    page = await read(member, "browse", prefix="many/")
    assert page["entries"][1] == {"prefix": "many/group/", "may_be_empty": True}
    assert page["examined"] == MAX_DELETED_IN_GROUP + 3
    assert len(await all_pages(member, "browse", "entries", b"many/", 1)) == 3
    page = await read(member, "browse", prefix="many/group/")
    assert ([one["key"] for one in page["entries"]], page["examined"]) == (["many/group/last"], len(inner) + 1)

    monkeypatch.setattr("oarlock.service.kv.browsing.MAX_EXAMINED", 2 * PAGE_STEPS)
    page = await read(member, "browse", prefix="many/group/")
    assert (page["entries"], page["examined"]) == ([], 2 * PAGE_STEPS)
    page = await read(member, "browse", prefix="many/group/", start=page["next_start"])
    assert [one["key"] for one in page["entries"]] == ["many/group/last"]


async def test_previews_are_short_and_stop_after_large_values(member: RunningMember) -> None:
    await member.client.put("/v1/kv/p/binary", content=b"a\xc3")
    await member.client.put("/v1/kv/p/cut", content="€" * 100)
    large = READ_BYTES // (1 << 20)
    for number in range(large + 1):
        await member.client.put(f"/v1/kv/p/large{number}", content=b"x" * (1 << 20))
    binary, cut, *rest = (await read(member, "browse", prefix="p/"))["entries"]
    assert (bytes_of(binary, "preview"), binary["size"]) == (b"a\xc3", 2)
    assert (cut["preview"], cut["size"]) == ("€" * (PREVIEW_BYTES // 3), 300)
    assert [one.get("size") for one in rest] == [1 << 20] * large + [None]


async def test_history_has_deletions_and_ends_at_the_compaction_revision(member: RunningMember) -> None:
    async def changes(**parameters: int) -> list[str]:
        page = await read(member, "history", key="h", **parameters)
        return [one.get("preview", one["type"]) for one in page["changes"]] + (["more"] if page["more"] else [])

    async def put(key: str, value: str) -> int:
        revision: int = (await member.client.put(f"/v1/kv/{key}", content=value)).json()["revision"]
        return revision

    assert await changes() == []
    await put("h", "1")
    second = await put("h", "2")
    other = await put("h0", "other")
    await member.client.delete("/v1/kv/h")
    third = await put("h", "3")
    assert await changes() == ["3", "delete", "2", "1"]
    assert await changes(limit=4) == ["3", "delete", "2", "1"]
    assert await changes(limit=2) == ["3", "delete", "more"]
    assert await changes(before=second) == ["1"]
    await member.client.post("/v1/compact", json={"revision": other})
    assert await changes() == ["3", "delete", "2"]
    assert await changes(before=second) == []
    assert (await read(member, "history", key="h"))["compact_revision"] == other
    await member.client.post("/v1/compact", json={"revision": third - 1})
    assert await changes() == ["3"]


@pytest.mark.parametrize("search", ["search_by_revision", "search_by_key", "both"])
async def test_history_of_a_prefix_merges_the_histories_of_its_keys(tmp_path: Path, monkeypatch, search: str) -> None:
    monkeypatch.setattr(prefix_history, "SEARCH_STEPS", 3)
    for other in {"search_by_revision", "search_by_key"} - {search} if search != "both" else ():
        monkeypatch.setattr(prefix_history, other, lambda trees, query, state: state)
    rng, keys = random.Random(1), [b"a", b"a/", b"a/1", b"a/12345678", b"a/\xff", b"a0", b"b", b"\xff\xff"]
    async with running_member(tmp_path / "data") as member:
        for step in range(60):
            chosen = [base64.b64encode(key).decode() for key in rng.sample(keys, rng.choice((1, 1, 3)))]
            then = [{"put_b64": key, "value": "v"} if rng.random() < 0.7 else {"delete_b64": key} for key in chosen]
            revision = (await member.client.post("/v1/txn", json={"then": then})).json()["revision"]
            if step == 40:
                (await member.client.post("/v1/compact", json={"revision": revision - 5})).raise_for_status()
        for prefix, before in itertools.product((b"", b"a/", b"a/1", b"c", b"\xff"), (10**6, revision - 9, 30, 1)):
            expected = [
                (change["mod_revision"], key, change["type"])
                for key in keys
                if key.startswith(prefix)
                for change in (await read(member, "history", key=key, before=before))["changes"]
            ]
            found, position = [], {"before": before}
            while position:
                page = await read(member, "history", prefix=prefix, limit=4, **position)
                found += [(one["mod_revision"], bytes_of(one, "key"), one["type"]) for one in page["changes"]]
                position = page["more"] and {"start": page["next_start"]}
            assert sorted(found) == sorted(expected), (prefix, before)
            assert [one[0] for one in found] == sorted((one[0] for one in found), reverse=True)


async def test_locks_are_listed_with_their_holder_and_queue_length(member: RunningMember) -> None:
    first = await enqueue(member, "l/busy", "first")
    for _ in range(MAX_COUNTED_WAITERS):
        await enqueue(member, "l/busy")
    await member.client.post("/v1/elections/l%2Fbusy%2Fchild", json={"ttl_seconds": 3600, "value": "leader"})
    await member.client.put("/v1/kv/l/no-lock?ttl_seconds=3600", content="")
    busy, election = await all_pages(member, "locks", "locks", b"l/", 1)
    holder = (await member.client.get("/v1/locks/l%2Fbusy")).json()["holder"]
    assert busy["holder"] == {"token": holder["token"], "lease": first, "size": 5, "preview": "first"}
    assert (busy["lock"], busy["waiting"], busy["more_waiting"]) == ("l/busy", MAX_COUNTED_WAITERS, False)
    assert (election["lock"], election["holder"]["preview"], election["waiting"]) == ("l/busy/child", "leader", 0)
    await enqueue(member, "l/busy")
    busy = (await read(member, "locks", prefix="l/"))["locks"][0]
    assert (busy["waiting"], busy["more_waiting"]) == (MAX_COUNTED_WAITERS, True)


async def test_lock_has_the_time_of_its_request_until_that_version_is_compacted(member: RunningMember) -> None:
    lease = await enqueue(member, "age/lock", "first")
    (requested,) = (await read(member, "history", key=f"age/lock/{lease}"))["changes"]
    await asyncio.sleep(0.01)
    changed = await member.client.put(f"/v1/kv/age/lock/{lease}?lease={lease}", content="second")
    (lock,) = (await read(member, "locks", prefix="age/"))["locks"]
    assert (lock["holder"]["preview"], lock["requested_at_ms"]) == ("second", requested["time_ms"])
    (await member.client.post("/v1/compact", json={"revision": changed.json()["revision"]})).raise_for_status()
    await member.node.housekeeping.run()
    (lock,) = (await read(member, "locks", prefix="age/"))["locks"]
    assert "requested_at_ms" not in lock


async def test_list_of_locks_has_exactly_the_locks_that_the_token_may_read(tmp_path: Path) -> None:
    names = ["a", "a.", "a/1", "a/b", "a/b/1", "ab", "b", "b/1", "c"]
    async with running_member(tmp_path / "data") as member:
        for name in names:
            await enqueue(member, name)
        await member.peer.post("/admin/access", json={"enabled": True})
        cases = [{}, {"read": ["a/"]}, {"lock": ["a/"]}, {"read": ["a/b/", "b"], "write": ["a/"]}, {"read": [""]}]
        for number, permissions in enumerate(cases):
            token = (await member.peer.post("/admin/tokens", json={"name": f"t{number}", **permissions})).json()
            member.client.headers["authorization"] = f"Bearer {token['token']}"
            responses = {name: await member.client.get(f"/v1/locks/{name.replace('/', '%2F')}") for name in names}
            for prefix in ("", "a", "a/", "a/b/", "b"):
                expected = [name for name in names if name.startswith(prefix) and responses[name].status_code == 200]
                found = await all_pages(member, "locks", "locks", prefix.encode(), 2)
                assert [one["lock"] for one in found] == expected, (permissions, prefix)


@pytest.mark.parametrize(
    ("path", "status"),
    [
        ("browse?limit=101", 400),
        ("browse?after=a", 400),
        ("browse?start=" + "x" * 1537, 413),
        ("browse?start=" + "x" * 1536, 200),
        ("locks?prefix=" + "%FF" * 1536, 200),
        ("history", 400),
        ("history?prefix=", 200),
        ("history?prefix=a&key=a", 400),
        ("history?key=a&start=5", 400),
        ("history?prefix=a&start=x", 400),
        ("history?key=a&before=0", 400),
        ("history?key=" + "x" * 1536, 200),
    ],
    ids=lambda value: str(value)[:24],
)
async def test_parameters_are_checked(member: RunningMember, path: str, status: int) -> None:
    assert (await member.client.get(f"/v1/{path}")).status_code == status
