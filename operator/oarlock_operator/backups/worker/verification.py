"""Reads a stored snapshot back, and runs the checks of a restore on it.

* A snapshot on a volume is checked in place. A snapshot in a bucket is copied to the temporary directory.
* The checksum is always verified. If the other checks cannot run, the backup is unchecked, which is not a failure.
* The checks run in a child process, so that the Job can stop them at any time, and survives if they crash.
"""

import asyncio
import hashlib
import json
import os
import shutil
import tempfile
from pathlib import Path
from typing import IO

from oarlock.base import child_process
from oarlock.object_store.folder import Folder
from oarlock.object_store.interface import BackupStore

from ..job_protocol import EPHEMERAL_VARIABLE, SCRATCH_VARIABLE, BackupManifest
from .stored_backups import AttemptFailed

CHECKER = "oarlock.cli.backup_check"  # The operator may not import it.
NOT_RESTORABLE = "NotRestorable"
MAX_REASON_CHARACTERS = 500  # The reason must fit into the Pod's termination message.
LOG_BYTES = 1 << 20  # The Pod's log also counts as ephemeral storage.
EVICTION_SHARE = 0.15  # By default, the kubelet may evict Pods if less than this share of its disk is free.


async def verify(store: BackupStore, backup_manifest: BackupManifest) -> str:
    """Returns why the snapshot is unchecked, or "" if it is verified. Raises AttemptFailed or StoreError."""
    if isinstance(store, Folder):
        await read_back(store, backup_manifest)
        return await _check_restorable(store.path_of(backup_manifest.file), backup_manifest)
    try:
        if _fits_in_scratch(backup_manifest.size_bytes):
            with tempfile.NamedTemporaryFile() as copy:
                await read_back(store, backup_manifest, copy)
                copy.flush()
                return await _check_restorable(Path(copy.name), backup_manifest)
        why = f"the Job has too little scratch space for {backup_manifest.size_bytes} bytes"
    except OSError as error:
        why = f"the Job's scratch space cannot be used ({error.strerror})"
    await read_back(store, backup_manifest)
    return f"{why}; provide more space with spec.job.scratch"


async def read_back(store: BackupStore, backup_manifest: BackupManifest, copy: IO[bytes] | None = None) -> None:
    """Checks the snapshot's size and checksum. Raises AttemptFailed or StoreError, and OSError if `copy` fails."""
    if await store.size(backup_manifest.file) != backup_manifest.size_bytes:
        raise AttemptFailed("NotVerified", f"{store.location}/{backup_manifest.file} is missing or has the wrong size")
    digest = hashlib.sha256()
    async for part in store.read(backup_manifest.file, backup_manifest.size_bytes):
        digest.update(part)
        if copy is not None:
            await asyncio.to_thread(copy.write, part)
    if digest.hexdigest() != backup_manifest.sha256:
        raise AttemptFailed(
            "NotVerified", f"{store.location}/{backup_manifest.file} does not match the data that was written"
        )


def _fits_in_scratch(size_bytes: int) -> bool:
    """Returns True if a temporary file of this size neither fills the disk nor causes an eviction."""
    total, _, free = shutil.disk_usage(tempfile.gettempdir())
    if EPHEMERAL_VARIABLE in os.environ:
        # A Node that runs Pods with less free space has a lower threshold. A tenth of the rest is then available.
        reserve = int(total * EVICTION_SHARE)
        free = free - reserve if free > reserve else free // 10
    limits = [int(os.environ.get(name, "0")) for name in (SCRATCH_VARIABLE, EPHEMERAL_VARIABLE)]
    return size_bytes + LOG_BYTES <= min([free, *filter(None, limits)])


async def _check_restorable(path: Path, backup_manifest: BackupManifest) -> str:
    status, printed, _ = await child_process.run(CHECKER, path, stderr=None)
    if status:
        return f"the checking process {child_process.describe_exit(status)}; see the Job's log and its memory limit"
    verdict, why = json.loads(printed)
    if verdict == "damaged":
        raise AttemptFailed(NOT_RESTORABLE, f"the snapshot of {backup_manifest.source} cannot be restored: {why}")
    return str(why)[:MAX_REASON_CHARACTERS]
