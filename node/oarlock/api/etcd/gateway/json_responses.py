"""Converts serialized protobuf responses to JSON in etcd's format.

Fields have their names from the `.proto` files, and zero values are omitted. 64-bit integers are strings, bytes are in
base64, and enum values are names. `google.protobuf.json_format` produces the same JSON, but it takes twice as long
and cannot convert a message in pieces.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, Final

import msgspec
from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from oarlock.etcd_messages import etcdserverpb as pb
from oarlock.etcd_messages import is_repeated, mvccpb

_INCREMENTAL: Final[dict[type[Message], dict[int, tuple[bytes, type[Message]]]]] = {
    pb.RangeResponse: {2: (b'"kvs":[', mvccpb.KeyValue)},
    pb.DeleteRangeResponse: {3: (b'"prev_kvs":[', mvccpb.KeyValue)},
    pb.WatchResponse: {11: (b'"events":[', mvccpb.Event)},
    pb.TxnResponse: {3: (b'"responses":[', pb.ResponseOp)},
    pb.ResponseOp: {
        1: (b'"response_range":', pb.RangeResponse),
        2: (b'"response_put":', pb.PutResponse),
        3: (b'"response_delete_range":', pb.DeleteRangeResponse),
        4: (b'"response_txn":', pb.TxnResponse),
    },
}
"""The protobuf fields that can be arbitrarily large, and that are therefore converted to JSON piece by piece.

The table is keyed by message type and then by field number. Each value holds the JSON text that starts the field, and
the field's message type. A message never has more than one of these fields set.
"""

_VARINT: Final = 0  # etcd's messages use only two wire types: varints and length-delimited fields.
_CONVERTERS: Final[dict[FieldDescriptor, tuple[str, Callable[[Any], Any] | None]]] = {}


def to_json(message: Message) -> bytes:
    return msgspec.json.encode(_members(message))


def _members(message: Message) -> dict[str, Any]:
    members = {}
    for descriptor, value in message.ListFields():
        try:
            name, convert = _CONVERTERS[descriptor]
        except KeyError:
            name, convert = _CONVERTERS[descriptor] = descriptor.name, _converter(descriptor)
        members[name] = value if convert is None else convert(value)
    return members


def _converter(descriptor: FieldDescriptor) -> Callable[[Any], Any] | None:
    """Returns the function that prepares a field's value for msgspec, or None if the value needs no conversion."""
    convert: Callable[[Any], Any] | None = None
    if descriptor.message_type is not None:
        convert = _members
    elif descriptor.enum_type is not None:
        convert = partial(_enum_name, {value.number: value.name for value in descriptor.enum_type.values})
    elif descriptor.type in (descriptor.TYPE_INT64, descriptor.TYPE_UINT64):
        convert = str
    if not is_repeated(descriptor):
        return convert
    return list if convert is None else partial(_convert_each, convert)


def _enum_name(names: dict[int, str], number: int) -> str | int:
    return names.get(number, number)


def _convert_each(convert: Callable[[Any], Any], values: Any) -> list[Any]:
    return list(map(convert, values))


@dataclass(slots=True)
class _OpenMessage:
    """A protobuf message that has been only partly converted to JSON."""

    message_type: type[Message]
    end: int  # The offset in the response at which the message ends.
    opening: bytes = b""  # The opening of its incremental field, once that has been written.
    other_fields: bytearray = field(default_factory=bytearray)


class Transcoder:
    """Converts a protobuf response of `size` bytes to JSON as its pieces arrive. Only one key-value pair is in memory
    at a time.

    A message can have one large field, such as `kvs`, which is converted piece by piece and comes first in the JSON
    object. The other fields are written once the whole message has arrived. Their values are not final before then,
    because protobuf allows a later occurrence of a field to override an earlier one.
    """

    def __init__(self, response_type: type[Message], size: int) -> None:
        self._open = [_OpenMessage(response_type, size)]
        self._output = [b"{"]
        self._input = bytearray()
        self._offset = 0  # The offset in the response at which `_input` starts.

    def feed(self, piece: bytes) -> bytes:
        """Takes the next piece of the protobuf message, and returns the resulting JSON, which may be empty."""
        self._input += piece
        position = 0
        while (after := self._convert_field(position)) is not None:
            position = after
            while len(self._open) > 1 and self._open[-1].end == self._offset + position:
                self._close_message()
        del self._input[:position]
        self._offset += position
        return self._take_output()

    def close(self) -> bytes:
        """Returns the rest of the JSON output. Raises ValueError if the input was not one complete message."""
        if self._input or len(self._open) != 1 or self._open[0].end != self._offset:
            raise ValueError("the parts of a response do not form a message of the announced size")
        self._close_message()
        return self._take_output()

    def _convert_field(self, position: int) -> int | None:
        """Consumes the field at `position`. Returns the next position, or None if more input is needed.

        If the field is a nested message that is converted incrementally, only its tag and length are consumed.
        """
        data, message = self._input, self._open[-1]
        try:
            tag, start = _decode_varint(data, position)
            length, start = _decode_varint(data, start)
        except IndexError:
            return None
        end = start if tag & 7 == _VARINT else start + length
        opening, inner_type = _INCREMENTAL.get(message.message_type, {}).get(tag >> 3, (b"", None))
        if end > len(data) and inner_type not in _INCREMENTAL:
            return None
        if inner_type is None:
            message.other_fields += data[position:end]
            return end
        self._output.append(b"," if message.opening else opening)
        message.opening = opening
        if inner_type in _INCREMENTAL:
            self._output.append(b"{")
            self._open.append(_OpenMessage(inner_type, self._offset + end))
            return start
        self._output.append(to_json(inner_type.FromString(bytes(data[start:end]))))
        return end

    def _close_message(self) -> None:
        message = self._open.pop()
        rest = to_json(message.message_type.FromString(bytes(message.other_fields)))[1:]
        if message.opening.endswith(b"["):
            self._output.append(b"]")
        self._output.append(b"," + rest if message.opening and rest != b"}" else rest)

    def _take_output(self) -> bytes:
        output, self._output = self._output, []
        return b"".join(output)


def _decode_varint(data: bytearray, position: int) -> tuple[int, int]:
    """Returns the value and the position after it. Raises IndexError if the value is incomplete."""
    value = shift = 0
    while (byte := data[position]) & 0x80:
        value |= (byte & 0x7F) << shift
        shift += 7
        position += 1
    return value | byte << shift, position + 1
