"""Finds unknown fields in a request that msgspec or pydantic parses, because both would silently drop them.

If the nodes parse a request themselves, `Fielded` rejects such fields instead.
"""

from typing import Any

from oarlock.codec import wire
from oarlock.codec.node import REQUEST, VALUE_KEY, Node, UnknownField, core_of, item_step, walk
from oarlock.codec.types.containers import Collection, Dict, FixedTuple
from oarlock.codec.types.records import Fielded
from oarlock.codec.types.unions import Union

_Attempts = dict[tuple[int, int], UnknownField | None]


class UnknownFields:
    """Checks the plain data for one compiled type. Data of the wrong type passes, because its parser reports that."""

    def __init__(self, root: Node) -> None:
        nodes = walk(root)
        self._root = root
        # Only the nodes that can contain a record are visited.
        self._relevant = {node for node in nodes if any(isinstance(part, Fielded) for part in walk(node))}
        self._nested = {
            node: [(key, part) for key, part in node.request_keys.items() if part in self._relevant]
            for node in nodes
            if isinstance(node, Fielded)
        }

    def check(self, data: Any) -> None:
        """Raises UnknownField or RecursionError."""
        self._check(self._root, data, {})

    def _check(self, node: Node, data: Any, attempts: _Attempts) -> None:
        if type(data) not in (dict, list, tuple) or node not in self._relevant:
            return
        node = core_of(node)
        if isinstance(node, Union):
            self._check_union(node, data, attempts)
            return
        for key, part, item in self._parts(node, data):
            try:
                self._check(part, item, attempts)
            except UnknownField as error:
                raise error.at(item_step(key)) from None

    def _parts(self, node: Node, data: Any) -> list[tuple[Any, Node, Any]]:
        """Checks the keys of a record. Returns the key, the node and the data of each part."""
        if type(data) is dict:
            if isinstance(node, Fielded):
                if not node.closed:  # The parser checks such a class itself, after validators have renamed any keys.
                    node.reject_unknown(data)
                return [(key, part, data[key]) for key, part in self._nested[node] if key in data]
            return [(key, node.value, item) for key, item in data.items()] if isinstance(node, Dict) else []
        if isinstance(node, Collection):
            return [(position, node.item, item) for position, item in enumerate(data)]
        if isinstance(node, Fielded) and node.as_array:
            values = node.by_key(data, strict=True)
            return [(field.key, field.node, values.get(field.key)) for field in node.fields]
        return list(zip(range(len(data)), node.items, data, strict=False)) if isinstance(node, FixedTuple) else []

    def _check_union(self, node: Union, data: Any, attempts: _Attempts) -> None:
        """Accepts the data if it suits any alternative. Without `attempts`, nested unions take exponential time."""
        key = id(node), id(data)
        if key not in attempts:
            attempts[key] = self._closest_error(node, data, attempts)
        if (error := attempts[key]) is not None:
            raise UnknownField(error.reason, *error.path)

    def _closest_error(self, node: Union, data: Any, attempts: _Attempts) -> UnknownField | None:
        if type(data) is dict and VALUE_KEY in data:
            return None  # The nodes parse a labeled value.
        kind, errors = wire.kind_of(data), []
        for candidate in node.order_candidates(data, kind, REQUEST):
            if kind in candidate.kinds:
                try:
                    self._check(candidate, data, attempts)
                except UnknownField as error:
                    errors.append(error)
                    continue
                if _can_hold(core_of(candidate), data):
                    return None
        return max(errors, key=lambda error: len(error.path), default=None)


def _can_hold(node: Node, data: Any) -> bool:
    """Returns False if the keys rule out an alternative, so that the parser would select a different one."""
    if not isinstance(node, Fielded) or type(data) is not dict:
        return True
    missing = [field for field in node.fields if field.required and field.init and field.request_key not in data]
    other_aliases = data.keys() - {field.request_key for field in node.fields}
    return (not missing or bool(other_aliases)) and not (node.closed and data.keys() - node.request_keys.keys())
