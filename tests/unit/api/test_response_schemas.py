"""Validates the responses of a real member against its own `/openapi.json`.

Each test must receive every described combination of operation, success status and media type. A new route therefore
fails here until a request for it is added.
"""

import asyncio
import json
import re
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from dataclasses import dataclass
from enum import Enum
from pathlib import Path
from typing import Any

import httpx
import jsonschema_rs
import pytest
from tests.support.in_process_member import RunningMember, running_member
from tests.support.waiting import async_wait_until

from oarlock import Machine, Table, Value, command, query
from oarlock.api.server import Listeners, Servers, bind
from oarlock.typed import TypedMachine

STREAM_TYPES = ("text/event-stream", "application/x-ndjson")
TTL = {"ttl_seconds": 60}


def forbid_undescribed_fields(schema: dict[str, Any]) -> dict[str, Any]:
    """The published schemas allow unknown fields, so that generated clients can read a later release's responses."""
    return {"additionalProperties": False, **schema} if "properties" in schema else schema


class ValidatingClient:
    def __init__(self, http: httpx.AsyncClient, description: str) -> None:
        self.http = http
        self.document = json.loads(description, object_hook=forbid_undescribed_fields)
        self.untested = {
            (method.upper(), path, status, media_type)
            for path, operations in self.document["paths"].items()
            for method, operation in operations.items()
            for status, response in operation["responses"].items()
            for media_type in response.get("content", [None])
            if status != "default"
        }

    async def send(self, request: str, body: Any = None, *, fails: bool = False, **headers: Any) -> Any:
        """Sends a request such as "GET /v1/kv", and returns the validated JSON of the response."""
        content = {"content": body} if isinstance(body, bytes) else {"json": body}
        headers = {name.replace("_", "-"): str(value) for name, value in headers.items()}
        response = await self.http.request(*request.split(), headers=headers, **content)
        assert response.is_error == fails, response.text
        media_type = response.headers["content-type"] if response.content else None
        schema = self._find_schema(response, media_type)
        if media_type == "application/octet-stream":
            assert schema == {"type": "string", "format": "binary"}
        elif media_type is not None:
            return [self.validate(schema, json.loads(line)) for line in response.content.splitlines()][-1]
        return None

    async def read_stream(self, request: str, media_type: str, field: str) -> None:
        """Validates the messages of a stream, up to the first progress message after a message with `field`."""
        headers, has_data = {"accept": media_type, "oarlock-heartbeat": "1"}, False
        async with self.http.stream(*request.split(), headers=headers) as response:
            schema = self._find_schema(response, response.headers["content-type"])
            async for line in response.aiter_lines():
                if line.startswith(("{", "data: ")):
                    message = self.validate(schema, json.loads(line.removeprefix("data: ")))
                    has_data |= field in message
                    if has_data and message.keys() == {"revision"}:
                        return
        pytest.fail(f"the stream of {request} ended early")

    def validate(self, schema: dict[str, Any], body: Any) -> Any:
        assert schema, "an empty schema would accept every body"
        jsonschema_rs.Draft202012Validator({**schema, "components": self.document["components"]}).validate(body)
        return body

    def _find_schema(self, response: httpx.Response, media_type: str | None) -> Any:
        method, path, paths = response.request.method, response.url.path, self.document["paths"]
        if path not in paths:
            (path,) = [template for template in paths if re.fullmatch(re.sub("{.*?}", "[^/]+", template), path)]
        operation = paths[path][method.lower()]
        assert set(response.url.params) <= {parameter["name"] for parameter in operation.get("parameters", ())}
        status = "default" if response.is_error else str(response.status_code)
        self.untested.discard((method, path, status, media_type))
        described = operation["responses"][status]
        assert all(name in response.headers for name in described.get("headers", ()))
        return described["content"][media_type]["schema"] if media_type else None


