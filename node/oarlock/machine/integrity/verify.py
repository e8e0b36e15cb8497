"""Reads and verifies an entire closed state file, such as a backup, before it is used.

Invariants:
* The file is never modified. Whatever the file contains, the result is either an accurate report or a WrongState error
  that explains the problem and the remedy.
* The pages are verified before LMDB opens the file. LMDB trusts its input, so a damaged page could otherwise kill the
  process with a signal.
"""

import os
import struct
import threading
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from enum import Enum, auto
from pathlib import Path
from typing import Literal, NamedTuple

import lmdb
import msgspec
from lmdb.verify import VerifyError

from oarlock.base.unreadable_blocks import UnreadableBlock, read_at
from oarlock.machine import applied_metadata, idempotency
from oarlock.machine.applied_metadata import EXPIRY, RECORDS, STATE
from oarlock.machine.auth.tokens import AuthState, read_auth_state
from oarlock.machine.errors import (
    CannotApply,
    NewerState,
    StateDamaged,
    StateOutOfSpace,
    WrongState,
    convert_space_errors,
    damage_reason,
)
from oarlock.machine.fence import NO_FENCE, Fence
from oarlock.machine.file.read_ahead import bounded_read_ahead
from oarlock.machine.integrity.damaged_ranges import find_fence
from oarlock.machine.integrity.page_check import page_problems
from oarlock.machine.interface import ContentSummary, Inspector, StateSummary, Tree, Trees
from oarlock.machine.tree_check import check_trees
from oarlock.raft.types import PlacedConfiguration

# LMDB cannot open a file twice in one process, and several callers may read the newest snapshot concurrently.
_open_lock = threading.Lock()
_MIN_MAP_BYTES = 1 << 20  # LMDB enlarges the map to fit the file's content.
_MAX_TREES = 32
_COMPRESSED = {b"\x1f\x8b": "gunzip", b"\x28\xb5": "unzstd", b"\xfd7": "unxz", b"BZ": "bunzip2", b"PK": "unzip"}
CHECK_ERRORS = (WrongState, CannotApply, StateOutOfSpace, OSError, MemoryError)
FOREIGN = "the file is not an Oarlock snapshot, or it is truncated; create a backup with `oarlock snapshot save`"


class Depth(Enum):
    """How much of a file is read. Each level includes the previous ones."""

    PAGES = auto()  # the pages, and the records that do not belong to the state machine
    RECORDS = auto()  # all records, which shows that the file can be restored
    CONTENT = auto()  # Counting and hashing the content checks nothing more, but reads the values in key order.


NOT_SUMMARIZED = ContentSummary(0, "")


class StateReport(NamedTuple):
    machine: str
    written_ms: int  # See `applied_metadata.read_last_write_ms`.
    position: applied_metadata.StatePosition
    placed: PlacedConfiguration
    head: StateSummary
    access: AuthState
    content: ContentSummary  # It may be NOT_SUMMARIZED below `Depth.CONTENT`.
    archived_revision: int | None = None  # See `applied_metadata.read_archived_revision`.


class Check(msgspec.Struct, frozen=True):
    """A request to verify one of a member's files. For `meta_pages`, see `page_problems`.

    `records` must be False while the file can change, because they are read without a lock. With `locates`, the pages
    of an open file are checked, and the verdict has a `fence`.
    """

    path: bytes
    meta_pages: bytes | None = None
    records: bool = True
    free_list_only: bool = False
    locates: bool = False


class Verdict(msgspec.Struct, frozen=True):
    """The result of checking a file. `run_check` sets `index` and `state_hash` if the records are intact.

    A file is `foreign` if a newer version or a different state machine wrote it. It is `unchecked` if the host lacked
    the resources or the time for the check, or if the whole volume has failed.
    """

    kind: Literal["intact", "damaged", "foreign", "unchecked"]
    why: str = ""
    index: int = 0
    state_hash: str = ""
    fence: Fence = NO_FENCE


