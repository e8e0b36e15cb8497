"""Deletes compacted versions in small steps, on each member's own schedule (safety rule 24, non-blocking apply).

A version becomes garbage when a later change supersedes it. The deletion process, called the sweep, therefore visits
the changes in order. It starts where it last stopped, and ends at the compaction revision (`floor`). For each change,
the sweep deletes the previous version of the same key. If the change is a tombstone, the sweep deletes the change too.
A version up to the compaction revision survives only if it is current at that revision. The cost is proportional to the
number of changes, not to the number of keys.

    revision   1      2      3      4       5
    write      a=1    b=1    a=2    del b   a=3

With a compaction revision of 4, the sweep deletes revision 1 when it reaches revision 3. When it reaches revision 4, it
deletes revisions 2 and 4. Revision 3 stays because it is current at revision 4, and revision 5 is not visited.

The sweep position is local to each member, and is not part of the state hash. The position describes the content of the
state file, so it is stored in that file, and a snapshot includes it.
"""

from __future__ import annotations

from collections.abc import Callable

from oarlock.kv.encoding import LAST_SUB, REVISION_BYTES, TOMBSTONE, escape, inverted, pack_revision, record_key
from oarlock.kv.metadata import KEYS, KV, REVISIONS, read_metadata
from oarlock.machine import Trees

_SWEPT = b"swept"


def sweep_due(trees: Trees) -> bool:
    floor = read_metadata(trees).floor
    return floor > 0 and swept_to(trees) < pack_revision(floor, LAST_SUB)


def sweep(trees: Trees, enough: Callable[[], bool]) -> None:
    """Sweeps until no work remains or `enough` returns True. Processes at least one change if any is due."""
    txn, revisions = trees.txn, trees.named[REVISIONS]
    end = pack_revision(read_metadata(trees).floor, LAST_SUB)
    swept = swept_to(trees)
    with txn.cursor(revisions) as cursor:
        while True:
            if not cursor.set_range(swept + b"\0") or cursor.key() > end:
                swept = end
                break
            swept = cursor.key()
            flags, key = record_key(cursor.value())
            _delete_before(trees, key, swept)
            if flags & TOMBSTONE:
                txn.delete(swept, db=revisions)
                txn.delete(escape(key) + inverted(swept), db=trees.named[KEYS])
            if enough():
                break
    txn.put(_SWEPT, swept, db=trees.named[KV])


def _delete_before(trees: Trees, key: bytes, revision: bytes) -> None:
    """Deletes the versions of `key` that are older than `revision`. Earlier steps of the sweep leave at most one."""
    txn, keys = trees.txn, trees.named[KEYS]
    escaped = escape(key)
    position = escaped + inverted(revision) + b"\0"
    with txn.cursor(keys) as cursor:
        while cursor.set_range(position) and cursor.key().startswith(escaped):
            older = cursor.key()
            txn.delete(inverted(older[-REVISION_BYTES:]), db=trees.named[REVISIONS])
            cursor.delete()


def swept_to(trees: Trees) -> bytes:
    """Returns the packed revision of the last change that has been swept."""
    return trees.txn.get(_SWEPT, pack_revision(0), db=trees.named[KV])
