"""Manages the `quarantine-N/` directories.

Each directory holds a member's old data, its old identity, and the reason why the data was quarantined.

A quarantine may be the only correct copy of a cluster's data. It is therefore deleted automatically only if two
conditions held when it was created. First, a committed configuration had removed the member. Second, the member knew
that all members had the same state hash. If the reason file is missing or damaged, the quarantine is never deleted
automatically.

A quarantine is renamed before it is deleted, so that a crash cannot leave a partial quarantine behind.
"""

from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec import Struct

from oarlock.raft.types import NodeId
from oarlock.storage.errors import Corrupt
from oarlock.storage.filesystem import FileSystem, read_file, remove_tree, replace_file
from oarlock.storage.identity import add_checksum, verify_checksum

FORMAT_VERSION = 1
_PREFIX = "quarantine-"
_DISCARDED = "discarded-"


class QuarantineCause(StrEnum):
    REMOVED = "removed"  # A committed configuration removed the member.
    CORRUPT = "corrupt"  # The data is damaged, or the state has diverged.
    STALE = "stale"  # The members at the configured addresses belong to a different cluster.
    NOT_A_MEMBER = "not-a-member"  # The member's latest configuration did not list the member itself.
    RECOVERED = "recovered"  # The cluster lost its quorum and was recovered as a new cluster.


class QuarantineReason(Struct, frozen=True, kw_only=True):
    """The content of the `reason` file, which is one line of JSON followed by its checksum.

    `why` is a QuarantineCause, or a value that a newer version has added.
    """

    format: int = FORMAT_VERSION
    why: str
    detail: str  # A human-readable explanation.
    node_id: NodeId
    cluster_id: str | None
    states_alike: (
        bool | None
    )  # Whether the leader reported that all state hashes were equal; None if it never reported.

    @property
    def expendable(self) -> bool:
        """Whether the quarantine may be deleted automatically."""
        known = self.format == FORMAT_VERSION and self.cluster_id is not None
        return known and self.why == QuarantineCause.REMOVED and self.states_alike is True


class Quarantine(NamedTuple):
    name: str
    reason: QuarantineReason | None  # None if the `reason` file is damaged, or if an older version did not write it.
    size_bytes: int

    @property
    def expendable(self) -> bool:
        return self.reason is not None and self.reason.expendable


def names(data_dir: Path, files: FileSystem) -> list[str]:
    """Returns the quarantine names, oldest first.

    A failed reset can leave an incomplete directory behind. That directory is skipped, so that the next reset reuses
    its name.
    """
    candidates = [n for n in files.listdir(data_dir) if n.startswith(_PREFIX) and n.removeprefix(_PREFIX).isdigit()]
    return sorted((n for n in candidates if files.exists(data_dir / n / "identity")), key=_number)


def next_name(data_dir: Path, files: FileSystem) -> str:
    return f"{_PREFIX}{1 + max(map(_number, names(data_dir, files)), default=0)}"


def write_reason(quarantine: Path, files: FileSystem, reason: QuarantineReason) -> None:
    """Writes the `reason` file durably. Raises OSError."""
    replace_file(files, quarantine / "reason", add_checksum(msgspec.json.encode(reason)))


def read_quarantine(data_dir: Path, name: str, files: FileSystem) -> Quarantine:
    """Reads a quarantine's reason and measures its size. Raises OSError."""
    reason = None
    if files.exists(data_dir / name / "reason"):
        try:
            reason = msgspec.json.decode(
                verify_checksum(read_file(files, data_dir / name / "reason"), "the reason"), type=QuarantineReason
            )
        except Corrupt, msgspec.MsgspecError:
            reason = None
    return Quarantine(name, reason, _size(data_dir / name, files))


def discard(data_dir: Path, name: str, files: FileSystem) -> None:
    """Deletes a quarantine. Raises OSError, or ValueError if the quarantine may not be deleted automatically."""
    if not read_quarantine(data_dir, name, files).expendable:
        raise ValueError(f"cannot delete {name}, because it may be the only correct copy of its data")
    files.rename(data_dir / name, data_dir / f"{_DISCARDED}{name}")
    files.sync_directory(data_dir)
    finish_discarding(data_dir, files)


def finish_discarding(data_dir: Path, files: FileSystem) -> None:
    """Deletes the quarantines that were renamed for deletion, including any left by a crash. Raises OSError."""
    for name in files.listdir(data_dir):
        if name.startswith(_DISCARDED + _PREFIX):
            remove_tree(files, data_dir / name)


def _number(name: str) -> int:
    return int(name.removeprefix(_PREFIX))


def _size(path: Path, files: FileSystem) -> int:
    if files.is_directory(path):
        return sum(_size(path / name, files) for name in files.listdir(path))
    handle = files.open(path)
    try:
        return files.size(handle)
    finally:
        files.close(handle)
