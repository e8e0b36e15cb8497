"""Serves a finished snapshot file, which the request identifies by its digest. Supports `Range` and `If-Match`.

See safety rules 19 (snapshot retention) and 25 (short read transactions). Invariants:
* The file is opened once for each request, so a range is served completely even if the snapshot is deleted meanwhile.
* One chunk at a time is read in a thread and then sent. Heartbeats can therefore be sent between chunks, and reading
  stops when the peer disconnects.
"""

import asyncio
import os
import re
from collections.abc import Awaitable, Callable, MutableMapping
from dataclasses import dataclass
from io import FileIO
from pathlib import Path
from typing import Any

from oarlock.base.shared_resource import SharedResource

Send = Callable[[MutableMapping[str, Any]], Awaitable[None]]

_RANGE = re.compile(r"bytes=(\d{1,18})-(\d{0,18})\Z")


@dataclass(frozen=True, slots=True)
class RangeResponse:
    """The HTTP status, and the byte range [`start`, `end`) to send. `partial` is True for status 206."""

    status: int
    start: int = 0
    end: int = 0
    partial: bool = False


def evaluate_range(size: int, digest: str, if_match: str | None, range_header: str | None) -> RangeResponse:
    """Evaluates `If-Match` and `Range`. The status is 200, 206, 412 or 416 (RFC 9110, sections 13.1.1 and 14.2).

    Only a single range `a-b` or `a-` is supported. Any other range gets 416 instead of being ignored. The only clients
    are members, and they do not expect the entire file in response to a range request.
    """
    if if_match is not None and if_match.strip() not in ("*", f'"{digest}"'):
        return RangeResponse(412)
    if range_header is None:
        return RangeResponse(200, 0, size)
    match = _RANGE.match(range_header.strip())
    if match is None:
        return RangeResponse(416)
    start = int(match[1])
    end = min(int(match[2]) + 1, size) if match[2] else size
    if start >= end:
        return RangeResponse(416)
    return RangeResponse(206, start, end, partial=True)


async def send_file(
    path: Path,
    digest: str,
    if_match: str | None,
    range_header: str | None,
    headers: list[tuple[bytes, bytes]],
    send: Send,
    disconnected: asyncio.Future[None],
    chunk_bytes: int,
    on_chunk: Callable[[int], None],
) -> int:
    """Responds to one request for a file, and returns the HTTP status.

    `on_chunk` receives the size of each chunk that was sent. The future `disconnected` completes when the peer
    disconnects. If the file does not exist, raises FileNotFoundError before anything is sent. If the file ends early,
    raises OSError, which breaks the connection.
    """
    async with SharedResource(lambda: FileIO(os.open(path, os.O_RDONLY | os.O_CLOEXEC))) as file:
        size = file.call(lambda opened: os.fstat(opened.fileno())).st_size
        response = evaluate_range(size, digest, if_match, range_header)
        length = response.end - response.start
        headers = [
            *headers,
            (b"content-type", b"application/octet-stream"),
            (b"content-length", b"%d" % length),
            (b"etag", b'"%s"' % digest.encode()),
            (b"accept-ranges", b"bytes"),
        ]
        if response.partial:
            headers.append((b"content-range", b"bytes %d-%d/%d" % (response.start, response.end - 1, size)))
        elif response.status == 416:
            headers.append((b"content-range", b"bytes */%d" % size))
        await send({"type": "http.response.start", "status": response.status, "headers": headers})
        offset = response.start
        while offset < response.end and not disconnected.done():
            chunk = await file.run(_read, min(chunk_bytes, response.end - offset), offset)
            if not chunk:
                raise OSError(f"{path} ended at byte {offset}, but {response.end} bytes were expected")
            await send({"type": "http.response.body", "body": chunk, "more_body": True})
            offset += len(chunk)
            on_chunk(len(chunk))
        if not disconnected.done():
            await send({"type": "http.response.body", "body": b"", "more_body": False})
        return response.status


def _read(file: FileIO, size_bytes: int, offset: int) -> bytes:
    return os.pread(file.fileno(), size_bytes, offset)
