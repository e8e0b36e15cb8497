"""Converts JSON requests to serialized protobuf messages, following protobuf's JSON mapping as etcd does.

* A field may be named as in the `.proto` file, or in camel case. `null` leaves a field unset.
* etcd ignores unknown fields, and the operand of a comparison that does not belong to its `target`. A strict request
  rejects both, because a misspelled field would make a write unconditional, or erase a value.
* A field that is given twice is an error, and so is an unknown enum name, because a guess could change the meaning of
  a transaction.
* The number of values in a request is limited, so that parsing cannot block the event loop.
"""

import binascii
import contextlib
import json
import re
from collections.abc import Callable
from decimal import Decimal
from functools import cache, partial
from typing import Any, Final, NamedTuple

from google.protobuf.descriptor import Descriptor, FieldDescriptor
from google.protobuf.message import Message

from oarlock.api.etcd.errors import own_error
from oarlock.api.etcd.large_txn import NESTING_LIMIT
from oarlock.api.http.json_body import MAX_PARTS
from oarlock.api.rpc import Code, RpcError
from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.etcd_messages import is_repeated
from oarlock.service.long_operations import Steps, complete

MAX_DEPTH: Final = 100  # Protobuf's parser has the same limit on nested messages.

_OPERAND: Final = "target_union"  # the oneof of a comparison
_TARGETS: Final = {
    "version": "VERSION",
    "create_revision": "CREATE",
    "mod_revision": "MOD",
    "value": "VALUE",
    "lease": "LEASE",
}
_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]{0,24})(\.[0-9]{1,25})?([eE][+-]?[0-9]{1,2})?")
_URL_SAFE: Final = bytes.maketrans(b"-_", b"+/")
_STRUCTURE: Final = re.compile(rb'[{}"]')
_IN_STRING: Final = re.compile(rb'["\\]')
_NOT_SPACE: Final = re.compile(rb"[^ \t\r\n]")


class _Object(tuple[tuple[str, Any], ...]):
    """A JSON object as a tuple of name-value pairs. Unlike a dictionary, the tuple preserves duplicate names."""


class _Number(str):
    """A JSON number that is kept as text, because a `float` cannot hold every 64-bit integer exactly."""


class _Field(NamedTuple):
    name: str
    slot: str  # A request may set each slot once. All fields of a oneof have the same slot.
    repeated: bool
    convert: Callable[[Any], Any] | None  # It is None for a message, and raises ValueError for an invalid value.


def _reject_constant(name: str) -> None:
    raise ValueError(f"{name} is not a JSON value")


_DECODER: Final = json.JSONDecoder(
    object_pairs_hook=_Object, parse_int=_Number, parse_float=_Number, parse_constant=_reject_constant
)


def invalid(reason: str) -> RpcError:
    return own_error(Code.INVALID_ARGUMENT, f"oarlock: invalid request body: {reason}")


def _too_many_values(limit: int = MAX_PARTS) -> RpcError:
    return invalid(f"it has more than {limit} values; split it into several requests")


def parse_request(document: bytes, request_type: type[Message], *, is_strict: bool = False) -> bytes:
    """Returns the serialized message for one JSON document. An empty document means `{}`. Raises RpcError."""
    return complete(parse_in_steps(document, request_type, MAX_PARTS, is_strict=is_strict))


def parse_in_steps(
    document: bytes, request_type: type[Message], max_values: int, *, is_strict: bool = False
) -> Steps[bytes]:
    if len(document) > max_values and sum(map(document.count, (b",", b"{", b"["))) > max_values:
        raise _too_many_values(max_values)
    yield
    try:
        members = _DECODER.decode(document.decode().strip() or "{}")
    except RecursionError:
        raise invalid("it is nested too deeply") from None
    except ValueError as error:
        raise invalid(str(error)) from None
    if not isinstance(members, _Object):
        raise invalid("a request must be a JSON object")
    yield
    request = request_type()
    yield from _fill_message(request, members, 0, is_strict)
    yield
    return request.SerializeToString()


def _fill_message(message: Any, members: _Object, depth: int, is_strict: bool) -> Steps[None]:
    if depth > MAX_DEPTH:
        raise invalid(f"it has more than {MAX_DEPTH} levels of nested messages; {NESTING_LIMIT}")
    fields = _fields_of(message.DESCRIPTOR)
    names_by_slot: dict[str, str] = {}
    for name, value in members:
        field = fields.get(name)
        if field is None and is_strict and value is not None:
            raise _unknown_field(name, message.DESCRIPTOR)
        if field is None or value is None:
            continue
        if field.slot in names_by_slot:
            raise invalid(f'the field "{name}" conflicts with the earlier field "{names_by_slot[field.slot]}"')
        names_by_slot[field.slot] = name
        try:
            if not field.repeated:
                if field.convert is not None:
                    setattr(message, field.name, field.convert(value))
                else:
                    getattr(message, field.name).SetInParent()
                    yield from _fill_message(getattr(message, field.name), _parse_object(value), depth + 1, is_strict)
            elif not isinstance(value, list):
                raise ValueError("expected an array")
            elif field.convert is not None:
                getattr(message, field.name).extend([field.convert(item) for item in value])
            else:
                for item in value:
                    yield
                    yield from _fill_message(
                        getattr(message, field.name).add(), _parse_object(item), depth + 1, is_strict
                    )
        except ValueError as error:
            raise invalid(f'the field "{name}" of {message.DESCRIPTOR.name} is invalid: {error}') from None
    if is_strict and _OPERAND in names_by_slot:
        _check_operand(message, names_by_slot[_OPERAND])


