"""Defines the exceptions of the storage layer. The class of an error determines what the caller may do next."""

import errno
from pathlib import Path

SPACE_ERRNOS = frozenset({errno.ENOSPC, errno.EDQUOT})


class StorageError(Exception):
    """The base class of all storage errors."""


class Corrupt(StorageError):
    """Data was damaged after it had become durable.

    The member must not vote or count toward a quorum. The damage must never be repaired by truncating the log (safety
    rule 2, torn tail or corruption).
    """


class LogUnavailable(StorageError):
    """Entries cannot be read from the log. The entries from the index `resumes_at` on are not affected."""

    def __init__(self, message: str, resumes_at: int) -> None:
        super().__init__(message)
        self.resumes_at = resumes_at


class LogDamaged(LogUnavailable):
    """A frame of the log failed its checks when it was read after startup (safety rule 48, log tail)."""


class WalFailed(StorageError):
    """A write, sync or read failed.

    The process must exit, because the content of the disk is unknown (safety rule 5, disk failures and full disks).
    """


class OutOfSpace(StorageError):
    """The disk is full.

    None of the data was acknowledged, so the caller can retry later (safety rule 5, disk failures and full disks).
    """


class NewerFormat(StorageError):
    """A newer version of Oarlock wrote the data. This version leaves it unchanged (safety rule 34, mixed versions)."""


class DirectoryInUse(StorageError):
    """Another process has locked the data directory."""


class IdentityMismatch(StorageError):
    """The data directory belongs to a member with a different name."""


def out_of_space(error: OSError, path: Path) -> OutOfSpace | None:
    """Converts `error` to OutOfSpace if the disk is full or a quota is exceeded. Returns None otherwise."""
    return OutOfSpace(f"not enough disk space for {path}") if error.errno in SPACE_ERRNOS else None


def is_full_disk(error: BaseException) -> bool:
    """Returns whether `error`, or any error that caused it, reports a full disk."""
    if isinstance(error, OSError):
        return error.errno in SPACE_ERRNOS
    return isinstance(error, OutOfSpace) or (error.__cause__ is not None and is_full_disk(error.__cause__))
