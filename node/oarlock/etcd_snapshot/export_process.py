"""Runs the conversion of a snapshot in a child process (`export_child.py`), and reads its output.

Invariants:
* The child writes to a socket, and blocks while the socket's buffer is full. The output therefore needs no disk space.
* The child does not outlive the `async with` block or this process.
"""

import asyncio
import socket
import subprocess
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager, closing
from typing import BinaryIO, Final

import msgspec

from oarlock.base import child_process
from oarlock.etcd_snapshot import export_child
from oarlock.etcd_snapshot.export_child import DAMAGED_EXIT_CODE, ExportHeader

_BUFFER_BYTES: Final = 256 << 10
_NICENESS: Final = 5  # The member's own work comes first.


class ExportFailed(Exception):
    """The child process ended before the file was complete."""


class SnapshotDamaged(ExportFailed):
    """The snapshot does not match its digest."""


class RunningExport:
    """Reads the output of the process that converts a snapshot to etcd's format.

    Call `header` once, and then `read` until the whole file has been read. Both raise ExportFailed.
    """

    def __init__(self, child: child_process.Child, output: asyncio.StreamReader) -> None:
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
        return ExportFailed(f"the conversion process {child_process.describe_exit(code, errors)}")


@asynccontextmanager
async def running_export(snapshot: BinaryIO, digest: str, memory_bytes: int = 0) -> AsyncIterator[RunningExport]:
    """Starts a child process that converts the open file `snapshot` to etcd's format. Raises ExportFailed.

    `digest` is the expected SHA-256 of `snapshot`. A snapshot of up to `memory_bytes` is converted in one pass.
    """
    async with AsyncExitStack() as cleanup:
        try:
            own_end, child_end = map(cleanup.enter_context, socket.socketpair())
            child = await cleanup.enter_async_context(
                child_process.running(
                    export_child.__name__,
                    digest,
                    memory_bytes,
                    niceness=_NICENESS,
                    stdin=snapshot,
                    stdout=child_end,
                    stderr=subprocess.PIPE,
                )
            )
        except OSError as e:
            raise ExportFailed(f"the conversion process cannot be started: {e}") from e
        child_end.close()
        output, writer = await asyncio.open_unix_connection(sock=own_end, limit=_BUFFER_BYTES)
        with closing(writer):
            yield RunningExport(child, output)
