"""Reads and writes the tree `_state`, which holds the applied metadata and the tokens (safety rule 50, record checks).

The tree is small, and some of its records are never rewritten. All its records therefore get their checksums when
cluster version 5 is applied, and the file then has format 2. The records are not split into pages.

The format and the state machine's name stay plain, so that earlier releases report a newer state instead of damage. The
record `identity` repeats both with a checksum.
"""

from typing import TYPE_CHECKING, Final

from oarlock.machine.checksums import add_checksum, checked_content, is_plain
from oarlock.machine.errors import RecordDamaged

if TYPE_CHECKING:
    import lmdb

    from oarlock.machine.interface import Tree

STATE: Final = "_state"
FORMAT_KEY: Final = b"format"
MACHINE_KEY: Final = b"machine"
PLAIN_FORMAT: Final = b"1"
CHECKED_FORMAT: Final = b"2"
_IDENTITY: Final = b"identity"


def read(txn: lmdb.Transaction[bytes], tree: Tree, key: bytes) -> bytes | None:
    """Returns the content of a record, or None if it does not exist. Raises RecordDamaged."""
    data = txn.get(key, None, tree)
    if data is None:
        _check_neighbors(txn, tree, key)
        return None
    return content_of(txn, tree, key, data)


def content_of(txn: lmdb.Transaction[bytes], tree: Tree, key: bytes, data: bytes) -> bytes:
    """Checks a stored record, and returns its content. Raises RecordDamaged."""
    if key in (FORMAT_KEY, MACHINE_KEY) or (is_plain(data) and not has_checksums(txn, tree)):
        return data
    return checked_content(STATE, key, data)


def write(txn: lmdb.Transaction[bytes], tree: Tree, key: bytes, content: bytes) -> None:
    if txn.get(key, None, tree) is None:
        _check_neighbors(txn, tree, key)
    is_checked = txn.get(FORMAT_KEY, None, tree) != PLAIN_FORMAT
    txn.put(key, add_checksum(key, content) if is_checked else content, db=tree)


def has_checksums(txn: lmdb.Transaction[bytes], tree: Tree) -> bool:
    return txn.get(FORMAT_KEY, None, tree) == CHECKED_FORMAT


def activate_checksums(txn: lmdb.Transaction[bytes], tree: Tree) -> None:
    """Converts the tree from format 1 to format 2."""
    txn.put(FORMAT_KEY, CHECKED_FORMAT, db=tree)
    for key, content in list(txn.cursor(tree)):
        if key not in (FORMAT_KEY, MACHINE_KEY):
            write(txn, tree, key, content)
    write(txn, tree, _IDENTITY, _identity(txn, tree))


def check_identity(txn: lmdb.Transaction[bytes], tree: Tree) -> None:
    """Raises RecordDamaged if the format or the name is damaged, which would look like the data of another program."""
    stored = read(txn, tree, _IDENTITY)
    if (stored is not None or has_checksums(txn, tree)) and stored != _identity(txn, tree):
        raise RecordDamaged("the state's format or the name of its state machine does not match its checksum")


def salvaged_name(txn: lmdb.Transaction[bytes], tree: Tree) -> str:
    """Returns the name of the state machine in a damaged tree, preferably from the record with a checksum, or ""."""
    try:
        name = checked_content(STATE, _IDENTITY, txn.get(_IDENTITY, b"", tree)).partition(b" ")[2]
    except RecordDamaged:
        name = txn.get(MACHINE_KEY, b"", tree)
    return name.decode(errors="replace")


def _check_neighbors(txn: lmdb.Transaction[bytes], tree: Tree, absent_key: bytes) -> None:
    """Raises RecordDamaged if a damaged key may have hidden the record, or misled the search for it."""
    with txn.cursor(tree) as cursor:
        if has_next := cursor.set_range(absent_key):
            content_of(txn, tree, *cursor.item())
        if cursor.prev() if has_next else cursor.last():
            content_of(txn, tree, *cursor.item())


def _identity(txn: lmdb.Transaction[bytes], tree: Tree) -> bytes:
    return txn.get(FORMAT_KEY, b"", tree) + b" " + txn.get(MACHINE_KEY, b"", tree)
