"""Locks: a queue of keys `name/lease`, the first of which holds (kv/leases.py).

Rules of this module:
* A lock is granted by a command that finds its place first in the queue. So whoever has waited still has the place.
* While a request waits, this member keeps its place alive. If the client has gone, the place is given up at once. With
  an Idempotency-Key a repeat may come for it, and it ends by itself, as it does if this member has gone.
* Several requests may wait at one place. What one of them gives up must not be held by another.
* With `Oarlock-Heartbeat`, a request that is still waiting after that interval returns 202 and keeps its queue entry.
  The client resumes with `Oarlock-Queue-Entry`, on any member. That renews the entry and writes nothing to the log.
"""

from __future__ import annotations

import asyncio
from enum import Enum, auto
from math import inf
from typing import Any, Final, NamedTuple

import msgspec
from msgspec import Struct

from oarlock.api.http.asgi import Client, Disconnected, Receive, Scope, Send
from oarlock.api.http.auth import Caller, RequestHeaders
from oarlock.api.http.base_app import check_origin, decoded
from oarlock.api.http.connection import UNTIL_CLOSED
from oarlock.api.http.deadlines import DeadlineExceeded
from oarlock.api.http.errors import ApiError, bad_request, from_refused
from oarlock.api.http.fast_path import Answer
from oarlock.api.http.header_bytes import ETAG_LINE, UNCACHED_JSON
from oarlock.api.http.parsing import MAX_REVISION, parse_query
from oarlock.api.kv import responses
from oarlock.api.kv.base_app import StoreApp
from oarlock.api.kv.heartbeats import heartbeat_of
from oarlock.api.kv.preconditions import parse_lease, parse_seconds, said_seconds
from oarlock.api.kv.watch_hub import Watching
from oarlock.kv import get
from oarlock.kv.commands import Enter, Fenced, Hold, Leave, encode, numbers_of, queue_key
from oarlock.kv.encoding import MAX_KEY_BYTES
from oarlock.kv.leases import Place, place_before, queue_of
from oarlock.kv.lessor import Renew, TimeLeft
from oarlock.logs import log
from oarlock.machine import Result, Status
from oarlock.machine.command import MEMBER
from oarlock.runtime.errors import Refused

PLACE_SECONDS: Final = 10.0  # how long a place outlives the member that keeps it
KEEP_SECONDS: Final = 3.0
AGAIN_SECONDS: Final = 1.0  # after a keepalive that failed
UNHEARD_SECONDS: Final = 7.0  # a member whose keepalives fail for so long sends its clients to another, in time
MOST_WAIT_SECONDS: Final = 7 * 24 * 3600.0
MOST_SHOWN: Final = 1000
MOST_SHOWN_BYTES: Final = 1 << 20
MOST_NAME_BYTES: Final = MAX_KEY_BYTES - len(queue_key(b"", 1 << 60))  # the key is the name, a slash and the lease
MOST_OWNER_BYTES: Final = 1024
NOT_HELD: Final = Result(int(Status.STALE_FENCE), 0)


class LockBody(Struct, forbid_unknown_fields=True):
    ttl_seconds: float | None = None
    lease: str | None = None
    wait_seconds: float = 0.0
    owner: str = ""


class TokenBody(Struct, forbid_unknown_fields=True):
    token: int


class Wanted(NamedTuple):
    """A place in the queue of `name`, as it is asked for."""

    name: bytes
    value: bytes
    lease: int  # 0: one is made, for `ttl_ms`
    ttl_ms: int
    wait_seconds: float


class Unheld(Enum):
    """Why a request stopped waiting without the lock."""

    TIMED_OUT = auto()  # the queue entry has been removed
    STILL_QUEUED = auto()  # the heartbeat interval has passed


