"""Serves the summaries of the store: `GET /v1/browse`, `GET /v1/history` and `GET /v1/locks`."""

import codecs
from collections.abc import Mapping
from typing import Final, Literal

from msgspec import UNSET, Struct, UnsetType

from oarlock.api.http.asgi import disconnect_of
from oarlock.api.http.errors import bad_request
from oarlock.api.http.fast_path import Response
from oarlock.api.http.json_values import OptionalText, text_fields
from oarlock.api.http.request_values import MAX_REVISION, checked_key, number
from oarlock.api.http.responses import json_response
from oarlock.api.kv.parameters import checked_prefix, start_position
from oarlock.api.routing.base_app import RawApp
from oarlock.api.routing.dispatch import Request
from oarlock.api.routing.parameters import LIMIT, page_limit
from oarlock.api.routing.route import Route, Success, json_of, query_parameter
from oarlock.kv.reads.browsing import MAX_COUNTED_WAITERS, Group, KeySummary, LockSummary, Preview, RecordedChange
from oarlock.service.kv.browsing import CallerType
from oarlock.service.store import Store


class BrowseEntry(Struct, kw_only=True):
    """Either a group of keys, which has `prefix` or `prefix_b64`, or one key with the first bytes of its value.
    `may_be_empty` is true if all keys of the group may have been deleted."""

    prefix: OptionalText = UNSET
    prefix_b64: OptionalText = UNSET
    may_be_empty: bool | UnsetType = UNSET
    key: OptionalText = UNSET
    key_b64: OptionalText = UNSET
    create_revision: int | UnsetType = UNSET
    mod_revision: int | UnsetType = UNSET
    version: int | UnsetType = UNSET
    lease: OptionalText = UNSET
    size: int | UnsetType = UNSET
    preview: OptionalText = UNSET
    preview_b64: OptionalText = UNSET


class BrowseResponse(Struct, kw_only=True):
    """One page of a level of keys. `examined` is the number of keys that the member read, including deleted keys."""

    entries: list[BrowseEntry]
    examined: int
    more: bool
    next_start: OptionalText = UNSET
    next_start_b64: OptionalText = UNSET
    revision: int


class HistoryChange(Struct, kw_only=True):
    """A change of a key. Only a put has `create_revision`, `version`, `lease` and the first bytes of the value.

    `time_ms` is the leader's Unix time in milliseconds. `caller_type` is `token`, `anonymous` (authentication was
    disabled), `lease_expiry`, or `cluster` (any other action of a member). Both are absent if they were not recorded.
    `caller` is the token's name. It is absent if the name is not the reader's own, unless the reader is an
    administrator. Only the history of a prefix has `key` or `key_b64`.
    """

    key: OptionalText = UNSET
    key_b64: OptionalText = UNSET
    type: Literal["put", "delete"]
    create_revision: int | UnsetType = UNSET
    mod_revision: int
    version: int | UnsetType = UNSET
    lease: OptionalText = UNSET
    size: int | UnsetType = UNSET
    preview: OptionalText = UNSET
    preview_b64: OptionalText = UNSET
    time_ms: int | UnsetType = UNSET
    caller_type: CallerType | UnsetType = UNSET
    caller: OptionalText = UNSET


class HistoryResponse(Struct):
    """One page of changes, newest first. `recording` is true if new changes get a time and a caller. The history of a
    prefix has `next_start` if `more` is true."""

    changes: list[HistoryChange]
    more: bool
    compact_revision: int
    revision: int
    recording: bool
    next_start: OptionalText = UNSET


class LockHolder(Struct):
    """The holder of a lock or the leader of an election, with the first bytes of its owner name or value."""

    token: int
    lease: str
    size: int | UnsetType = UNSET
    preview: OptionalText = UNSET
    preview_b64: OptionalText = UNSET


class LockListEntry(Struct, kw_only=True):
    """A lock or an election. `more_waiting` is true if the queue is longer than the count in `waiting`.

    `requested_at_ms` is the time at which the holder joined the queue. It is omitted if it is unknown.
    """

    lock: OptionalText = UNSET
    lock_b64: OptionalText = UNSET
    holder: LockHolder
    requested_at_ms: int | UnsetType = UNSET
    waiting: int
    more_waiting: bool


class LockListResponse(Struct, kw_only=True):
    """One page of locks and elections."""

    locks: list[LockListEntry]
    more: bool
    next_start: OptionalText = UNSET
    next_start_b64: OptionalText = UNSET
    revision: int


class BrowsingRoutes:
    def __init__(self, app: RawApp, store: Store) -> None:
        self._app, self._browsing = app, store.browsing

    async def browse(self, request: Request) -> Response:
        context, (prefix, start, limit) = request.headers.context, self._page_request(request.query)
        level = await self._browsing.level(context, prefix, start, limit, disconnect_of(request.receive))
        entries = [_entry_json(entry) for entry in level.entries]
        body = BrowseResponse(entries=entries, examined=level.examined, more=False, revision=self._app.node.revision)
        return _page_response(body, level.next_start)

    async def list_changes(self, request: Request) -> Response:
        context, query, limits = request.headers.context, request.query, self._app.limits
        before, start, limit = number(query, "before", 1, MAX_REVISION), start_position(query), page_limit(query)
        if "prefix" in query and "key" not in query:
            prefix, below = checked_prefix(query["prefix"], limits), start or (None if before is None else (before, 0))
            history = await self._browsing.prefix_history(context, prefix, below, limit, disconnect_of(request.receive))
        elif "prefix" in query or start:
            raise bad_request("the query parameter 'key' excludes 'prefix' and 'start', and 'start' needs 'prefix'")
        else:
            history = await self._browsing.history(context, checked_key(query.get("key", b""), limits), before, limit)
        changes = [_change_json(change, with_key="prefix" in query) for change in history.changes]
        body = HistoryResponse(
            changes, history.more, history.compact_revision, self._app.node.revision, history.recording
        )
        if history.last is not None:
            body.next_start = ".".join(map(str, history.last))
        return json_response(body)

    async def list_locks(self, request: Request) -> Response:
        locks, next_start = await self._browsing.locks(request.headers.context, *self._page_request(request.query))
        entries = [_lock_json(lock) for lock in locks]
        return _page_response(LockListResponse(locks=entries, more=False, revision=self._app.node.revision), next_start)

    def _page_request(self, query: Mapping[str, bytes]) -> tuple[bytes, bytes, int]:
        prefix, start = (checked_prefix(query.get(name, b""), self._app.limits) for name in ("prefix", "start"))
        return prefix, start, page_limit(query)


