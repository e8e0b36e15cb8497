"""The OpenAPI description of the routes without a framework, merged into FastAPI's."""

from __future__ import annotations

import inspect
from typing import Any, NamedTuple

import msgspec
from pydantic.json_schema import models_json_schema

from oarlock.api.kv.elections import CampaignBody, ProclaimBody
from oarlock.api.kv.keys import CompactBody
from oarlock.api.kv.leases import GrantBody
from oarlock.api.kv.locks import LockBody, TokenBody
from oarlock.api.kv.txn import BatchBody
from oarlock.api.kv.txn_parser import Body
from oarlock.typed import Machine
from oarlock.wire.client_models import CountResponse, KeyResponse, ListResponse, PutResponse
from oarlock.wire.problem import Problem

REF = "#/components/schemas/{model}"

Schema = dict[str, Any]


def add_kv_paths(schema: Schema) -> Schema:
    """`schema` with the key routes and their models. In place, and returned."""
    models = [(model, "serialization") for model in (PutResponse, KeyResponse, ListResponse, CountResponse, Problem)]
    _, definitions = models_json_schema(models, ref_template=REF)  # type: ignore[arg-type]  # the literal mode
    schema.setdefault("components", {}).setdefault("schemas", {}).update(definitions["$defs"])
    schema["paths"]["/v1/kv/{key}"] = {"parameters": [_KEY], **_key_operations()}
    listing = _list_operation()
    head = {"summary": "A list's headers", "operationId": "head_list", "parameters": listing["parameters"]}
    head["responses"] = _responses(r200={"description": "It can be read; `Link` names the next page"})
    put = {**_key_operations()["put"], "summary": "Write a binary key", "operationId": "put_binary_key"}
    put["parameters"] = [{**one, "required": True} if one is _KEY_B64 else one for one in put["parameters"]]
    schema["paths"]["/v1/kv"] = {"get": listing, "put": put, "head": head, "delete": _DELETE_BELOW}
    bodies = [call.body for call in CALLS if call.body is not None]
    _, more = msgspec.json.schema_components(bodies, ref_template="#/components/schemas/{name}")
    schema["components"]["schemas"].update(more)
    for call in CALLS:
        schema["paths"].setdefault(call.path, {})[call.method] = _operation(call)
    return schema


class RouteDescription(NamedTuple):
    method: str
    path: str
    summary: str
    body: type | None = None
    parameters: tuple[Schema, ...] = ()
    answer: str = "200"


def _operation(call: RouteDescription) -> Schema:
    names = [part[1:-1] for part in call.path.split("/") if part.startswith("{")]
    path = [{"name": name, "in": "path", "required": True, "schema": {"type": "string"}} for name in names]
    operation: Schema = {
        "summary": call.summary,
        "operationId": f"{call.method}_{call.path[4:].replace('/', '_').replace('{', '').replace('}', '')}",
        "parameters": [*path, *call.parameters],
        "responses": _responses(**{f"r{call.answer}": {"description": call.summary}}),
    }
    if call.parameters is _WAITING:
        operation["responses"]["202"] = {"description": "The request is still queued after the heartbeat interval"}
    if call.body is not None:
        content = {"application/json": {"schema": {"$ref": REF.format(model=call.body.__name__)}}}
        operation["requestBody"] = {"content": content}
    return operation


def add_machine_paths(schema: Schema, machine: type[Machine]) -> Schema:
    """`schema` with the commands and queries of a user's machine, and their types. In place, and returned."""
    calls = [*machine._commands.values(), *machine._queries.values()]
    types = [kind for call in calls for kind in (call.arguments, call.returns)]
    schemas, models = msgspec.json.schema_components(types, ref_template="#/components/schemas/{name}")
    _, problem = models_json_schema([(Problem, "serialization")], ref_template=REF)
    schema.setdefault("components", {}).setdefault("schemas", {}).update({**models, **problem["$defs"]})
    for position, call in enumerate(calls):
        arguments, returns = schemas[2 * position], schemas[2 * position + 1]
        result = {"type": "object", "properties": {"result": returns, "revision": {"type": "integer"}}}
        text = inspect.getdoc(call.function) or ""
        operation: Schema = {
            "summary": text.partition("\n")[0] or call.name,
            "description": text,
            "operationId": call.name,
            "responses": _responses(
                r200={"description": "Its result", "content": {"application/json": {"schema": result}}}
            ),
        }
        body = {"requestBody": {"content": {"application/json": {"schema": arguments}}}}
        if call.name in machine._commands:
            schema["paths"][f"/v1/commands/{call.name}"] = {"post": {**operation, **body, "parameters": [_IDEMPOTENCY]}}
            continue
        reads = [_CONSISTENCY, _MIN_REVISION]
        fields = models[call.arguments.__name__].get("properties", {}) if call.arguments.__name__ in models else {}
        wanted = models.get(call.arguments.__name__, {}).get("required", [])
        parameters = [{"name": n, "in": "query", "required": n in wanted, "schema": kind} for n, kind in fields.items()]
        schema["paths"][f"/v1/queries/{call.name}"] = {
            "get": {**operation, "parameters": [*parameters, *reads]},
            "post": {**operation, **body, "operationId": f"post_{call.name}", "parameters": reads},
        }
    return schema


