"""Downloads a snapshot from a peer with range requests, resumes after interruptions, and verifies the digest.

Invariants:
* The file's expected size comes from the message in which the peer offered the snapshot. Data beyond that size is never
  written, whatever the peer sends.
* If the destination file already has data, the download resumes after that data. The existing data is not validated
  until the digest of the complete file is checked.
* The data is written and hashed in chunks, in threads that release the GIL while they work. A timeout applies whenever
  the download waits for the peer.
"""

import asyncio
import hashlib
import os
from collections.abc import Awaitable, Callable
from functools import partial
from io import FileIO
from pathlib import Path

import httpx

from oarlock.base.shared_resource import SharedResource
from oarlock.peers.client import DialAddress, HandshakeRejected, PeerClient, PeerUnreachable, check_response
from oarlock.peers.handshake import Handshake
from oarlock.peers.options import PeerCounters, PeerOptions
from oarlock.raft.types import SnapshotMeta

_WRITE_BYTES = 1024 * 1024
_HASH_BYTES = 32 * _WRITE_BYTES  # After a cancellation, the thread hashes at most this much more.


class SnapshotFetchFailed(Exception):
    """The snapshot could not be downloaded from this peer. `code` is one of the following:

    * `gone`: the peer does not have the snapshot anymore.
    * `stalled`: no data arrived for `fetch_stall_seconds`.
    * `refused`: the peer rejected the request. The exception's message contains the peer's error code.
    * `mismatch`: the size or the digest is wrong. If the digest is wrong, the file has been deleted.
    """

    def __init__(self, code: str, why: str) -> None:
        super().__init__(why)
        self.code = code


class _RangeInterrupted(Exception):
    """The response to a range request was cut off. The next request resumes after the last byte that was received."""


async def fetch_file(
    client: PeerClient,
    addresses: list[DialAddress],
    handshake: Handshake,
    meta: SnapshotMeta,
    destination: Path,
    on_progress: Callable[[int], None],
    options: PeerOptions,
    counters: PeerCounters,
    pace: Callable[[int], Awaitable[None]] | None = None,
) -> None:
    """Downloads the snapshot `meta` to `destination`. After each write, `on_progress` receives the file's size.

    `pace` is awaited with the size of each write, and can slow the download down.

    When this function returns, the file is closed and its digest has been verified. This function does not sync the
    file to disk, because the snapshot store does that before it publishes the file. Raises SnapshotFetchFailed, or
    OSError if the local disk fails.
    """
    loop = asyncio.get_running_loop()
    async with SharedResource(partial(_open, destination)) as file:
        stored_bytes = await file.run(_keep_resumable, meta.size_bytes)
        progress_at = loop.time()
        attempt = 0

        async def write_piece(piece: bytearray) -> None:
            nonlocal stored_bytes, progress_at
            if piece:
                await file.run(_write_all, piece, stored_bytes)
                stored_bytes += len(piece)
                if pace is not None:
                    await pace(len(piece))
                progress_at = loop.time()
                counters.snapshot_bytes_received += len(piece)
                on_progress(stored_bytes)

        while stored_bytes < meta.size_bytes:
            before = stored_bytes
            try:
                await _fetch_range(
                    client, addresses[attempt % len(addresses)], handshake, meta, stored_bytes, options, write_piece
                )
            except (_RangeInterrupted, PeerUnreachable) as error:
                if loop.time() - progress_at > options.fetch_stall_seconds:
                    why = f"no snapshot data arrived for {options.fetch_stall_seconds} s: {error}"
                    raise SnapshotFetchFailed("stalled", why) from error
                attempt += 1
                if stored_bytes == before:
                    await asyncio.sleep(options.backoff_max_seconds / 2)
        checksum = hashlib.sha256()
        for offset in range(0, stored_bytes, _HASH_BYTES):
            await file.run(_hash_range, checksum.update, offset)
    if (digest := checksum.hexdigest()) != meta.digest:
        await loop.run_in_executor(None, os.unlink, destination)
        raise SnapshotFetchFailed("mismatch", f"the downloaded snapshot's SHA-256 is {digest}, not {meta.digest}")


async def _fetch_range(
    client: PeerClient,
    address: DialAddress,
    handshake: Handshake,
    meta: SnapshotMeta,
    start: int,
    options: PeerOptions,
    write_piece: Callable[[bytearray], Awaitable[None]],
) -> None:
    """Downloads the range that begins at `start`, and passes it to `write_piece` in pieces of about _WRITE_BYTES.

    If the download is interrupted, `write_piece` still gets the data that has arrived. Raises _Broken, PeerUnreachable
    or SnapshotFetchFailed.
    """
    loop = asyncio.get_running_loop()
    end = min(start + options.range_bytes, meta.size_bytes)
    headers = {"range": f"bytes={start}-{end - 1}", "if-match": f'"{meta.digest}"'}
    missing = end - start
    buffer = bytearray()
    timeout = asyncio.timeout(options.dial_timeout_seconds)
    try:
        async with (
            timeout,
            client.open(address, f"/raft/snapshot/{meta.digest}", handshake, headers) as (response, peer_handshake),
        ):
            check_response(handshake, peer_handshake)
            expected, actual = f"bytes {start}-{end - 1}/{meta.size_bytes}", response.headers.get("content-range")
            if response.status_code != 206 or actual != expected:
                raise SnapshotFetchFailed("mismatch", f"requested the range {expected!r}, but the peer sent {actual!r}")
            timeout.reschedule(loop.time() + options.silence_seconds)
            async for chunk in response.aiter_raw():
                missing -= len(chunk)
                if missing < 0:
                    raise SnapshotFetchFailed("mismatch", "the peer sent more bytes than were requested")
                buffer += chunk
                if len(buffer) >= _WRITE_BYTES:
                    timeout.reschedule(None)  # Waiting for the local disk does not count as silence of the peer.
                    await write_piece(buffer)
                    buffer = bytearray()
                timeout.reschedule(loop.time() + options.silence_seconds)
    except HandshakeRejected as rejection:
        if rejection.status in (404, 412, 416):
            raise SnapshotFetchFailed("gone", str(rejection)) from rejection
        # The peer is busy, or its IP address has been reassigned to a different member.
        if rejection.status == 503 or rejection.code in ("wrong_target", "wrong_scope"):
            raise _RangeInterrupted(str(rejection)) from rejection
        raise SnapshotFetchFailed("refused", str(rejection)) from rejection
    except (TimeoutError, httpx.HTTPError) as error:
        await write_piece(buffer)
        raise _RangeInterrupted(f"{type(error).__name__} {error}".rstrip()) from error
    await write_piece(buffer)
    if missing:
        raise _RangeInterrupted(f"the range ended {missing} bytes early")


def _open(path: Path) -> FileIO:
    return FileIO(os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600), "r+")


def _keep_resumable(file: FileIO, size_bytes: int) -> int:
    """Empties the file if it is longer than the snapshot, and returns its size."""
    stored_bytes = os.fstat(file.fileno()).st_size
    return stored_bytes if stored_bytes <= size_bytes else file.truncate(0)


def _write_all(file: FileIO, piece: bytearray, offset: int) -> None:
    view = memoryview(piece)
    while view:
        written = os.pwrite(file.fileno(), view, offset)
        view, offset = view[written:], offset + written


def _hash_range(file: FileIO, update: Callable[[bytes], None], start: int) -> None:
    for offset in range(start, start + _HASH_BYTES, _WRITE_BYTES):
        update(os.pread(file.fileno(), _WRITE_BYTES, offset))