def _unknown_field(name: str, descriptor: Descriptor) -> RpcError:
    supported = ", ".join(field.name for field in descriptor.fields) or "none"
    return invalid(f"{descriptor.name} has no field {json.dumps(name[:64])}; supported fields: {supported}")


def _check_operand(compare: Any, name: str) -> None:
    target = _TARGETS[compare.WhichOneof(_OPERAND)]
    if compare.target != pb.Compare.CompareTarget.Value(target):
        raise invalid(f'a comparison with the field "{name}" needs "target": "{target}"')


@cache
def _fields_of(descriptor: Descriptor) -> dict[str, _Field]:
    fields = {}
    for field in descriptor.fields:
        slot = (field.containing_oneof or field).name
        fields[field.name] = fields[field.json_name] = _Field(field.name, slot, is_repeated(field), _converter(field))
    return fields


def _converter(field: FieldDescriptor) -> Callable[[Any], Any] | None:
    if field.message_type is not None:
        return None
    if field.enum_type is not None:
        numbers: dict[str, int] = {value.name: value.number for value in field.enum_type.values}
        return partial(_parse_enum, numbers)
    if field.type == field.TYPE_BOOL:
        return _parse_bool
    if field.type == field.TYPE_BYTES:
        return _parse_bytes
    return _parse_string if field.type == field.TYPE_STRING else _parse_integer


def _parse_object(value: Any) -> _Object:
    if not isinstance(value, _Object):
        raise ValueError("expected an object")
    return value


def _parse_bool(value: Any) -> bool:
    if not isinstance(value, bool):
        raise ValueError("expected true or false")
    return value


def _parse_string(value: Any) -> str:
    if type(value) is not str:
        raise ValueError("expected a string")
    value.encode()  # This rejects unpaired surrogates.
    return value


def _parse_bytes(value: Any) -> bytes:
    """Decodes standard or URL-safe base64, with or without padding, and ignores line breaks."""
    if type(value) is not str or not value.isascii():
        raise ValueError("expected a string in base64")
    with contextlib.suppress(binascii.Error):
        return binascii.a2b_base64(value, strict_mode=True)  # The usual form needs no copy.
    text = value.encode().translate(_URL_SAFE, b"\r\n")
    if not text.endswith(b"="):
        text += b"=" * (-len(text) % 4)
    try:
        return binascii.a2b_base64(text, strict_mode=True)
    except binascii.Error:
        raise ValueError("expected a string in base64") from None


def _parse_integer(value: Any) -> int:
    """Accepts a number or a string, also in forms such as `1.0` and `1e3`. Protobuf checks the range."""
    if isinstance(value, str) and _NUMBER.fullmatch(value):
        number = Decimal(value)
        if number == int(number):
            return int(number)
    raise ValueError("expected a 64-bit integer")


def _parse_enum(numbers: dict[str, int], value: Any) -> int:
    if isinstance(value, _Number):
        return _parse_integer(value)
    if not isinstance(value, str) or value not in numbers:
        raise ValueError(f"expected one of {', '.join(numbers)}")
    return numbers[value]


class DocumentSplitter:
    """Finds the JSON objects in the body of a stream, which may arrive in pieces of any size."""

    def __init__(self) -> None:
        self._buffer = bytearray()
        self._position = self._depth = self._marks = 0
        self._in_string = False

    @property
    def buffered_bytes(self) -> int:
        return len(self._buffer)

    def feed(self, data: bytes) -> None:
        self._buffer += data

    def next_document(self) -> bytes | None:
        """Removes and returns the next object, or returns None if that object is incomplete. Raises RpcError."""
        buffer = self._buffer
        if not self._depth:
            first = _NOT_SPACE.search(buffer)
            del buffer[: first.start() if first else None]
            if buffer and not buffer.startswith(b"{"):
                raise invalid("a request must be a JSON object")
        while match := (_IN_STRING if self._in_string else _STRUCTURE).search(buffer, self._position):
            mark, self._position = match[0], match.end()
            self._marks += 1
            if self._marks > 4 * MAX_PARTS:  # A member of an object has up to four quotes.
                raise _too_many_values()
            if mark == b"\\":
                self._position += 1
            elif mark == b'"':
                self._in_string = not self._in_string
            else:
                self._depth += 1 if mark == b"{" else -1
                if not self._depth:
                    document = bytes(buffer[: self._position])
                    del buffer[: self._position]
                    self._position = self._marks = 0
                    return document
        self._position = max(self._position, len(buffer))
        return None
