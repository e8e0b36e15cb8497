"""Serves the routes under `/v1/locks`.

With the header `Oarlock-Heartbeat`, a client limits how many seconds it waits for a response. If the request is
still waiting for the lock after that time, it gets a 202, and the client keeps its position in the queue. To resume
waiting, the client adds the header `Oarlock-Queue-Entry` and repeats the request on any member.
"""

from collections.abc import Mapping
from typing import Final

import msgspec
from msgspec import UNSET, Struct

from oarlock.api.http.asgi import UNTIL_CLOSED, disconnect_of
from oarlock.api.http.errors import bad_request, lock_held
from oarlock.api.http.fast_path import Response
from oarlock.api.http.header_bytes import ETAG_LINE, UNCACHED_JSON
from oarlock.api.http.json_body import decode_body
from oarlock.api.http.json_values import OptionalText, json_seconds, text_fields
from oarlock.api.http.request_values import freshness_of, parse_query
from oarlock.api.http.responses import json_response, no_content
from oarlock.api.kv.parameters import parse_lease, parse_ttl_ms
from oarlock.api.routing.base_app import RawApp
from oarlock.api.routing.dispatch import Request
from oarlock.api.routing.event_stream import heartbeat_of
from oarlock.api.routing.parameters import CONSISTENCY, FENCE, HEARTBEAT, IDEMPOTENCY, KEEPALIVE_IDEMPOTENCY
from oarlock.api.routing.route import (
    QueryCheck,
    Route,
    Success,
    header_parameter,
    json_of,
    path_parameter,
    query_parameter,
)
from oarlock.kv.leases.leases import QueueEntry
from oarlock.service.errors import LockHeld
from oarlock.service.kv.locks import MAX_NAME_BYTES
from oarlock.service.store import Store
from oarlock.service.types import LockRequest, LockResult

MAX_WAIT_SECONDS: Final = 7 * 24 * 3600.0
MAX_OWNER_BYTES: Final = 1024


class QueueBody(Struct, forbid_unknown_fields=True):
    """The fields that a lock request and an election campaign have in common."""

    ttl_seconds: float | None = None
    lease: str | None = None
    wait_seconds: float = 0.0


class LockBody(QueueBody):
    """A lock request. Set either `ttl_seconds` or `lease`. `ttl_seconds` is how long the lock is held without a
    keepalive, and `lease` is the ID of an existing lease. `wait_seconds` is how long to wait if the lock is held, up to
    7 days. `owner` identifies the holder to other clients, in at most 1,024 bytes."""

    owner: str = ""


class TokenBody(Struct, forbid_unknown_fields=True):
    """A keepalive for a lock. `token` is the fencing token that was returned when the lock was acquired."""

    token: int


class _NamedLock(Struct):
    lock: OptionalText = UNSET
    lock_b64: OptionalText = UNSET


class AcquireResponse(_NamedLock, kw_only=True):
    """The client's entry in a lock's queue. `token` is the fencing token."""

    token: int
    lease: str
    owner: str


class LockKeepaliveResponse(_NamedLock, kw_only=True):
    """The renewed lease of a lock's holder."""

    token: int
    lease: str
    ttl_seconds: float


class LockContender(Struct):
    """A client that holds a lock or is waiting for it."""

    token: int
    lease: str
    owner: OptionalText = UNSET
    owner_b64: OptionalText = UNSET


class LockResponse(_NamedLock, kw_only=True):
    """The holder of a lock, which is null if the lock is free, and the waiting clients in order."""

    holder: LockContender | None
    queue: list[LockContender]


def lock_request(name: bytes, value: bytes, body: QueueBody) -> LockRequest:
    """Validates a lock request or a campaign. Raises ApiError with status 400 if it is invalid."""
    if len(name) > MAX_NAME_BYTES:
        raise bad_request(f"the name has {len(name)} bytes, and the limit is {MAX_NAME_BYTES}: use a shorter name")
    if (body.ttl_seconds is None) == (body.lease is None):
        raise bad_request("specify exactly one of ttl_seconds (the time to live) and lease (an existing lease ID)")
    if not 0 <= body.wait_seconds <= MAX_WAIT_SECONDS:
        raise bad_request(f"wait_seconds must be a number from 0 to {MAX_WAIT_SECONDS:g}")
    lease = parse_lease(body.lease) if body.lease is not None else 0
    ttl_ms = parse_ttl_ms(body.ttl_seconds) if body.ttl_seconds is not None else 0
    return LockRequest(name, value, lease, ttl_ms, body.wait_seconds)


