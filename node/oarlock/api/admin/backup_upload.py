"""Serves `PUT /admin/backups/DIGEST`, which uploads a backup of any size to an Idle member.

Only one chunk of the body is in memory at a time. If the sender stalls, it is disconnected. If the upload is rejected,
the sender receives the error even while it is still uploading.
"""

import asyncio
import re
from collections.abc import AsyncIterator
from typing import Final

from oarlock.api.framework.middleware import RouteName
from oarlock.api.http.asgi import NO_BODY_TIMEOUT, Receive, Scope, Send, respond
from oarlock.api.http.errors import ApiError, BodyRejected
from oarlock.api.http.request_values import parse_query
from oarlock.api.http.strict_writes import check_write_headers
from oarlock.api.limits import Limits
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node
from oarlock.service.long_operations import Disconnected
from oarlock.wire.admin_models import BackupResponse

BACKUPS: Final = "/admin/backups/"
_DIGEST = re.compile(r"[0-9a-f]{64}")


class ReceiveBackup:
    """The ASGI application for backup uploads."""

    def __init__(self, node: Node, limits: Limits) -> None:
        self._node, self._limits = node, limits

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        scope["route"], scope[NO_BODY_TIMEOUT] = RouteName(f"{BACKUPS}{{digest}}"), True
        digest = scope["path"].removeprefix(BACKUPS)
        if not _DIGEST.fullmatch(digest):
            raise BodyRejected("invalid_argument", "the path must end with the file's SHA-256 digest in lowercase hex")
        try:
            parse_query(scope["query_string"], frozenset())
            check_write_headers(name for name, _ in scope["headers"])
        except ApiError as unsupported:
            raise BodyRejected(unsupported.code, unsupported.detail) from None
        length = dict(scope["headers"]).get(b"content-length")
        if length is None:
            detail = "Content-Length is required, because the member first checks that the backup fits on its disk"
            raise BodyRejected("length_required", detail)
        try:
            await self._node.receive_backup(digest, int(length), self._receive_chunks(receive))
        except RequestError as e:
            error = BodyRejected(e.code, e.message, retryable=e.retryable)
            error.outcome = e.outcome
            raise error from None
        except Disconnected:
            return
        response_body = BackupResponse(digest=digest, size_bytes=int(length)).model_dump_json().encode()
        await respond(send, 200, [(b"content-type", b"application/json")], response_body)

    async def _receive_chunks(self, receive: Receive) -> AsyncIterator[bytes]:
        more = True
        while more:
            try:
                async with asyncio.timeout(self._limits.body_seconds):
                    message = await receive()
            except TimeoutError:
                detail = f"no data was received for {self._limits.body_seconds:g} s; send the backup again"
                raise BodyRejected("request_timeout", detail, retryable=True) from None
            if message["type"] == "http.disconnect":
                raise Disconnected
            yield message.get("body", b"")
            more = message.get("more_body", False)
