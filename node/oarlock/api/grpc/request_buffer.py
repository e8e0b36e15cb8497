"""Splits the input of one call into messages, and enforces the size limits for each message and for all buffered
requests together."""

from __future__ import annotations

from oarlock.api.grpc.encoding import PREFIX, PREFIX_BYTES, decompress, malformed, too_large
from oarlock.api.grpc.port import MAX_DECOMPRESSED_BYTES, SMALL_BYTES, GrpcPort


class RequestBuffer:
    """Holds the request bytes that a call has received but not yet passed to its procedure.

    These bytes count against the member's limit on buffered requests, so the call must release them with `clear`.
    """

    __slots__ = ("_data", "_encoding", "_port", "_reserved")

    def __init__(self, port: GrpcPort, encoding: bytes | None) -> None:
        self._port, self._encoding = port, encoding
        self._data = bytearray()
        self._reserved = 0

    def __len__(self) -> int:
        return len(self._data)

    def append(self, data: bytes) -> bool:
        """Appends `data` to the buffer. Returns False if that exceeds the member's limit on buffered request bytes."""
        self._data += data
        return self._update_reservation()

    def first_message_bytes(self) -> int | None:
        """Returns the size of the first message with its prefix, or None if it is incomplete. Raises Rejected."""
        if len(self._data) < PREFIX_BYTES:
            return None
        compressed, size = PREFIX.unpack_from(self._data)
        if compressed > 1:
            raise malformed(f"the compression flag of a message is {compressed}, but must be 0 or 1")
        if size > self._port.max_message_bytes:
            raise too_large(size, self._port.max_message_bytes)
        return PREFIX_BYTES + size if len(self._data) >= PREFIX_BYTES + size else None

    def must_wait(self) -> bool:
        """Returns True if the first message is compressed and must wait for a later event loop iteration, because the
        port has already decompressed MAX_DECOMPRESSED_BYTES in this iteration."""
        return bool(self._data[0]) and self._port.decompressed_bytes >= MAX_DECOMPRESSED_BYTES

    def pop(self, size: int) -> bytes:
        """Removes and returns the first message. `size` is the result of `first_message_bytes`. Raises Rejected."""
        port, compressed = self._port, self._data[0]
        message = bytes(memoryview(self._data)[PREFIX_BYTES:size])
        del self._data[:size]
        self._update_reservation()
        if compressed:
            port.decompressed_bytes += port.max_message_bytes  # An invalid message may have cost this much.
            message = decompress(message, self._encoding, port.max_message_bytes)
            port.decompressed_bytes -= port.max_message_bytes - len(message)
        return message

    def clear(self) -> None:
        self._data.clear()
        self._update_reservation()

    def _update_reservation(self) -> bool:
        needed = len(self._data) if len(self._data) > SMALL_BYTES else 0
        if not self._port.reserve(needed - self._reserved):
            return False
        self._reserved = needed
        return True
