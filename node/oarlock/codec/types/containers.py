"""Defines the `Node` classes that convert lists, sets, tuples and dicts.

A dict keeps its order. A set is sorted by the encoding of its elements, so that equal sets have equal bytes.
"""

import functools
from collections import defaultdict, deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

import msgspec

from oarlock.codec import wire
from oarlock.codec.node import Mismatch, Mode, Node, changed, item_step, too_deep, user_code

COLLECTIONS = (list, tuple, set, frozenset, deque)
_CODES = {tuple: wire.Code.TUPLE, set: wire.Code.SET, frozenset: wire.Code.FROZENSET}


def write_items(node: Node, value: Any, depth: int, mode: Mode) -> list[Any]:
    """Returns the plain data for each element of a collection."""
    if not depth:
        raise too_deep()
    if mode.quick and node.passes.issuperset(map(type, value)):
        written = list(value)
    else:
        written, write = [], node.write
        try:
            for item in value:
                written.append(write(item, depth - 1, mode))
        except Mismatch as error:
            raise error.at(f"[{len(written)}]") from None
    if isinstance(value, (set, frozenset)):
        written.sort(key=msgspec.json.encode if mode.json else wire.encode)
    return written


def with_class(value: Any, items: list[Any]) -> Any:
    """Wraps the converted `items` in a MessagePack extension that records the collection's class, such as set or deque.

    The items of a list are returned unwrapped.
    """
    if isinstance(value, deque):
        return wire.extension(wire.Code.DEQUE, [value.maxlen, items])
    code = next((code for cls, code in _CODES.items() if isinstance(value, cls)), None)
    return items if code is None else wire.extension(code, items)


class Collection(Node):
    """The node for a list, a set, a deque or a variable-length tuple.

    An abstract type such as `Sequence` accepts several classes. `cls` is the default class, and `others` lists the
    other accepted classes. A value of a class in `others` keeps that class when it is stored and read back.
    """

    kinds = frozenset({"array"})

    def __init__(self, cls: type, item: Node, others: tuple[type, ...] = ()) -> None:
        self.cls, self.item, self.others = cls, item, others
        self.classes, self.empty = (cls, *others), cls
        self.mutable = cls not in (tuple, frozenset)
        self._accepted = (set, frozenset) if cls in (set, frozenset) else self.classes

    def children(self) -> Iterable[Node]:
        return (self.item,)

    def finish(self) -> None:
        self.name = f"{self.cls.__name__}[{self.item.name}{', ...' if self.cls is tuple else ''}]"

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        if not isinstance(value, COLLECTIONS if mode.lenient else self._accepted):
            raise self.unexpected(value)
        items = write_items(self.item, value, depth, mode)
        if type(value) is list or mode.json:
            return items
        is_bounded = self.cls is deque and isinstance(value, deque) and value.maxlen is not None
        if is_bounded or (isinstance(value, self.others) and not mode.loose):
            return with_class(value, items)
        return items if self.mutable else tuple(items)  # A dict key must be hashable.

    def read(self, data: Any, mode: Mode) -> Any:
        if type(data) not in COLLECTIONS:
            raise self.unexpected(data, mode)
        if mode.quick and self.item.passes.issuperset(map(type, data)):
            items = data
        else:
            items, read = [], self.item.read
            try:
                for item in data:
                    items.append(read(item, mode))
            except Mismatch as error:
                raise error.at(f"[{len(items)}]") from None
        cls = type(data) if type(data) in self.others else self.cls
        if cls is deque:
            return deque(items, getattr(data, "maxlen", None))
        try:
            return cls(items)
        except TypeError as error:
            raise Mismatch(f"The elements of a set must be hashable: {error}") from None


class FixedTuple(Node):
    kinds = frozenset({"array"})
    classes = (tuple,)

    def __init__(self, items: Sequence[Node]) -> None:
        self.items = items

    def children(self) -> Iterable[Node]:
        return self.items

    def finish(self) -> None:
        self.name = f"tuple[{', '.join(item.name for item in self.items)}]"

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        if not isinstance(value, (tuple, list) if mode.lenient else tuple):
            raise self.unexpected(value)
        if not depth:
            raise too_deep()
        written = []
        for node, item in self._pair_with_nodes(value):
            try:
                written.append(node.write(item, depth - 1, mode))
            except Mismatch as error:
                raise error.at(f"[{len(written)}]") from None
        return tuple(written)

    def read(self, data: Any, mode: Mode) -> Any:
        if type(data) not in (list, tuple):
            raise self.unexpected(data, mode)
        elements = []
        for node, item in self._pair_with_nodes(data):
            try:
                elements.append(node.read(item, mode))
            except Mismatch as error:
                raise error.at(f"[{len(elements)}]") from None
        return tuple(elements)

    def _pair_with_nodes(self, items: Any) -> Iterable[tuple[Node, Any]]:
        if len(items) != len(self.items):
            raise Mismatch(f"Expected `{self.name}` of length {len(self.items)}, got length {len(items)}")
        return zip(self.items, items, strict=True)


def write_pairs(keys: Node, values: Node, value: Mapping[Any, Any], depth: int, mode: Mode) -> list[tuple[Any, Any]]:
    """Returns the plain data for each key and value of a mapping."""
    pairs = []
    for key, item in value.items():
        try:
            written = keys.write(key, depth - 1, mode)
        except Mismatch as error:
            raise Mismatch(f"Invalid key: {error.reason}", item_step(key)) from None
        try:
            pairs.append((written, values.write(item, depth - 1, mode)))
        except Mismatch as error:
            raise error.at(item_step(key)) from None
    return pairs


