"""Defines the file `repair`, which tracks whether a repair has changed the results of entries.

The file exists only while a comparison, an alarm or a revision jump is pending. It is outside `state/` and the identity
file, so that an earlier release neither deletes nor rewrites it. See safety rule 51 (damage never spreads).
"""

from pathlib import Path

import msgspec
from msgspec import Struct
from msgspec.structs import replace

from oarlock.raft.types import NodeId
from oarlock.storage.errors import Corrupt
from oarlock.storage.filesystem import FileSystem, read_file, replace_file
from oarlock.storage.identity import add_checksum, verify_checksum

NAME = "repair"
MAX_MARKS = 4


class StateMark(Struct, frozen=True, order=True):
    """Identifies the state that a member had after one log entry. The hash also covers the revision."""

    index: int
    term: int
    state_hash: str
    revision: int = 0  # This is 0 if only the hash is known.


class RepairRecord(Struct, frozen=True, omit_defaults=True):
    node_id: NodeId  # The record does not apply to the data after a reset or a quorum recovery.
    marks: tuple[StateMark, ...] = ()  # the states that a rebuilt state must reproduce, in log order
    alarm: str = ""
    jump_from: int | None = None  # If this is set, a sole voter must jump beyond this revision before it serves.
    damaged_file: str = ""  # the state file from which that jump must not start

    def with_mark(self, mark: StateMark) -> RepairRecord:
        """Keeps the oldest marks, because a restart can have undone the difference that they show."""
        return replace(self, marks=tuple(sorted({*self.marks[: MAX_MARKS - 1], mark})))


def read_repair_record(directory: Path, files: FileSystem, node_id: NodeId) -> RepairRecord:
    """Raises OSError. A damaged file becomes an alarm, because it may have held one."""
    if not files.exists(path := directory / NAME):
        return RepairRecord(node_id)
    try:
        return msgspec.json.decode(verify_checksum(read_file(files, path), NAME), type=RepairRecord)
    except Corrupt, msgspec.MsgspecError:
        return RepairRecord(node_id, alarm="the record of a repair is damaged, so that repair may have changed results")


def write_repair_record(directory: Path, files: FileSystem, record: RepairRecord) -> None:
    """Stores the record atomically and durably. An empty record needs no disk space. Raises OSError."""
    path = directory / NAME
    if record != RepairRecord(record.node_id):
        replace_file(files, path, add_checksum(msgspec.json.encode(record)))
        return
    if files.exists(path):
        files.unlink(path)
    files.sync_directory(directory)
