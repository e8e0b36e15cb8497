"""Encodes the responses of etcd's KV service as lists of pieces. This module performs no I/O.

A response can be too large to hold in memory, so it is assembled in protobuf's wire format rather than as one message.
A piece is either encoded bytes or a placeholder. A placeholder stands for keys whose encoded size is known, but which
need not stay in memory. Those keys can be read again when the response is sent.
"""

from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import cache
from typing import Any, Final

from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.kv import KeyValue
from oarlock.kv.leases.lease_ids import signed
from oarlock.service.long_operations import STEP_ITEMS, Steps
from oarlock.service.reads.selections import Selection
from oarlock.service.txn.results import BranchDone, DeleteDone, PutDone, QueryDone, StepDone

type EncodeItems = Callable[[Sequence[KeyValue]], bytes]

# These are the tags of the fields: (number << 3) for an integer, and (number << 3) | 2 for a message.
_HEADER: Final = b"\x0a"  # in every response
_REVISION: Final = b"\x18"  # in ResponseHeader
_MORE: Final = b"\x18\x01"  # in RangeResponse, with the value true
_COUNT: Final = b"\x20"  # in RangeResponse
_RANGE_RESPONSE: Final = b"\x0a"  # in RangeStreamResponse
_DELETED: Final = b"\x10"  # in DeleteRangeResponse
_SUCCEEDED: Final = b"\x10\x01"  # in TxnResponse, with the value true
_RESPONSES: Final = b"\x1a"  # in TxnResponse
_OPERATIONS: Final = {QueryDone: b"\x0a", PutDone: b"\x12", DeleteDone: b"\x1a", BranchDone: b"\x22"}  # in ResponseOp

_ONE_BYTE: Final = tuple(bytes((number,)) for number in range(0x100))
_JOINED_BYTES: Final = 16 << 10  # The pieces of a smaller operation are joined, so that outer levels handle only one.


@dataclass(frozen=True, slots=True)
class DeferredItems:
    """A placeholder for key-value pairs that are too large to stay in memory while a slow client reads them.

    `kept_pages` has the unsent pages, unless they have been discarded. In that case, they are read again from
    `selection`, and each page is passed to `encode`.
    """

    selection: Selection
    encode: EncodeItems
    size_bytes: int
    kept_pages: deque[bytes]

    def __len__(self) -> int:
        return self.size_bytes


type Piece = bytes | DeferredItems


@dataclass(slots=True)
class EncodedRead:
    items: Sequence[Piece]
    count: int
    more: bool


def encode_items(items: Sequence[KeyValue]) -> bytes:
    """Encodes the field `kvs` of a RangeResponse.

    The result can also serve as the field `prev_kv` of a PutResponse, because both fields have the same protobuf tag.
    """
    response = pb.RangeResponse()
    _add_items(response.kvs.add, items)
    return response.SerializeToString()


def encode_deleted_items(items: Sequence[KeyValue]) -> bytes:
    """Encodes the field `prev_kvs` of a DeleteRangeResponse."""
    response = pb.DeleteRangeResponse()
    _add_items(response.prev_kvs.add, items)
    return response.SerializeToString()


def _add_items(add: Callable[..., Any], items: Sequence[KeyValue]) -> None:
    for item in items:
        added = add()  # Assignments are faster than keyword arguments.
        added.key, added.value, added.version = item.key, item.value, item.version
        added.create_revision, added.mod_revision = item.create_revision, item.mod_revision
        if item.lease:
            added.lease = signed(item.lease)


def one_key_response(header: bytes, item: KeyValue | None) -> bytes:
    return header if item is None else header + encode_items((item,)) + _COUNT + b"\x01"


def puts_response(header: bytes, revision: int, puts: int) -> bytes:
    """Encodes the response to a successful transaction that contains only puts. No put may ask for `prev_kv`."""
    number = _encode_varint(revision)
    return header + _SUCCEEDED + (_before_put_revision(len(number)) + number) * puts


@cache
def _before_put_revision(revision_bytes: int) -> bytes:
    """Returns the entry of `responses` for a put, up to the revision with which it ends."""
    start = _REVISION
    for tag in (_HEADER, _OPERATIONS[PutDone], _RESPONSES):
        start = tag + _ONE_BYTE[len(start) + revision_bytes] + start
    return start


def range_response(header: bytes, read: EncodedRead) -> list[Piece]:
    return [header, *read.items, (_MORE if read.more else b"") + _number_field(_COUNT, read.count)]


def range_stream_response(items: bytes, header: bytes = b"", count: int = 0, *, more: bool = False) -> bytes:
    """Encodes one message of RangeStream. `items` comes from `encode_items`."""
    parts = (header, items, _MORE if more else b"", _number_field(_COUNT, count))
    return b"".join((_RANGE_RESPONSE, _encode_varint(sum(map(len, parts))), *parts))


def step_response(header: bytes, step: StepDone, reads: Sequence[EncodedRead]) -> Steps[list[Piece]]:
    """Encodes the response to one operation of a transaction, or to the whole transaction.

    `header` is the response's `header` field, already encoded.
    """
    if isinstance(step, BranchDone):
        pieces: list[Piece] = [header + _SUCCEEDED if step.succeeded else header]
        puts: dict[int, list[Piece]] = {}  # The responses to plain puts differ at most in their revision.
        for count, inner in enumerate(step.steps, 1):
            if not count % STEP_ITEMS:
                yield
            if isinstance(inner, PutDone) and inner.read is None:
                if inner.revision not in puts:
                    puts[inner.revision] = yield from _encode_operation(inner, reads)
                pieces += puts[inner.revision]
                continue
            if isinstance(inner, BranchDone):
                yield
            pieces += yield from _encode_operation(inner, reads)
        return pieces
    if isinstance(step, QueryDone):
        return range_response(header, reads[step.read])
    if isinstance(step, DeleteDone):
        header += _number_field(_DELETED, step.deleted)
    return [header] if step.read is None else [header, *reads[step.read].items]


def _encode_operation(step: StepDone, reads: Sequence[EncodedRead]) -> Steps[list[Piece]]:
    """Encodes one entry of `responses`.

    As in etcd, the entry's header contains only a revision. For a nested transaction, the header is empty.
    """
    revision = b"" if isinstance(step, BranchDone) else _number_field(_REVISION, step.revision)
    pieces = yield from step_response(_HEADER + _ONE_BYTE[len(revision)] + revision, step, reads)
    size = sum(map(len, pieces))
    inner = _OPERATIONS[type(step)] + _encode_varint(size)
    pieces.insert(0, _RESPONSES + _encode_varint(len(inner) + size) + inner)
    joined_pieces = join_pieces(pieces) if size < _JOINED_BYTES else None
    return pieces if joined_pieces is None else [joined_pieces]


def join_pieces(pieces: Sequence[Piece]) -> bytes | None:
    """Returns the concatenation of the pieces, or None if one of them is a placeholder."""
    encoded = [piece for piece in pieces if isinstance(piece, bytes)]
    return b"".join(encoded) if len(encoded) == len(pieces) else None


def _number_field(tag: bytes, number: int) -> bytes:
    return tag + _encode_varint(number) if number else b""


def _encode_varint(number: int) -> bytes:
    encoded = b""
    while number >= 0x80:
        encoded += _ONE_BYTE[number & 0x7F | 0x80]
        number >>= 7
    return encoded + _ONE_BYTE[number]
