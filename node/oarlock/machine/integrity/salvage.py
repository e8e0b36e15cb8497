"""Builds an intact state from the readable records of a damaged file. See safety rule 51 (damage never spreads).

Invariants:
* LMDB never opens the damaged file, and the file is not modified. Its records are first copied to a scratch file.
* Every record that is left out or may be outdated is reported in `Losses`, by name if its name is readable.
* Authentication is never silently disabled.
"""

import os
import struct
from collections import defaultdict
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager, suppress
from enum import StrEnum
from pathlib import Path
from typing import NamedTuple

import lmdb
import msgspec

from oarlock.cluster.versions import PAGED_RECORDS_SINCE
from oarlock.machine import applied_metadata, idempotency, records, state_records
from oarlock.machine.applied_metadata import EXPIRY, RECORDS, STATE, StatePosition
from oarlock.machine.auth import tokens as auth
from oarlock.machine.checksums import INTACT, checked_content, crc32c, decoded, is_plain
from oarlock.machine.errors import NewerState, WrongState
from oarlock.machine.file.map_size import map_bytes
from oarlock.machine.file.meta_page import Root
from oarlock.machine.integrity.page_reader import Gap, PageReader
from oarlock.machine.interface import StateMachine, Tree, Trees
from oarlock.machine.records import PAGES, RecordTree
from oarlock.machine.tree_check import check_trees
from oarlock.raft.types import PlacedConfiguration

UNREADABLE = (WrongState, struct.error, LookupError, ValueError, lmdb.BadValsizeError)
STRAYS = "_strays"
"""The tree of the scratch file that holds the stray records. See page_reader.py."""
_OWN_TREES = (STATE, RECORDS, EXPIRY)
_REWRITTEN = (b"format", b"machine", b"identity", b"position", b"placed")
_MAX_TREES = 64
_PAGE_KEY_BYTES = 16


class Loss(StrEnum):
    """The kinds of lines in the report of a salvage. docs/run/recover.md explains them."""

    KEY = "key"
    ROW = "row"
    LEASE = "lease"
    RECORD = "record"
    UNNAMED = "unnamed"
    UNCERTAIN = "uncertain"
    UNLEASED = "unleased"
    REBUILT = "rebuilt"
    UNKNOWN = "unknown"
    PAGE = "page"
    LOG = "log"
    OUTDATED = "outdated"
    CHECKPOINT = "checkpoint"
    CLUSTER = "cluster"
    REVISION = "revision"
    AUTHENTICATION = "authentication"
    IDEMPOTENCY = "idempotency"


class Losses:
    """The report of a salvage. Each line has a kind, and a name or a description."""

    def __init__(self) -> None:
        self._names: defaultdict[Loss, dict[bytes, None]] = defaultdict(dict)

    def __iter__(self) -> Iterator[tuple[Loss, bytes]]:
        return ((kind, name) for kind in Loss for name in self._names[kind])

    def add(self, kind: Loss, name: bytes | str) -> None:
        self._names[kind][name if isinstance(name, bytes) else name.encode(errors="replace")] = None

    def discard(self, name: bytes, *kinds: Loss) -> None:
        for kind in kinds:
            self._names[kind].pop(name, None)

    def names(self, *kinds: Loss) -> list[bytes]:
        return [name for kind in kinds for name in self._names[kind]]

    def count(self, *kinds: Loss) -> int:
        return sum(len(self._names[kind]) for kind in kinds)


class DamagedState(NamedTuple):
    """The records of a damaged file, in a scratch file."""

    trees: Trees
    gaps: dict[str, list[Gap]]  # This has every tree of the state machine.
    position: StatePosition


class KnownState(NamedTuple):
    """What a checkpoint record or a snapshot's metadata states about a file."""

    position: StatePosition
    placed: PlacedConfiguration | None = None
    state_hash: str = ""


type CopyContent = Callable[[DamagedState, Trees, Losses], None]
"""Copies the readable data of a state machine into an empty state."""
type MachineOf = Callable[[str, Container[str]], tuple[StateMachine, CopyContent]]
"""Takes the stored name of the state machine, which is empty if it is lost, and the names of the file's trees."""


