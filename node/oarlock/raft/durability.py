"""Tracks which entries, term and vote are durable on this member, using a persist token for each write.

A persist token identifies one write to disk. The driver returns the token to the core once that write is durable.

Invariants (safety rule 7, ordered persistence):
* Tokens are acknowledged in order, and acknowledging a token also acknowledges all earlier tokens.
* A token from an older term is ignored.
* After a truncation, an outstanding token confirms only the entries that are still in the log. For example, suppose
  that entries 5..9 are written under token 1, and a new leader replaces 6..9. Token 1 must not mark the new 6..9 as
  durable.
"""

from collections import deque
from math import inf

from msgspec import Struct

from oarlock.raft.effects import PersistToken
from oarlock.raft.types import NodeId


class Outstanding(Struct):
    token: PersistToken
    issued_at: float
    last_index: int
    size_bytes: int
    others_seconds: float | None = None  # See `Durability.time_others`.


class Durability:
    __slots__ = (
        "_outstanding",
        "_sequence",
        "_state_sequence",
        "durable_index",
        "durable_sequence",
        "issued_state",
        "pending_bytes",
        "progressed_at",
        "sync_seconds",
    )

    def __init__(self, term: int, vote: NodeId, last_index: int) -> None:
        self.durable_index = last_index
        self.durable_sequence = 0
        self.pending_bytes = 0  # The size of the entries that are still being written.
        self.sync_seconds = 0.0  # The duration of the last write.
        self._sequence = 0
        self.issued_state = (term, vote)  # The term and vote that are durable or being written.
        self._state_sequence = 0
        self.progressed_at = -inf
        self._outstanding: deque[Outstanding] = deque()

    @property
    def last_sequence(self) -> int:
        return self._sequence

    @property
    def pending_since(self) -> float | None:
        """The time at which this member started to wait for the disk, or None if no write is outstanding.

        This time is reset whenever the disk completes a write, so waiting in the queue behind earlier writes does not
        count. A disk that keeps completing writes is considered slow rather than hung.
        """
        return max(self._outstanding[0].issued_at, self.progressed_at) if self._outstanding else None

    def time_others(self, index: int, now: float) -> float | None:
        """Records that a quorum of other members has the entries up to `index`.

        Returns how long that quorum needed for this member's oldest outstanding write, or None if it still lacks it.
        """
        for write in self._outstanding:
            if write.others_seconds is None and write.last_index <= index:
                write.others_seconds = now - write.issued_at
        return self._outstanding[0].others_seconds if self._outstanding else None

    def state_is_durable(self, term: int, vote: NodeId) -> bool:
        return self.issued_state == (term, vote) and self._state_sequence <= self.durable_sequence

    def issue(self, term: int, vote: NodeId, last_index: int, size_bytes: int, now: float) -> PersistToken:
        self._sequence += 1
        if self.issued_state != (term, vote):
            self.issued_state = (term, vote)
            self._state_sequence = self._sequence
        token = PersistToken(term, self._sequence)
        self._outstanding.append(Outstanding(token, now, last_index, size_bytes))
        self.pending_bytes += size_bytes
        return token

    def persisted(self, token: PersistToken, term: int, now: float) -> bool:
        """Records that the writes up to and including `token` are on disk. Returns whether anything became durable.

        A token from an older term can be ignored, because the member issues a new token when the term changes, and that
        token covers all earlier entries.
        """
        if self._outstanding:
            issued_at = self._outstanding[0].issued_at
            self.sync_seconds = now - (issued_at if issued_at > self.progressed_at else self.progressed_at)
        self.progressed_at = now
        if token.term < term:
            return False
        advanced = False
        while self._outstanding and self._outstanding[0].token.sequence <= token.sequence:
            done = self._outstanding.popleft()
            self.pending_bytes -= done.size_bytes
            self.durable_index = max(self.durable_index, done.last_index)
            self.durable_sequence = done.token.sequence
            advanced = True
        return advanced

    def cap(self, last_index: int) -> None:
        """Records that the entries after `last_index` were discarded.

        When a write that is still in progress completes, it will not mark any index after `last_index` as durable.
        """
        self.durable_index = min(self.durable_index, last_index)
        for waiting in self._outstanding:
            waiting.last_index = min(waiting.last_index, last_index)
