"""Damages a state file in a way that reads cannot detect."""

from __future__ import annotations

import sys
from pathlib import Path

from lmdb.verify import _Verifier

FLAGS, RECORD_COUNT, POINTERS, NODE_HEADER = 18, 20, 24, 8  # the layout of an LMDB page
LEAF = 2


def hide_key(path: Path, key: bytes) -> None:
    """Lowers the record count of each leaf page whose last record has `key`."""
    data = bytearray(path.read_bytes())
    with path.open("rb") as file:
        verifier = _Verifier(file, len(data))
        verifier.verify()

    def number(offset: int) -> int:
        return int.from_bytes(data[offset : offset + 2], sys.byteorder)

    for page in range(2 * verifier.psize, len(data), verifier.psize):
        if number(page + FLAGS) == LEAF and (size := number(page + RECORD_COUNT)) > 2:
            last = page + POINTERS + number(page + POINTERS + size - 2)
            if data.startswith(key, last + NODE_HEADER):
                data[page + RECORD_COUNT : page + RECORD_COUNT + 2] = (size - 2).to_bytes(2, sys.byteorder)
    path.write_bytes(data)
