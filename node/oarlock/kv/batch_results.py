"""Encodes the results of a WriteBatch compactly, because an idempotency record keeps them. The functions are pure.

The body is a list. It starts with the revision before the batch, and has two items for each write:
* the write's status, plus `_NEW_REVISION` if the write created a revision;
* the write's body, or the number in it if it has eight bytes.

A typical put therefore takes two bytes. The format is part of cluster version 6.
"""

from collections.abc import Sequence
from typing import Final

import msgspec

from oarlock.kv.commands import WriteBatch, decode_operation, encode, pack_number, result_number
from oarlock.machine import Result

_NEW_REVISION: Final = 64  # It is above every status that a write can have.
_encoder: Final = msgspec.msgpack.Encoder()
_decoder: Final = msgspec.msgpack.Decoder(list[int | bytes])


def pack_results(revision: int, results: Sequence[Result]) -> bytes:
    """`revision` is the revision before the first write."""
    items: list[int | bytes] = [revision]
    for result in results:
        body = result.body
        items.append(result.status + _NEW_REVISION * (result.revision - revision))
        items.append(result_number(body) if len(body) == 8 else body)
        revision = result.revision
    return _encoder.encode(items)


def unpack_results(packed: bytes) -> list[Result]:
    items = _decoder.decode(packed)
    revision, results = int(items[0]), []
    for head, body in zip(items[1::2], items[2::2], strict=True):
        assert type(head) is int
        revision += head // _NEW_REVISION
        results.append(Result(head % _NEW_REVISION, revision, pack_number(body) if isinstance(body, int) else body))
    return results


def cut_batch(payload: bytes, result: Result, revision: int) -> bytes:
    """Returns a WriteBatch without its writes after `revision`. No other command creates several revisions."""
    batch = decode_operation(payload)
    assert isinstance(batch, WriteBatch)
    count = sum(one.revision <= revision for one in unpack_results(result.body))
    return encode(WriteBatch(batch.writes[:count]))
