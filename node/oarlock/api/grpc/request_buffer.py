"""Splits the input of one call into messages, and enforces the size limits for each message and for all buffered
requests together."""

from __future__ import annotations

from oarlock.api.grpc.encoding import PREFIX, PREFIX_BYTES, decompress, malformed, too_large
from oarlock.api.grpc.port import SMALL_BYTES, GrpcPort
from oarlock.runtime.sharing.memory import Account


class RequestBuffer:
    """Holds the request bytes that a call has received but not yet passed to its procedure.

    These bytes count toward the member's memory budget, so the call must release them with `clear`.
    """

    __slots__ = ("_account", "_data", "_encoding", "_port", "_reserved")

    def __init__(self, port: GrpcPort, account: Account, encoding: bytes | None) -> None:
        self._port, self._account, self._encoding = port, account, encoding
        self._data = bytearray()
        self._reserved = 0

    def __len__(self) -> int:
        return len(self._data)

    def append(self, data: bytes) -> bool:
        """Appends `data` to the buffer. Returns False if that exceeds the member's memory budget."""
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
        """Returns True if the first message is compressed, and must wait for a step of the scheduler."""
        return bool(self._data[0]) and self._port.scheduler.must_wait()

    def pop(self, size: int) -> bytes:
        """Removes and returns the first message. `size` is the result of `first_message_bytes`. Raises Rejected."""
        port, compressed = self._port, self._data[0]
        message = bytes(memoryview(self._data)[PREFIX_BYTES:size])
        del self._data[:size]
        self._update_reservation()
        if compressed:
            port.scheduler.occupy()
            message = decompress(message, self._encoding, port.max_message_bytes)
        return message

    def clear(self) -> None:
        self._data.clear()
        self._update_reservation()

    def _update_reservation(self) -> bool:
        needed = len(self._data) if len(self._data) > SMALL_BYTES else 0
        if needed != self._reserved and not self._port.reserve(self._account, needed - self._reserved):
            return False
        self._reserved = needed
        return True
