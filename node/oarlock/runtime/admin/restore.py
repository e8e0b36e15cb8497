"""How an Idle member takes a backup, and begins a cluster with it (docs/rules.md, 16 and 35).

Rules of this module: none but an Idle member is touched; no more of the backup is in memory than a part; whatever
breaks off leaves the member Idle, or in the new cluster, whole (runtime/startup/restore_staging.py says how).
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import AsyncIterator
from contextlib import suppress
from typing import NamedTuple

from oarlock.event_logging import log
from oarlock.machine.errors import CannotApply, CannotRestore, StateOutOfSpace, WrongState
from oarlock.machine.restore import RestoredState
from oarlock.raft.types import Configuration, Member
from oarlock.runtime.admin.reset import Lifecycle
from oarlock.runtime.errors import RequestError, disk_error, overloaded, stopping
from oarlock.runtime.node_state import NodeState
from oarlock.runtime.startup import restore_staging
from oarlock.storage import errors as storage_errors
from oarlock.storage.filesystem import CHUNK_BYTES
from oarlock.storage.identity import BootstrapRecord, RestoreRecord

POLL_SECONDS = 0.25


class RestoreSource(NamedTuple):
    """`digest`: hexadecimal SHA-256 of the file. See machine.restoring for the others."""

    digest: str
    prefix: str = ""
    keep_tokens: bool = False


async def receive_backup(node: NodeState, digest: str, size_bytes: int, parts: AsyncIterator[bytes]) -> None:
    """Keeps the file for `bootstrap`, in the place of one that came before. Raises RequestError, and what `parts`
    does."""
    if node.admin.restoring.locked():
        raise overloaded("this member is receiving or restoring a backup already: try again when that has ended")
    async with node.admin.restoring:
        _check_idle(node)
        await _check_room(node, size_bytes)
        node.admin.received_digest = ""
        done = False
        try:
            found = await _write(node, parts)
            if found != (digest, size_bytes):
                why = f"{found[1]} bytes came with the digest {found[0]}, not {size_bytes} with {digest}: send it again"
                raise RequestError("wrong_digest", why)
            await asyncio.to_thread(restore_staging.keep, node.directory)
            done, node.admin.received_digest = True, digest
        except OSError as e:
            raise disk_error("the backup could not be written", e) from e
        finally:
            if not done:
                await _discard(node)
    log.info("backup_received", bytes=size_bytes, digest=digest)


async def discard_unused_backup(node: NodeState) -> None:
    """Of a backup that is of no use any more, as the member belongs to a cluster. Raises OSError."""
    if node.admin.received_digest and node.cluster_id is not None and not node.admin.restoring.locked():
        async with node.admin.restoring:
            node.admin.received_digest = ""
            await asyncio.to_thread(restore_staging.discard, node.directory)


async def _write(node: NodeState, parts: AsyncIterator[bytes]) -> tuple[str, int]:
    """(digest, size). Hashes and writes in a thread."""
    files, digest, size = node.directory.files, hashlib.sha256(), 0
    handle = await asyncio.to_thread(restore_staging.begin, node.directory)

    def write(buffers: list[bytes], offset: int) -> None:
        for buffer in buffers:
            digest.update(buffer)
        files.write(handle, buffers, offset)

    try:
        buffers: list[bytes] = []
        held = 0
        async for part in parts:
            buffers.append(part)
            held += len(part)
            if held >= CHUNK_BYTES:
                await asyncio.to_thread(write, buffers, size)
                buffers, size, held = [], size + held, 0
        await asyncio.to_thread(write, buffers, size)
        return digest.hexdigest(), size + held
    finally:
        files.close(handle)


async def restore_cluster(
    node: NodeState, life: Lifecycle, request_id: str, cluster_id: str, min_voters: int, backup: RestoreSource
) -> tuple[str, RestoreRecord]:
    """Makes this Idle member the only voter of a new cluster that begins with the backup: its effective id, and what
    was restored. The same request gets the same answer. Raises RequestError."""
    async with node.admin.restoring:
        if node.directory.identity.bootstrap is None:
            await _bootstrap(node, life, request_id, cluster_id, min_voters, backup)
        identity = node.directory.identity
        plan = identity.bootstrap
        done = plan.restored if plan is not None else None
        if plan is None or done is None or identity.cluster_id is None:
            _check_idle(node)
            raise RequestError("not_idle", "another request has changed this member meanwhile", retryable=False)
        if (plan.request_id, plan.cluster_id, done.backup) != (request_id, cluster_id, tuple(backup)):
            why = "this member was bootstrapped by another request"
            raise RequestError("already_bootstrapped", why, retryable=False)
        while not plan.done and node.directory.identity.bootstrap == plan:
            if node.participation.disabled is not None or node.stopping:
                refused = stopping() if node.participation.disabled is None else node.participation.disabled.rejection
                refused.outcome = "unknown"  # the identity already names the new cluster
                raise refused
            with suppress(TimeoutError):
                await asyncio.wait_for(node.changed.wait(), POLL_SECONDS)
        return identity.cluster_id, done


async def _bootstrap(
    node: NodeState, life: Lifecycle, request_id: str, cluster_id: str, min_voters: int, backup: RestoreSource
) -> None:
    """Until the member's identity says so, and its new start has begun."""
    _check_idle(node)
    if node.admin.received_digest != backup.digest:
        why = f"this member has no backup {backup.digest}: send it first, with PUT /admin/backups/{backup.digest}"
        raise RequestError("no_such_backup", why)
    identity, settings = node.directory.identity, node.settings
    me = Member(identity.node_id, settings.peer_url, settings.client_url)
    configuration = Configuration(voters=(me,), min_voters=min_voters if min_voters > 1 else 0)
    made = await _prepare(node, configuration, backup)
    record = RestoreRecord((*backup,), made.revision, made.keys, made.content_hash)
    changes = {
        "cluster_id": f"{cluster_id}+{node.host.token()}",
        "bootstrap": BootstrapRecord(request_id, cluster_id, min_voters, restored=record),
        "access_at": made.access_at,
    }
    async with node.admin.lifecycle:
        if node.stopping:
            raise stopping()
        driver = node.driver
        if driver is None or driver.halted:
            raise _starting()
        try:
            await driver.begin_log()
        except storage_errors.OutOfSpace:
            raise RequestError("out_of_space", "the disk is full: there is no room for a log") from None
        with node.auth.joining():
            if not await node.identity_writer.update(identity, **changes):
                return  # a cluster has added this member meanwhile, or somebody has reset or bootstrapped it
            await life.end_work()
            node.transport.drop_all()
            node.driver, node.auth.switched_at = None, made.access_at
        life.begin()
    log.info("cluster_restored", cluster_id=node.cluster_id, revision=made.revision, keys=made.keys)


