"""A user's machine over HTTP: commands, queries, and every way to call them wrongly."""

import asyncio
import re
from collections.abc import AsyncIterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import httpx
import pytest
from tests.support.in_process_member import RunningMember, running_member
from tests.unit.api.support import Ledger

from oarlock.client.diagnostics import check_port
from oarlock.errors import WrongEndpoint
from oarlock.service.consensus import Consensus
from oarlock.typed import TypedMachine


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path, machine=TypedMachine(Ledger)) as running:
        yield running


def outcome_of(response: httpx.Response) -> tuple[int, Any]:
    body = response.json()
    return response.status_code, body.get("code") or (body["result"], body["revision"])


async def test_commands_and_queries_return_their_result_and_revision(member: RunningMember) -> None:
    client = member.client
    assert outcome_of(await client.post("/v1/commands/add", json={"name": "a"})) == (200, (1, 1))
    form = await client.post("/v1/commands/add", content=b' {"name":"a","amount":4} ', headers={"content-type": "x/y"})
    assert outcome_of(form) == (200, (5, 2))
    assert outcome_of(await client.get("/v1/queries/sum?name=a")) == (200, (5, 2))
    assert outcome_of(await client.get("/v1/queries/sum?name=a&least=9&consistency=stale&min_revision=2")) == (
        200,
        (9, 2),
    )
    assert outcome_of(await client.post("/v1/queries/sum", json={"name": "b"})) == (200, (None, 2))
    assert member.counts.requests[("POST /v1/commands/add", 200)] == 2


@pytest.mark.slow
async def test_a_command_that_fails_changes_nothing(member: RunningMember) -> None:
    response = await member.client.post("/v1/commands/add", json={"name": "a", "amount": 7})
    assert outcome_of(response) == (500, "machine_error")
    assert response.json()["outcome"] == "not_applied"
    assert "ZeroDivisionError" in response.json()["detail"]
    assert outcome_of(await member.client.post("/v1/commands/add", json={"name": "a", "amount": 13})) == (
        409,
        "unlucky",
    )
    assert outcome_of(await member.client.get("/v1/queries/sum?name=a")) == (200, (None, 0))
    assert outcome_of(await member.client.get("/v1/queries/sum?name=wrong")) == (500, "machine_error")


@pytest.mark.slow
@pytest.mark.parametrize(
    ("method", "path", "body", "expected", "names"),
    [
        ("POST", "/v1/commands/add", b'{"name": 1}', (400, "invalid_argument"), "name"),
        ("POST", "/v1/commands/add", b"", (400, "invalid_argument"), "name"),
        ("POST", "/v1/commands/add", b'{"name": "a", "other": 1}', (400, "invalid_argument"), "other"),
        ("POST", "/v1/commands/add", b"name=a", (400, "invalid_argument"), "JSON"),
        ("POST", "/v1/commands/add", b'{"name": "a", "amount": 1, "amount": 2}', (400, "invalid_argument"), "amount"),
        ("GET", "/v1/queries/sum?name=a&name=b", b"", (400, "invalid_argument"), "twice"),
        ("POST", "/v1/commands/add?name=a", b"{}", (400, "invalid_argument"), "in the body"),
        ("GET", "/v1/commands/add", b"", (405, "method_not_allowed"), "POST"),
        ("POST", "/v1/commands/nothing", b"{}", (404, "no_such_command"), "add, large, later"),
        ("GET", "/v1/queries/sum", b"", (400, "invalid_argument"), "name"),
        ("GET", "/v1/queries/sum?name=a&least=x", b"", (400, "invalid_argument"), "least"),
        ("GET", "/v1/queries/sum?name=a&consistency=old", b"", (400, "invalid_argument"), "consistency"),
        ("POST", "/v1/commands/later", b"", (503, "version_not_in_force"), "version 2 of Ledger"),
        ("PUT", "/v1/kv/a", b"x", (404, "no_such_route"), "Ledger"),
    ],
)
async def test_error_for_an_invalid_call_names_the_cause(
    member: RunningMember, method: str, path: str, body: bytes, expected: tuple[int, str], names: str
) -> None:
    response = await member.client.request(method, path, content=body)
    assert outcome_of(response) == expected
    assert names in response.json()["detail"]


