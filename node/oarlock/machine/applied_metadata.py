"""Stores the applied log position and the cluster configuration alongside the state machine's trees (LMDB databases).

The position is written in every transaction that advances the applied index. The state and its index therefore change
atomically, and any copy of the file identifies the log entries that it covers.
"""

from hashlib import blake2b
from itertools import product
from typing import TYPE_CHECKING, NamedTuple

import msgspec
from msgspec import Struct

from oarlock.machine import records, state_records
from oarlock.machine.checksums import decoded
from oarlock.machine.errors import NewerState, OtherMachine, RecordDamaged, WrongState
from oarlock.machine.interface import StateSummary, Trees
from oarlock.machine.state_records import CHECKED_FORMAT, FORMAT_KEY, MACHINE_KEY, PLAIN_FORMAT
from oarlock.machine.tree_check import TreeCheck, check_trees
from oarlock.raft.types import Configuration, PlacedConfiguration

if TYPE_CHECKING:
    import lmdb

    from oarlock.machine.interface import Tree

FORMAT = int(CHECKED_FORMAT)
"""The newest format of a state file. See state_records.py."""

STATE, RECORDS, EXPIRY = state_records.STATE, "_records", "_expiry"
"""The LMDB databases (trees) that Oarlock itself keeps in every state file, next to those of the state machine."""

_POSITION = b"position"
_CONFIGURATION = b"placed"
_RESULT_BYTES = b"kept"
_ORIGIN = b"origin"
_EXTRACTED = b"extracted"
_LAST_WRITE = b"written"
_LEGACY_CALLS_END = b"old calls end"


class Applied(Struct, frozen=True, gc=False):
    """The last applied log entry, with its cluster time in milliseconds (safety rule 28, cluster time)."""

    index: int
    term: int
    time_ms: int


class StatePosition(Struct, frozen=True, array_like=True, gc=False):
    index: int = 0
    term: int = 0
    time_ms: int = 0
    cluster_version: int = 0
    records: int = 0  # the number of idempotency records
    records_digest: bytes = bytes(16)  # the sum of the digests of the idempotency records

    @property
    def applied(self) -> Applied:
        return Applied(self.index, self.term, self.time_ms)


class ClassOrigin(NamedTuple):
    """The hash of the state at the moment when the current version of a custom state machine was activated.

    If two members have different hashes here, their states diverged while an earlier version of that state machine was
    active. This record is not itself part of the state hash.
    """

    class_version: int = 0
    state_hash: str = ""


EMPTY_CONFIGURATION = PlacedConfiguration(0, 0, Configuration())
"""The cluster configuration that an empty state starts with. It has no members."""

_encoder = msgspec.msgpack.Encoder()
_position_decoder = msgspec.msgpack.Decoder(StatePosition)
_placed_decoder = msgspec.msgpack.Decoder(PlacedConfiguration)
_extracted_decoder = msgspec.msgpack.Decoder(tuple[int, int])
_origin_decoder = msgspec.msgpack.Decoder(ClassOrigin)


def create(txn: lmdb.Transaction[bytes], tree: Tree, machine: str) -> None:
    """Initializes an empty file so that it can hold the state of the state machine named `machine`."""
    txn.put(FORMAT_KEY, PLAIN_FORMAT, db=tree)
    txn.put(MACHINE_KEY, machine.encode(), db=tree)
    write_position(txn, tree, StatePosition())
    write_configuration(txn, tree, EMPTY_CONFIGURATION)


def machine_of(txn: lmdb.Transaction[bytes], tree: Tree) -> str:
    state_records.check_identity(txn, tree)
    return txn.get(MACHINE_KEY, b"", db=tree).decode()


def check(txn: lmdb.Transaction[bytes], tree: Tree, machine: str) -> bool:
    """Checks the file's format and its state machine's name. Returns True if they match, and False if the file is
    empty.

    Raises WrongState or a subclass if they do not match.
    """
    state_records.check_identity(txn, tree)
    stored_format = txn.get(FORMAT_KEY, db=tree)
    if stored_format is None:
        if txn.stat(tree)["entries"]:
            raise RecordDamaged("the state's format is missing")
        return False
    if stored_format not in (PLAIN_FORMAT, CHECKED_FORMAT):
        newer = stored_format.isdigit() and int(stored_format) > FORMAT
        error_type = NewerState if newer else WrongState
        raise error_type(
            f"the state has format {stored_format.decode(errors='replace')}, but this program supports format {FORMAT}"
        )
    name = machine_of(txn, tree)
    if name != machine:
        raise OtherMachine(
            f"the data belongs to the state machine {name!r}, but this member runs {machine!r}; start the member with"
            " the original state machine, or use a different data directory"
        )
    # A damaged key could otherwise hide a record, such as the record that enables authentication.
    check_trees(Trees(txn, {STATE: tree}), (TreeCheck(CHECK.records, CHECK.visit),))
    return True


def check_tree_names(txn: lmdb.Transaction[bytes], names: tuple[str, ...]) -> None:
    """Raises RecordDamaged if a tree's name has a flipped bit. Opening the tree would create it, without its data.

    A tree that is merely missing or unknown is not damage, because a new version may add trees.
    """
    existing = {name[:-1] for name in txn.cursor().iternext(values=False)}  # LMDB ends each name with a zero.
    expected = {name.encode() for name in names}
    for missing, unknown in product(expected - existing, existing - expected):
        if (int.from_bytes(missing) ^ int.from_bytes(unknown)).bit_count() == 1:
            raise RecordDamaged(f"the tree {missing.decode()!r} is missing")