def _page_response(body: BrowseResponse | LockListResponse, next_start: bytes | None) -> Response:
    if next_start is not None:
        body.more = True
        body.next_start, body.next_start_b64 = text_fields(next_start)
    return json_response(body)


def _entry_json(entry: KeySummary | Group) -> BrowseEntry:
    if isinstance(entry, Group):
        prefix, prefix_b64 = text_fields(entry.prefix)
        return BrowseEntry(prefix=prefix, prefix_b64=prefix_b64, may_be_empty=entry.may_be_empty or UNSET)
    key, key_b64 = text_fields(entry.key)
    body = BrowseEntry(key=key, key_b64=key_b64, mod_revision=entry.mod_revision)
    _add_version(body, entry)
    return body


def _change_json(change: RecordedChange, *, with_key: bool) -> HistoryChange:
    summary, record = change
    body = HistoryChange(type="put" if summary.version else "delete", mod_revision=summary.mod_revision)
    if with_key:
        body.key, body.key_b64 = text_fields(summary.key)
    if summary.version:
        _add_version(body, summary)
    if record is not None:
        body.time_ms, body.caller_type, body.caller = record.wall_ms, record.caller_type, record.token_name or UNSET
    return body


def _add_version(body: BrowseEntry | HistoryChange, summary: KeySummary) -> None:
    body.create_revision, body.version = summary.create_revision, summary.version
    body.lease = f"{summary.lease:x}" if summary.lease else UNSET
    body.size, body.preview, body.preview_b64 = preview_fields(summary.preview)


def _lock_json(lock: LockSummary) -> LockListEntry:
    name, name_b64 = text_fields(lock.name)
    return LockListEntry(
        lock=name,
        lock_b64=name_b64,
        holder=LockHolder(lock.holder.token, f"{lock.holder.lease:x}", *preview_fields(lock.preview)),
        requested_at_ms=lock.request.wall_ms if lock.request else UNSET,
        waiting=min(lock.waiting, MAX_COUNTED_WAITERS),
        more_waiting=lock.waiting > MAX_COUNTED_WAITERS,
    )


def preview_fields(preview: Preview | None) -> tuple[int | UnsetType, OptionalText, OptionalText]:
    """Returns the fields `size`, `preview` and `preview_b64`. A preview consists of the first bytes of a value.

    If the preview ends within a UTF-8 character, that character is dropped, so that a text value is still shown as
    text.
    """
    if preview is None:
        return UNSET, UNSET, UNSET
    try:
        text = codecs.getincrementaldecoder("utf-8")().decode(preview.head, final=len(preview.head) == preview.size)
    except UnicodeDecodeError:
        return preview.size, *text_fields(preview.head)
    return preview.size, text, UNSET


_PAGE = (
    query_parameter("prefix", {"type": "string"}, "List only the names with this prefix."),
    query_parameter(
        "start", {"type": "string"}, "Start at this name. For the next page, pass the previous page's `next_start`."
    ),
    LIMIT,
)

ROUTES: Final = (
    Route(
        "GET",
        "/v1/browse",
        BrowsingRoutes.browse,
        tag="Keys",
        summary="List one level of keys",
        description="Lists the keys below a prefix as if the prefix were a directory. Keys that contain another slash"
        " after the prefix are grouped into one entry for each subdirectory. Every other key has its own entry, which"
        " includes the beginning of its value.",
        parameters=_PAGE,
        responses=(Success(200, "A page of keys and prefixes.", json_of(BrowseResponse)),),
    ),
    Route(
        "GET",
        "/v1/history",
        BrowsingRoutes.list_changes,
        tag="Keys",
        summary="Get the history of a key or a prefix",
        description="Returns the writes and deletions, newest first, each with its time and its caller. Compacted"
        " changes are not included.",
        parameters=(
            query_parameter("key", {"type": "string", "minLength": 1}, "The key. Give either this or `prefix`."),
            query_parameter("prefix", {"type": "string"}, "List the changes of all keys with this prefix."),
            query_parameter("start", {"type": "string"}, "With `prefix`, the previous page's `next_start`."),
            query_parameter("before", {"type": "integer", "minimum": 1}, "List only the changes before this revision."),
            LIMIT,
        ),
        responses=(Success(200, "A page of changes.", json_of(HistoryResponse)),),
    ),
    Route(
        "GET",
        "/v1/locks",
        BrowsingRoutes.list_locks,
        tag="Locks",
        summary="List the locks and elections that have a holder",
        description="Returns the locks and elections that the caller may see, with their holders and queue lengths.",
        parameters=_PAGE,
        responses=(Success(200, "A page of locks.", json_of(LockListResponse)),),
    ),
)
