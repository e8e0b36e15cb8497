"""Measures the size of a backup or an etcd snapshot by prefix."""

import errno
import tempfile
from pathlib import Path

from oarlock.api.kv.usage import usage_json
from oarlock.cli.backup.backup_file import HEAD_BYTES, LARGE_BYTES, as_file, verify_backup
from oarlock.cli.output import CommandError, print_note
from oarlock.cli.progress import progress_notes
from oarlock.etcd_snapshot.bbolt_reader import SnapshotReader, is_bbolt
from oarlock.etcd_snapshot.errors import UnusableSnapshot
from oarlock.etcd_snapshot.usage import snapshot_usage
from oarlock.kv import KvMachine
from oarlock.kv.metadata import read_metadata
from oarlock.kv.reads.usage import UsageCounter, UsageReport
from oarlock.kv.reads.version_sizes import read_sizes
from oarlock.kv.versions import VERSIONS
from oarlock.machine.errors import WrongState
from oarlock.machine.integrity.verify import opened_state
from oarlock.wire.usage_models import UsageResponse


def file_usage(name: str, prefix: bytes, depth: int, limit: int) -> UsageResponse:
    """Verifies and measures the file `name` (`-` for stdin). Raises CommandError."""
    try:
        with as_file(name) as path, path.open("rb") as file:
            if is_bbolt(file.read(HEAD_BYTES)):
                return usage_json(snapshot_usage(SnapshotReader(file), prefix, depth, limit, progress_notes))
            return usage_json(_backup_usage(name, path, prefix, depth, limit))
    except (UnusableSnapshot, WrongState) as error:
        raise CommandError(f"{name}: {error}", reason="bad_backup") from None
    except OSError as error:
        message = f"{name} cannot be read: {error.strerror or error}"
        if error.errno in (errno.ENOSPC, errno.EDQUOT):
            message += f"; set TMPDIR to a directory with more free space than {tempfile.gettempdir()}"
        raise CommandError(message, reason="file_error") from None


def _backup_usage(name: str, path: Path, prefix: bytes, depth: int, limit: int) -> UsageReport:
    if path.stat().st_size > LARGE_BYTES:
        print_note("verifying the backup")
    if (machine := verify_backup(name, path, "").machine) != KvMachine.name:
        message = (
            f"{name} is a backup of the custom state machine {machine}, which has no keys; use `oarlock snapshot"
            " inspect` instead"
        )
        raise CommandError(message, reason="bad_backup")
    with opened_state(path, KvMachine()) as (trees, _):
        metadata, total = read_metadata(trees), VERSIONS.count(trees)
        counter = UsageCounter(prefix, depth, limit, metadata.floor)
        report_progress, scanned = progress_notes("reading the backup"), 0
        start: bytes | None = b""
        while start is not None:
            sizes, start = read_sizes(trees, prefix, start)
            counter.add(sizes)
            scanned += len(sizes)
            report_progress(scanned, total)
    return counter.finish(metadata.revision)
