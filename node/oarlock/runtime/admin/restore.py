"""Receives a backup on an Idle member, and bootstraps a new cluster from it.

Only an Idle member is ever modified, and only one chunk of the backup is in memory at a time. After an interruption,
the member is either still Idle or a complete member of the new cluster; startup/restore_staging.py explains how. See
safety rules 16 (cluster ID binding) and 35 (revision jump).
"""

import asyncio
import hashlib
from collections.abc import AsyncIterator, Iterator
from contextlib import contextmanager, suppress
from typing import NamedTuple

from oarlock.base.event_logging import log
from oarlock.base.shared_resource import SharedResource
from oarlock.cluster.revision_jump import DEFAULT_JUMP, RevisionJump
from oarlock.machine.errors import CannotApply, CannotRestore, StateOutOfSpace, WrongState
from oarlock.machine.restore import RestoredState
from oarlock.raft.types import Configuration, Member
from oarlock.runtime.errors import RequestError, disk_error, overloaded
from oarlock.runtime.lifecycle.owner import Lifecycle
from oarlock.runtime.lifecycle.parts import Parts
from oarlock.runtime.startup import restore_staging
from oarlock.storage import errors as storage_errors
from oarlock.storage.filesystem import CHUNK_BYTES
from oarlock.storage.identity import BootstrapRecord, RestoreRecord

POLL_SECONDS = 0.25


class RestoreSource(NamedTuple):
    """The backup to restore. `digest` is the file's SHA-256 in hex. See `machine.restore` for the other fields."""

    digest: str
    prefix: str = ""
    keep_tokens: bool = False
    keep_revision: bool = False
    jump: RevisionJump = DEFAULT_JUMP
    authentication: bool | None = None


async def receive_backup(lifecycle: Lifecycle, digest: str, size_bytes: int, chunks: AsyncIterator[bytes]) -> None:
    """Stores an uploaded backup for `restore_cluster`, replacing any previous upload.

    Raises RequestError, and any error that `chunks` raises.
    """
    parts = lifecycle.parts
    if parts.upload.lock.locked():
        raise overloaded("this member is already receiving or restoring a backup; try again when it has finished")
    async with parts.upload.lock:
        _check_idle(lifecycle)
        await _check_free_space(parts, size_bytes)
        parts.upload.digest = ""
        is_stored = False
        try:
            received = await _write(parts, chunks)
            if received != (digest, size_bytes):
                why = (
                    f"received {received[1]} bytes with the digest {received[0]}, but expected {size_bytes} bytes"
                    f" with the digest {digest}; upload the backup again"
                )
                raise RequestError("wrong_digest", why)
            await asyncio.to_thread(restore_staging.finish_upload, parts.directory)
            is_stored, parts.upload.digest = True, digest
        except OSError as e:
            raise disk_error("the backup could not be written", e) from e
        finally:
            if not is_stored:
                await _discard(parts)
    log.info("backup_received", bytes=size_bytes, digest=digest)


async def discard_unused_backup(parts: Parts) -> None:
    """Deletes an uploaded backup if the member belongs to a cluster and therefore cannot use it. Raises OSError."""
    if parts.upload.digest and parts.directory.identity.cluster_id is not None and not parts.upload.lock.locked():
        async with parts.upload.lock:
            parts.upload.digest = ""
            await asyncio.to_thread(restore_staging.discard, parts.directory)


async def _write(parts: Parts, chunks: AsyncIterator[bytes]) -> tuple[str, int]:
    """Hashes and writes the upload in a thread, and returns its digest and size."""
    files, digest, size = parts.directory.files, hashlib.sha256(), 0

    @contextmanager
    def opened() -> Iterator[int]:
        handle = restore_staging.start_upload(parts.directory)
        try:
            yield handle
        finally:
            files.close(handle)

    def write(handle: int, buffers: list[bytes], offset: int) -> None:
        for buffer in buffers:
            digest.update(buffer)
        files.write(handle, buffers, offset)

    async with SharedResource(opened) as file:
        buffers: list[bytes] = []
        buffered_bytes = 0
        async for chunk in chunks:
            buffers.append(chunk)
            buffered_bytes += len(chunk)
            if buffered_bytes >= CHUNK_BYTES:
                await file.run(write, buffers, size)
                buffers, size, buffered_bytes = [], size + buffered_bytes, 0
        await file.run(write, buffers, size)
        return digest.hexdigest(), size + buffered_bytes


async def restore_cluster(
    lifecycle: Lifecycle, request_id: str, cluster_id: str, min_voters: int, backup: RestoreSource
) -> tuple[str, RestoreRecord]:
    """Makes this Idle member the only voter of a new cluster whose initial state is the backup.

    Returns the full cluster ID, including its random suffix, and a record of the restored data. Repeating a request
    returns the same result. Raises RequestError.
    """
    parts = lifecycle.parts
    async with parts.upload.lock:
        if parts.directory.identity.bootstrap is None:
            await _bootstrap(lifecycle, request_id, cluster_id, min_voters, backup)
        identity = parts.directory.identity
        bootstrap = identity.bootstrap
        restored = bootstrap.restored if bootstrap is not None else None
        if bootstrap is None or restored is None or identity.cluster_id is None:
            _check_idle(lifecycle)
            raise RequestError("not_idle", "another request changed this member during the restore", retryable=False)
        recorded = (bootstrap.request_id, bootstrap.cluster_id, *restored.backup, restored.keep_revision, restored.jump)
        if recorded != (request_id, cluster_id, *backup[:5]) or not bootstrap.has_same_auth(backup.authentication):
            why = "this member was bootstrapped by another request; a restore needs a new, empty data directory"
            raise RequestError("already_bootstrapped", why, retryable=False)
        while not bootstrap.done and parts.directory.identity.bootstrap == bootstrap:
            try:
                lifecycle.check_enabled()
            except RequestError as error:  # The identity file already names the new cluster.
                raise error.with_unknown_outcome() from None
            with suppress(TimeoutError):
                await asyncio.wait_for(lifecycle.changed.wait(), POLL_SECONDS)
        return identity.cluster_id, restored


