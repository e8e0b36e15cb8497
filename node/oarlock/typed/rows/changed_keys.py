"""Collects the keys that one transaction writes, so that live queries can find out whether they are affected."""

from typing import Final

from oarlock.typed.rows.source import table_of

MAX_KEYS: Final = 1024
"""The limit on recorded keys. For any further key, only its table is recorded. See rule 33 (bounded resources)."""


class ChangedKeys:
    """The keys that one transaction has changed.

    `keys` lists up to MAX_KEYS changed keys. For each further key, only its table is recorded, in `tables`. Any row of
    a table in `tables` may therefore have changed. If `everything` is True, the result of any query may have changed.
    """

    __slots__ = ("everything", "keys", "tables")

    def __init__(self) -> None:
        self.keys: list[bytes] = []
        self.tables: set[bytes] = set()
        self.everything = False

    def add(self, key: bytes) -> None:
        if len(self.keys) < MAX_KEYS:
            self.keys.append(key)
        else:
            self.tables.add(table_of(key))
