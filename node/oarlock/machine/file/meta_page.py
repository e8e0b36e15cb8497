"""Reads and restores LMDB's meta pages. No other module knows their layout.

The first two pages of an LMDB file are meta pages. Transaction N writes the roots of its trees to page N % 2, and LMDB
opens the file at the higher of the two transactions. Restoring an earlier meta page therefore rolls the file back,
provided that none of that transaction's pages has been overwritten. See safety rule 46 (checkpoints).

Invariants:
* Only the layout of LMDB 1.0 on 64-bit hosts is accepted.
* A page is accepted only if its fields agree with LMDB's public API.

Details of safety rule 46 (checkpoints):

* If the layout is unknown, the member takes no checkpoints and retains snapshots. It never deletes a state file that it
  cannot rebuild.
"""

import struct
from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

import lmdb

from oarlock.machine.errors import StateDamaged
from oarlock.machine.shared_transaction import begin_reading

ENGINE = (1, 0)
PAGE_SIZES = tuple(1 << bits for bits in range(12, 17))
_MAGIC, _DATA_VERSION = 0xBEEFC0DE, 3
_LAYOUT = struct.Struct("=Q16sII16sI48sH26sQQQQ")


class UnknownLayout(Exception):
    """The installed LMDB does not write the meta page that this module expects."""


class UnexpectedMetaPage(UnknownLayout, StateDamaged):
    """A meta page contradicts LMDB. A start blames the layout. After that check, the cause can only be damage."""


class Root(NamedTuple):
    """A transaction, and its main page, which lists the named trees."""

    transaction: int
    page: int
    page_bytes: int


class _Fields(NamedTuple):
    page_number: int
    header: bytes
    magic: int
    data_version: int
    mapping: bytes
    page_bytes: int
    free_list: bytes
    main_flags: int
    main_sizes: bytes
    main_entries: int
    main_root: int
    last_page: int
    transaction: int


def check_engine() -> None:
    """Raises UnknownLayout unless the installed LMDB is a version whose layout is known."""
    version, bits = lmdb.version(lib_version=1), 8 * struct.calcsize("P")
    if version[:2] != ENGINE or bits != 64:
        raise UnknownLayout(
            f"checkpoints need LMDB {ENGINE[0]}.{ENGINE[1]} on a 64-bit host, but this is LMDB"
            f" {version[0]}.{version[1]} on a {bits}-bit host"
        )


def capture(env: lmdb.Environment, read: Callable[[int, int], bytes]) -> bytes:
    """Returns the used part of the meta page of the last transaction that `env` has committed.

    `read(length, offset)` reads the file. Raises UnknownLayout or one of DAMAGE_ERRORS.
    """
    check_engine()
    main, info = env.stat(), env.info()
    with begin_reading(env) as txn:
        transaction = txn.id()  # Unlike `info`, this number comes from the lock file, and not from a meta page.
    if info["last_txnid"] != transaction:
        raise UnexpectedMetaPage(f"LMDB's meta pages name transaction {info['last_txnid']} instead of {transaction}")
    slot = transaction % 2
    page = read(main["psize"], slot * main["psize"])
    fields = _Fields._make(_LAYOUT.unpack_from(page))
    expected = fields._replace(
        page_number=slot,
        magic=_MAGIC,
        data_version=_DATA_VERSION,
        page_bytes=main["psize"],
        main_flags=0,
        main_entries=main["entries"],
        last_page=info["last_pgno"],
        transaction=transaction,
    )
    if fields != expected:
        names = [name for name in _Fields._fields if getattr(fields, name) != getattr(expected, name)]
        raise UnexpectedMetaPage(f"LMDB's meta page has unexpected values in the fields {', '.join(names)}")
    return page[: _LAYOUT.size]


def first_data_offset(path: Path) -> int:
    """Returns the size of the two meta pages that the file states, or 0 if its layout is unknown. Raises OSError."""
    with path.open("rb") as file:
        fields = _Fields._make(_LAYOUT.unpack(file.read(_LAYOUT.size).ljust(_LAYOUT.size, b"\0")))
    return 2 * fields.page_bytes if (fields.magic, fields.data_version) == (_MAGIC, _DATA_VERSION) else 0


def restored_pages(captured: bytes) -> bytes:
    """Returns the first two pages of a file that opens at the transaction whose meta page is `captured`."""
    fields = _Fields._make(_LAYOUT.unpack(captured))
    older = fields._replace(page_number=1 - fields.page_number, transaction=fields.transaction - 1)
    return b"".join(_LAYOUT.pack(*page).ljust(fields.page_bytes, b"\0") for page in sorted((fields, older)))


def root_of(page: bytes) -> Root | None:
    """Returns the transaction that a meta page or a captured one selects, or None if the page is unreadable."""
    fields = _Fields._make(_LAYOUT.unpack_from(page.ljust(_LAYOUT.size, b"\0")))
    if (fields.magic, fields.data_version) != (_MAGIC, _DATA_VERSION) or fields.page_bytes not in PAGE_SIZES:
        return None
    return Root(fields.transaction, fields.main_root, fields.page_bytes)
