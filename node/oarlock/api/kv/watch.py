"""`GET /v1/watch`: what is asked for. What is sent is `watch_hub.py`'s."""

from __future__ import annotations

from oarlock.api.http.asgi import NO_STORE, UNBUFFERED, Receive, Scope, Send
from oarlock.api.http.auth import RequestHeaders, check_still
from oarlock.api.http.connection import UNTIL_CLOSED
from oarlock.api.http.errors import ApiError, Headers, bad_request, too_large
from oarlock.api.http.parsing import MAX_REVISION, checked_key, decode_base64, flag, number, parse_query
from oarlock.api.http.response_writer import STREAM_KEY, Stream
from oarlock.api.kv.base_app import StoreApp
from oarlock.api.kv.heartbeats import HEARTBEAT, heartbeat_of
from oarlock.api.kv.listing import NDJSON
from oarlock.api.kv.watch_encoding import Form
from oarlock.api.kv.watch_hub import Watcher, Watching

PARAMETERS = frozenset({"key", "key_b64", "prefix", "prefix_b64", "from", "prev", "events"})
EVENTS = (b"content-type", b"text/event-stream")
LINES = (b"content-type", NDJSON)


class Watches:
    def __init__(self, app: StoreApp, watching: Watching) -> None:
        self._app, self._watching = app, watching

    async def watch(self, _: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> int:
        parameters = parse_query(scope["query_string"], PARAMETERS)
        given = [name for name in ("key", "key_b64", "prefix", "prefix_b64") if name in parameters]
        if len(given) != 1:
            raise bad_request("name what to watch: ?key=config/colour, or ?prefix=config/; an empty prefix is all keys")
        (name,) = given
        what = parameters[name] if not name.endswith("_b64") else decode_base64(parameters[name], name)
        prefix = name.startswith("prefix")
        if not prefix:
            checked_key(what, self._app.limits)
        elif len(what) > self._app.limits.max_key_bytes:
            raise too_large(f"a prefix has at most {self._app.limits.max_key_bytes} bytes")
        headers.caller.reads(what)
        kinds = parameters.get("events", b"")
        if kinds not in (b"", b"put", b"delete"):
            raise bad_request("the query parameter 'events' takes put or delete; without it, both come")
        begin = resumed(headers) or number(parameters, "from", 1, MAX_REVISION)
        form = Form(lines=NDJSON in headers.get(b"accept", b""), before=flag(parameters, "prev"))
        self._app.node.apply_now()  # a watch without `from` must not report changes that were committed before it
        check_still(self._app.node, headers.caller)  # a cached token may have expired
        self._app.coordinates()
        heartbeat = heartbeat_of(headers)
        watcher = Watcher(
            *(what,),
            prefix=prefix,
            form=form,
            stream=stream_of(scope),
            puts=kinds != b"delete",
            deletes=kinds != b"put",
            caller=headers.caller,
            heartbeat_seconds=heartbeat,
        )
        self._watching.begin(watcher, begin, stream_headers(self._app.common_with_cluster(headers), form, heartbeat))
        try:
            await until_gone(receive)
        finally:
            self._watching.leave(watcher)
        return 200


def resumed(headers: RequestHeaders) -> int | None:
    """Where a client that comes back begins; None if it does not."""
    last = headers.get(b"last-event-id", b"")
    if not last:
        return None
    if not last.isdigit() or len(last) > 19:
        raise bad_request("Last-Event-ID takes the id of an event of this stream, a revision")
    return int(last) + 1


def stream_of(scope: Scope) -> Stream:
    make = scope.pop(STREAM_KEY, None)
    if make is None:
        raise ApiError(501, "no_streams", "this server passes no streams on")
    scope[UNTIL_CLOSED] = True
    stream: Stream = make()
    return stream


def stream_headers(common: Headers, form: Form, heartbeat: int | None) -> Headers:
    confirmed = [(HEARTBEAT, b"%d" % heartbeat)] if heartbeat else []
    return [*common, LINES if form.lines else EVENTS, NO_STORE, UNBUFFERED, *confirmed]


async def until_gone(receive: Receive) -> None:
    while (await receive())["type"] != "http.disconnect":
        pass
