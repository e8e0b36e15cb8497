"""Rejects an HTTP/2 request that is not a gRPC call, with an error that explains how to reach the HTTP API."""

from __future__ import annotations

from typing import Final

from oarlock.api.grpc.call import CallOwner
from oarlock.api.http.errors import CONTENT_TYPE, ApiError, problem_body

_ERROR: Final = ApiError(
    "not_grpc",
    "this port uses HTTP/2 only for gRPC, which requires POST and the content type application/grpc;"
    " use HTTP/1.1 for all other requests, for example with `curl --http1.1`",
)
_BODY: Final = problem_body(_ERROR)
_HEADERS: Final = ((b":status", b"%d" % _ERROR.status), CONTENT_TYPE, (b"content-length", b"%d" % len(_BODY)))


class PlainRequest:
    """An HTTP/2 request that is not a gRPC call. Its body is read and discarded before the error response is sent.

    Some clients ignore a response that arrives while they are still sending the body.
    """

    needs_sweep = True

    def __init__(self, owner: CallOwner, stream: int, *, is_head: bool) -> None:
        self._owner, self._stream, self._is_head = owner, stream, is_head
        self._since: float | None = None
        owner.port.counts.rejected["not_grpc"] += 1

    def receive(self, data: bytes, end: bool) -> None:
        if end:
            self._owner.session.send_headers(self._stream, _HEADERS, end=self._is_head)
            if not self._is_head:
                self._owner.session.send_data(self._stream, _BODY, end=True)

    def sweep(self, now: float, *, check_output: bool) -> None:
        """Resets the stream if the request and its response together take too long."""
        owner = self._owner
        if self._since is None:
            self._since = now
        elif now - self._since > owner.port.limits.body_seconds:
            self.needs_sweep = False
            owner.session.abort_stream(self._stream)
            owner.port.call_soon(owner.flush)

    def end_for_shutdown(self) -> None:
        """Does nothing. The request ends with an error response anyway, as soon as its body has arrived."""

    def close(self) -> None:
        """Does nothing, because the request holds no resources."""
