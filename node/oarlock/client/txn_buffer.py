"""A transaction while a program writes it: what it has read, at one revision, and what it wants to write."""

from __future__ import annotations

from typing import Any

from oarlock.client.encoding import to_base64, to_bytes
from oarlock.client.responses import Item


class TxnBuffer:
    def __init__(self) -> None:
        self.revision: int | None = None  # of the store, with the first read
        self.read: dict[str, Item | None] = {}
        self.written: dict[str, bytes | None] = {}  # None: deleted

    def known(self, key: str) -> bool:
        return key in self.written or key in self.read

    def text(self, key: str) -> str | None:
        """As the transaction sees it: with what it has written itself."""
        if key in self.written:
            value = self.written[key]
            return None if value is None else value.decode()
        item = self.read[key]
        return None if item is None else item.text

    def write(self, key: str, value: object) -> None:
        """Numbers are written as text."""
        self.written[key] = to_bytes(value if isinstance(value, (bytes, bytearray, memoryview)) else _text(value))

    def body(self) -> dict[str, Any]:
        """All of it, if nobody has changed what was read."""
        compares = [
            {"key_b64": _name(key), "mod_revision": item.revision if item else 0} for key, item in self.read.items()
        ]
        writes = [
            {"delete_b64": _name(key)} if value is None else {"put_b64": _name(key), "value_b64": to_base64(value)}
            for key, value in self.written.items()
        ]
        return {"if": compares, "then": writes}


def _name(key: str) -> str:
    return to_base64(to_bytes(key))


def _text(value: object) -> str:
    return value if isinstance(value, str) else str(value)