def _query(name: str, kind: Schema, text: str) -> Schema:
    return {"name": name, "in": "query", "required": False, "schema": kind, "description": text}


def _header(name: str, text: str) -> Schema:
    return {"name": name, "in": "header", "required": False, "schema": {"type": "string"}, "description": text}


def _json(model: str) -> Schema:
    return {"application/json": {"schema": {"$ref": REF.format(model=model)}}}


_KEY = {
    "name": "key",
    "in": "path",
    "required": True,
    "schema": {"type": "string", "minLength": 1},
    "description": "Up to 1,536 bytes, percent-encoded; slashes may stand as they are. For binary keys leave it out"
    " and give `key_b64`.",
}
_KEY_B64 = _query("key_b64", {"type": "string"}, "The key as base64, instead of the path's")
_REDIRECT = _query("redirect", {"type": "boolean"}, "307 to the leader instead of forwarding")
_CONSISTENCY = _query(
    "consistency",
    {"type": "string", "enum": ["linearizable", "stale"], "default": "linearizable"},
    "`stale` is answered from this member's own state, however old that is",
)
_REVISION = _query("revision", {"type": "integer", "minimum": 1}, "Read the store as it was at this revision")
_MIN_REVISION = _query(
    "min_revision", {"type": "integer", "minimum": 1}, "Wait until this member has this revision: read your own writes"
)
_IF_MATCH = _header("If-Match", 'Only if the key is at this revision: `"42"`; else 412')
_IDEMPOTENCY = _header("Idempotency-Key", "A retry with the same key returns the first result; kept for five minutes")
_TOKEN = _header("If-Match", 'The token, in quotes: `"42"`')
_FENCE = _header("Oarlock-Fence", "`name;token` of a lock: apply it only while that holder holds it, else 412")
_PROBLEM = {"description": "A problem", "content": {"application/problem+json": _json("Problem")["application/json"]}}


def _responses(**named: Schema) -> Schema:
    return {**{name.removeprefix("r"): value for name, value in named.items()}, "default": _PROBLEM}


_DELETE_BELOW: Schema = {
    "summary": "Delete all keys below a prefix, at one revision",
    "operationId": "delete_prefix",
    "parameters": [
        _query("prefix", {"type": "string"}, "Keys that begin with it"),
        _query("all", {"type": "boolean"}, "Without a prefix: really every key"),
        _IDEMPOTENCY,
        _FENCE,
    ],
    "responses": _responses(r200={"description": "How many there were, and the revision"}),
}
_HEARTBEAT = _header(
    "Oarlock-Heartbeat", "The longest time in seconds, from 1 to 60, for which the member stays silent"
)
_WAITING = (
    _IDEMPOTENCY,
    _HEARTBEAT,
    _header("Oarlock-Queue-Entry", "`TOKEN;LEASE` from a 202 response, to continue waiting in the same queue position"),
)
_WATCH = (
    _query("key", {"type": "string"}, "A key"),
    _query("prefix", {"type": "string"}, "Or all keys below it; an empty one is all"),
    _query("key_b64", {"type": "string"}, "Or a key that is no text, in base64"),
    _query("prefix_b64", {"type": "string"}, "Or a prefix that is no text"),
    _query("from", {"type": "integer", "minimum": 1}, "Begin at this revision; without it, at the next"),
    _query("prev", {"type": "boolean"}, "With what was there before"),
    _query("events", {"type": "string", "enum": ["put", "delete"]}, "Only these"),
    _header("Last-Event-ID", "Go on after this event; it counts more than `from`"),
    _header("Accept", "`application/x-ndjson` for a line each; else server-sent events"),
    _HEARTBEAT,
)