def wanted(name: bytes, value: bytes, asked: Any) -> Wanted:
    """Raises 400."""
    if len(name) > MOST_NAME_BYTES:
        raise bad_request(f"the name has {len(name)} bytes, and the limit is {MOST_NAME_BYTES}: use a shorter name")
    if (asked.ttl_seconds is None) == (asked.lease is None):
        raise bad_request("give ttl_seconds, how long it is held without a keepalive, or a lease that you have")
    if not 0 <= asked.wait_seconds <= MOST_WAIT_SECONDS:
        raise bad_request(f"wait_seconds takes a number of seconds from 0 to {MOST_WAIT_SECONDS:g}")
    if asked.lease is not None:
        return Wanted(name, value, parse_lease(asked.lease), 0, asked.wait_seconds)
    return Wanted(name, value, 0, parse_seconds(asked.ttl_seconds, "ttl_seconds"), asked.wait_seconds)


class Locks:
    def __init__(self, app: StoreApp, watching: Watching) -> None:
        self._app, self._node, self._watching = app, app.node, watching

    async def acquire(self, name: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        check_origin(headers)
        asked = decoded(await self._app.body(headers, receive), LockBody)
        owner = asked.owner.encode()
        if len(owner) > MOST_OWNER_BYTES:
            raise bad_request(f"owner has at most {MOST_OWNER_BYTES} bytes")
        status, place, revision = await self.enter(wanted(name, owner, asked), scope, headers, receive, "owner")
        body = {**_name("lock", name), "token": place.token, "lease": f"{place.lease:x}", "owner": asked.owner}
        return status, UNCACHED_JSON + ETAG_LINE % place.token, msgspec.json.encode(body), revision

    async def enter(
        self, want: Wanted, scope: Scope, headers: RequestHeaders, receive: Receive, shown: str
    ) -> tuple[int, Place, int]:
        """Returns the status (201 if the lock is held, 202 if still queued), the queue entry and the store's revision.

        Raises 409, with the holder's value in the field `shown`.
        """
        headers.caller.locks(want.name)
        self._app.coordinates()
        if want.wait_seconds > 0:
            scope[UNTIL_CLOSED] = True
        now = self._node.loop.time()
        end, respond_at = now + want.wait_seconds, now + (heartbeat_of(headers) or inf)
        resumed = queue_entry_of(headers)
        place, entered, holds = (resumed, 0, False) if resumed else await self._queue_up(want, headers, shown)
        may_come_back = resumed is not None or b"idempotency-key" in headers
        with Client(receive) as client:
            try:
                if holds and not may_come_back:
                    await client.turn()
                    return 201, place, entered
                if resumed:
                    headers.took_effect = True  # the queue entry of an earlier request may still get the lock
                    await self._resume(want, place)
                held_at = await self._wait(want, place, entered, client, end, respond_at, headers.caller)
            except (Disconnected, ApiError, Refused, DeadlineExceeded) as e:
                if not may_come_back:
                    await self._give_up(Leave(want.name, place.token, entered))
                if isinstance(e, Refused):
                    error = from_refused(e)
                    error.outcome = "unknown"  # the first of its commands has been applied
                    raise error from None
                raise
        if held_at is Unheld.TIMED_OUT:
            headers.took_effect = False  # its queue entry has been removed
            raise self._held(want.name, shown)
        return (202, place, entered) if held_at is Unheld.STILL_QUEUED else (201, place, held_at)

    async def _queue_up(self, want: Wanted, headers: RequestHeaders, shown: str) -> tuple[Place, int, bool]:
        """Returns the queue entry, the revision at which it was written, and whether it is the first one."""
        waits = want.wait_seconds > 0
        made = (want.ttl_ms, int(PLACE_SECONDS * 1000) if want.ttl_ms else 0)
        lease = want.lease or self._app.draw_lease()
        command, said = (encode(Enter(want.name, want.value, one, waits, *made)) for one in (lease, want.lease))
        result = await self._app.propose(command, headers, grows=True, said=said)
        if result.status not in (Status.CREATED, Status.OK, Status.HELD):
            raise responses.refusal(result)
        if result.status == Status.HELD:
            await self._app.reached(result.revision)
            raise self._held(want.name, shown)
        return Place(*numbers_of(result.body)), result.revision, result.status == Status.CREATED

    async def _resume(self, want: Wanted, place: Place) -> None:
        """Renews a queue entry. Raises 409 if it no longer exists."""
        result = await self._app.ask(_keepalive(want, place.lease))
        if result.status != Status.OK:
            raise _place_lost()
        await self._app.reached(place.token)
        with self._node.environment.reader() as trees:
            if queue_of(trees, want.name, 1, place.token) != [place]:
                raise _place_lost()

    async def _wait(
        self, want: Wanted, place: Place, entered: int, client: Client, end: float, respond_at: float, caller: Caller
    ) -> int | Unheld:
        """Returns the revision at which the queue entry holds the lock, or the reason why it does not."""
        node, loop = self._node, self._node.loop
        heard_at = loop.time()
        keep_at = heard_at + KEEP_SECONDS
        await self._app.reached(place.token)
        while True:
            with node.environment.reader() as trees:
                before = place_before(trees, want.name, place)
            if before is None:  # it is the first, or there no more
                await client.turn()
                result = await self._decide(Hold(want.name, place.token, want.ttl_ms), caller.number)
                if result.status in (Status.UNAUTHORIZED, Status.REPLACED):
                    raise responses.refusal(result)
                if result.status == Status.STALE_FENCE:
                    raise _place_lost()
                await client.turn()
                return result.revision
            with self._watching.bell(queue_key(want.name, before.lease)) as ringing:
                while not ringing.done():
                    now = loop.time()
                    if now >= end:
                        result = await self._decide(Leave(want.name, place.token, entered, waits=True))
                        if result.status != Status.HELD:
                            return Unheld.TIMED_OUT
                        await self._app.reached(result.revision)  # its turn has come just now
                        break
                    if now >= respond_at:
                        return Unheld.STILL_QUEUED
                    if now >= keep_at:
                        kept = await self._keep(want, place.lease)
                        if kept is not None:
                            heard_at, keep_at = now, now + KEEP_SECONDS
                            if kept.status != Status.OK:
                                break  # so is the place
                        elif loop.time() > heard_at + UNHEARD_SECONDS:
                            why = "this member cannot keep your place in the queue: ask another one"
                            raise ApiError(503, "no_leader", why, retryable=True, outcome="unknown")
                        else:
                            keep_at = now + AGAIN_SECONDS
                    await client.waits(ringing, min(end, keep_at, respond_at))

    async def _decide(self, command: Hold | Leave, by: int = MEMBER) -> Result:
        return await self._app.deadlines.wait(self._node.propose(encode(command), grows=False, by=by))

    async def _keep(self, want: Wanted, lease: int) -> Result | None:
        """Keeps a place alive; a client does that itself for a lease of its own. None: nobody has heard it."""
        try:
            async with asyncio.timeout(KEEP_SECONDS - AGAIN_SECONDS):
                return await self._app.ask(_keepalive(want, lease))
        except (Refused, DeadlineExceeded, TimeoutError) as e:
            log.debug("place_not_kept", why=repr(e))
            return None

    async def _give_up(self, leave: Leave) -> None:
        """What cannot be given up now ends by itself."""
        try:
            await asyncio.shield(self._decide(leave))
        except (Refused, DeadlineExceeded) as e:
            log.debug("place_not_given_up", why=repr(e))

    def _held(self, name: bytes, shown: str) -> ApiError:
        with self._node.environment.reader() as trees:
            holder = next(iter(queue_of(trees, name)), None)
            item = get(trees, queue_key(name, holder.lease)) if holder is not None else None
        extra: dict[str, Any] = {}
        if holder is not None and item is not None:
            kind, text = responses.text_or_base64(shown, item.value)
            extra = {kind: text, "token": holder.token}
        why = "another holds it: wait with wait_seconds, or try again later"
        return ApiError(409, "held", why, retryable=True, extra=extra)

    # -- those who have one -----------------------------------------------------------------------------------------

    async def show(self, name: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        headers.caller.sees_lock(name)
        parameters = parse_query(scope["query_string"], frozenset({"consistency"}))
        await self._app.fresh(parameters)
        places = self.places(name, "owner", MOST_SHOWN)
        body = {**_name("lock", name), "holder": places[0] if places else None, "queue": places[1:]}
        return 200, UNCACHED_JSON, msgspec.json.encode(body), 0

    def places(self, name: bytes, shown: str, most: int) -> list[dict[str, Any]]:
        """Who holds, and who waits, as JSON."""
        found, size = [], 0
        with self._node.environment.reader() as trees:
            for place in queue_of(trees, name, most):
                item = get(trees, queue_key(name, place.lease))
                kind, text = responses.text_or_base64(shown, item.value if item else b"")
                found.append({"token": place.token, "lease": f"{place.lease:x}", kind: text})
                size += len(text)
                if size > MOST_SHOWN_BYTES:
                    break
        return found

    async def keep(self, name: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        check_origin(headers)
        headers.caller.locks(name)
        token = decoded(await self._app.body(headers, receive), TokenBody).token
        self._app.coordinates()
        ttl_ms, lease = await self._renew_holder(name, token, headers)
        body = {
            **_name("lock", name),
            "token": token,
            "lease": f"{lease:x}",
            "ttl_seconds": said_seconds(ttl_ms),
        }
        return 200, UNCACHED_JSON, msgspec.json.encode(body), 0

    async def _renew_holder(self, name: bytes, token: int, headers: RequestHeaders) -> tuple[int, ...]:
        """Returns the holder's TTL in milliseconds and its lease. Raises 412. The leader looks the holder up, because a
        read on this member would wait until every committed entry is applied."""
        if not 0 < token <= MAX_REVISION or len(name) > MAX_KEY_BYTES:
            raise responses.refusal(NOT_HELD)
        result = await self._app.renew(Renew(0, name, token), headers)
        if result.status == Status.OK:
            return numbers_of(result.body)
        if result.status == Status.LEASE_NOT_FOUND:  # the leader runs an older version, which needs the lease
            await self._app.deadlines.wait(self._node.read())
            with self._node.environment.reader() as trees:
                holder = next(iter(queue_of(trees, name)), None)
            if holder is not None and holder.token == token:
                result = await self._app.renew(Renew(holder.lease), headers)
                if result.status == Status.OK:
                    return *numbers_of(result.body), holder.lease
        raise responses.refusal(NOT_HELD)

    async def release(self, name: bytes, scope: Scope, headers: RequestHeaders, receive: Receive, send: Send) -> Answer:
        headers.caller.locks(name)
        parse_query(scope["query_string"], frozenset())
        token = token_of(headers)
        self._app.coordinates()
        command = encode(Fenced(name, token, encode(Leave(name, token))))
        result = await self._app.propose(command, headers, grows=False)
        if result.status != Status.OK:
            raise responses.refusal(result)
        return 204, b"", b"", result.revision


def _keepalive(want: Wanted, lease: int) -> Renew | TimeLeft:
    """The member renews a lease that it created for the queue entry. A client's own lease is only checked."""
    return Renew(lease) if want.ttl_ms else TimeLeft(lease)


def _place_lost() -> ApiError:
    why = "the queue entry has expired or been removed; send a new request, with a new Idempotency-Key if you use one"
    return ApiError(409, "place_lost", why, outcome="unknown")


def queue_entry_of(headers: RequestHeaders) -> Place | None:
    """Returns the queue entry that a request resumes. Raises 400."""
    given = headers.get(b"oarlock-queue-entry")
    if given is None:
        return None
    token, _, lease = given.partition(b";")
    if not token.isdigit() or len(token) > 19 or not lease:
        raise bad_request("Oarlock-Queue-Entry takes the token and the lease of a 202 response, as TOKEN;LEASE")
    return Place(int(token), parse_lease(lease, "Oarlock-Queue-Entry"))


def token_of(headers: RequestHeaders) -> int:
    given = headers.get(b"if-match", b"").strip().removeprefix(b"W/").strip(b'"')
    if not given.isdigit() or len(given) > 19:
        raise bad_request('say which one you have: If-Match: "<token>"')
    return int(given)


def _name(kind: str, name: bytes) -> dict[str, str]:
    return dict([responses.text_or_base64(kind, name)])