@asynccontextmanager
async def validating_client(member: RunningMember) -> AsyncIterator[ValidatingClient]:
    listeners = Listeners(*(bind("127.0.0.1", 0) for _ in range(3)))
    servers = await Servers.start(member.node, listeners)
    url = f"http://127.0.0.1:{listeners.client.getsockname()[1]}"
    try:
        async with httpx.AsyncClient(base_url=url, timeout=60, trust_env=False) as http:
            yield ValidatingClient(http, (await http.get("/openapi.json")).text)
    finally:
        await servers.stop()


async def use_keys_and_leases(client: ValidatingClient) -> None:
    send = client.send
    lease = (await send("POST /v1/leases", {"ttl_seconds": 60.5}))["lease"]
    for value, option in ((b"\xff", ""), (b"text", f"lease={lease}")):
        revision = (await send(f"PUT /v1/kv/a?{option}", value))["revision"]
        await send(f"PUT /v1/kv?key_b64=_w&{option}", value)
        await send("GET /v1/kv/a", accept="application/json")
    for method in ("GET", "HEAD"):
        await send(f"{method} /v1/kv/a")
        await send(f"{method} /v1/kv/a", if_none_match=revision)
        await send(f"{method} /v1/kv?limit=1")
    await send("GET /v1/kv", accept="application/x-ndjson")
    reads = [{"get": "a"}, {"get": "absent"}, {"get_prefix": ""}]
    writes = [{"put": 'dir/"', "value": "1"}, {"put_b64": "/i8=", "value": "2"}, {"delete": "absent"}]
    await send("POST /v1/txn", {"then": [*writes, {"txn": {"then": reads}}]})
    await send("POST /v1/batch", {"operations": [*writes, {"delete": 'dir/"'}]})
    await send("POST /v1/batch", {"operations": writes}, oarlock_fence="free;1")
    counters = [{"increment": "n", **TTL}, {"increment": "a"}, {"put": "large", "value": "x" * 20_000, **TTL}]
    await send("POST /v1/batch", {"writes": [*writes, *counters]})
    await send(
        "POST /v1/batch", {"reads": [*({"get": key} for key in ("n", "large", "absent", "")), {"get_b64": "/w"}]}
    )
    await send("POST /v1/increment", {"key": "n"})
    for path in ("kv?count_only", "kv?keys_only", "browse", "browse?limit=1", "leases?after=1", f"leases/{lease}"):
        await send(f"GET /v1/{path}")
    await send("GET /v1/usage")
    await send("GET /v1/usage?limit=1", accept="application/x-ndjson")
    await send(f"POST /v1/leases/{lease}/keepalive")
    for path in ("kv/a", "kv?prefix=dir/", f"leases/{lease}"):
        await send(f"DELETE /v1/{path}")
    await send("GET /v1/history?key=a")
    for path in ("deleted", "deleted?limit=1", "revisions"):
        await send(f"GET /v1/{path}")
    await send("POST /v1/revert", {"since": 1, "changes": [{"key_b64": "YQ", "value_b64": "", "mod_revision": 0}]})
    await send("PUT /v1/kv/a", b"", if_match=1, fails=True)
    await send("POST /v1/compact", {"revision": 1})


async def use_queue(client: ValidatingClient, url: str) -> None:
    """Uses a lock or an election. `url` has a placeholder for the last path segment."""
    send, base = client.send, url.format("")
    token = (await send(f"POST {base}", TTL))["token"]
    await send(f"POST {base}", TTL, fails=True)
    waits = [send(f"POST {base}", {**TTL, "wait_seconds": 60}, oarlock_heartbeat=1)]
    if url.startswith("/v1/locks"):
        await send(f"POST {url.format('/keepalive')}", {"token": token})
    else:
        await send(f"PUT {base}", {"value": "new"}, if_match=token)
        waits += [client.read_stream(f"GET {url.format('/observe')}", kind, "leader") for kind in STREAM_TYPES]
    await asyncio.gather(*waits)
    await send(f"GET {base}")
    await send("GET /v1/locks?limit=3")
    await send(f"DELETE {base}", if_match=token)


