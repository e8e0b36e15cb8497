"""Serves the routes on which an undo is built: `GET /v1/revisions`, `GET /v1/deleted` and `POST /v1/revert`."""

from typing import Annotated, Final

from msgspec import UNSET, Meta, Struct, UnsetType

from oarlock.api.http.errors import too_large
from oarlock.api.http.fast_path import Response
from oarlock.api.http.json_body import MAX_PARTS, decode_in_steps
from oarlock.api.http.json_values import OptionalText, text_fields
from oarlock.api.http.request_values import MAX_REVISION, checked_key, decode_base64, number
from oarlock.api.http.responses import json_response
from oarlock.api.kv.browsing import preview_fields
from oarlock.api.kv.parameters import checked_prefix, start_position
from oarlock.api.limits import Limits
from oarlock.api.routing.base_app import RawApp
from oarlock.api.routing.dispatch import Request
from oarlock.api.routing.parameters import FENCE, IDEMPOTENCY, LIMIT, page_limit
from oarlock.api.routing.route import Route, Success, json_of, query_parameter
from oarlock.cluster.request_limits import DEFAULT_TXN_OPERATIONS
from oarlock.kv.commands import Revert, RevertKey
from oarlock.kv.reads.history_search import Deletion
from oarlock.service.kv.browsing import CallerType
from oarlock.service.long_operations import Steps, run_steps
from oarlock.service.store import Store

_JSON_OVERHEAD_BYTES: Final = 4096  # This leaves room for the longest key next to the largest value.

Revision = Annotated[int, Meta(ge=0, le=MAX_REVISION)]


class RevertChange(Struct, forbid_unknown_fields=True):
    """A write of one key, or its deletion if `value_b64` is null. `mod_revision` is the revision at which the key must
    have been last modified, or 0 if the key must be absent."""

    key_b64: str
    value_b64: str | None
    mod_revision: Revision


class RevertBody(Struct, forbid_unknown_fields=True):
    """Changes of up to 128 different keys. An absent key must not have been deleted after the revision `since`."""

    since: Revision
    changes: Annotated[list[RevertChange], Meta(min_length=1, max_length=DEFAULT_TXN_OPERATIONS)]


class RevertResponse(Struct):
    """The positions of the changes that have a conflict, counted from 0. If there are any, nothing was written."""

    conflicts: list[int]
    revision: int


class DeletedKey(Struct, kw_only=True):
    """A key that was deleted at `delete_revision`. `lease`, `size` and the preview describe its last version. The time
    and the caller are those of the deletion, as in the history of a key."""

    key: OptionalText = UNSET
    key_b64: OptionalText = UNSET
    delete_revision: int
    lease: OptionalText = UNSET
    size: int | UnsetType = UNSET
    preview: OptionalText = UNSET
    preview_b64: OptionalText = UNSET
    time_ms: int | UnsetType = UNSET
    caller_type: CallerType | UnsetType = UNSET
    caller: OptionalText = UNSET


class DeletedResponse(Struct):
    """One page of deleted keys. Only the last page has no `next_start`. `examined` counts the search's steps."""

    entries: list[DeletedKey]
    examined: int
    compact_revision: int
    revision: int
    next_start: OptionalText = UNSET


class RevisionTime(Struct, gc=False):
    """A revision, and the leader's Unix time in milliseconds when it was written."""

    revision: int
    time_ms: int


class RevisionsResponse(Struct):
    """One page of revisions, oldest first. Only the last page has no `next_start`."""

    entries: list[RevisionTime]
    compact_revision: int
    revision: int
    next_start: int | UnsetType = UNSET