def write_values(node: Node, value: Mapping[Any, Any], depth: int, mode: Mode) -> dict[Any, Any]:
    """Converts the values of a mapping with `node`, and copies the keys unchanged.

    Use this fast path only if the keys need no conversion and `mode.quick` is True.
    """
    written, passes = {}, node.passes
    for key, item in value.items():
        try:
            written[key] = item if type(item) in passes else node.write(item, depth - 1, mode)
        except Mismatch as error:
            raise error.at(item_step(key)) from None
    return written


def as_map(pairs: list[tuple[Any, Any]], code: wire.Code) -> Any:
    """Returns the key-value pairs as a dict, which MessagePack encodes as a map.

    If the keys are not hashable or not distinct, returns the pairs wrapped in the MessagePack extension type `code`
    instead.
    """
    with suppress(TypeError):
        if len(mapping := dict(pairs)) == len(pairs):
            return mapping
    return wire.extension(code, pairs)


def as_object(pairs: list[tuple[Any, Any]]) -> Any:
    """Returns the key-value pairs as a dict with string keys, for use as a JSON object.

    Returns the list of pairs unchanged if the keys cannot be written as distinct strings.
    """
    mapping = {}
    for key, item in pairs:
        if type(key) is not str:
            if wire.kind_of(key) not in ("string", "integer", "number"):
                return pairs
            key = msgspec.json.encode(key).decode().strip('"')
        mapping[key] = item
    return mapping if len(mapping) == len(pairs) else pairs


class Dict(Node):
    """A dict, an OrderedDict, a Counter or a defaultdict.

    In JSON, a dict whose keys cannot be written as strings is a list of `[key, value]` pairs.
    """

    kinds = frozenset({"object"})
    mutable = True

    def __init__(self, cls: type, key: Node, value: Node) -> None:
        self.cls, self.key, self.value = cls, key, value
        self.classes = (cls,)

    def children(self) -> Iterable[Node]:
        return self.key, self.value

    def finish(self) -> None:
        self.name = f"{self.cls.__name__}[{self.key.name}, {self.value.name}]"
        self.empty = functools.partial(self._build, {})
        textual = self.key.kinds & {"string", "integer", "number"}
        self.always_pairs = not textual
        self.has_simple_keys = len(self.key.kinds) == len(textual) == 1 and len(self.key.classes) == 1
        self.regular = self.has_simple_keys
        self.foreign = not self.has_simple_keys and self.key.kinds != wire.KINDS

    def _build(self, items: dict[Any, Any]) -> Any:
        if self.cls is defaultdict:
            return defaultdict(self.value.empty, items)
        return self.cls(items)

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        if type(value) is not dict and not isinstance(value, Mapping):
            raise self.unexpected(value)
        if not depth:
            raise too_deep()
        if self.cls is defaultdict and not mode.lenient:
            self._check_factory(getattr(value, "default_factory", None))
        if mode.quick and self.key.passes.issuperset(map(type, value)):
            return write_values(self.value, value, depth, mode)
        pairs = write_pairs(self.key, self.value, value, depth, mode)
        if not mode.json:
            return as_map(pairs, wire.Code.PAIRS)
        # For compatibility, a response is a JSON object if the keys are a mix of numbers and strings, or have no
        # declared type.
        is_exempt = self.has_simple_keys or (not mode.request and set(self.key.classes) <= {int, float, str})
        is_ambiguous = not is_exempt and any(type(key) is not str for key, _ in pairs)
        return pairs if self.always_pairs or is_ambiguous else as_object(pairs)

    def _check_factory(self, factory: Any) -> None:
        empty = self.value.empty
        if factory is None or factory is empty or empty is None:
            return
        with user_code():
            actual, expected = factory(), empty()
        if actual != expected or getattr(actual, "maxlen", None) is not None:
            raise Mismatch(
                f"A defaultdict is read back with the default {expected!r}, so its factory must return that value;"
                " use a dict and `setdefault` for other defaults"
            )

    def read(self, data: Any, mode: Mode) -> Any:
        if type(data) is dict:
            pairs: Iterable[Any] = data.items()
        elif type(data) is wire.Pairs:
            pairs = data.items
        elif mode.json and not self.has_simple_keys and _is_pairs(data):
            pairs = data
        else:
            raise self.unexpected(data, mode)
        elements = {}
        is_object = mode.json and type(data) is dict
        for key, item in pairs:
            try:
                restored = self._read_key(key, mode) if is_object else self.key.read(key, mode)
                hash(restored)
            except (Mismatch, TypeError) as error:
                raise Mismatch(f"Invalid key: {error}", item_step(key)) from None
            try:
                elements[restored] = self.value.read(item, mode)
            except Mismatch as error:
                raise error.at(item_step(key)) from None
        return elements if self.cls is dict else self._build(elements)

    def _read_key(self, key: str, mode: Mode) -> Any:
        """Converts a key of a JSON object to the declared key type. JSON keys are always strings, even for numbers."""
        if "string" in self.key.kinds:
            with suppress(Mismatch):
                return self.key.read(key, mode)
        return self.key.read(key, changed(mode, text=True))


def _is_pairs(data: Any) -> bool:
    return type(data) is list and all(type(pair) is list and len(pair) == 2 for pair in data)
