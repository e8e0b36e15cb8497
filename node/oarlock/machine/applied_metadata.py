"""What an environment remembers of the log beside the machine's own trees: one small record, and the configuration.

The record is written in every transaction that moves the applied index (the state and its index are one
atomic write), so that a copy of the file says by itself what it covers.
"""

from __future__ import annotations

from hashlib import blake2b
from typing import TYPE_CHECKING, NamedTuple

import msgspec
from msgspec import Struct

from oarlock.machine.errors import NewerState, OtherMachine, WrongState
from oarlock.machine.interface import StateSummary
from oarlock.raft.types import Configuration, PlacedConfiguration

if TYPE_CHECKING:
    import lmdb

    from oarlock.machine.interface import Tree

FORMAT = 1

STATE, RECORDS, EXPIRY = "_state", "_records", "_expiry"
"""Trees of every state, beside those of its machine."""

_FORMAT = b"format"
_MACHINE = b"machine"
_POSITION = b"position"
_PLACED = b"placed"
_KEPT = b"kept"
_ORIGIN = b"origin"
_WRITTEN = b"written"


class Applied(Struct, frozen=True, gc=False):
    """How far the log has been applied, with the cluster time of that entry (milliseconds; rule 28)."""

    index: int
    term: int
    time_ms: int


class StatePosition(Struct, frozen=True, array_like=True, gc=False):
    index: int = 0
    term: int = 0
    time_ms: int = 0
    cluster_version: int = 0
    records: int = 0  # how many idempotency records there are,
    records_digest: bytes = bytes(16)  # and the sum of their digests

    @property
    def applied(self) -> Applied:
        return Applied(self.index, self.term, self.time_ms)


class ClassOrigin(NamedTuple):
    """What the version of a user's class that is in force found. Where two members have another origin, the version
    before has let their states differ. No part of the state hash."""

    class_version: int = 0
    state_hash: str = ""


UNPLACED = PlacedConfiguration(0, 0, Configuration())
"""The configuration of an empty state: nobody takes part."""

_encoder = msgspec.msgpack.Encoder()
_position_decoder = msgspec.msgpack.Decoder(StatePosition)
_placed_decoder = msgspec.msgpack.Decoder(PlacedConfiguration)
_origin_decoder = msgspec.msgpack.Decoder(ClassOrigin)


def create(txn: lmdb.Transaction[bytes], tree: Tree, machine: str) -> None:
    """Makes an empty file a state of `machine`."""
    txn.put(_FORMAT, str(FORMAT).encode(), db=tree)
    txn.put(_MACHINE, machine.encode(), db=tree)
    write_position(txn, tree, StatePosition())
    write_placed(txn, tree, UNPLACED)


def machine_of(txn: lmdb.Transaction[bytes], tree: Tree) -> str:
    return txn.get(_MACHINE, b"", db=tree).decode()


def check(txn: lmdb.Transaction[bytes], tree: Tree, machine: str) -> bool:
    """False for an empty file. Raises WrongState (NewerState) for a state that this program must not touch."""
    found = txn.get(_FORMAT, db=tree)
    if found is None:
        return False
    if found != str(FORMAT).encode():
        newer = found.isdigit() and int(found) > FORMAT
        kind = NewerState if newer else WrongState
        raise kind(f"the state has format {found.decode(errors='replace')}; this program knows {FORMAT}")
    name = machine_of(txn, tree)
    if name != machine:
        raise OtherMachine(
            f"the data belongs to the machine {name!r}, and this member runs {machine!r}: start it with that machine"
            " again, or give it another data directory"
        )
    return True


def read_position(txn: lmdb.Transaction[bytes], tree: Tree) -> StatePosition:
    data = txn.get(_POSITION, db=tree)
    if data is None:
        raise WrongState("the file holds no applied position")
    return _position_decoder.decode(data)


def write_position(txn: lmdb.Transaction[bytes], tree: Tree, position: StatePosition) -> None:
    txn.put(_POSITION, _encoder.encode(position), db=tree)


def read_kept(txn: lmdb.Transaction[bytes], tree: Tree) -> int:
    """Bytes of results that are kept for their idempotency keys, where a machine keeps large ones."""
    return int.from_bytes(txn.get(_KEPT, b"", db=tree), "big")


def write_kept(txn: lmdb.Transaction[bytes], tree: Tree, kept_bytes: int) -> None:
    txn.put(_KEPT, kept_bytes.to_bytes(8, "big"), db=tree)


def read_written(txn: lmdb.Transaction[bytes], tree: Tree) -> int:
    """When the last command was written, by its leader's clock: Unix milliseconds; 0: nobody noted it. No part of the
    state hash: it is for those who have nothing but the file."""
    return int.from_bytes(txn.get(_WRITTEN, b"", db=tree), "big")


def write_written(txn: lmdb.Transaction[bytes], tree: Tree, wall_ms: int) -> None:
    txn.put(_WRITTEN, wall_ms.to_bytes(8, "big"), db=tree)


def read_origin(txn: lmdb.Transaction[bytes], tree: Tree) -> ClassOrigin:
    data = txn.get(_ORIGIN, db=tree)
    return ClassOrigin() if data is None else _origin_decoder.decode(data)


def write_origin(txn: lmdb.Transaction[bytes], tree: Tree, origin: ClassOrigin) -> None:
    txn.put(_ORIGIN, _encoder.encode(origin), db=tree)


def read_placed(txn: lmdb.Transaction[bytes], tree: Tree) -> PlacedConfiguration:
    data = txn.get(_PLACED, db=tree)
    if data is None:
        raise WrongState("the file holds no configuration")
    return _placed_decoder.decode(data)


def write_placed(txn: lmdb.Transaction[bytes], tree: Tree, placed: PlacedConfiguration) -> None:
    txn.put(_PLACED, _encoder.encode(placed), db=tree)


def placed_digest(placed: PlacedConfiguration) -> bytes:
    """The configuration's part of the state hash: it seldom changes, and with thousands of tombstones it is long."""
    return blake2b(_encoder.encode(placed), digest_size=16).digest()


def state_hash(position: StatePosition, placed_digest: bytes, head: StateSummary, access: bytes = b"") -> str:
    """One digest of everything replicated, 32 hex digits: equal at equal applied indices on every member (rule 26).

    The machine's part and the records' part are kept incrementally; hashing this summary is all that is left to do.
    Members of two versions compare it: a field more in one of these structs changes it, even with its default.
    `access`: see Access.hashed.
    """
    summary = _encoder.encode((position, placed_digest, head.revision, head.digest)) + access
    return blake2b(summary, digest_size=16).hexdigest()