def readable(trees: Trees, tree: RecordTree, on_damage: Callable[[bytes], object]) -> Iterator[tuple[bytes, bytes]]:
    """Yields the intact records of a tree, and passes the LMDB key of every other record to `on_damage`."""
    for key, data in tree.cursor(trees):
        try:
            content = tree.read(trees, key, data)
        except UNREADABLE:
            on_damage(key)
        else:
            yield key, content


def salvage_state(
    pages: PageReader, root: Root | None, known: KnownState | None, target: Path, machine_of: MachineOf, losses: Losses
) -> StateMachine:
    """Writes the readable part of the transaction `root` to the new file `target`, and returns its state machine.

    If the result has the loss AUTHENTICATION, authentication is disabled in it, so that the log can be applied. The
    caller must enable it afterward. Raises WrongState, lmdb.Error or OSError.
    """
    scratch = target.with_suffix(".records")
    with _new_file(scratch) as (old, open_old), _new_file(target) as (new, open_new):
        gaps = pages.read_trees(root, lambda tree, key, data: _store(old, open_old(tree), key, data))
        for problem in pages.problems:
            losses.add(Loss.PAGE, problem)
        for tree in (*_OWN_TREES, STRAYS):
            open_old(tree)
        machine, copy_content = machine_of(state_records.salvaged_name(old.txn, old.named[STATE]), gaps)
        for tree in (*_OWN_TREES, *machine.trees):
            open_old(tree)
            open_new(tree)
        # A file from an earlier release lacks some trees. If the list of trees looks damaged, they are lost instead.
        is_listed = not pages.problems and gaps.keys() <= {*_OWN_TREES, *machine.trees}
        gaps = {tree: gaps.get(tree, [] if is_listed else [Gap()]) for tree in (*_OWN_TREES, *machine.trees)}
        if any(gaps.values()):
            _store_strays(pages, old)
        position = _read_position(old, known, machine, losses)
        applied_metadata.create(new.txn, new.named[STATE], machine.name)
        if position.cluster_version >= PAGED_RECORDS_SINCE:
            records.activate_checksums(new)
            state_records.activate_checksums(new.txn, new.named[STATE])
        damaged = DamagedState(old, gaps, position)
        _copy_own_records(damaged, new, _matches_checkpoint(old, known, machine), losses)
        _copy_idempotency_records(damaged, new, losses)
        copy_content(damaged, new, losses)
    scratch.unlink()
    return machine


def applied_index(pages: PageReader, root: Root) -> int:
    """Returns the last entry that a transaction has applied, or 0 if no checksum confirms it."""
    stored: dict[bytes, bytes] = {}
    pages.read_trees(root, lambda _, key, data: stored.setdefault(key, data) is data, only=STATE)
    with suppress(*UNREADABLE):
        content = checked_content(STATE, b"position", stored[b"position"])
        return decoded(msgspec.msgpack.Decoder(StatePosition), content).index
    return 0


def hash_of(trees: Trees, state: Tree, machine: StateMachine, placed: PlacedConfiguration) -> str:
    """Returns the hash that a state would have with the configuration `placed`. Raises one of UNREADABLE."""
    position, access = applied_metadata.read_position(trees.txn, state), auth.read_auth_state(trees.txn, state)
    configuration = applied_metadata.configuration_digest(placed)
    return applied_metadata.state_hash(position, configuration, machine.head(trees), access.hash_input)


def doubt_access(losses: Losses) -> None:
    losses.add(Loss.AUTHENTICATION, "a change may be lost, so the backup has authentication enabled and no tokens")


@contextmanager
def _new_file(path: Path) -> Iterator[tuple[Trees, Callable[[str], Tree]]]:
    """Yields a write transaction in a new file, and a function that opens or creates a tree."""
    named: dict[str, Tree] = {}
    with (
        lmdb.open(
            os.fsencode(path),
            map_size=map_bytes(),
            subdir=False,
            sync=False,
            lock=False,
            max_dbs=_MAX_TREES,
            lib_version=1,
        ) as env,
        env.begin(write=True) as txn,
    ):

        def open_tree(name: str) -> Tree:
            if name not in named:
                named[name] = env.open_db(name.encode().replace(b"\0", b"?"), txn=txn)
            return named[name]

        yield Trees(txn, named), open_tree


