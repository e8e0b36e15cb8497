"""Defines the errors that can occur when a state is opened, restored or built from the log.

None of these errors leaves a log entry partially applied.
"""

import errno
from collections.abc import Iterator
from contextlib import contextmanager
from types import TracebackType

import lmdb

from oarlock.raft.types import Entry


class UnknownEntry(Exception):
    """This member cannot apply `entry`, so it stops at the preceding entry (safety rule 34, mixed versions)."""

    def __init__(self, entry: Entry, reason: str) -> None:
        super().__init__(f"this member cannot apply log entry {entry.index} of term {entry.term}: {reason}")
        self.entry = entry


class WrongState(Exception):
    """This program cannot open the state file. For example, the file is damaged or is for a different state machine."""


class NewerState(WrongState):
    """The state is intact, but a newer version of Oarlock wrote it (safety rule 34, mixed versions)."""


class StateDamaged(WrongState):
    """The content of the file differs from what was written to it."""

    def __init__(self, reason: str) -> None:
        super().__init__(f"the file is damaged ({reason}); use an intact copy or a different backup")
        self.reason = reason


class RecordDamaged(StateDamaged):
    """A stored record failed its check, or is missing, unexpected or out of order (safety rule 50, record checks).

    The damage is local to this member, so it must never become the result of a command. `reason` can name a key, so it
    belongs in the member's log, and not in a response.
    """


class CannotApply(Exception):
    """The data is intact, but this member does not run the state machine or the version that the data requires.

    The error message ends with the remedy.
    """


class CannotRestore(Exception):
    """The backup is intact, but it cannot be restored as requested. Nothing was changed."""


class OtherMachine(WrongState, CannotApply):
    """The state belongs to a different state machine."""


class EnvironmentClosed(RuntimeError):
    """The environment is closed, because an installed snapshot has replaced it or the member is stopping."""


class StateOutOfSpace(Exception):
    """The member has run out of disk space, LMDB map space, memory or file descriptors.

    Nothing was applied, and the caller can retry later (safety rule 5, disk failures and full disks).
    """


class ReaderUnavailable(Exception):
    """A read transaction could not start for lack of a reader slot or of memory. The caller can retry later."""


DAMAGE_ERRORS = (
    StateDamaged,
    lmdb.CorruptedError,
    lmdb.PageNotFoundError,
    lmdb.CursorFullError,
    lmdb.PageFullError,
    lmdb.IncompatibleError,
    lmdb.InvalidError,
    lmdb.ProblemError,
    # LMDB discards the error of looking up a tree's root, and only marks the transaction as failed.
    lmdb.BadTxnError,
    lmdb.BadDbiError,  # The main page lacks a tree that is open. No tree is ever dropped.
    lmdb.MapResizedError,  # The meta page names a page beyond the map. No other process writes to the file.
)
"""The errors that show that the state is damaged. See safety rule 51 (damage never spreads)."""
_CONTENT_ERRORS = (*DAMAGE_ERRORS, lmdb.VersionMismatchError, lmdb.NotFoundError, lmdb.BadValsizeError)


def is_damage(error: BaseException) -> bool:
    return issubclass(type(error), DAMAGE_ERRORS)  # `isinstance` could run code of a user-defined exception.


def damage_reason(error: BaseException) -> str:
    """Describes damage without a remedy. The text may name a key, so it is not meant for clients."""
    return error.reason if isinstance(error, StateDamaged) else str(error)


_MDB_SHORT_WRITE = -30772
_MDB_MAP_FULL = -30792
_EXHAUSTION_CODES = frozenset(
    (
        *(errno.ENOSPC, errno.EDQUOT, errno.EFBIG, _MDB_SHORT_WRITE),
        *(errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EAGAIN),
        _MDB_MAP_FULL,
    )
)


def out_of_space(error: BaseException) -> bool:
    """Returns True if a system call or LMDB failed because space or another resource is exhausted.

    LMDB 1.0 usually reports a full disk with its "short write" error, so that error counts too.
    """
    if isinstance(error, OSError):
        return error.errno in _EXHAUSTION_CODES
    # An error has no code if it comes from the Python binding rather than from LMDB.
    return isinstance(error, lmdb.Error) and getattr(error, "code", None) in _EXHAUSTION_CODES


@contextmanager
def convert_host_errors() -> Iterator[None]:
    """Raises StateOutOfSpace or OSError instead of an lmdb.Error that says nothing about the content of the file.

    Examples are an I/O error, a missing permission, and a file that this process has already opened. An lmdb.Error that
    leaves the block therefore means that the file is damaged, or is not a state file.
    """
    try:
        with convert_space_errors:
            yield
    except lmdb.Error as error:
        if isinstance(error, _CONTENT_ERRORS):
            raise
        code = getattr(error, "code", 0)  # Only the codes of the operating system are positive.
        raise OSError(code if code > 0 else errno.EIO, str(error)) from error


class _SpaceErrorConverter:
    """A context manager that converts resource exhaustion errors into StateOutOfSpace.

    It runs for each log entry, so it must be cheap. It is written as a class, which costs a third as much as a
    generator-based context manager.
    """

    __slots__ = ()

    def __enter__(self) -> None:
        """Does nothing, because errors are converted on exit."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None or not out_of_space(error):
            return
        if isinstance(error, lmdb.MapFullError):
            reason = (
                "the state has outgrown the address space that is available on this host; "
                "delete keys, or use a host with a larger address space"
            )
        else:
            reason = str(error)
        raise StateOutOfSpace(reason) from error


convert_space_errors = _SpaceErrorConverter()