@pytest.mark.slow
@pytest.mark.parametrize("path", ["/v1/kv/a", "/v1/locks/a", "/v1/leases", "/v1/watch"])
async def test_key_value_command_names_the_state_machine_instead_of_the_port(member: RunningMember, path: str) -> None:
    with pytest.raises(WrongEndpoint, match=r"^http://member: this cluster runs the state machine Ledger"):
        check_port("http://member", await member.client.get(path))


async def test_cross_origin_command_is_rejected_with_403(member: RunningMember) -> None:
    body = {"name": "a"}
    foreign = await member.client.post("/v1/commands/add", json=body, headers={"origin": "http://elsewhere"})
    assert outcome_of(foreign) == (403, "foreign_origin")
    own = await member.client.post("/v1/commands/add", json=body, headers={"origin": "http://member"})
    assert outcome_of(own) == (200, (1, 1))


async def test_retry_returns_the_complete_first_result(member: RunningMember) -> None:
    async def large(size: int, key: str) -> httpx.Response:
        return await member.client.post("/v1/commands/large", json={"size": size}, headers={"idempotency-key": key})

    first = await large(60_000, "k1")
    assert outcome_of(first) == (200, ("x" * 60_000, 1))
    assert (await large(60_000, "k1")).json() == first.json()
    assert outcome_of(await large(1, "k1")) == (422, "idempotency_key_reused")
    assert outcome_of(await large(70_000, "k2")) == (409, "result_too_large")
    assert outcome_of(await member.client.get("/v1/queries/sum?name=large")) == (200, (60_000, 1))
    assert outcome_of(await member.client.post("/v1/commands/large", json={"size": 70_000}))[0] == 200


async def test_openapi_has_commands_and_queries_with_their_types(member: RunningMember) -> None:
    schema = (await member.client.get("/openapi.json")).json()
    assert (schema["info"]["title"], schema["info"]["description"]) == ("Ledger", "Sums by name.")
    add = schema["paths"]["/v1/commands/add"]["post"]
    assert add["summary"] == "Add to a sum."
    arguments = schema["components"]["schemas"]["add"]
    assert (arguments["required"], arguments["properties"]["amount"]["default"]) == (["name"], 1)
    names = {one["name"]: one["required"] for one in schema["paths"]["/v1/queries/sum"]["get"]["parameters"]}
    assert names == {"name": True, "least": False, "consistency": False, "min_revision": False}
    assert not any(path.startswith("/v1/kv") for path in schema["paths"])


async def test_commands_are_counted_by_name(member: RunningMember) -> None:
    await member.client.post("/v1/commands/add", json={"name": "a"})
    metrics = (await member.ops.get("/metrics")).text
    assert re.search(r'^oarlock_machine_commands_total\{command="add"\} 1.0$', metrics, re.M)


async def test_token_may_call_only_the_commands_and_queries_it_lists(member: RunningMember) -> None:
    """Rights are beside the machine, so that a user's machine has them too."""
    response = await member.peer.post("/admin/access", json={"enabled": True})
    assert response.status_code == 200, response.text
    for name, calls in (("adds", ["add"]), ("all", ["*"]), ("none", [])):
        made = await member.peer.post("/admin/tokens", json={"name": name, "call": calls})
        headers = {"authorization": f"Bearer {made.json()['token']}"}
        added = await member.client.post("/v1/commands/add", json={"name": "a"}, headers=headers)
        asked = await member.client.get("/v1/queries/sum?name=a", headers=headers)
        wanted = {"adds": (200, 403), "all": (200, 200), "none": (403, 403)}
        assert (added.status_code, asked.status_code) == wanted[name]
    assert (await member.client.post("/v1/commands/add", json={"name": "a"})).status_code == 401


async def test_waiting_for_a_revision_triggers_an_immediate_apply() -> None:
    """A follower puts off what nobody waits for."""
    node = SimpleNamespace(revision=1, loop=asyncio.get_running_loop())
    node.apply_now = lambda: setattr(node, "revision", node.revision + 1)
    await Consensus(node, 60).wait_for_revision(2)
    assert node.revision == 2
