"""Data that a member has set aside: `quarantine-N/`, with the identity that it belonged to and the reason for it.

Rules of this module: a quarantine may be the only correct copy of what a cluster holds. Only that of a member which a
committed configuration has removed, and of whose cluster it is known that all states were alike, may ever be deleted
without a person; one without a reason, or with a damaged one, never. What is deleted first loses its name, so that a
crash leaves no half of a quarantine.
"""

from __future__ import annotations

from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

import msgspec
from msgspec import Struct

from oarlock.raft.types import NodeId
from oarlock.storage.errors import Corrupt
from oarlock.storage.filesystem import FileSystem, read_file, remove_tree, replace_file
from oarlock.storage.identity import seal, unseal

FORMAT_VERSION = 1
_PREFIX = "quarantine-"
_DISCARDED = "discarded-"


class QuarantineCause(StrEnum):
    REMOVED = "removed"  # by a committed configuration of its cluster
    CORRUPT = "corrupt"  # damaged, or gone astray
    STALE = "stale"  # the members at its address are of another cluster
    NOT_A_MEMBER = "not-a-member"  # of the latest configuration that it knew
    RECOVERED = "recovered"  # its cluster lost its quorum, and went on as another


class QuarantineReason(Struct, frozen=True, kw_only=True):
    """The file `reason`: one line of JSON, and its checksum. `why` is one of QuarantineCause, or a newer version's."""

    format: int = FORMAT_VERSION
    why: str
    detail: str  # a sentence
    node_id: NodeId
    cluster_id: str | None
    states_alike: bool | None  # as far as the leader told this member; None: it did not

    @property
    def expendable(self) -> bool:
        """May it be deleted without a person?"""
        known = self.format == FORMAT_VERSION and self.cluster_id is not None
        return known and self.why == QuarantineCause.REMOVED and self.states_alike is True


class Quarantine(NamedTuple):
    name: str
    reason: QuarantineReason | None  # None: of a version that kept none, or damaged
    size_bytes: int

    @property
    def expendable(self) -> bool:
        return self.reason is not None and self.reason.expendable


def names(home: Path, files: FileSystem) -> list[str]:
    """Oldest first; all but what a reset that failed has left: the next one uses that."""
    found = [n for n in files.listdir(home) if n.startswith(_PREFIX) and n.removeprefix(_PREFIX).isdigit()]
    return sorted((n for n in found if files.exists(home / n / "identity")), key=_number)


def next_name(home: Path, files: FileSystem) -> str:
    return f"{_PREFIX}{1 + max(map(_number, names(home, files)), default=0)}"


def write_reason(quarantine: Path, files: FileSystem, reason: QuarantineReason) -> None:
    """Durable when it returns. Raises OSError."""
    replace_file(files, quarantine / "reason", seal(msgspec.json.encode(reason)))


def look(home: Path, name: str, files: FileSystem) -> Quarantine:
    """Reads its reason, and measures it. Raises OSError."""
    reason = None
    if files.exists(home / name / "reason"):
        try:
            reason = msgspec.json.decode(
                unseal(read_file(files, home / name / "reason"), "the reason"), type=QuarantineReason
            )
        except (Corrupt, msgspec.MsgspecError):
            reason = None
    return Quarantine(name, reason, _size(home / name, files))


def discard(home: Path, name: str, files: FileSystem) -> None:
    """Deletes an expendable quarantine. Raises ValueError for any other, OSError."""
    if not look(home, name, files).expendable:
        raise ValueError(f"{name} may be the only correct copy of its data")
    files.rename(home / name, home / f"{_DISCARDED}{name}")
    files.sync_directory(home)
    finish_discarding(home, files)


def finish_discarding(home: Path, files: FileSystem) -> None:
    """Also what a crash has left of it. Raises OSError."""
    for name in files.listdir(home):
        if name.startswith(_DISCARDED + _PREFIX):
            remove_tree(files, home / name)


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