CALLS = (
    RouteDescription("post", "/v1/leases", "Make a lease", GrantBody, (_IDEMPOTENCY,), "201"),
    RouteDescription("get", "/v1/leases", "All leases", None, (_CONSISTENCY,)),
    RouteDescription("get", "/v1/leases/{lease}", "A lease: what is left of it, and its keys"),
    RouteDescription(
        "delete", "/v1/leases/{lease}", "End a lease, and delete its keys at one revision", None, (), "204"
    ),
    RouteDescription("post", "/v1/leases/{lease}/keepalive", "Begin its time again"),
    RouteDescription("post", "/v1/txn", "Compare, then write and read, at one revision", Body, (_IDEMPOTENCY, _FENCE)),
    RouteDescription(
        "post", "/v1/batch", "Many writes in one request, each by itself", BatchBody, (_IDEMPOTENCY, _FENCE)
    ),
    RouteDescription("post", "/v1/compact", "Forget history below a revision", CompactBody),
    RouteDescription("get", "/v1/watch", "Every change, as a stream", None, _WATCH),
    RouteDescription("post", "/v1/locks/{name}", "Take a lock, or wait for it", LockBody, _WAITING, "201"),
    RouteDescription("get", "/v1/locks/{name}", "Who holds a lock, and who waits for it", None, (_CONSISTENCY,)),
    RouteDescription("delete", "/v1/locks/{name}", "Release a lock", None, (_TOKEN,), "204"),
    RouteDescription("post", "/v1/locks/{name}/keepalive", "Begin the time of a lock again", TokenBody),
    RouteDescription("post", "/v1/elections/{name}", "Lead, or wait for it", CampaignBody, _WAITING, "201"),
    RouteDescription("get", "/v1/elections/{name}", "Who leads, and what it says", None, (_CONSISTENCY,)),
    RouteDescription("put", "/v1/elections/{name}", "Say something else as the leader", ProclaimBody, (_TOKEN,)),
    RouteDescription("delete", "/v1/elections/{name}", "Lead no more", None, (_TOKEN,), "204"),
    RouteDescription(
        "get", "/v1/elections/{name}/observe", "Who leads, and whoever leads next, as a stream", None, (_HEARTBEAT,)
    ),
)


def _key_operations() -> Schema:
    etag = {"ETag": {"schema": {"type": "string"}, "description": "The key's mod_revision in quotes"}}
    octets = {"application/octet-stream": {"schema": {"type": "string", "format": "binary"}}}
    found = {"description": "The value", "headers": etag, "content": {**octets, **_json("KeyResponse")}}
    written = {"headers": etag, "content": _json("PutResponse")}
    none_match = _header("If-None-Match", "`*`: create the key, do not replace it; else 412")
    unchanged = _header("If-None-Match", "ETags the caller has; 304 if the key is at one of them")
    wait = _query(
        "wait_revision", {"type": "integer", "minimum": 0}, "Answer once the key has changed after it; else 304"
    )
    wait_seconds = _query("wait_seconds", {"type": "integer", "maximum": 300}, "For so long; 30 by default")
    reads = [_KEY_B64, _CONSISTENCY, _REVISION, _MIN_REVISION, wait, wait_seconds, _REDIRECT, unchanged, _IF_MATCH]
    lease = _query("lease", {"type": "string"}, "The key ends with this lease")
    ttl = _query("ttl_seconds", {"type": "number", "minimum": 1}, "The key ends after so many seconds")
    return {
        "put": {
            "summary": "Write a key",
            "operationId": "put_key",
            "parameters": [_KEY_B64, _REDIRECT, lease, ttl, _IF_MATCH, none_match, _IDEMPOTENCY, _FENCE],
            "requestBody": {"required": True, "content": octets},
            "responses": _responses(
                r200={"description": "Replaced", **written}, r201={"description": "Created", **written}
            ),
        },
        "get": {
            "summary": "Read a key",
            "operationId": "get_key",
            "parameters": reads,
            "responses": _responses(r200=found, r304={"description": "Not modified"}),
        },
        "head": {
            "summary": "A key's headers",
            "operationId": "head_key",
            "parameters": reads,
            "responses": _responses(r200={"description": "It exists", "headers": etag}),
        },
        "delete": {
            "summary": "Delete a key",
            "operationId": "delete_key",
            "parameters": [
                _KEY_B64,
                _REDIRECT,
                _query("idempotent", {"type": "boolean"}, "204 also if there is no such key"),
                _IF_MATCH,
                _IDEMPOTENCY,
                _FENCE,
            ],
            "responses": _responses(r204={"description": "Deleted"}),
        },
    }


def _list_operation() -> Schema:
    either: Schema = {"oneOf": [{"$ref": REF.format(model=name)} for name in ("ListResponse", "CountResponse")]}
    page = {"application/json": {"schema": either}}
    lines = {"application/x-ndjson": {"schema": {"$ref": REF.format(model="KeyResponse")}}}
    return {
        "summary": "List keys by prefix",
        "operationId": "list_keys",
        "parameters": [
            _query("prefix", {"type": "string"}, "Keys that begin with it; without it, all"),
            _query("limit", {"type": "integer", "minimum": 1, "maximum": 1000}, "Keys on a page; 1,000 by default"),
            _query("after", {"type": "string"}, "Begin after this key"),
            _query("keys_only", {"type": "boolean"}, "Leave the values out"),
            _query("count_only", {"type": "boolean"}, "Only how many there are"),
            _REVISION,
            _MIN_REVISION,
            _CONSISTENCY,
        ],
        "responses": _responses(
            r200={
                "description": "A page, or with `Accept: application/x-ndjson` all, a line each",
                "content": page | lines,
            }
        ),
    }