class UndoRoutes:
    def __init__(self, app: RawApp, store: Store) -> None:
        self._app, self._undo = app, store.undo

    async def list_revisions(self, request: Request) -> Response:
        page = await self._undo.times(request.headers.context, number(request.query, "start", 0, MAX_REVISION) or 0)
        entries = [RevisionTime(*entry) for entry in page.entries]
        revision = self._app.node.revision
        return json_response(RevisionsResponse(entries, page.compact_revision, revision, page.next_start or UNSET))

    async def list_deleted(self, request: Request) -> Response:
        query = request.query
        prefix = checked_prefix(query.get("prefix", b""), self._app.limits)
        since = number(query, "since", 0, MAX_REVISION)
        start = start_position(query)
        page, revision = await self._undo.deletions(request.headers.context, prefix, since, start, page_limit(query))
        body = DeletedResponse(list(map(_deletion_json, page.entries)), page.examined, page.compact_revision, revision)
        if page.next_start is not None:
            body.next_start = ".".join(map(str, page.next_start))
        return json_response(body)

    async def revert_keys(self, request: Request) -> Response:
        limits = self._app.limits
        data = await self._app.read_body(request, limits.max_body_bytes * 4 // 3 + _JSON_OVERHEAD_BYTES)
        context = request.headers.write_context()
        revert = await run_steps(self._app.node.scheduler, context.usage, _parse_revert(data, limits))
        result = await self._undo.revert(context, revert)
        return json_response(RevertResponse(list(result.conflicts), result.revision), result.revision)


def _parse_revert(data: bytes, limits: Limits) -> Steps[Revert]:
    body = yield from decode_in_steps(data, RevertBody, {"changes": RevertChange}, MAX_PARTS)
    changes = tuple(_parse_change(one, f"changes[{index}]", limits) for index, one in enumerate(body.changes))
    yield
    return Revert(body.since, changes)


def _parse_change(change: RevertChange, path: str, limits: Limits) -> RevertKey:
    key = checked_key(decode_base64(change.key_b64.encode(), f"{path}.key_b64"), limits)
    value = None if change.value_b64 is None else decode_base64(change.value_b64.encode(), f"{path}.value_b64")
    if len(value or b"") > limits.max_body_bytes:
        raise too_large(f"{path}: a value can have at most {limits.max_body_bytes} bytes")
    return RevertKey(key, value, change.mod_revision)


def _deletion_json(deletion: Deletion) -> DeletedKey:
    revision, last, record = deletion
    body = DeletedKey(delete_revision=revision, lease=f"{last.lease:x}" if last.lease else UNSET)
    body.key, body.key_b64 = text_fields(last.key)
    body.size, body.preview, body.preview_b64 = preview_fields(last.preview)
    if record is not None:
        body.time_ms, body.caller_type, body.caller = record.wall_ms, record.caller_type, record.token_name or UNSET
    return body


ROUTES: Final = (
    Route(
        "GET",
        "/v1/revisions",
        UndoRoutes.list_revisions,
        tag="Keys",
        summary="List the times of the retained revisions",
        description="Returns the revisions that can be read and have a recorded time, oldest first. The times can"
        " decrease if the leader's clock was set back, or if the leader changed.",
        parameters=(query_parameter("start", {"type": "integer", "minimum": 0}, "Start at this revision."),),
        responses=(Success(200, "A page of revisions.", json_of(RevisionsResponse)),),
    ),
    Route(
        "GET",
        "/v1/deleted",
        UndoRoutes.list_deleted,
        tag="Keys",
        summary="List deleted keys",
        description="Returns the keys that were deleted and are still absent, with the latest deletion first. A short"
        " or empty page is not necessarily the last page.",
        parameters=(
            query_parameter("prefix", {"type": "string"}, "List only the keys with this prefix."),
            query_parameter(
                "since",
                {"type": "integer", "minimum": 0},
                "List only the deletions after this revision. The default is the compaction revision.",
            ),
            query_parameter(
                "start", {"type": "string"}, "The newest revision to list, or the previous page's `next_start`."
            ),
            LIMIT,
        ),
        responses=(Success(200, "A page of deleted keys.", json_of(DeletedResponse)),),
    ),
    Route(
        "POST",
        "/v1/revert",
        UndoRoutes.revert_keys,
        tag="Transactions",
        summary="Write keys back unless they have changed",
        description="Atomically writes and deletes keys, unless one of them has changed or has a lease. Unlike a"
        " transaction, it also detects a key that was created and deleted again.",
        parameters=(IDEMPOTENCY, FENCE),
        body=json_of(RevertBody),
        responses=(Success(200, "The conflicts, or none if the changes were applied.", json_of(RevertResponse)),),
        writes=True,
    ),
)
