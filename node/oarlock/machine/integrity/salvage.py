"""Builds an intact state from the readable records of a damaged file. See safety rule 51 (damage never spreads).

Invariants:
* LMDB never opens the damaged file, and the file is not modified. Its records are first copied to a scratch file.
* Every record that is left out is reported to the callback `lose`, by name if its name is readable.
"""

from __future__ import annotations

import os
import struct
from collections.abc import Callable, Container, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypeAlias

import lmdb
import msgspec

from oarlock.cluster.versions import PAGED_RECORDS_SINCE
from oarlock.machine import applied_metadata, idempotency, records, state_records
from oarlock.machine.applied_metadata import EXPIRY, RECORDS, STATE, StatePosition
from oarlock.machine.auth import tokens as auth
from oarlock.machine.errors import NewerState, WrongState
from oarlock.machine.file.map_size import map_bytes
from oarlock.machine.integrity.page_check import read_records
from oarlock.machine.interface import Inspector, Tree, Trees
from oarlock.machine.records import RecordTree
from oarlock.machine.tree_check import check_trees

Lose: TypeAlias = Callable[[str, bytes], None]
"""Receives the kind of a loss, such as "key", and a name or a description."""
CopyContent: TypeAlias = Callable[[Trees, Trees, Lose], None]
"""Copies the readable data of a state machine from the first state to the second, which is empty."""

UNREADABLE = (WrongState, struct.error, LookupError, ValueError, lmdb.BadValsizeError)
_OWN_TREES = (STATE, RECORDS, EXPIRY)
_REWRITTEN = (b"format", b"machine", b"identity", b"position", b"placed")
_MAX_TREES = 64


def readable(trees: Trees, tree: RecordTree, on_damage: Callable[[bytes], None]) -> Iterator[tuple[bytes, bytes]]:
    """Yields the intact records of a tree, and passes the LMDB key of every other record to `on_damage`."""
    for key, data in tree.cursor(trees):
        try:
            content = tree.read(trees, key, data)
        except UNREADABLE:
            on_damage(key)
        else:
            yield key, content


def salvage_state(
    source: Path,
    meta_pages: bytes,
    known: StatePosition | None,
    target: Path,
    machine_of: Callable[[str, Container[str]], tuple[Inspector, CopyContent]],
    lose: Lose,
) -> Inspector:
    """Writes the readable part of `source` to the new file `target`, and returns its state machine.

    `machine_of` receives the stored name of the state machine, and the names of the trees that have records.
    `meta_pages` and `known` come from the file's checkpoint, if it has one. Raises WrongState, lmdb.Error or OSError.
    """
    scratch = target.with_suffix(".records")
    with _new_file(scratch) as (old, open_old), _new_file(target) as (new, open_new):

        def store(tree: str, key: bytes, data: bytes) -> None:
            try:
                old.txn.put(key, data, db=open_old(tree))
            except lmdb.BadValsizeError:
                lose("record", tree.encode())

        problems = read_records(source, meta_pages, store)
        for problem in problems:
            lose("page", problem.encode())
        name = old.txn.get(state_records.MACHINE_KEY, b"", open_old(STATE)).decode(errors="replace")
        machine, copy_content = machine_of(name, old.named)
        for tree in (*_OWN_TREES, *machine.trees):
            open_old(tree)
            open_new(tree)
        position = _read_position(old, known, machine)
        applied_metadata.create(new.txn, new.named[STATE], machine.name)
        if position.cluster_version >= PAGED_RECORDS_SINCE:
            records.activate_checksums(new)
            state_records.activate_checksums(new.txn, new.named[STATE])
        _copy_own_records(old, new, position, lose, is_complete=not any(STATE in problem for problem in problems))
        copy_content(old, new, lose)
    scratch.unlink()
    return machine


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
                named[name] = env.open_db(name.encode(), txn=txn)
            return named[name]

        yield Trees(txn, named), open_tree


def _read_position(old: Trees, known: StatePosition | None, machine: Inspector) -> StatePosition:
    try:
        position = applied_metadata.read_position(old.txn, old.named[STATE])
    except UNREADABLE:
        if known is None:
            raise WrongState("the record of the log position cannot be read; restore a backup instead") from None
        position = known
    if known is not None:  # Before cluster version 5, only the checkpoint's position has a checksum.
        position = msgspec.structs.replace(known, records=position.records, records_digest=position.records_digest)
    if position.cluster_version > machine.version:
        raise NewerState(f"the state has cluster version {position.cluster_version}; upgrade oarlock first")
    return position


def _copy_own_records(old: Trees, new: Trees, position: StatePosition, lose: Lose, *, is_complete: bool) -> None:
    """Copies the tokens and the idempotency records. The configuration is omitted, because a restore replaces it."""
    state = new.named[STATE]
    for key, data in old.txn.cursor(old.named[STATE]):
        try:
            if key not in _REWRITTEN:
                state_records.write(new.txn, state, key, state_records.content_of(old.txn, old.named[STATE], key, data))
        except UNREADABLE:
            lose("record", key)
            is_complete = False
    if not is_complete and auth.enable_if_unknown(new.txn, state, position.index):
        lose("authentication", b"the setting may be lost, so the backup has authentication enabled and no tokens")
    try:
        check_trees(old, idempotency.CHECKS)
    except UNREADABLE:
        lose("idempotency", b"a retry of a recent write would be applied again")
        position = msgspec.structs.replace(position, records=0, records_digest=StatePosition().records_digest)
        applied_metadata.write_result_bytes(new.txn, state, 0)
    else:
        for check in idempotency.CHECKS:
            for key, content in check.records.scan(old):
                check.records.put(new, key, content)
    applied_metadata.write_position(new.txn, state, position)
