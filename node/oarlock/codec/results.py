"""Defines `Results`, which encodes the return values of one command or query."""

import decimal
import re
from contextlib import suppress
from typing import Any

import msgspec

from oarlock.codec import details, wire
from oarlock.codec.node import RESPONSE, Mismatch, Mode, Node, too_deep
from oarlock.codec.types.untyped import ANY, content_of
from oarlock.codec.values import Converter
from oarlock.codec.wire import MAX_DEPTH

_RETURNING = Mode(quick=True, lenient=True, loose=True)
_SIMPLE = frozenset({type(None), bool, int, str})
_NOT_FINITE = re.compile(rb"\xcb[\x7f\xff][\xf0-\xff]")  # This is the start of NaN or infinity in MessagePack.
_encode_json = msgspec.json.Encoder().encode


class Results:
    def __init__(self, name: str, root: Node, declared: Any) -> None:
        """Creates the codec for the results of the method `name`, whose compiled return type is `root`.

        `declared` is the original annotation, or None. If it is given, decoding tries msgspec's faster decoder first
        where that is safe.
        """
        self._name, self.root = f"{name}()", root
        self._converter = Converter(root, declared)
        nodes = self._converter.nodes
        self._is_regular = all(node.regular for node in nodes)
        self._has_floats = any("number" in node.kinds for node in nodes)
        self._may_have_details = details.may_have_details(nodes)
        self._decimal_context = decimal.getcontext()  # for computed fields and serializers

    def encode(self, value: Any) -> bytes:
        """Encodes a result. Raises ValueError if it cannot be converted to the declared type, or to JSON."""
        try:
            body = self._converter.encode(value, _RETURNING)
            if self._converter.is_hooked:  # A computed field or a serializer may fail.
                self.root.write(self._converter.decode(body), MAX_DEPTH, RESPONSE)
        except Mismatch as error:
            raise ValueError(error.describe(self._name)) from None
        return body

    def decode(self, body: bytes) -> Any:
        try:
            return self._converter.decode(body)
        except Mismatch as error:
            raise ValueError(error.describe(self._name)) from None

    def body_json(self, body: bytes, *, with_details: bool = False) -> bytes:
        """Returns the JSON for an encoded result, even if a newer version of the class produced the result."""
        if self.root is ANY and not _NOT_FINITE.search(body):
            try:
                return _encode_json(msgspec.msgpack.decode(body))
            except wire.MALFORMED:
                pass
        try:
            value = self._converter.decode(body)
            return self.value_json(value) + (self.details_field(value) if with_details else b"")
        except BaseException:  # The command has taken effect, so a failing validator must not hide its result.
            return _encode_json(ANY.write(content_of(wire.decode(body)), 3 * MAX_DEPTH, RESPONSE))

    def value_json(self, value: Any) -> bytes:
        """Returns the JSON for a value, which need not have the declared type.

        Raises ValueError if the value cannot be represented as JSON.
        """
        if self._is_regular or (self.root is ANY and type(value) in _SIMPLE):
            try:
                text = _encode_json(value)
                # msgspec writes null for a float that is not finite.
                if not self._has_floats or b"null" not in text or not _NOT_FINITE.search(wire.encode(value)):
                    return text
            except wire.MALFORMED:
                pass
        try:
            try:
                with decimal.localcontext(self._decimal_context):
                    return _encode_json(self.root.write(value, MAX_DEPTH, RESPONSE))
            except Mismatch:
                return _encode_json(ANY.write(value, MAX_DEPTH, RESPONSE))
        except (Mismatch, RecursionError) as error:
            failure = error if isinstance(error, Mismatch) else too_deep()
        try:
            return _encode_json(value)  # The result of a query may exceed the nesting limit, or be a `msgspec.Raw`.
        except TypeError, ValueError, RecursionError:
            raise ValueError(failure.describe(self._name)) from None

    def details_field(self, value: Any) -> bytes:
        """Returns a comma and the JSON field `details` for a result, or no bytes if the result has no details."""
        if self._may_have_details:
            with suppress(Mismatch, RecursionError):  # The result of a query may exceed the nesting limit.
                if (found := details.collect({"result": value}, in_response=True)) is not None:
                    return b',"details":' + _encode_json(found)
        return b""

    def from_json(self, value: Any, details_json: Any = None) -> Any:
        try:
            result = self.root.read(value, RESPONSE)
            if details_json is None:
                return result
            parsed = msgspec.convert(details_json, details.Details)
            return details.restore({"result": result}, parsed, in_response=True)["result"]
        except Mismatch as error:
            raise ValueError(error.describe(self._name)) from None
