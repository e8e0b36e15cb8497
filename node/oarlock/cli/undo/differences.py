"""Compares two listings of keys, and decides what an undo does with each difference. This module performs no I/O."""

from collections.abc import Iterable, Iterator
from typing import Literal, NamedTuple

from msgspec import Struct

Action = Literal["create", "update", "delete", "skip"]


class Version(NamedTuple):
    key: bytes
    value: bytes
    mod_revision: int
    lease: int


class Difference(Struct, frozen=True, array_like=True):
    """A key that differs. A value is None where the key is absent, and `mod_revision` is the current one, or 0."""

    key: bytes
    earlier: bytes | None
    current: bytes | None
    mod_revision: int
    leased: bool

    @property
    def action(self) -> Action:
        """A key with a lease, then or now, is skipped. It belongs to a running program, such as a lock's holder."""
        if self.leased:
            return "skip"
        return "create" if self.current is None else "delete" if self.earlier is None else "update"


def disjoint(prefixes: Iterable[bytes]) -> list[bytes]:
    """Sorts the prefixes, and drops each prefix that another covers."""
    kept: list[bytes] = []
    for prefix in sorted(prefixes):
        if not kept or not prefix.startswith(kept[-1]):
            kept.append(prefix)
    return kept


def compare(earlier: Iterator[Version], current: Iterator[Version]) -> Iterator[Difference]:
    """Yields the keys whose value or lease differs. Both listings must be sorted by key."""
    old, new = next(earlier, None), next(current, None)
    while old or new:
        if old and new and old.key == new.key:
            if (old.value, old.lease) != (new.value, new.lease):
                yield Difference(old.key, old.value, new.value, new.mod_revision, bool(old.lease or new.lease))
            old, new = next(earlier, None), next(current, None)
        elif old and (not new or old.key < new.key):
            yield Difference(old.key, old.value, None, 0, bool(old.lease))
            old = next(earlier, None)
        elif new:
            yield Difference(new.key, None, new.value, new.mod_revision, bool(new.lease))
            new = next(current, None)
