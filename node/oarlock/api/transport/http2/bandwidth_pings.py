"""Delays the acknowledgments of the pings with which grpc-go estimates the bandwidth. This module performs no I/O.

grpc-go sends such a ping whenever it receives data while no ping is outstanding. Immediate acknowledgments would thus
double the socket reads and writes of small calls, in both the client and the member.

* The client uses these pings only to enlarge its flow control windows, so an acknowledgment is not delayed while
  responses are waiting to be sent.
* At most one acknowledgment is delayed. Other pings, such as keepalives, have a different payload and never wait.
"""

from typing import Final

ACKNOWLEDGMENT: Final = bytes.fromhex("000008 06 01 00000000 02041010090e0707")
DELAY_SECONDS: Final = 0.05


class BandwidthPings:
    """Edits the output of one connection. A delayed acknowledgment is added to the first write after `due_at`."""

    __slots__ = ("due_at",)

    def __init__(self) -> None:
        self.due_at: float | None = None

    def edit(self, output: bytes, now: float, *, has_backlog: bool) -> bytes:
        """Returns the bytes to write. `output` must start at a frame boundary, outside a header block."""
        if self.due_at is None:
            if not has_backlog and output.startswith(ACKNOWLEDGMENT):  # libnghttp2 sends pings before other frames.
                self.due_at = now + DELAY_SECONDS
                return output[len(ACKNOWLEDGMENT) :]
        elif has_backlog or now >= self.due_at:
            self.due_at = None
            return ACKNOWLEDGMENT + output
        return output
