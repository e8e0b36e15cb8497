"""Visits the parts of a Python value, and replaces some of them without modifying the value.

With a deterministic `set_order`, a value and the copy that is decoded from its JSON are visited in the same order.
"""

import copy
from collections import deque
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple

import msgspec

from oarlock.codec.node import is_record
from oarlock.codec.types.containers import COLLECTIONS
from oarlock.codec.types.scalars import PRIMITIVES, SCALARS


class Traversal(NamedTuple):
    visit: Callable[[Any, str], Any]
    """Receives each part that is not a primitive, together with its path, and returns the part or its replacement.

    A path consists of the names of fields, as in `meeting.start`. It does not include indexes or dict keys.
    """
    field_names: Callable[[type], Iterable[str]]
    """Returns the names of the fields to visit in a class such as a dataclass."""
    set_order: Callable[[Any], Any] = id
    """Returns the key by which the elements of a set are sorted."""

    def apply(self, value: Any, path: str) -> Any:
        """Returns the value with its replacements. Only the objects that contain a replacement are copied."""
        if type(value) in PRIMITIVES:
            return value
        if isinstance(value, COLLECTIONS):
            value = self._collection(value, path)
        elif isinstance(value, dict):
            value = self._mapping(value, path)
        elif type(value) not in SCALARS and is_record(value):
            value = self._record(value, path)
        return self.visit(value, path)

    def _collection(self, value: Any, path: str) -> Any:
        if PRIMITIVES.issuperset(map(type, value)):
            return value
        old = value
        if isinstance(value, (set, frozenset)):
            old = sorted(value, key=self.set_order)
        new = [self.apply(item, path) for item in old]
        if all(before is after for before, after in zip(old, new, strict=True)):
            return value
        if isinstance(value, tuple):
            return tuple.__new__(type(value), new)
        return deque(new, value.maxlen) if isinstance(value, deque) else type(value)(new)

    def _mapping(self, value: dict[Any, Any], path: str) -> Mapping[Any, Any]:
        # A decoder may reorder the keys of a TypedDict.
        keys = sorted(value) if all(isinstance(key, str) for key in value) else value
        pairs = {key: (self.apply(key, path), self.apply(value[key], path)) for key in keys}
        if all(new_key is key and item is value[key] for key, (new_key, item) in pairs.items()):
            return value
        duplicate = copy.copy(value)
        duplicate.clear()
        duplicate.update(dict(pairs[key] for key in value))
        return duplicate

    def _record(self, value: Any, path: str) -> Any:
        duplicate = value
        for name in self.field_names(type(value)):
            old = getattr(value, name, None)
            if type(old) not in PRIMITIVES and (new := self.apply(old, f"{path}.{name}")) is not old:
                duplicate = copy.copy(value) if duplicate is value else duplicate
                assign = msgspec.structs.force_setattr if isinstance(value, msgspec.Struct) else object.__setattr__
                assign(duplicate, name, new)
        return duplicate