def verdict_of(error: Exception, describe_damage: Callable[[Exception], str] = damage_reason) -> Verdict:
    """Classifies one of the `CHECK_ERRORS`."""
    if isinstance(error, NewerState | CannotApply):
        return Verdict("foreign", str(error))
    if isinstance(error, WrongState):
        return Verdict("damaged", describe_damage(error))
    return Verdict("unchecked", str(error) or type(error).__name__)


def run_check(check: Check, machine: Inspector, should_stop: Callable[[], bool] | None = None) -> Verdict:
    """Verifies a file. Unlike `inspect`, this accepts an empty state and runs no code of a custom state machine."""
    path = Path(os.fsdecode(check.path))
    try:
        if check.locates:
            fence = find_fence(path, check.meta_pages or b"")
            return Verdict("intact") if fence == NO_FENCE else Verdict("damaged", "a page is damaged", fence=fence)
        _check_pages(path, check.meta_pages, free_list_only=check.free_list_only, should_stop=should_stop)
        if not check.records:
            return Verdict("intact")
        readahead = all(tree.reads_in_file_order for tree in machine.tree_checks)
        with _open_lock, _open_read_only(path, readahead=readahead) as env:
            own, named = _open_trees(env, (STATE, RECORDS, EXPIRY)), _open_trees(env, machine.trees)
            with env.begin() as txn:
                report = _verify_records(Trees(txn, named), own, machine, b"", Depth.RECORDS)
    except CHECK_ERRORS as e:
        return verdict_of(e)
    placed = applied_metadata.configuration_digest(report.placed)
    state_hash = applied_metadata.state_hash(report.position, placed, report.head, report.access.hash_input)
    return Verdict("intact", index=report.position.index, state_hash=state_hash)


def inspect(path: Path, machine: Inspector, prefix: bytes = b"") -> StateReport:
    """Reads and verifies the entire file. Only keys that start with `prefix` are counted.

    Raises WrongState (including NewerState and OtherMachine), CannotApply, StateOutOfSpace or OSError. Raises
    CannotRestore if the state machine does not support a prefix.
    """
    return inspect_any(path, lambda _: machine, prefix)


def inspect_any(
    path: Path, machine_of: Callable[[str], Inspector], prefix: bytes = b"", depth: Depth = Depth.CONTENT
) -> StateReport:
    """Works like `inspect`, but calls `machine_of` to select the state machine by the name recorded in the file."""
    with _open_verified(path) as env:
        own = _open_trees(env, (STATE, RECORDS, EXPIRY))
        if STATE not in own:
            raise WrongState(FOREIGN)
        with env.begin() as txn:
            machine = machine_of(applied_metadata.machine_of(txn, own[STATE]))
        named = _open_trees(env, machine.trees)
        with env.begin() as txn:
            return _inspect(Trees(txn, named), own, machine, prefix, depth)


def machine_name(path: Path) -> str:
    """Returns the name of the state machine in a file that has already been verified. Raises WrongState or OSError."""
    with _open_read_only(path) as env:
        tree = _open_trees(env, (STATE,))[STATE]
        with env.begin() as txn:
            return applied_metadata.machine_of(txn, tree)


def summary_of(path: Path, machine: Inspector) -> StateSummary:
    """Returns the `StateSummary` of a snapshot without verifying the file. Use it only for this member's own snapshots.

    Raises StateDamaged or OSError.
    """
    with _open_lock, _open_read_only(path) as env:
        named = _open_trees(env, machine.trees)
        with env.begin() as txn:
            return machine.head(Trees(txn, named))


@contextmanager
def opened_state(path: Path, machine: Inspector) -> Iterator[tuple[Trees, AuthState]]:
    """Yields the trees and the authentication state of a file that has already been verified.

    Raises WrongState, StateOutOfSpace or OSError.
    """
    with _open_read_only(path) as env:
        state, named = _open_trees(env, (STATE,))[STATE], _open_trees(env, machine.trees)
        with env.begin() as txn:
            applied_metadata.check(txn, state, machine.name)
            yield Trees(txn, named), read_auth_state(txn, state)


