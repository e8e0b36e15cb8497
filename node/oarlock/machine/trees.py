"""Defines the view through which all code accesses an LMDB transaction."""

from collections.abc import Mapping
from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    import lmdb

type Tree = "lmdb._Database"
"""The handle of a named LMDB database, as passed in the `db=` argument of LMDB calls."""


class Trees(NamedTuple):
    """A state machine's view of one transaction, for example `trees.txn.get(key, db=trees.named["counts"])`."""

    txn: lmdb.Transaction[bytes]
    named: Mapping[str, Tree]
