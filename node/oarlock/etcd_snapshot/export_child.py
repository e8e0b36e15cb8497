"""Converts a member's snapshot to etcd's format. `export_process.py` runs this module as a child process.

The arguments are the snapshot's SHA-256, and the size up to which it is converted in memory. The snapshot is passed as
stdin rather than by its path, because the member may delete the file at any time. Stdout is a socket. The process
writes an `ExportHeader` to that socket as one line of JSON, followed by the converted file. It creates no files.
"""

import hashlib
import os
import sys
from pathlib import Path
from typing import Final

import msgspec

DAMAGED_EXIT_CODE: Final = 3


class ExportHeader(msgspec.Struct, frozen=True):
    size_bytes: int
    revision: int
    warnings: tuple[str, ...]


def main() -> None:
    from oarlock.etcd_snapshot.export import export_chunks, plan_export  # The member itself does not need these.

    digest, memory_bytes = sys.argv[1], int(sys.argv[2])
    # Without this check, a damaged snapshot would be sent with a valid checksum.
    with open(sys.stdin.fileno(), "rb", closefd=False) as snapshot:
        try:
            if hashlib.file_digest(snapshot, "sha256").hexdigest() != digest:
                sys.exit(DAMAGED_EXIT_CODE)
        except OSError:  # The member verifies the snapshot itself before it gives it up.
            sys.exit(DAMAGED_EXIT_CODE)
    path = Path(f"/dev/fd/{sys.stdin.fileno()}")  # LMDB opens files only by name.
    plan = plan_export(path, keeps_pages=os.fstat(sys.stdin.fileno()).st_size <= memory_bytes)
    with open(sys.stdout.fileno(), "wb", closefd=False) as out:
        out.write(msgspec.json.encode(ExportHeader(plan.size_bytes, plan.revision, plan.warnings)) + b"\n")
        out.writelines(export_chunks(path, plan))
