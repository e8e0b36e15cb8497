"""Elections: a lock whose holder says something to all, and a stream of who holds it."""

from __future__ import annotations

from typing import Any, Final

import msgspec
from msgspec import Struct

from oarlock.api.http.asgi import Client, Disconnected, Receive, Scope, Send
from oarlock.api.http.auth import RequestHeaders, check_still
from oarlock.api.http.base_app import check_origin, decoded
from oarlock.api.http.deadlines import DeadlineExceeded
from oarlock.api.http.errors import ApiError, from_refused, too_large
from oarlock.api.http.fast_path import Answer
from oarlock.api.http.header_bytes import ETAG_LINE, UNCACHED_JSON
from oarlock.api.http.parsing import parse_query
from oarlock.api.kv import responses
from oarlock.api.kv.base_app import StoreApp
from oarlock.api.kv.heartbeats import heartbeat_of
from oarlock.api.kv.listing import NDJSON
from oarlock.api.kv.locks import Locks, token_of, wanted
from oarlock.api.kv.watch import stream_headers, stream_of
from oarlock.api.kv.watch_encoding import Form, problem
from oarlock.api.kv.watch_hub import Watching
from oarlock.kv.commands import Hold, encode, result_number
from oarlock.machine import Status
from oarlock.runtime.errors import Refused, no_leader

PROGRESS_SECONDS: Final = 8.0


class CampaignBody(Struct, forbid_unknown_fields=True):
    value: str = ""
    ttl_seconds: float | None = None
    lease: str | None = None
    wait_seconds: float = 0.0


class ProclaimBody(Struct, forbid_unknown_fields=True):
    value: str


class Elections:
    def __init__(self, app: StoreApp, watching: Watching, locks: Locks) -> None:
        self._app, self._node, self._watching, self._locks = app, app.node, watching, locks

    async def campaign(
        self, name: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send
    ) -> Answer:
        check_origin(headers)
        asked = decoded(await self._app.body(headers, receive), CampaignBody)
        want = wanted(name, asked.value.encode(), asked)
        status, place, revision = await self._locks.enter(want, scope, headers, receive, "value")
        body = {"value": asked.value, "token": place.token, "lease": f"{place.lease:x}"}
        return status, UNCACHED_JSON + ETAG_LINE % place.token, msgspec.json.encode(body), revision

    async def leader(self, name: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        headers.caller.sees_lock(name)
        parameters = parse_query(scope["query_string"], frozenset({"consistency"}))
        await self._app.fresh(parameters)
        found = self._locks.places(name, "value", 1)
        if not found:
            raise ApiError(404, "not_elected", "nobody leads this election now")
        return 200, UNCACHED_JSON, msgspec.json.encode(found[0]), 0

    async def proclaim(
        self, name: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send
    ) -> Answer:
        """The leader says something else, and stays the leader."""
        check_origin(headers)
        parse_query(scope["query_string"], frozenset())
        headers.caller.locks(name)
        token = token_of(headers)
        value = decoded(await self._app.body(headers, receive), ProclaimBody).value.encode()
        if len(value) > self._app.limits.max_body_bytes:
            raise too_large("the value is too large")
        self._app.coordinates()
        result = await self._app.propose(encode(Hold(name, token, 0, value)), headers, grows=True)
        if result.status != Status.OK:
            raise responses.refusal(result)
        kind, text = responses.text_or_base64("value", value)
        body = {kind: text, "token": token, "lease": f"{result_number(result.body):x}"}
        return 200, UNCACHED_JSON, msgspec.json.encode(body), result.revision

    async def observe(self, name: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> int:
        """Who leads now, and whoever leads next. A client that reads slowly misses some, and never the last."""
        headers.caller.sees_lock(name)
        parse_query(scope["query_string"], frozenset())
        self._app.coordinates()
        form = Form(lines=NDJSON in headers.get(b"accept", b""), before=False)
        heartbeat = heartbeat_of(headers)
        interval = min(heartbeat or PROGRESS_SECONDS, PROGRESS_SECONDS)
        await self._app.deadlines.wait(self._node.read())
        stream = stream_of(scope)
        stream.begin(stream_headers(self._app.common_with_cluster(headers), form, heartbeat))
        told: Any = self  # nothing yet
        speak_at = 0.0
        with Client(receive) as client:
            try:
                while True:
                    with self._watching.bell(name + b"/", prefix=True) as ringing:
                        found, now = next(iter(self._locks.places(name, "value", 1)), None), self._node.loop.time()
                        if (found != told or now >= speak_at) and not stream.paused:
                            stream.write(message(form, self._node.revision, found, is_news=found != told))
                            told, speak_at = found, now + interval
                        rung = await client.waits(ringing, speak_at if speak_at > now else now + interval)
                    if not rung:  # does anybody still hear this member?
                        await self._app.deadlines.wait(self._node.read())
                    check_still(self._node, headers.caller)
            except Disconnected:
                return 200
            except (ApiError, Refused, DeadlineExceeded) as e:
                error = e if isinstance(e, ApiError) else from_refused(e if isinstance(e, Refused) else no_leader())
                stream.write(problem(form, error))
                stream.end()
                return 200


def message(form: Form, revision: int, leader: dict[str, Any] | None, *, is_news: bool) -> bytes:
    body: dict[str, Any] = {"revision": revision}
    if is_news:
        body["leader"] = leader
    data = msgspec.json.encode(body)
    if form.lines:
        return data + b"\n"
    return b"id: %d\nevent: %s\ndata: %s\n\n" % (revision, b"change" if is_news else b"progress", data)
