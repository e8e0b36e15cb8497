"""Defines `Node`, which converts the values of one declared type to plain data and back.

Plain data consists of the lists, dicts and scalars that MessagePack or JSON can encode directly.

A declared type is compiled into a graph of nodes, which has cycles if the type is recursive. The same graph serves
stored values, arguments and results, as MessagePack and as JSON. A `Mode` selects the purpose and the format of each
conversion.
"""

import copy
from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from decimal import Decimal
from typing import Any, Self

import msgspec

from oarlock.codec import wire
from oarlock.codec.legacy.encoding import pack
from oarlock.codec.wire import MAX_DEPTH
from oarlock.errors import Error

TYPE_KEY, VALUE_KEY = "$type", "$value"  # In JSON, these keys identify an ambiguous alternative of a union.


class Mismatch(Exception):
    """A value does not match its declared type.

    `path` lists the field names and indexes that lead to the wrong value, from the innermost to the outermost.
    """

    def __init__(self, reason: str, *path: str) -> None:
        super().__init__(reason)
        self.reason, self.path = reason, list(path)

    def at(self, step: str) -> Self:
        self.path.append(step)
        return self

    def describe(self, root: str) -> str:
        steps = self.path[::-1]
        if len(steps) > 24:
            steps = [*steps[:16], "..", *steps[-4:]]
        path = (root + "".join(steps)).removeprefix(".")
        return f"{self.reason} - at `{path}`" if path else self.reason


class Withheld(Mismatch):
    """A value is a placeholder for data that a response has withheld."""


class UnknownField(Mismatch):
    """An object has a field that its class does not declare."""


def too_deep() -> Mismatch:
    return Mismatch(f"A value can be nested in at most {MAX_DEPTH} levels, and cannot contain itself")


def item_step(key: Any) -> str:
    """Formats a dict key for the location in an error message, for example as `.name` or `[42]`."""
    if type(key) is str and key.isidentifier() and len(key) <= 40:
        return f".{key}"
    is_short = type(key) is str or (type(key) is int and key.bit_length() < 128)
    return f"[{key!a:.42}]" if is_short else "[...]"


@contextmanager
def user_code() -> Iterator[None]:
    """Converts an exception from a validator or a `__post_init__` to a Mismatch. `Rejected` is not converted."""
    try:
        yield
    except Error, Mismatch, RecursionError:
        raise
    except Exception as error:
        raise Mismatch(str(error) or type(error).__name__) from error


class Sent(msgspec.Struct):
    """Records what the client sent for one object in a request.

    The record shows which values came from the client, and which were set later by default factories or validators.
    """

    instance: Any  # The reference keeps the object's ID from being reused.
    absent: frozenset[str] = frozenset()
    data: Any = msgspec.UNSET


class Mode(msgspec.Struct, frozen=True):
    """The options of one conversion."""

    json: bool = False
    """If True, the plain data is JSON instead of MessagePack."""
    request: bool = False
    """True if the JSON is a request with arguments, and False if it is a response with a result."""
    binding: bool = False
    """True if `write` is checking the arguments of a Python call."""
    strict: bool = False
    """True for the arguments of a new call, whose records must not have unknown fields."""
    in_model: bool = False
    """If True, the value is part of a pydantic model in a JSON request, or in the arguments of a Python call.

    pydantic parses the JSON, and uses its own rules to choose among the alternatives of a union.
    """
    text: bool = False
    """If True, a string may represent a number, a boolean or null, as in a URL."""
    quick: bool = False
    """If True, lists and dicts may copy their scalar elements without checking each element, which is faster.

    An integer that is too large, or a string with a lone surrogate, is then detected only by the encoder.
    """
    lenient: bool = False
    """If True, a value of the wrong type is converted to the declared type even if the two values are not equal.

    For example, a tuple is converted to a list.
    """
    loose: bool = False
    """If True, a value of the type `Any` is reduced to lists, dicts and scalars, instead of being preserved exactly."""
    constraints: bool = False
    """If True, `read` checks constraints."""
    validators: bool = False
    """If True, `read` also calls the validator functions in `Annotated`."""
    fresh: bool = False
    """True if `read` is parsing new input, whose fields `__post_init__` and pydantic may change.

    False if `read` is restoring stored data, whose fields must keep their stored values.
    """
    verifying: bool = False
    """True if `read` is decoding a value that has just been encoded, to check that it can be read back.

    An exception in `__post_init__` then makes `read` fail.
    """
    generated: set[str] | None = None
    """Collects the names of the absent fields for which `read` has generated a value.

    A field is included only if its default factory may return a different value each time.
    """
    omitted: dict[tuple[Node, int], list[str]] | None = None
    """Maps the node and the ID of an object to the keys of the fields that `write` omits from that object."""
    sent: dict[int, Sent] | None = None
    attempts: dict[tuple[int, int], tuple[Any, Any]] | None = None
    """Caches the result of each attempt to read a union.

    Without this cache, nested unions could take exponential time.
    """


changed = msgspec.structs.replace

STORED = Mode(quick=True)
CONVERTING = Mode(fresh=True)
REQUEST = Mode(json=True, request=True, constraints=True, validators=True, fresh=True)
RESPONSE = Mode(json=True, loose=True)