def _inspect(trees: Trees, own: Mapping[str, Tree], machine: Inspector, prefix: bytes, depth: Depth) -> StateReport:
    report = _verify_records(trees, own, machine, prefix, depth)
    if not report.position.index:
        raise WrongState("the state is empty because no log entry was ever applied to it")
    machine.check(trees)
    return report


def _verify_records(
    trees: Trees, own: Mapping[str, Tree], machine: Inspector, prefix: bytes, depth: Depth
) -> StateReport:
    txn, tree = trees.txn, own[STATE]
    if not applied_metadata.check(txn, tree, machine.name):
        raise StateDamaged("the record of the state's format is missing")
    position = applied_metadata.read_position(txn, tree)
    if position.cluster_version > machine.version:
        raise NewerState(
            f"the state has cluster version {position.cluster_version}, but this program supports versions up to"
            f" {machine.version}; upgrade oarlock first"
        )
    check_trees(Trees(txn, {**trees.named, **own}), (applied_metadata.CHECK, *idempotency.CHECKS))
    content = NOT_SUMMARIZED
    if depth is Depth.RECORDS and machine.tree_checks:
        check_trees(trees, machine.tree_checks)
    elif depth is not Depth.PAGES:
        content = machine.verify_content(trees, prefix)
    written_ms, placed = applied_metadata.read_last_write_ms(txn, tree), applied_metadata.read_configuration(txn, tree)
    access, archived_revision = read_auth_state(txn, tree), applied_metadata.read_archived_revision(txn, tree)
    return StateReport(
        machine.name, written_ms, position, placed, machine.head(trees), access, content, archived_revision
    )


@contextmanager
def _open_verified(path: Path) -> Iterator[lmdb.Environment]:
    _check_pages(path)
    with _open_read_only(path) as env:
        yield env


@contextmanager
def _open_read_only(path: Path, *, readahead: bool = True) -> Iterator[lmdb.Environment]:
    try:
        with (
            convert_space_errors,
            lmdb.open(
                os.fsencode(path),  # LMDB would encode a str as UTF-8, regardless of the file name's encoding.
                map_size=_MIN_MAP_BYTES,
                subdir=False,
                readonly=True,
                lock=False,
                readahead=readahead,
                max_dbs=_MAX_TREES,
                lib_version=1,
            ) as env,
            bounded_read_ahead(path),
        ):
            yield env
    except (lmdb.Error, msgspec.MsgspecError, struct.error, ValueError, LookupError) as error:
        if isinstance(error, lmdb.Error) and (code := getattr(error, "code", 0)) > 0:
            raise OSError(code, os.strerror(code)) from error  # For example, the file system does not support mmap.
        raise StateDamaged(f"{type(error).__name__}: {error}") from error


def _check_pages(
    path: Path,
    meta_pages: bytes | None = None,
    *,
    free_list_only: bool = False,
    should_stop: Callable[[], bool] | None = None,
) -> None:
    try:
        with path.open("rb") as file:
            unpack = _COMPRESSED.get(read_at(file.fileno(), path, 2, 0))
        if unpack is not None:
            raise WrongState(f"the file is compressed; decompress it with `{unpack}` first")
        problems = page_problems(path, meta_pages, free_list_only=free_list_only, should_stop=should_stop)
    except UnreadableBlock as error:
        raise StateDamaged(str(error.strerror)) from error
    except VerifyError:
        raise WrongState(FOREIGN) from None
    if problems:
        raise StateDamaged(problems[0])


def _open_trees(env: lmdb.Environment, names: Sequence[str]) -> dict[str, Tree]:
    """Opens the named trees, and skips any that the file does not contain."""
    named = {}
    for name in names:
        with suppress(lmdb.NotFoundError):
            named[name] = env.open_db(name.encode(), create=False)
    return named