async def _bootstrap(
    lifecycle: Lifecycle, request_id: str, cluster_id: str, min_voters: int, backup: RestoreSource
) -> None:
    """Prepares the restored state, stores the new cluster in the identity file, and begins the member's restart."""
    parts = lifecycle.parts
    _check_idle(lifecycle)
    if parts.upload.digest != backup.digest:
        why = f"this member has no backup {backup.digest}; upload it first with PUT /admin/backups/{backup.digest}"
        raise RequestError("no_such_backup", why)
    identity, settings = parts.directory.identity, parts.settings
    own_member = Member(identity.node_id, settings.peer_url, settings.client_url)
    configuration = Configuration(voters=(own_member,), min_voters=min_voters if min_voters > 1 else 0)
    restored = await _prepare(parts, configuration, backup)
    record = RestoreRecord(
        backup[:3], restored.revision, restored.keys, restored.content_hash, backup.keep_revision, backup.jump
    )
    changes = {
        "cluster_id": f"{cluster_id}+{parts.host.token()}",
        "bootstrap": BootstrapRecord(
            request_id, cluster_id, min_voters, restored=record, authentication=backup.authentication
        ),
        "access_at": restored.access_at,
    }
    async with lifecycle.exclusive:
        lifecycle.check_alive()
        if (driver := lifecycle.running_driver) is None:
            raise _still_starting_error()
        try:
            await driver.initialize_log()
        except storage_errors.OutOfSpace:
            raise RequestError("out_of_space", "the log cannot be created because the disk is full") from None
        with lifecycle.auth.joining():
            if not await parts.identity_writer.update(identity, **changes):
                return  # The member was added to a cluster, reset or bootstrapped in the meantime.
            async with lifecycle.restarting("from the restored backup"):
                pass
    log.info("cluster_restored", cluster_id=changes["cluster_id"], revision=restored.revision, keys=restored.keys)


async def _prepare(parts: Parts, configuration: Configuration, backup: RestoreSource) -> RestoredState:
    """Converts the uploaded backup into the new cluster's initial state. Raises RequestError.

    If the backup itself is rejected, the uploaded file is kept for another attempt. After any other error, the file is
    deleted.
    """

    def prepare() -> RestoredState:
        return restore_staging.prepare(
            directory=parts.directory,
            machine=parts.machine,
            configuration=configuration,
            wall_seconds=parts.host.wall_ms() / 1000,
            keep_tokens=backup.keep_tokens,
            prefix=backup.prefix.encode(),
            keep_revision=backup.keep_revision,
            jump=backup.jump,
            authentication=backup.authentication,
        )

    try:
        restored = await asyncio.to_thread(prepare)
    except (WrongState, CannotApply, CannotRestore) as e:
        raise RequestError("bad_backup", f"the backup cannot be restored: {e}", retryable=False) from None
    except BaseException as e:
        parts.upload.digest = ""
        await _discard(parts)
        if isinstance(e, StateOutOfSpace):
            why = f"there is not enough space for the restored state: {e}. Free up space and upload the backup again"
            raise RequestError("out_of_space", why) from e
        if isinstance(e, OSError):
            raise disk_error("the backup could not be restored", e) from e
        raise
    parts.upload.digest = ""
    return restored


def _check_idle(lifecycle: Lifecycle) -> None:
    """Raises RequestError unless the member is Idle and has finished starting."""
    lifecycle.check_enabled()
    if (cluster_id := lifecycle.parts.directory.identity.cluster_id) is not None:
        why = f"this member already belongs to cluster {cluster_id}; only an Idle member can restore a backup"
        raise RequestError("not_idle", why, retryable=False)
    if lifecycle.running_driver is None:
        raise _still_starting_error()


def _still_starting_error() -> RequestError:
    return RequestError("replaying", "this member is still starting; try again shortly")


async def _check_free_space(parts: Parts, size_bytes: int) -> None:
    """Raises RequestError unless the backup fits on the disk twice: as a snapshot and as the state file."""
    needed_bytes, free = (
        2 * size_bytes + parts.settings.tuning.low_space_bytes,
        await asyncio.to_thread(parts.directory.free_bytes),
    )
    if free < needed_bytes:
        why = (
            f"restoring this backup needs {needed_bytes} bytes on the member's disk, but only {free} bytes are free;"
            " use a larger disk"
        )
        raise RequestError("out_of_space", why, retryable=False)


async def _discard(parts: Parts) -> None:
    with suppress(OSError):  # If this fails, the files are deleted at the next startup.
        await asyncio.to_thread(restore_staging.discard, parts.directory)
