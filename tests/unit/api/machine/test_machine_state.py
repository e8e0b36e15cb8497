"""Tests `/v1/tables` and `/v1/timers`, which show the state of a custom state machine to administrators."""

from collections.abc import AsyncIterator
from dataclasses import dataclass
from datetime import date
from decimal import Decimal
from enum import Enum
from pathlib import Path
from typing import Any

import pytest
from tests.support.in_process_member import RunningMember, running_member

from oarlock import Machine, Table, Value, command
from oarlock.typed import TypedMachine
from oarlock.typed.inspection import MAX_VALUE_BYTES, PAGE_BYTES


class Color(Enum):
    RED = "red"


@dataclass
class Item:
    price: Decimal
    data: bytes = b"\xff"


class Shop(Machine):
    items: Table[tuple[Color, int, date], Item]
    notes: Table[str, str]
    sales: Value[int] = Value(7)

    @command
    def add(self, number: int, item: Item) -> None:
        self.items[Color.RED, number, date(2020, 1, 2)] = item

    @command
    def note(self, key: str, size: int) -> None:
        self.notes[key] = "x" * size

    @command
    def plan(self, seconds: float, key: str | None = None) -> None:
        self.context.after(seconds, Shop.add, 2**70, Item(Decimal("1.50")), key=key)

    @command(every=86400)
    def sweep(self) -> None: ...


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path / "data", machine=TypedMachine(Shop)) as running:
        yield running


async def run(member: RunningMember, name: str, **arguments: Any) -> None:
    response = await member.client.post(f"/v1/commands/{name}", json=arguments)
    assert response.status_code == 200, response.text


async def read(member: RunningMember, path: str, **parameters: Any) -> Any:
    response = await member.client.get(f"/v1/{path}", params=parameters)
    assert response.status_code == 200, response.text
    return response.json()


async def test_rows_are_shown_with_their_declared_types_in_key_order(member: RunningMember) -> None:
    for number in (2**64 + 1, -1, 5):
        await run(member, "add", number=number, item={"price": "9.50"})
    assert (await read(member, "tables"))["tables"] == [
        {"name": "items", "kind": "table", "rows": 3},
        {"name": "notes", "kind": "table", "rows": 0},
        {"name": "sales", "kind": "value", "rows": 1},
    ]
    first = await read(member, "tables/items", limit=2)
    assert [row["key"] for row in first["rows"]] == [["red", -1, "2020-01-02"], ["red", 5, "2020-01-02"]]
    assert (first["rows"][0]["value"], first["count"]) == ({"price": "9.50", "data": "/w=="}, 3)
    for start in ({"cursor": first["next_cursor"]}, {"start": '["red", 6, "2020-01-01"]'}):
        last = await read(member, "tables/items", **start)
        assert ([row["key"][1] for row in last["rows"]], last["more"]) == ([2**64 + 1], False)
    assert (await read(member, "tables/sales"))["rows"][0]["value"] == 7