async def _prepare(node: NodeState, configuration: Configuration, backup: RestoreSource) -> RestoredState:
    """Raises RequestError; where the backup itself is at fault, it can be used for another try."""

    def prepare() -> RestoredState:
        return restore_staging.prepare(
            directory=node.directory,
            machine=node.machine,
            configuration=configuration,
            wall_seconds=node.host.wall_ms() / 1000,
            keep_tokens=backup.keep_tokens,
            prefix=backup.prefix.encode(),
        )

    try:
        made = await asyncio.to_thread(prepare)
    except (WrongState, CannotApply, CannotRestore) as e:
        raise RequestError("bad_backup", f"the backup cannot be restored: {e}", retryable=False) from None
    except BaseException as e:
        node.admin.received_digest = ""
        await _discard(node)
        if isinstance(e, StateOutOfSpace):
            why = f"there was no room for the restored state: {e}. Send the backup again when there is"
            raise RequestError("out_of_space", why) from e
        if isinstance(e, OSError):
            raise disk_error("the backup could not be restored", e) from e
        raise
    node.admin.received_digest = ""
    return made


def _check_idle(node: NodeState) -> None:
    """Raises RequestError."""
    if node.participation.disabled is not None:
        raise node.participation.disabled.rejection
    if node.cluster_id is not None:
        why = f"this member belongs to cluster {node.cluster_id} already: only an Idle member takes a backup"
        raise RequestError("not_idle", why, retryable=False)
    if node.driver is None or node.driver.halted:
        raise _starting()


def _starting() -> RequestError:
    return RequestError("replaying", "this member is still starting: try again shortly")


async def _check_room(node: NodeState, size_bytes: int) -> None:
    """The backup becomes a snapshot, beside which there is the working state. Raises RequestError."""
    need, free = 2 * size_bytes + node.settings.low_space_bytes, await asyncio.to_thread(node.directory.free_bytes)
    if free < need:
        why = (
            f"restoring this backup takes {need} bytes on the member's disk, and {free} are free: give it a larger one"
        )
        raise RequestError("out_of_space", why, retryable=False)


async def _discard(node: NodeState) -> None:
    with suppress(OSError):  # the next start does it
        await asyncio.to_thread(restore_staging.discard, node.directory)
