"""Splits a command's large writes over several log entries, and reassembles them when the entries are applied.

Each piece is called a part. A member keeps the parts separately from the rows. The parts are stored in the state file,
so a snapshot that is taken between two parts includes the earlier parts. Readers see none of the writes until the
member applies the command's `Executed` record, which follows the parts. If a leader change leaves an incomplete set of
parts, the next `Executed` record discards them.
"""

from collections.abc import Iterator
from typing import Final

import msgspec

from oarlock.machine.checksums import damaged, decoded
from oarlock.machine.interface import Trees
from oarlock.typed.log_entries import UNDECODABLE, Executed, Part, Writes, decode_writes, encode
from oarlock.typed.rows.stored import HEAD, HEAD_RECORDS

PART_BYTES: Final = 256 << 10
ROW_BYTES: Final = 12  # the encoding overhead of a row, in addition to its key and value
_STAGED: Final = b"staged"
_PART: Final = b"part "
_staged_decoder = msgspec.msgpack.Decoder(tuple[int, int, int])


def split(writes: Writes, term: int, serial: int) -> Iterator[bytes]:
    """Yields the encoded parts. A row that is larger than a part spans several parts."""
    number = 0
    for group in _groups(writes):
        data = encode(group)
        for offset in range(0, len(data), PART_BYTES):
            yield encode(
                Part(term, serial, number, data[offset : offset + PART_BYTES], offset + PART_BYTES >= len(data))
            )
            number += 1


def _groups(writes: Writes) -> Iterator[Writes]:
    begin = size = 0
    for position, (key, value) in enumerate(writes):
        row_bytes = len(key) + len(value or b"") + ROW_BYTES
        if size and size + row_bytes > PART_BYTES:
            yield writes[begin:position]
            begin, size = position, 0
        size += row_bytes
    yield writes[begin:]


class StagedParts:
    """Stores the chunks of a command's large writes until all chunks have arrived.

    An instance is valid only within the write transaction that was passed to its constructor.
    """

    def __init__(self, trees: Trees) -> None:
        self._trees = trees
        data = HEAD_RECORDS.get(self._trees, _STAGED)
        staged = (0, 0, 0) if data is None else decoded(_staged_decoder, data)
        self._term, self._serial, self.count = staged

    def add(self, part: Part) -> None:
        if part.number == 0:
            self.discard()
            self._term, self._serial = part.term, part.serial
        if (part.term, part.serial, part.number) == (self._term, self._serial, self.count):
            HEAD_RECORDS.put(self._trees, _key(self.count), bytes([part.complete]) + part.data)
            self.count += 1
            HEAD_RECORDS.put(self._trees, _STAGED, msgspec.msgpack.encode((self._term, self._serial, self.count)))

    def are_complete(self, executed: Executed) -> bool:
        return (executed.term, executed.serial, executed.parts) == (self._term, self._serial, self.count)

    def groups(self) -> Iterator[Writes]:
        pieces: list[bytes] = []
        for number in range(self.count):
            stored = HEAD_RECORDS.require(self._trees, _key(number))
            pieces.append(stored[1:])
            if stored[0]:
                try:
                    writes = decode_writes(b"".join(pieces))
                except UNDECODABLE as error:
                    raise damaged(HEAD, _key(number), "cannot be decoded") from error
                yield writes
                pieces.clear()

    def discard(self) -> None:
        for number in range(self.count):
            HEAD_RECORDS.delete(self._trees, _key(number))
        if self.count:
            HEAD_RECORDS.delete(self._trees, _STAGED)
        self._term = self._serial = self.count = 0


def _key(number: int) -> bytes:
    return _PART + number.to_bytes(4, "big")
