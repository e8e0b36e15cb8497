"""Parses `GET /v1/watch` requests and starts the watch. `watch_stream.py` encodes the response."""

from collections.abc import Mapping
from typing import Final

from oarlock.api.http.asgi import until_disconnected
from oarlock.api.http.errors import ApiError, bad_request
from oarlock.api.http.request_values import MAX_REVISION, checked_key, decode_base64, flag, number
from oarlock.api.kv.parameters import checked_prefix
from oarlock.api.kv.watch_stream import ChangeMessage, WatchStream
from oarlock.api.routing.base_app import RawApp
from oarlock.api.routing.dispatch import Request
from oarlock.api.routing.event_stream import ProgressMessage, heartbeat_of, open_stream
from oarlock.api.routing.parameters import HEARTBEAT
from oarlock.api.routing.route import Route, Success, header_parameter, query_parameter, stream_of
from oarlock.service.store import Store
from oarlock.service.watch.watchers import WatchRequest


class WatchRoutes:
    def __init__(self, app: RawApp, store: Store) -> None:
        self._app, self._hub = app, store.watches

    async def watch(self, request: Request) -> int:
        parameters = request.query
        selectors = [name for name in ("key", "key_b64", "prefix", "prefix_b64") if name in parameters]
        if len(selectors) != 1:
            raise bad_request(
                "specify exactly one key or prefix to watch, such as ?key=config/color or ?prefix=config/;"
                " an empty prefix watches all keys"
            )
        (name,) = selectors
        key = decode_base64(parameters[name], name) if name.endswith("_b64") else parameters[name]
        prefix = name.startswith("prefix")
        kinds = parameters.get("events", b"")
        if kinds not in (b"", b"put", b"delete"):
            raise bad_request("the query parameter 'events' must be put or delete; omit it to receive both")
        resumed_at = resume_revision(request.headers)
        watch = WatchRequest(
            key=checked_prefix(key, self._app.limits) if prefix else checked_key(key, self._app.limits),
            prefix=prefix,
            start_revision=resumed_at or number(parameters, "from", 1, MAX_REVISION),
            puts=kinds != b"delete",
            deletes=kinds != b"put",
            heartbeat_seconds=heartbeat_of(request.headers),
            needs_previous=flag(parameters, "prev"),
        )
        if resumed_at is not None:
            await self._check_last_event(resumed_at - 1)
        request.headers.context.usage.key = watch.key
        stream = open_stream(WatchStream, self._app, request)
        stream.with_previous = watch.needs_previous
        watcher = self._hub.watch(request.headers.context, watch, stream)
        try:
            await until_disconnected(request.receive)
        finally:
            self._hub.close(watcher)
        return 200

    async def _check_last_event(self, revision: int) -> None:
        """Raises a 410 for an event of a different cluster. The watch would skip all changes up to its revision."""
        node = self._app.node
        if revision > node.revision:
            await self._app.consensus.read_barrier()  # This member may only be lagging.
        if revision > node.revision:
            detail = (
                f"Last-Event-ID is {revision}, but the cluster is only at revision {node.revision}, so it has been"
                " replaced; read the keys again and start a new watch"
            )
            raise ApiError("compacted", detail)


def resume_revision(headers: Mapping[bytes, bytes]) -> int | None:
    """Returns the revision at which a reconnecting client continues, or None for a new watch."""
    last_event_id = headers.get(b"last-event-id", b"")
    if not last_event_id:
        return None
    if not last_event_id.isdigit() or len(last_event_id) > 19:
        raise bad_request("Last-Event-ID must be the ID of an event from this stream, which is a revision")
    return int(last_event_id) + 1


ROUTES: Final = (
    Route(
        "GET",
        "/v1/watch",
        WatchRoutes.watch,
        tag="Watches",
        summary="Watch a key or prefix",
        description="Streams changes in order, with one message for each revision, and periodic progress messages."
        " Specify exactly one of `key`, `prefix`, `key_b64` and `prefix_b64`. Returns 410 if the start"
        " revision has been compacted.",
        parameters=(
            query_parameter("key", {"type": "string"}, "The key to watch."),
            query_parameter(
                "prefix", {"type": "string"}, "Watch all keys with this prefix. An empty prefix watches every key."
            ),
            query_parameter("key_b64", {"type": "string"}, "The key to watch, in base64."),
            query_parameter("prefix_b64", {"type": "string"}, "The prefix to watch, in base64."),
            query_parameter(
                "from",
                {"type": "integer", "minimum": 1},
                "The first revision to send. The default is the next revision.",
            ),
            query_parameter(
                "prev", {"type": "boolean"}, "Include the previous state of the key in each event, as `prev`."
            ),
            query_parameter("events", {"type": "string", "enum": ["put", "delete"]}, "Send only events of this type."),
            header_parameter(
                "Last-Event-ID", "Resume after the event with this ID. This header takes precedence over `from`."
            ),
            header_parameter(
                "Accept", "Use `application/x-ndjson` for one JSON message per line. The default is server-sent events."
            ),
            HEARTBEAT,
        ),
        responses=(Success(200, "A stream of changes.", stream_of(ChangeMessage, ProgressMessage)),),
        streams=True,
    ),
)
