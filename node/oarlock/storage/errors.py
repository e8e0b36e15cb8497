"""Defines the exceptions of the storage layer. The class of an error determines what the caller may do next."""

from __future__ import annotations

import errno
from pathlib import Path

SPACE_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT})


class StorageError(Exception):
    """The base class of all storage errors."""


class Corrupt(StorageError):
    """Data that was durable is damaged.

    The member must not vote or count toward a quorum. It must be replaced, and the damage must never be repaired by
    truncating the log (safety rule 2, torn tail or corruption).
    """


class WalFailed(StorageError):
    """A write, sync or read failed.

    The process must exit, because the content of the disk is unknown (safety rule 5, disk failures and full disks).
    """


class OutOfSpace(StorageError):
    """The disk is full.

    Nothing from the call was acknowledged, so the caller can retry later (safety rule 5, disk failures and full disks).
    """


class NewerFormat(StorageError):
    """The data was written by a newer version of Oarlock, and is not modified (safety rule 34, mixed versions)."""


class DirectoryInUse(StorageError):
    """Another process has locked the data directory."""


class IdentityMismatch(StorageError):
    """The data directory belongs to a member with a different name."""


def out_of_space(error: OSError, path: Path) -> OutOfSpace | None:
    """Converts `error` to OutOfSpace if the disk is full or a quota is exceeded. Returns None otherwise."""
    return OutOfSpace(f"not enough disk space for {path}") if error.errno in SPACE_ERRNOS else None


def is_full_disk(error: BaseException) -> bool:
    """Returns whether `error` reports a full disk, or was caused by an error that does."""
    if isinstance(error, OSError):
        return error.errno in SPACE_ERRNOS
    return isinstance(error, OutOfSpace) or (error.__cause__ is not None and is_full_disk(error.__cause__))