class Node:
    """Converts the values of one declared type. Both `write` and `read` raise Mismatch."""

    name = ""
    """The type as a user would write it, without module names."""
    kinds: frozenset[str] = frozenset()
    """The JSON Schema types, such as "string" or "object", in which values of this type are stored."""
    classes: tuple[type, ...] = ()
    """The classes of the values that `read` returns."""
    passes: frozenset[type] = frozenset()
    """The classes whose instances MessagePack or JSON can encode directly, without any conversion."""
    empty: Callable[[], Any] | None = None
    """The `default_factory`, such as `list`, to give a decoded `defaultdict` if its values have this node's type."""

    # Each of these flags describes only the node itself, without its children.
    mutable = False
    native = True
    """True if decoding may try msgspec's faster decoder for this type.

    That decoder may reject valid data, but any value that it returns is the same value that `read` would return.
    """
    regular = True
    """True if msgspec encodes values of this type to the same JSON as `write` does, except for NaN and infinity."""
    hooked = False
    """True if `read` runs the user's code, such as a validator or `__post_init__`."""
    foreign = False
    """True if pydantic would misread the JSON for this type.

    Oarlock then decodes the JSON itself, and gives pydantic the decoded value.
    """

    def children(self) -> Iterable[Node]:
        return ()

    def finish(self) -> None:
        """Computes the attributes that depend on the child nodes. It is called after the whole type has been
        compiled."""

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        """Converts a value to data that MessagePack or JSON can encode. `depth` is how many more levels may be
        nested."""
        raise NotImplementedError

    def read(self, data: Any, mode: Mode) -> Any:
        raise NotImplementedError

    def distance(self, data: Any, mode: Mode) -> int | None:
        """Counts the keys in `data` that are not fields of this type. A union uses it to find the best match.

        Returns None if the tag in `data` names a different type.
        """
        return 0

    def convert(self, value: Any, depth: int, mode: Mode) -> Any:
        """Works like `write` for a value that does not have the declared type, such as an int where a float is
        declared.

        The value is first converted to the declared type. Unless `mode.lenient` is set, the converted value must be
        equal to the original.

        A dataclass, a Struct, an attrs instance or a pydantic model is never converted to a different class, because
        its original class and any additional fields would be lost.
        """
        if is_record(value):
            if isinstance(value, self.classes):
                raise Mismatch(
                    f"Expected `{self.name}`, got its subclass `{type(value).__name__}`, which would be read back as"
                    " the base class; declare a union of the classes"
                )
            raise self.unexpected(value)
        try:
            converted = self.read(wire.decode(pack(value)), changed(CONVERTING, strict=mode.strict))
        except Mismatch as error:
            if mode.lenient and (error.path or type(error) is UnknownField):
                raise
        except wire.MALFORMED:
            pass
        else:
            if type(converted) in self.classes and (mode.lenient or converted == value):
                return self.write(converted, depth, mode)
        raise self.unexpected(value)

    def unexpected(self, value: Any, mode: Mode = STORED) -> Mismatch:
        actual_type = "float" if mode.json and type(value) is Decimal else type(value).__name__
        return Mismatch(f"Expected `{self.name}`, got `{'None' if value is None else actual_type}`")


class Wrapper(Node):
    """The base class of the nodes that add something, such as constraints, to the node `inner`.

    A wrapper encodes values in the same way as `inner`.
    """

    def __init__(self, inner: Node) -> None:
        self.inner = inner

    def children(self) -> Iterable[Node]:
        return (self.inner,)

    def finish(self) -> None:
        inner = self.inner
        self.name, self.kinds, self.classes, self.empty = inner.name, inner.kinds, inner.classes, inner.empty

    def around(self, inner: Node) -> Self:
        """Returns a copy of this wrapper that wraps the given node instead."""
        other = copy.copy(self)
        other.inner = inner
        other.finish()
        return other

    def unwrap(self, value: Any) -> Any:
        return value

    def write(self, value: Any, depth: int, mode: Mode) -> Any:
        return self.inner.write(value, depth, mode)

    def distance(self, data: Any, mode: Mode) -> int | None:
        return self.inner.distance(data, mode)


def core_of(node: Node) -> Node:
    """Unwraps any `Wrapper` nodes, such as those for constraints, and returns the innermost node."""
    while isinstance(node, Wrapper):
        node = node.inner
    return node


def is_record(value: Any) -> bool:
    """Returns True for an instance of a dataclass, a Struct, an attrs class or a pydantic model."""
    marks = ("__dataclass_fields__", "__struct_fields__", "__attrs_attrs__", "__pydantic_fields__")
    return any(hasattr(type(value), mark) for mark in marks)


def walk(root: Node) -> list[Node]:
    """Returns every node of a graph once. Except in a cycle, a node comes after its children."""
    seen: set[int] = set()
    nodes: list[Node] = []

    def visit(node: Node) -> None:
        if id(node) not in seen:
            seen.add(id(node))
            for child in node.children():
                visit(child)
            nodes.append(node)

    visit(root)
    return nodes
