"""Encodes and decodes the parts of gRPC's protocol over HTTP/2: message prefixes, gzip, timeouts and statuses."""

import re
import struct
import zlib
from typing import Final
from urllib.parse import quote

from oarlock.api.rpc import Code, NotProposed, RpcError
from oarlock.api.transport.http2.session import Fields

PREFIX: Final = struct.Struct(">BI")  # Each message starts with its compression flag and its length.
PREFIX_BYTES: Final = PREFIX.size
CONTENT_TYPE: Final = b"application/grpc"
RESPONSE_HEADERS: Final = ((b":status", b"200"), (b"content-type", CONTENT_TYPE))
OK_TRAILERS: Final = ((b"grpc-status", b"0"),)
NOT_APPLIED: Final = ((b"oarlock-outcome", b"not_applied"),)
OUTCOME_UNKNOWN: Final = ((b"oarlock-outcome", b"unknown"),)
TIMEOUT: Final = re.compile(rb"[0-9]{1,8}[HMSmun]")
MAX_STATUS_BYTES: Final = 2048  # Percent-encoding can triple this size, and some clients accept only 8 KiB of trailers.

_UNIT_SECONDS: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}
_UNESCAPED: Final = "".join(chr(code) for code in range(0x20, 0x7F) if chr(code) != "%")
_REPEATED_BY_CLIENTS: Final = (Code.DEADLINE_EXCEEDED, Code.CANCELED)


class Rejected(RpcError):
    """The error for a call that the gRPC layer rejects.

    `reason` is the label value under which the call is counted in the metric for rejected calls.
    """

    def __init__(self, reason: str, code: Code, message: str) -> None:
        super().__init__(code, message)
        self.reason = reason


def malformed(message: str) -> Rejected:
    return Rejected("malformed", Code.INTERNAL, f"oarlock: {message}")


def overloaded(reason: str, *, streams: bool, cause: str = "this member is overloaded") -> Rejected:
    """Returns the error for a call that is rejected because the member is overloaded.

    A streaming call gets the code `Unavailable`, because etcd's Go client resumes a stream only after that code.
    Other calls get etcd's exact message instead of `cause`, because etcd's clients match it.
    """
    if streams:
        return Rejected(reason, Code.UNAVAILABLE, f"oarlock: {cause}; retry, or use another member")
    return Rejected(reason, Code.RESOURCE_EXHAUSTED, "etcdserver: too many requests")


def too_large(size: int, max_bytes: int) -> Rejected:
    """Returns the error for an oversized message.

    It uses grpc-go's exact text, because etcd's clients match that text.
    """
    message = f"grpc: received message larger than max ({size} vs. {max_bytes})"
    return Rejected("too_large", Code.RESOURCE_EXHAUSTED, message)


def is_grpc(content_type: bytes) -> bool:
    """Returns True for gRPC with protobuf messages, and False for variants such as gRPC-Web."""
    return content_type.partition(b";")[0].strip().lower() in (CONTENT_TYPE, CONTENT_TYPE + b"+proto")


def timeout_seconds(value: bytes) -> float:
    """Converts a `grpc-timeout` header to seconds. The value must match the pattern `TIMEOUT`."""
    return int(value[:-1]) * _UNIT_SECONDS[value[-1:]]


def content_bytes(data: bytearray, small_bytes: int, max_bytes: int) -> int:
    """Returns the size that the message at the start of `data` will have in memory, or 0 if it is too early to tell.

    gzip states the size only at its end. A compressed message above `small_bytes` is assumed to reach `max_bytes`.
    """
    if len(data) < PREFIX_BYTES:
        return 0
    prefix: tuple[int, int] = PREFIX.unpack_from(data)
    compressed, size = prefix
    if not compressed:
        return size
    if size > small_bytes:
        return max(size, max_bytes)
    return int.from_bytes(data[-4:], "little") if len(data) == PREFIX_BYTES + size else 0


def decompress(message: bytes, encoding: bytes | None, max_bytes: int) -> bytes:
    """Returns the content of a compressed message, without ever holding more than `max_bytes`. Raises Rejected."""
    if encoding in (None, b"identity"):
        raise malformed("the message is marked as compressed, but the call has no grpc-encoding")
    if encoding != b"gzip":
        raise Rejected("malformed", Code.UNIMPLEMENTED, "oarlock: the only supported grpc-encoding is gzip")
    decompressor = zlib.decompressobj(16 + zlib.MAX_WBITS)
    try:
        content = decompressor.decompress(message, max_bytes + 1)
    except zlib.error as error:
        raise malformed(f"the message is not valid gzip: {error}") from None
    if len(content) > max_bytes:
        text = f"grpc: received message after decompression larger than max {max_bytes}"
        raise Rejected("too_large", Code.RESOURCE_EXHAUSTED, text)
    if not decompressor.eof or decompressor.unused_data:
        raise malformed("the message is not exactly one complete gzip stream")
    return content


def status_trailers(error: RpcError) -> Fields:
    """Returns the trailers for a status.

    `DeadlineExceeded` and `Canceled` become `Unavailable`, because etcd's Go client repeats a write after those codes.
    The exception is `NotProposed`.
    """
    code = Code.UNAVAILABLE if error.code in _REPEATED_BY_CLIENTS and type(error) is not NotProposed else error.code
    text = error.message.encode(errors="replace")[:MAX_STATUS_BYTES].decode(errors="ignore")
    escaped = re.sub("^ | $", "%20", quote(text, _UNESCAPED))  # HTTP/2 forbids a space at either end of a value.
    return ((b"grpc-status", b"%d" % code), (b"grpc-message", escaped.encode()), *error.trailers)
