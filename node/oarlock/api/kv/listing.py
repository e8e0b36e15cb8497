"""Listing keys by prefix: JSON pages that pin their revision, or every page as one stream of lines.

* A page is at most 1,000 keys or 1 MiB, read in one turn of the loop in a transaction that ends with it (rule 25).
* All pages of one listing show the store at one revision. If compaction overtakes it, that is an error (410), never a
  mixture.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Mapping
from typing import Any, NamedTuple
from urllib.parse import quote_from_bytes

import msgspec

from oarlock.api.http.asgi import JSON, NO_STORE, UNBUFFERED, Client, Receive, Scope, Send, Turns, respond
from oarlock.api.http.auth import RequestHeaders, check_still
from oarlock.api.http.errors import ApiError, Headers, bad_request, body_of, from_refused, too_large
from oarlock.api.http.limits import Limits
from oarlock.api.http.parsing import MAX_REVISION, flag, number, parse_query
from oarlock.api.kv import responses
from oarlock.kv import Page
from oarlock.kv.query import MAX_PAGE_KEYS
from oarlock.runtime.errors import Refused
from oarlock.runtime.node import Node

PARAMETERS = frozenset(
    {"prefix", "limit", "after", "keys_only", "count_only", "revision", "consistency", "min_revision"}
)

NDJSON = b"application/x-ndjson"
STREAMED = ((b"content-type", NDJSON), NO_STORE, UNBUFFERED)


class _Listing(NamedTuple):
    """What is listed, page by page."""

    node: Node
    prefix: bytes
    keys_only: bool
    count_only: bool

    def page(self, after: bytes, size: int, revision: int | None) -> Page:
        return responses.page(
            self.node,
            self.prefix,
            after,
            size,
            keys_only=self.keys_only,
            count_only=self.count_only,
            revision=revision,
        )

    async def following(self, page: Page, size: int, client: Client) -> Page:
        """The next page, in another turn of the loop and at the same revision."""
        await client.turn()
        return self.page(page.after, size, page.revision)


class ListPages:
    def __init__(self, node: Node, limits: Limits, fresh: Callable[[Mapping[str, bytes]], Awaitable[None]]) -> None:
        """`fresh`: see PlainApp."""
        self._node, self._limits, self._fresh, self._turns = node, limits, fresh, Turns()

    async def answer(
        self, scope: Scope, asked: RequestHeaders, common: Callable[[], Headers], receive: Receive, send: Send
    ) -> int:
        """Sends the whole answer and returns its status. Raises ApiError and Refused before anything is sent, and
        Disconnected at any time."""
        parameters = parse_query(scope["query_string"], PARAMETERS)
        prefix = parameters.get("prefix", b"")
        after = parameters.get("after", b"")
        if max(len(prefix), len(after)) > self._limits.max_key_bytes:
            raise too_large(f"a prefix has at most {self._limits.max_key_bytes} bytes")
        asked.caller.reads(prefix)
        stream = NDJSON in asked.get(b"accept", b"")
        limit = number(parameters, "limit", 1, MAX_REVISION if stream else MAX_PAGE_KEYS)
        listing = _Listing(self._node, prefix, flag(parameters, "keys_only"), flag(parameters, "count_only"))
        revision = number(parameters, "revision", 1, MAX_REVISION)
        if listing.count_only and stream:
            raise bad_request("count_only has one answer: leave out Accept: application/x-ndjson")
        await self._fresh(parameters)
        check_still(self._node, asked.caller)
        head_only = scope["method"] == "HEAD"
        if head_only and (stream or listing.count_only):  # no header tells what is there
            if revision is not None:
                responses.check_revision(self._node, revision)
            return await _respond_head(send, [*common(), *(STREAMED if stream else (JSON, NO_STORE))])
        with Client(receive, self._turns) as client:
            if self._turns.busy:
                await client.turn()  # the first part is as long as any other
            page = listing.page(after, min(limit or MAX_PAGE_KEYS, MAX_PAGE_KEYS), revision)
            if stream:
                return await self._stream(send, common(), listing, page, limit, client)
            if listing.count_only:
                count = await _count(listing, page, client)
                return await _respond_json(send, common(), {"count": count, "revision": page.revision})
        headers = common()
        body: dict[str, Any] = {"revision": page.revision, "more": page.more}
        if page.more:
            link = body["next"] = _next_link(parameters, page.after, page.revision)
            headers.append((b"link", f'<{link}>; rel="next"'.encode()))
        if head_only:
            return await _respond_head(send, [*headers, JSON, NO_STORE])
        items = [responses.envelope(item, with_value=not listing.keys_only) for item in page.items]
        return await _respond_json(send, headers, {"items": items, **body})

    async def _stream(
        self, send: Send, headers: Headers, listing: _Listing, page: Page, limit: int | None, client: Client
    ) -> int:
        """One item a line. A problem met on the way is the last line, with the member `code` that no item has."""
        headers += STREAMED
        await send({"type": "http.response.start", "status": 200, "headers": headers})
        left = limit
        while True:
            encoded = [
                msgspec.json.encode(responses.envelope(item, with_value=not listing.keys_only)) for item in page.items
            ]
            encoded.append(b"")
            if left is not None:
                left -= len(page.items)
            more = page.more and left != 0
            await send({"type": "http.response.body", "body": b"\n".join(encoded), "more_body": more})
            if not more:
                return 200
            try:
                page = await listing.following(page, min(left or MAX_PAGE_KEYS, MAX_PAGE_KEYS), client)
            except (ApiError, Refused) as e:
                error = from_refused(e) if isinstance(e, Refused) else e
                await send({"type": "http.response.body", "body": body_of(error) + b"\n"})
                return error.status


async def _respond_json(send: Send, headers: Headers, body: Mapping[str, Any]) -> int:
    await respond(send, 200, [*headers, JSON, NO_STORE], msgspec.json.encode(body))
    return 200


async def _respond_head(send: Send, headers: Headers) -> int:
    """To a HEAD: without a Content-Length, which only the body would tell (RFC 9110, 9.3.2)."""
    await send({"type": "http.response.start", "status": 200, "headers": headers})
    await send({"type": "http.response.body", "body": b""})
    return 200


async def _count(listing: _Listing, page: Page, client: Client) -> int:
    count = page.count
    while page.more:
        page = await listing.following(page, MAX_PAGE_KEYS, client)
        count += page.count
    return count


def _next_link(parameters: Mapping[str, bytes], last_key: bytes, revision: int) -> str:
    """The next page as a relative URL: the same question, after the last key, at the same revision."""
    following = {**parameters, "after": last_key, "revision": b"%d" % revision}
    return "/v1/kv?" + "&".join(f"{name}={quote_from_bytes(value, safe='/')}" for name, value in following.items())
