"""Defines `Codec`, which encodes the values of a table or of a `Value`.

* A decoded value is always equal to the value that was encoded. If a value would not survive this round trip, `encode`
  raises an error that names the field or element at fault.
* Encoding a decoded value gives the same bytes again. Comparing the bytes therefore shows whether a command has
  modified the value in place.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Any, NamedTuple

import msgspec

from oarlock.codec import canonical, wire
from oarlock.codec.compiler import compile_type, crashes_msgspec
from oarlock.codec.evolution.fitting import Fitting, Misfit
from oarlock.codec.evolution.generated import Generated
from oarlock.codec.json_schema import canonical_schema
from oarlock.codec.legacy import schema as legacy_schema
from oarlock.codec.legacy.encoding import LegacyCodec, pack
from oarlock.codec.node import STORED, Mismatch, Mode, Node, changed, item_step, too_deep, walk
from oarlock.codec.types.records import Record
from oarlock.codec.types.removal import is_mark
from oarlock.codec.types.scalars import Constants
from oarlock.codec.wire import MAX_DEPTH

_VERIFYING = Mode(quick=True, verifying=True)


class Projection(NamedTuple):
    """Encoded data in the form of a given schema, and the omitted fields that have a default factory."""

    data: bytes
    generated: list[Generated]


class Converter:
    """Converts between bytes and the values of one compiled type. Its methods raise Mismatch."""

    def __init__(self, root: Node, declared: Any = None) -> None:
        """Creates a converter for the compiled type `root`.

        `declared` is the original type annotation, or None. If it is given, decoding tries msgspec's faster decoder
        first where that is safe.
        """
        self.root, self.nodes = root, walk(root)
        self.is_hooked = any(node.hooked for node in self.nodes)
        self.has_removed = any(map(is_mark, self.nodes))
        self.is_native = all(node.native for node in self.nodes)
        self._decode_natively: Callable[[bytes], Any] | None = None
        if declared is not None and self.is_native:
            self._decode_natively = msgspec.msgpack.Decoder(declared, ext_hook=wire.read_extension).decode
        self._is_verified = any(isinstance(node, Record) and (node.after_init or node.validate) for node in self.nodes)

    def encode(self, value: Any, mode: Mode = STORED) -> bytes:
        data = self.write(value, mode)
        if self._is_verified:  # `__post_init__` may reject the value, or change an object that is nested in it.
            rewritten = self.write(self.read(data, _VERIFYING), mode)
            if rewritten != data:
                path = _difference(wire.decode(data), wire.decode(rewritten))
                raise Mismatch(
                    "The value cannot be stored, because it would be read back as a different value: `__post_init__`"
                    " runs on every read, and changes this value",
                    *path,
                )
        return data

    def write(self, value: Any, mode: Mode) -> bytes:
        try:
            try:
                return wire.encode(
                    value if type(value) in self.root.passes else self.root.write(value, MAX_DEPTH, mode)
                )
            except OverflowError, UnicodeEncodeError:
                return wire.encode(self.root.write(value, MAX_DEPTH, changed(mode, quick=False)))
        except RecursionError:
            raise too_deep() from None

    def decode(self, data: bytes) -> Any:
        if self._decode_natively is not None:
            try:
                return self._decode_natively(data)
            except wire.MALFORMED:
                # The nodes are tried next, because they decode more values than msgspec does, such as huge integers.
                pass
        return self.read(data, STORED)

    def read(self, data: bytes, mode: Mode) -> Any:
        try:
            return self.root.read(wire.decode(data), mode)
        except wire.MALFORMED as error:
            raise Mismatch(f"The data is malformed: {error}") from None

    def project(self, data: bytes, schema: str) -> Projection:
        """Encodes `data` again, with only the fields that `schema` stores.

        Raises Misfit if that would lose anything other than defaults, removed fields and `Projection.generated`.
        """
        value = self.decode(data)
        fitting = Fitting(self.root, value, schema)
        projected = self.write(value, changed(STORED, omitted=fitting.omitted))
        restored = added = fitting.added
        if changed_names := [part.field.name for part in added if not part.holds_default]:
            # Nothing is lost if a read computes the same value, for example in `__post_init__`.
            restored = Fitting(self.root, self.decode(projected), schema).added
            if len(restored) != len(added):
                raise Misfit(changed_names[0])
        generated = []
        for part, default in zip(added, restored, strict=True):
            if part.field.is_volatile:
                plain = part.plain()
                later = plain if part.holds_default else default.plain()
                generated.append(Generated(type(part.owner), part.field, plain, later))
            elif not part.holds_default and part.plain() != default.plain():
                raise Misfit(part.field.name)
        return Projection(projected, generated)


def _difference(first: Any, second: Any) -> list[str]:
    """Compares two decoded MessagePack values, and returns the keys and indexes that lead to their first difference.

    The innermost key or index comes first.
    """
    if type(first) is type(second) is wire.Choice:
        return _difference(first.data, second.data)
    if type(first) is type(second) and type(first) in (dict, list) and len(first) == len(second):
        for key in first if type(first) is dict else range(len(first)):
            if (type(first) is list or key in second) and first[key] != second[key]:
                return [*_difference(first[key], second[key]), item_step(key)]
    return []


class Codec[T]:
    """Encodes and decodes the values of one declared type."""

    mutable: bool
    """True if a value of this type may be modified in place, as a list can, or may lose a removed field."""
    has_defaults: bool
    """True if the type has a field with a default. Stored data may lack such a field."""
    has_generated_defaults: bool
    """True if a field has a default factory that may return a different value each time, such as `uuid4`."""
    has_removed: bool
    """True if a field is declared as `Removed`."""
    schema: str
    """The canonical JSON schema."""
    legacy: LegacyCodec[T] | Codec[T]
    """The codec that release 0.2.0 used for this type. It is `self` if that release did not support the type."""

    def __init__(self, declared: Any, name: str) -> None:
        """Raises TypeError for a type that cannot be stored.

        `name` is the name of the table or `Value`, for use in error messages.
        """
        self._name = name
        root, self.legacy = compile_type(declared, name), self
        if not crashes_msgspec(walk(root)):
            with suppress(Exception):  # msgspec raises various exceptions for the types that it does not support.
                self.legacy, self.schema = LegacyCodec(declared), legacy_schema.schema_of(declared)
        self._converter = converter = Converter(root, None if self.legacy is self else declared)
        self.root, self.has_removed = root, converter.has_removed
        if self.legacy is self:
            self.schema = canonical_schema(root)
        self.mutable = self.has_removed or any(node.mutable for node in converter.nodes)
        records = [node for node in converter.nodes if isinstance(node, Record)]
        self.has_defaults = any(not field.required for node in records for field in node.fields)
        self.has_generated_defaults = any(field.is_volatile for node in records for field in node.fields)
        self._options = canonical.Options(canonical.named_classes(converter.nodes))

    def declared_classes(self) -> dict[type, list[str]]:
        """Maps each record class and Enum in the type to the names of its fields."""
        return {
            node.cls: [field.name for field in node.fields] if isinstance(node, Record) else []
            for node in self._converter.nodes
            if isinstance(node, (Record, Constants)) and node.cls is not None
        }

    def encode(self, value: T) -> bytes:
        """Encodes a value, including the fields that have their default value.

        Raises ValueError if decoding the bytes would not give an equal value.
        """
        try:
            return self._converter.encode(value)
        except Mismatch as error:
            raise ValueError(error.describe(self._name)) from None

    def decode(self, data: bytes) -> T:
        """Decodes data in the current encoding or the encoding of release 0.2.0, without checking constraints.

        Raises ValueError if the data does not have the declared type.
        """
        try:
            value: T = self._converter.decode(data)
        except Mismatch as error:
            raise ValueError(error.describe(self._name)) from None
        return value

    def lacks_generated_default(self, data: bytes) -> bool:
        """Returns True if `data` omits a field whose default is generated, as with `default_factory=uuid4`.

        Each `decode` of such data may return a different value. Returns False if `data` does not have the declared
        type.
        """
        generated: set[str] = set()
        try:
            self._converter.read(data, changed(STORED, generated=generated))
        except Mismatch:
            return False
        return bool(generated)

    def canonical(self, value: T) -> bytes:
        """Encodes a value deterministically, and omits the fields that have their default value.

        Use the bytes only to compare values, because `decode` may be unable to read them.
        """
        try:
            if not self._options.named:
                try:
                    return pack(value)
                except TypeError, ValueError, OverflowError, NameError:
                    pass
            self.encode(value)
            return canonical.canonical(value, self._options)
        except Mismatch as error:
            raise ValueError(error.describe(self._name)) from None

    def fits(self, value: T, schema: str) -> bool:
        """Returns True if a class with the older `schema` can read the value without losing anything."""
        if schema == self.schema:
            return True
        try:
            return all(part.is_default for part in self.project(self.encode(value), schema).generated)
        except Misfit:
            return False

    def project(self, data: bytes, schema: str) -> Projection:
        """Works like `Converter.project`, but raises ValueError if the data does not have the declared type."""
        try:
            return self._converter.project(data, schema)
        except Mismatch as error:
            raise ValueError(error.describe(self._name)) from None