def _visit_record(trees: Trees, key: bytes, content: bytes, previous: bytes) -> int:
    state_records.read(trees.txn, trees.named[STATE], key)
    return 0


def _check_format(trees: Trees) -> None:
    state_records.check_identity(trees.txn, trees.named[STATE])
    if state_records.has_checksums(trees.txn, trees.named[STATE]) != bool(records.fully_checked_trees(trees)):
        raise RecordDamaged("the record that activates checksums does not match the state's format")


CHECK = TreeCheck(records.RecordTree(STATE), _visit_record, finish=_check_format)


def read_position(txn: lmdb.Transaction[bytes], tree: Tree) -> StatePosition:
    data = state_records.read(txn, tree, _POSITION)
    if data is None:
        raise RecordDamaged("the applied log position is missing")
    return decoded(_position_decoder, data)


def write_position(txn: lmdb.Transaction[bytes], tree: Tree, position: StatePosition) -> None:
    state_records.write(txn, tree, _POSITION, _encoder.encode(position))


def read_result_bytes(txn: lmdb.Transaction[bytes], tree: Tree) -> int:
    """Returns the total size of the results in idempotency records.

    The size is tracked only if the state machine keeps results larger than `idempotency.MAX_BODY_BYTES`.
    """
    return int.from_bytes(state_records.read(txn, tree, _RESULT_BYTES) or b"", "big")


def write_result_bytes(txn: lmdb.Transaction[bytes], tree: Tree, kept_bytes: int) -> None:
    state_records.write(txn, tree, _RESULT_BYTES, kept_bytes.to_bytes(8, "big"))


def read_last_write_ms(txn: lmdb.Transaction[bytes], tree: Tree) -> int:
    """Returns the wall time that the leader recorded for the last command, in Unix milliseconds, or 0 if it is unknown.

    The time is meant for tools that read the state file offline, and is not part of the state hash.
    """
    return int.from_bytes(state_records.read(txn, tree, _LAST_WRITE) or b"", "big")


def write_last_write_ms(txn: lmdb.Transaction[bytes], tree: Tree, wall_ms: int) -> None:
    state_records.write(txn, tree, _LAST_WRITE, wall_ms.to_bytes(8, "big"))


def read_legacy_calls_end(txn: lmdb.Transaction[bytes], tree: Tree) -> int:
    """Returns the log index at which the cluster switched to executing commands only on the leader.

    Before that index, every member executed each command itself. Returns 0 if the cluster has never made this switch,
    or if no class version was active before the switch. In the second case, the log has no commands from before the
    switch that a member would have to execute.

    The index is not part of the state hash.
    """
    return int.from_bytes(state_records.read(txn, tree, _LEGACY_CALLS_END) or b"", "big")


def write_legacy_calls_end(txn: lmdb.Transaction[bytes], tree: Tree, index: int) -> None:
    state_records.write(txn, tree, _LEGACY_CALLS_END, index.to_bytes(8, "big"))


def read_archived_revision(txn: lmdb.Transaction[bytes], tree: Tree) -> int | None:
    """Returns the highest revision of the archive from which this file was extracted, or None for any other file.

    A salvaged file that may lack revisions also has this record, with an estimate. The record is not part of the state
    hash. It names the applied index, so a restore by any release invalidates it.
    """
    data = state_records.read(txn, tree, _EXTRACTED)
    index, revision = (None, None) if data is None else decoded(_extracted_decoder, data)
    return revision if index == read_position(txn, tree).index else None


def write_archived_revision(txn: lmdb.Transaction[bytes], tree: Tree, revision: int) -> None:
    state_records.write(txn, tree, _EXTRACTED, _encoder.encode((read_position(txn, tree).index, revision)))


def read_origin(txn: lmdb.Transaction[bytes], tree: Tree) -> ClassOrigin:
    data = state_records.read(txn, tree, _ORIGIN)
    return ClassOrigin() if data is None else decoded(_origin_decoder, data)


def write_origin(txn: lmdb.Transaction[bytes], tree: Tree, origin: ClassOrigin) -> None:
    state_records.write(txn, tree, _ORIGIN, _encoder.encode(origin))


def read_configuration(txn: lmdb.Transaction[bytes], tree: Tree) -> PlacedConfiguration:
    data = state_records.read(txn, tree, _CONFIGURATION)
    if data is None:
        raise WrongState("the state file does not contain a cluster configuration")
    return decoded(_placed_decoder, data)


def write_configuration(txn: lmdb.Transaction[bytes], tree: Tree, placed: PlacedConfiguration) -> None:
    state_records.write(txn, tree, _CONFIGURATION, _encoder.encode(placed))


def configuration_digest(placed: PlacedConfiguration) -> bytes:
    """Returns the configuration's contribution to the state hash.

    The configuration is hashed separately because it rarely changes and can be large. It may contain thousands of
    tombstones of removed members.
    """
    return blake2b(_encoder.encode(placed), digest_size=16).digest()


def state_hash(position: StatePosition, configuration_digest: bytes, summary: StateSummary, access: bytes = b"") -> str:
    """Returns a digest of all replicated state, as 32 hexadecimal digits.

    The digest is equal on all members at the same applied index (safety rule 26, state hash comparison). The digests of
    the state machine and of the idempotency records are maintained incrementally, so only a short summary is hashed.
    `access` is the authentication state's contribution to the hash (see `AuthState.hash_input`).

    Members that run different versions of Oarlock compare this hash, so all versions must compute it in the same way.
    Adding a field to one of the hashed structs changes the hash, even if the field has its default value.
    """
    encoded = _encoder.encode((position, configuration_digest, summary.revision, summary.digest)) + access
    return blake2b(encoded, digest_size=16).hexdigest()
