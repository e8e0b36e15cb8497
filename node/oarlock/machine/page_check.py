"""Checks the pages of an LMDB file with py-lmdb's verifier, and corrects one of the verifier's rules.

If a large value shrinks in the transaction that wrote it, LMDB keeps all of its overflow pages, even in a compact copy.
The verifier reports that as damage. Its findings cannot simply be filtered, because it then also miscounts the pages,
and stops after 200 findings. This module therefore overrides a private method.
"""

from __future__ import annotations

import struct
from pathlib import Path
from typing import Any

from lmdb.verify import _Verifier

_EXTENT = struct.Struct("=QQQ")  # the first page, the transaction ID and the number of pages


class _PageVerifier(_Verifier):
    def _bigdata(self, ctx: Any, pgno: int, i: int, buf: bytes, doff: int, dsize: int, want_bytes: bool) -> Any:
        """Checks a value of `dsize` bytes as if it filled its extent. An extent that is too small is still an error."""
        capacity = 0
        if self.eng["has_txnid"] and doff + _EXTENT.size <= self.psize:
            capacity = _EXTENT.unpack_from(buf, doff)[2] * self.psize - self.hdrsz
        size = max(dsize, capacity)
        value = super()._bigdata(ctx, pgno, i, buf, doff, size, want_bytes)  # type: ignore[no-untyped-call]
        return None if value is None else value[:dsize]


def page_problems(path: Path) -> list[str]:
    """Returns the structural problems of the file. Raises OSError, or VerifyError if it is not an LMDB file."""
    with path.open("rb") as file:
        problems: list[str] = _PageVerifier(file, path.stat().st_size).verify()  # type: ignore[no-untyped-call]
    return problems
