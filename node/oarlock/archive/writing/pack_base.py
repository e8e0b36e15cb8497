"""Verifies a downloaded backup, and replaces the file by its compressed and optionally encrypted form.

The archiver runs this module as a child process with a low priority, so that it keeps following the log, can stop the
work at any time, and survives a crash. The arguments are the file, the backup's time, and the keys to encrypt to. The
program prints the path of the base within its timeline.
"""

import sys
from collections.abc import Sequence
from pathlib import Path

from oarlock.archive.encryption import encrypt
from oarlock.archive.errors import ArchiveError
from oarlock.archive.formats import compress
from oarlock.archive.machines import machine_named
from oarlock.archive.names import BaseName
from oarlock.machine.errors import StateOutOfSpace, WrongState
from oarlock.machine.integrity.verify import Depth, inspect_any

MAX_SKEW_MS = 60_000  # A last write that is dated further ahead does not change the time of its base.


def pack_base(path: Path, time_ms: int, recipients: Sequence[str]) -> BaseName:
    report = inspect_any(path, machine_named, depth=Depth.RECORDS)
    converted = path.with_suffix(".converted")
    with path.open("rb") as source, converted.open("wb") as target:
        digest = compress(source, target)
    converted.replace(path)
    if recipients:
        with path.open("rb") as source, converted.open("wb") as target:
            encrypt(source, target, recipients)
        converted.replace(path)
    if time_ms < report.written_ms <= time_ms + MAX_SKEW_MS:  # The leader's clock is slightly ahead.
        time_ms = report.written_ms
    return BaseName(report.position.index, report.head.revision, time_ms, digest, bool(recipients), path.stat().st_size)


def main() -> None:
    try:
        print(pack_base(Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3:]).path)
    except (ArchiveError, WrongState, StateOutOfSpace, OSError) as error:
        sys.exit(str(error))
