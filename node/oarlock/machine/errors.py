"""What can go wrong between a log and the state it builds. None of these leaves a half-applied entry behind."""

from __future__ import annotations

import errno
from types import TracebackType

import lmdb

from oarlock.raft.types import Entry


class UnknownEntry(Exception):
    """This member does not know how to apply `entry` (rule 34): the state ends just before it, and stays there."""

    def __init__(self, entry: Entry, why: str) -> None:
        super().__init__(f"entry {entry.index} of term {entry.term} cannot be applied here: {why}")
        self.entry = entry


class WrongState(Exception):
    """The file is not a state this program can open: another machine's, or damaged."""


class NewerState(WrongState):
    """The state is sound, and a newer version of this software wrote it (rule 34)."""


class StateDamaged(WrongState):
    """The file is not what was once written to it."""

    def __init__(self, why: str) -> None:
        super().__init__(f"the file is damaged ({why}): use another copy of it, or another backup")


class CannotApply(Exception):
    """This member runs another machine, or another version of one, than the data needs. Nothing is wrong with the data.
    The message ends with what helps."""


class CannotRestore(Exception):
    """The backup is sound, and cannot be restored as it was asked for. Nothing was changed."""


class OtherMachine(WrongState, CannotApply):
    """The state is another machine's."""


class EnvironmentClosed(RuntimeError):
    """The environment is closed: a snapshot that was installed has taken its place, or the member stops."""


class StateOutOfSpace(Exception):
    """The machine has no room now: on the disk, in the state's map, in memory or among the open files (rule 5).
    Nothing was applied; try again when there is."""


_MDB_SHORT_WRITE = -30772
_MDB_MAP_FULL = -30792
_NO_ROOM = frozenset(
    (
        *(errno.ENOSPC, errno.EDQUOT, errno.EFBIG, _MDB_SHORT_WRITE),
        *(errno.EMFILE, errno.ENFILE, errno.ENOMEM, errno.EAGAIN),
        _MDB_MAP_FULL,
    )
)


def out_of_space(error: BaseException) -> bool:
    """Whether a file or LMDB found no room. (LMDB's 1.0 engine reports a full disk mostly as a short write.)"""
    if isinstance(error, OSError):
        return error.errno in _NO_ROOM
    return isinstance(error, lmdb.Error) and getattr(error, "code", None) in _NO_ROOM  # the binding's own have none


class _WantingRoom:
    """What finds no room in a `with` block raises StateOutOfSpace, which says of what."""

    __slots__ = ()

    def __enter__(self) -> None:
        """Nothing is to be done: a class costs a third of a generator, for each entry that is applied."""

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        if error is None or not out_of_space(error):
            return
        if isinstance(error, lmdb.MapFullError):
            why = "the state has outgrown the addresses that this machine gives it: use one with more, or delete keys"
        else:
            why = str(error)
        raise StateOutOfSpace(why) from error


wanting_room = _WantingRoom()
