"""Parses `GET /v1/watch` requests and starts the watch. `watch_stream.py` encodes the response."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from oarlock.api.http.asgi import Receive, Scope, Send, until_disconnected
from oarlock.api.http.base_app import RawApp
from oarlock.api.http.errors import bad_request
from oarlock.api.http.request_headers import RequestHeaders
from oarlock.api.http.request_values import MAX_REVISION, checked_key, decode_base64, flag, number, parse_query
from oarlock.api.kv.parameters import checked_prefix, heartbeat_of
from oarlock.api.kv.watch_stream import WatchStream, open_stream
from oarlock.service.store import Store
from oarlock.service.watch.watchers import WatchRequest

PARAMETERS: Final = frozenset({"key", "key_b64", "prefix", "prefix_b64", "from", "prev", "events"})


class WatchRoutes:
    def __init__(self, app: RawApp, store: Store) -> None:
        self._app, self._hub = app, store.watches

    async def watch(self, _: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> int:
        parameters = parse_query(scope["query_string"], PARAMETERS)
        given = [name for name in ("key", "key_b64", "prefix", "prefix_b64") if name in parameters]
        if len(given) != 1:
            raise bad_request(
                "specify exactly one key or prefix to watch, such as ?key=config/color or ?prefix=config/;"
                " an empty prefix watches all keys"
            )
        (name,) = given
        key = decode_base64(parameters[name], name) if name.endswith("_b64") else parameters[name]
        prefix = name.startswith("prefix")
        kinds = parameters.get("events", b"")
        if kinds not in (b"", b"put", b"delete"):
            raise bad_request("the query parameter 'events' must be put or delete; omit it to receive both")
        request = WatchRequest(
            key=checked_prefix(key, self._app.limits) if prefix else checked_key(key, self._app.limits),
            prefix=prefix,
            start_revision=resume_revision(headers) or number(parameters, "from", 1, MAX_REVISION),
            puts=kinds != b"delete",
            deletes=kinds != b"put",
            heartbeat_seconds=heartbeat_of(headers),
            needs_previous=flag(parameters, "prev"),
        )
        stream = open_stream(WatchStream, self._app, scope, headers)
        stream.with_previous = request.needs_previous
        watcher = self._hub.watch(headers.context, request, stream)
        try:
            await until_disconnected(receive)
        finally:
            self._hub.close(watcher)
        return 200


def resume_revision(headers: Mapping[bytes, bytes]) -> int | None:
    """Returns the revision at which a reconnecting client continues, or None for a new watch."""
    last = headers.get(b"last-event-id", b"")
    if not last:
        return None
    if not last.isdigit() or len(last) > 19:
        raise bad_request("Last-Event-ID must be the ID of an event from this stream, which is a revision")
    return int(last) + 1