async def use_status_and_tokens(client: ValidatingClient, member: RunningMember) -> None:
    send = client.send
    for path in ("status", "cluster", "snapshot"):
        await send(f"GET /v1/{path}")
        await send(f"HEAD /v1/{path}")
    await send("GET /v1/overview")
    await send("GET /v1/load?seconds=60")
    await send("GET /v1/tokens", fails=True)
    root = (await member.peer.post("/admin/access", json={"enabled": True})).json()["token"]
    client.http.headers["authorization"] = f"Bearer {root}"
    token = (await send("POST /v1/tokens", {"name": "reader", "read": ["a/"], "call": ["*"], **TTL}))["token"]
    await send("GET /v1/permissions", authorization=f"Bearer {token}")
    await send("GET /v1/tokens")
    await send("DELETE /v1/tokens/reader")


@pytest.mark.slow
async def test_responses_of_the_store_match_their_schemas(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data") as member, validating_client(member) as client:
        await use_keys_and_leases(client)
        queues = ("locks/job{}", "locks{}?name_b64=_Q", "elections/boss{}", "elections{}?name_b64=_A")
        await asyncio.gather(
            *(use_queue(client, f"/v1/{queue}") for queue in queues),
            *(client.read_stream("GET /v1/watch?prefix=&from=2&prev", kind, "events") for kind in STREAM_TYPES),
        )
        await client.send("GET /v1/locks/free")
        await use_status_and_tokens(client, member)
        assert client.untested == set()
        for invalid in ({"count": 1}, {"count": "1", "revision": 1}, {"count": 1, "revision": 1, "extra": 1}):
            with pytest.raises(jsonschema_rs.ValidationError):
                client.validate({"$ref": "#/components/schemas/CountResponse"}, invalid)


class State(Enum):
    OPEN = "open"


@dataclass
class Problem:
    text: str
    state: State = State.OPEN


class Tracker(Machine):
    """The names `State` and `Problem` are also names of Oarlock's own models."""

    problems: Table[int, Problem]
    total: Value[int] = Value(0)

    @command
    def report(self, problem: Problem) -> Problem:
        self.problems[len(self.problems)] = problem
        self.context.after(3600, Tracker.report, problem)
        return problem

    @command
    def crash(self, divisor: int = 1) -> None:
        self.context.after(0 / divisor, Tracker.crash, 0)

    @command(every=3600)
    def sweep(self) -> None: ...

    @query
    def find(self, number: int = 0) -> Problem | None:
        return self.problems.get(number)


@pytest.mark.slow
async def test_responses_of_a_state_machine_match_their_schemas(tmp_path: Path) -> None:
    async def has_failed_timer() -> bool:
        return member.node.environment.failed_timers > 0

    async with running_member(tmp_path, machine=TypedMachine(Tracker)) as member, validating_client(member) as client:
        for text in ("short", "long" * 20_000, "next page"):
            await client.send("POST /v1/commands/report", {"problem": {"text": text}})
        await client.send("POST /v1/commands/report", fails=True)
        await client.send("POST /v1/commands/sweep?wait_seconds=1")
        await client.send("POST /v1/queries/find")
        for path in ("queries/find?number=9", "tables", "tables/problems", "tables/total", "timers"):
            await client.send(f"GET /v1/{path}")
        await client.send("POST /v1/commands/crash")
        await async_wait_until(has_failed_timer)
        await client.send("GET /v1/timers/failed")
        for action in ("retry", "discard"):
            await client.send(f"POST /v1/timers/failed/{action}?all=true")
        requests = ("GET /v1/queries/find", "POST /v1/queries/find")
        await asyncio.gather(*(client.read_stream(one, kind, "result") for one in requests for kind in STREAM_TYPES))
        await use_status_and_tokens(client, member)
        assert client.untested == set()