def _store(scratch: Trees, tree: Tree, key: bytes, data: bytes) -> bool:
    """Stores a record, and returns False if it is visibly damaged. A damaged key never displaces an intact record."""
    is_checked = crc32c(key + data) == INTACT
    try:
        is_stored = scratch.txn.put(key, data, overwrite=is_checked, db=tree)
    except lmdb.BadValsizeError:
        return False
    return is_stored and (is_checked or not data or is_plain(data))


def _store_strays(pages: PageReader, old: Trees) -> None:
    """The pages of a large record can be used from anywhere, because their keys contain a checksum of that record."""
    for key, data in pages.strays():
        is_page = len(key) == _PAGE_KEY_BYTES and crc32c(key + data) == INTACT
        _store(old, old.named[PAGES if is_page else STRAYS], key, data)


def _read_position(old: Trees, known: KnownState | None, machine: StateMachine, losses: Losses) -> StatePosition:
    """Returns a position with the index 0 if it is unknown."""
    try:
        position = applied_metadata.read_position(old.txn, old.named[STATE])
    except UNREADABLE:
        position = StatePosition(cluster_version=PAGED_RECORDS_SINCE)
        if known is None:
            losses.add(Loss.RECORD, "position")
    if known is not None:  # Before cluster version 5, only the checkpoint's position has a checksum.
        position = msgspec.structs.replace(
            known.position, records=position.records, records_digest=position.records_digest
        )
    if position.cluster_version > machine.version:
        raise NewerState(f"the state has cluster version {position.cluster_version}; upgrade oarlock first")
    return position


def _matches_checkpoint(old: Trees, known: KnownState | None, machine: StateMachine) -> bool | None:
    """Returns whether the tokens and the stored digests give the checkpoint's hash, or None if that is unknown."""
    if known is None or known.placed is None or not known.state_hash:
        return None
    with suppress(*UNREADABLE):
        if hash_of(old, old.named[STATE], machine, known.placed) == known.state_hash:
            return True
        return False if machine.head(old).revision else None  # The state machine reports the loss of its own metadata.
    return None


def _copy_own_records(damaged: DamagedState, new: Trees, matches_checkpoint: bool | None, losses: Losses) -> None:
    """Copies the tokens, users and roles. The configuration is omitted, because a restore replaces it."""
    old, state = damaged.trees, new.named[STATE]
    is_complete = not damaged.gaps[STATE] or bool(matches_checkpoint)
    for key, data in old.txn.cursor(old.named[STATE]):
        try:
            if key not in _REWRITTEN:
                state_records.write(new.txn, state, key, state_records.content_of(old.txn, old.named[STATE], key, data))
        except UNREADABLE:
            losses.add(Loss.RECORD, key)
            is_complete = False
    try:
        is_known = auth.read_auth_state(new.txn, state) != auth.AuthState() or is_complete
    except UNREADABLE:
        is_known = False
    if matches_checkpoint is False and is_complete:
        losses.add(Loss.UNKNOWN, "the state does not match the hash of its checkpoint, so any part may be outdated")
        is_known = False
    if not is_known:
        doubt_access(losses)
        auth.reset_access(new.txn, state, damaged.position.index, on=False)
    elif not is_complete:
        losses.add(Loss.RECORD, "tokens, users or roles may be missing")


def _copy_idempotency_records(damaged: DamagedState, new: Trees, losses: Losses) -> None:
    position = damaged.position
    try:
        check_trees(damaged.trees, idempotency.CHECKS)
    except UNREADABLE:
        losses.add(Loss.IDEMPOTENCY, "a retry of a recent write would be applied again")
        position = msgspec.structs.replace(position, records=0, records_digest=StatePosition().records_digest)
        applied_metadata.write_result_bytes(new.txn, new.named[STATE], 0)
    else:
        for check in idempotency.CHECKS:
            for key, content in check.records.scan(damaged.trees):
                check.records.put(new, key, content)
    applied_metadata.write_position(new.txn, new.named[STATE], position)