class LockRoutes:
    def __init__(self, app: RawApp, store: Store) -> None:
        self._app, self._locks = app, store.locks

    async def acquire(self, request: Request) -> Response:
        body = decode_body(await self._app.read_body(request), LockBody)
        owner = body.owner.encode()
        if len(owner) > MAX_OWNER_BYTES:
            raise bad_request(f"owner can have at most {MAX_OWNER_BYTES} bytes")
        result = await self.enqueue(lock_request(request.name, owner, body), request, "owner")
        entry = AcquireResponse(
            *text_fields(request.name), token=result.token, lease=f"{result.lease:x}", owner=body.owner
        )
        return queue_response(result, entry)

    async def enqueue(self, lock: LockRequest, request: Request, field: str) -> LockResult:
        """Acquires the lock, waiting for it if necessary.

        Raises a 409 if another client still holds the lock when the wait ends. The error includes the holder's value,
        in the JSON field that `field` names.
        """
        headers = request.headers
        if lock.wait_seconds > 0:
            request.scope[UNTIL_CLOSED] = True
        try:
            return await self._locks.acquire(
                headers.write_context(),
                lock,
                disconnect_of(request.receive),
                return_after_seconds=heartbeat_of(headers),
                resume=queue_entry_of(headers),
            )
        except LockHeld as error:
            raise lock_held(error, field) from None

    async def show(self, request: Request) -> Response:
        freshness = freshness_of(request.query)
        queue = [
            LockContender(contender.token, f"{contender.lease:x}", *text_fields(contender.value))
            for contender in await self._locks.queue(request.headers.context, request.name, freshness)
        ]
        holder = queue[0] if queue else None
        return json_response(LockResponse(*text_fields(request.name), holder=holder, queue=queue[1:]))

    async def keep_alive(self, request: Request) -> Response:
        token = decode_body(await self._app.read_body(request), TokenBody).token
        renewed = await self._locks.keep_alive(request.headers.context, request.name, token)
        lease, ttl = f"{renewed.lease:x}", json_seconds(renewed.ttl_ms)
        return json_response(
            LockKeepaliveResponse(*text_fields(request.name), token=token, lease=lease, ttl_seconds=ttl)
        )

    async def release(self, request: Request) -> Response:
        request.headers.context.caller.check_lock(request.name)  # A missing permission is reported first.
        parse_query(request.scope["query_string"], RELEASE.query_names)
        return no_content(
            await self._locks.release(request.headers.write_context(), request.name, token_of(request.headers))
        )


def queue_response(result: LockResult, body: Struct) -> Response:
    lines = UNCACHED_JSON + ETAG_LINE % result.token
    return 201 if result.held else 202, lines, msgspec.json.encode(body), result.revision


def queue_entry_of(headers: Mapping[bytes, bytes]) -> QueueEntry | None:
    """Parses the header `Oarlock-Queue-Entry`, which a client sends to resume waiting in a lock's queue.

    Returns None if the header is absent, and raises ApiError if it is invalid.
    """
    header = headers.get(b"oarlock-queue-entry")
    if header is None:
        return None
    token, _, lease = header.partition(b";")
    if not token.isdigit() or len(token) > 19 or not lease:
        raise bad_request("Oarlock-Queue-Entry must be TOKEN;LEASE, with the token and the lease of a 202 response")
    return QueueEntry(int(token), parse_lease(lease, "Oarlock-Queue-Entry"))


def token_of(headers: Mapping[bytes, bytes]) -> int:
    header = headers.get(b"if-match", b"").strip().removeprefix(b"W/").strip(b'"')
    if not header.isdigit() or len(header) > 19:
        raise bad_request('missing or invalid If-Match header; send the lock\'s token as If-Match: "<token>"')
    return int(header)


NAME = path_parameter("name", "The name of the lock or election. Encode a slash as `%2F`.")
NAME_B64 = query_parameter(
    "name_b64",
    {"type": "string", "minLength": 1, "examples": ["am9icy9iYWNrdXA="]},
    "The name of the lock or election, in base64.",
    required=True,
)
"""Every route with the parameter `NAME` accepts this parameter instead of that path segment."""

TOKEN = header_parameter("If-Match", 'The fencing token, in quotes, such as `"42"`.', required=True)
WAITING = (
    IDEMPOTENCY,
    FENCE,
    HEARTBEAT,
    header_parameter(
        "Oarlock-Queue-Entry",
        "To resume waiting at the same position in the queue, send `TOKEN;LEASE` with the values from a 202 response.",
    ),
)
STILL_WAITING = (
    "The interval in `Oarlock-Heartbeat` has passed, and the client is still in the queue. To resume waiting, repeat"
    " the request with the header `Oarlock-Queue-Entry`."
)

RELEASE: Final = Route(
    "DELETE",
    "/v1/locks/{name}",
    LockRoutes.release,
    tag="Locks",
    summary="Release a lock",
    description="Releases the lock, so that the next client in the queue can acquire it. Returns 412 if the token"
    " in `If-Match` does not belong to the holder.",
    parameters=(NAME, TOKEN, IDEMPOTENCY, FENCE),
    responses=(Success(204, "The lock was released."),),
    query_check=QueryCheck.IN_HANDLER,
    writes=True,
)
ROUTES: Final = (
    Route(
        "POST",
        "/v1/locks/{name}",
        LockRoutes.acquire,
        tag="Locks",
        summary="Acquire a lock",
        description="Acquires the lock and returns a fencing token, which increases with each holder. If the lock is"
        " held, the request waits in a first-in, first-out queue. It returns 409 if the lock is not acquired within"
        " `wait_seconds`.",
        parameters=(NAME, *WAITING),
        body=json_of(LockBody),
        responses=(
            Success(
                201,
                "The lock was acquired. The body contains the fencing token and the lease ID.",
                json_of(AcquireResponse),
            ),
            Success(202, STILL_WAITING, json_of(AcquireResponse)),
        ),
        writes=True,
    ),
    Route(
        "GET",
        "/v1/locks/{name}",
        LockRoutes.show,
        tag="Locks",
        summary="Get the holder and queue of a lock",
        description="Returns the current holder of the lock, and the clients that are waiting for the lock. The holder"
        " is null if the lock is free.",
        parameters=(NAME, CONSISTENCY),
        responses=(Success(200, "The holder and the queue.", json_of(LockResponse)),),
    ),
    RELEASE,
    Route(
        "POST",
        "/v1/locks/{name}/keepalive",
        LockRoutes.keep_alive,
        tag="Locks",
        summary="Renew a lock",
        description="Renews the lease of the lock's holder. Returns 412 if the lock has been lost.",
        parameters=(NAME, KEEPALIVE_IDEMPOTENCY),
        body=json_of(TokenBody),
        responses=(Success(200, "The lock was renewed.", json_of(LockKeepaliveResponse)),),
    ),
)
