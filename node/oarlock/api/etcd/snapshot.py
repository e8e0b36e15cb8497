"""Serves the Snapshot method of etcd's Maintenance service, which streams a file that etcd can restore.

A child process converts the member's snapshot to etcd's format, only as fast as the client reads. A member runs one
conversion at a time. The call has the same time limit as the download of a backup (safety rule 33, bounded resources).
"""

import asyncio
from typing import BinaryIO, Final

from oarlock.api.etcd.errors import own_error
from oarlock.api.etcd.headers import ETCD_CLUSTER_VERSION
from oarlock.api.etcd.request import Procedure, Rpc
from oarlock.api.limits import Limits
from oarlock.api.rpc import Code
from oarlock.base.event_logging import log
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.etcd_snapshot.export_process import ExportFailed, RunningExport, SnapshotDamaged, running_export
from oarlock.etcd_snapshot.layout import SHA256_BYTES
from oarlock.raft.types import SnapshotMeta
from oarlock.runtime.errors import RequestError, overloaded
from oarlock.runtime.lifecycle.client_lifecycle import Kind
from oarlock.runtime.node import Node
from oarlock.service.backups import opened_backup
from oarlock.service.long_operations import Disconnected

BLOB_BYTES: Final = 32 << 10  # the size that etcd sends
QUEUE_SECONDS: Final = 2.0  # A call waits this long for the previous call, which may be ending after a cancellation.


class SnapshotService:
    def __init__(self, node: Node, limits: Limits) -> None:
        self._node, self._limits = node, limits
        self._running = asyncio.Lock()

    def procedures(self) -> list[Procedure]:
        # A backup must work without a quorum, so it does not wait for the store's first revision.
        path = "/etcdserverpb.Maintenance/Snapshot"
        return [Procedure(path, pb.SnapshotRequest, self.snapshot, uses_store=False, kind=Kind.STALE_READ)]

    async def snapshot(self, rpc: Rpc, _: pb.SnapshotRequest) -> None:
        rpc.context.caller.check_admin()
        try:
            await asyncio.wait_for(self._running.acquire(), QUEUE_SECONDS)
        except TimeoutError:
            raise overloaded("this member is already sending an etcd snapshot; try again later") from None
        try:
            async with opened_backup(self._node, rpc.context.caller, fresh=True) as (meta, file):
                await self._export(rpc, meta, file)
        except RequestError as e:
            if e.code != "out_of_space":
                raise
            # etcd's text for this code would claim that the cluster rejects writes.
            message = f"oarlock: {e.message}; free up disk space on this member, or use another member"
            raise own_error(Code.RESOURCE_EXHAUSTED, message) from None
        finally:
            self._running.release()

    async def _export(self, rpc: Rpc, meta: SnapshotMeta, file: BinaryIO) -> None:
        """Converts a snapshot to etcd's format, and sends it.

        A failure never has the code `Unavailable`, because etcd's Go client would then repeat the call 100 times.
        """
        seconds = self._limits.snapshot_seconds + meta.size_bytes / self._limits.snapshot_bytes_per_second
        memory_bytes = self._node.settings.tuning.export_bytes
        try:
            async with running_export(file, meta.digest, memory_bytes) as export, asyncio.timeout(seconds):
                await _send_while_connected(rpc, export)
        except TimeoutError:
            message = f"oarlock: converting and downloading the snapshot took more than {seconds:.0f} seconds"
            raise own_error(Code.ABORTED, message) from None
        except ExportFailed as e:
            log.error("etcd_snapshot_failed", index=meta.index, why=str(e))
            if isinstance(e, SnapshotDamaged):
                self._node.active_driver().data.snapshots.reverify(meta)
            raise own_error(Code.INTERNAL, f"oarlock: {e}; try again, or use another member") from None


async def _send_while_connected(rpc: Rpc, export: RunningExport) -> None:
    """Sends the converted file. Raises Disconnected as soon as the call ends, even if there is no output yet."""
    sending, disconnected = asyncio.create_task(_send(rpc, export)), asyncio.create_task(rpc.disconnected())
    try:
        await asyncio.wait((sending, disconnected), return_when=asyncio.FIRST_COMPLETED)
        if not sending.done():
            raise Disconnected
        sending.result()
    finally:
        sending.cancel()
        disconnected.cancel()


async def _send(rpc: Rpc, export: RunningExport) -> None:
    """Sends the file. As in etcd, the checksum is a separate response, and is not counted in `remaining_bytes`."""
    header = await export.header()
    for warning in header.warnings:
        log.warning("etcd_snapshot_differs", why=warning)
    remaining = header.size_bytes - SHA256_BYTES
    while remaining:
        blob = await export.read(min(remaining, BLOB_BYTES))
        remaining -= len(blob)
        await _send_blob(rpc, blob, remaining)
    await _send_blob(rpc, await export.read(SHA256_BYTES), 0)
    log.info("etcd_snapshot_sent", revision=header.revision, bytes=header.size_bytes)


async def _send_blob(rpc: Rpc, blob: bytes, remaining: int) -> None:
    await rpc.wait_until_writable()
    response = pb.SnapshotResponse(remaining_bytes=remaining, blob=blob, version=ETCD_CLUSTER_VERSION)
    rpc.call.send(response.SerializeToString())