async def test_large_values_are_omitted_and_end_the_page(member: RunningMember) -> None:
    for key, size in (("a", MAX_VALUE_BYTES + 1), ("b", PAGE_BYTES // 2), ("c", PAGE_BYTES // 2), ("d", 1)):
        await run(member, "note", key=key, size=size)
    first = await read(member, "tables/notes")
    assert [(row["key"], row["value_omitted"], "value" in row) for row in first["rows"]] == [("a", True, False)]
    second = await read(member, "tables/notes", cursor=first["next_cursor"])
    assert ([row["key"] for row in second["rows"]], second["more"]) == (["b", "c"], True)


async def test_timers_are_listed_in_the_order_in_which_they_are_due(member: RunningMember) -> None:
    await run(member, "plan", seconds=20_000)
    await run(member, "plan", seconds=10_000, key="soon")
    first = await read(member, "timers", limit=1)
    (timer,) = first["timers"]
    assert (timer["command"], timer["key"], first["count"]) == ("add", "soon", 2)
    assert timer["arguments"] == {"number": 2**70, "item": {"price": "1.50", "data": "/w=="}}
    assert 9000 < timer["due_in_seconds"] <= 10_001
    (periodic,) = first["periodic"]
    assert (periodic["command"], periodic["every_seconds"]) == ("sweep", 86400)
    assert 85000 < periodic["due_in_seconds"] <= 86401
    assert [one["key"] for one in (await read(member, "timers", cursor=first["next_cursor"]))["timers"]] == [None]


async def test_invalid_requests_are_rejected(member: RunningMember) -> None:
    for path, status in {
        "tables/missing": 404,
        "tables/!timer": 404,
        "tables/notes?start=5": 400,
        "tables/notes?start=a": 400,
        "tables/notes?start=%22%FF%22": 400,
        'tables/notes?start="' + "x" * 2000 + '"': 400,
        "tables/notes?start=" + "[" * 5000: 400,
        'tables/notes?start="a"&cursor=YQ': 400,
        "tables/notes?cursor=*": 400,
        "tables/notes?cursor=" + "A" * 4000: 200,
        "tables/sales?start=1": 400,
        "timers?limit=101": 400,
    }.items():
        assert (await member.client.get(f"/v1/{path}")).status_code == status, path[:40]
    assert (await member.client.post("/v1/tables")).status_code == 405


async def test_only_administrators_can_read_the_state(member: RunningMember) -> None:
    admin = (await member.peer.post("/admin/access", json={"enabled": True})).json()["token"]
    user = (await member.peer.post("/admin/tokens", json={"name": "u", "call": ["*"], "read": [""]})).json()["token"]
    for path in ("/v1/tables", "/v1/tables/notes", "/v1/timers", "/v1/timers/failed"):
        for token, status in ((admin, 200), (user, 403), ("unknown.token", 401)):
            assert (await member.client.get(path, headers={"authorization": f"Bearer {token}"})).status_code == status
    assert (await member.client.get("/v1/tables/x", headers={"authorization": f"Bearer {user}"})).status_code == 403


@pytest.mark.parametrize("action", ["retry", "discard"])
async def test_resolving_failed_timers_needs_a_selection_and_an_administrator(
    member: RunningMember, action: str
) -> None:
    path = f"/v1/timers/failed/{action}"
    invalid_ids = ("id=", "id=0", "id=x", f"id={1 << 63}", "id=1&cursor=2")
    for query in ("", *invalid_ids, "all", "all=", "all=false", "all=true&id=1", "all=true&key=k"):
        assert (await member.client.post(f"{path}?{query}")).status_code == 400, query
    assert (await member.client.post(f"{path}?id={(1 << 63) - 1}")).json()["code"] == "no_such_timer"
    assert (await member.client.post(f"/v1/commands/!{action}-timers")).status_code == 404
    foreign = await member.client.post(f"{path}?all=true", headers={"origin": "http://other.example"})
    assert foreign.status_code == 403
    admin = (await member.peer.post("/admin/access", json={"enabled": True})).json()["token"]
    user = (await member.peer.post("/admin/tokens", json={"name": "u", "call": ["*"]})).json()["token"]
    for token, status in ((admin, 200), (user, 403)):
        response = await member.client.post(f"{path}?all=true", headers={"authorization": f"Bearer {token}"})
        assert response.status_code == status


async def test_a_client_can_read_its_own_permissions(member: RunningMember) -> None:
    assert (await read(member, "permissions"))["admin"] is True
    await member.peer.post("/admin/access", json={"enabled": True})
    permissions = {"read": ["a/", ""], "write": ["b/"], "lock": ["c/"], "call": ["add"]}
    token = (await member.peer.post("/admin/tokens", json={"name": "u", **permissions})).json()["token"]
    assert (await member.client.get("/v1/permissions")).status_code == 401
    member.client.headers["authorization"] = f"Bearer {token}"
    found = await read(member, "permissions")
    assert found | {"read": set(found["read"])} == {"admin": False, **permissions, "read": {"a/", ""}}
