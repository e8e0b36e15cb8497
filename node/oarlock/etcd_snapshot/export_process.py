"""Runs the conversion of a snapshot in a child process (`export_child.py`), and reads its output.

Invariants:
* The child writes to a socket, and blocks while the socket's buffer is full. The output therefore needs no disk space.
* The child does not outlive the `async with` block or this process.
"""

from __future__ import annotations

import asyncio
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, closing
from typing import BinaryIO, Final

import msgspec

from oarlock.etcd_snapshot import export_child
from oarlock.etcd_snapshot.export_child import DAMAGED_EXIT_CODE, ExportHeader

_BUFFER_BYTES: Final = 256 << 10


class ExportFailed(Exception):
    """The child process ended before the file was complete."""


class SnapshotDamaged(ExportFailed):
    """The snapshot does not match its digest."""


class RunningExport:
    """Reads the output of the process that converts a snapshot to etcd's format.

    Call `header` once, and then `read` until the whole file has been read. Both raise ExportFailed.
    """

    def __init__(self, child: subprocess.Popen[bytes], output: asyncio.StreamReader) -> None:
        self._child, self._output = child, output

    async def header(self) -> ExportHeader:
        line = await self._output.readline()
        if not line.endswith(b"\n"):
            raise await self._failure()
        return msgspec.json.decode(line, type=ExportHeader)

    async def read(self, size_bytes: int) -> bytes:
        try:
            return await self._output.readexactly(size_bytes)
        except asyncio.IncompleteReadError:
            raise await self._failure() from None

    async def _failure(self) -> ExportFailed:
        _, errors = await asyncio.to_thread(self._child.communicate)
        code = self._child.returncode
        if code == DAMAGED_EXIT_CODE:
            return SnapshotDamaged("the member's snapshot does not match its digest")
        if code < 0:
            return ExportFailed(f"the conversion process was killed by signal {-code}")
        last_line = errors.decode(errors="replace").strip().rpartition("\n")[2]
        return ExportFailed(f"the conversion process exited with code {code}: {last_line}")


@asynccontextmanager
async def running_export(snapshot: BinaryIO, digest: str) -> AsyncIterator[RunningExport]:
    """Starts a child process that converts the open file `snapshot` to etcd's format. Raises ExportFailed.

    `digest` is the expected SHA-256 of `snapshot`.
    """
    try:
        child, connection = await asyncio.to_thread(_start_child, snapshot, digest)
    except OSError as e:
        raise ExportFailed(f"the conversion process cannot be started: {e}") from e
    try:
        output, writer = await asyncio.open_unix_connection(sock=connection, limit=_BUFFER_BYTES)
        with closing(writer):
            yield RunningExport(child, output)
    finally:
        child.kill()
        await asyncio.to_thread(_reap_child, child)


def _start_child(snapshot: BinaryIO, digest: str) -> tuple[subprocess.Popen[bytes], socket.socket]:
    parent_socket, child_socket = socket.socketpair()
    command = [sys.executable, "-P", "-m", export_child.__name__, digest]  # -P excludes the working directory.
    with child_socket:
        try:
            return subprocess.Popen(
                command, stdin=snapshot, stdout=child_socket.fileno(), stderr=subprocess.PIPE
            ), parent_socket
        except OSError:
            parent_socket.close()
            raise


def _reap_child(child: subprocess.Popen[bytes]) -> None:
    with child:  # This closes the pipe and waits for the process.
        pass
