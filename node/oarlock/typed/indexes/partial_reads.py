"""Decides whether a read of an index may have missed a change in place, after a command has used up its row checks.

Such a partial read checks only the recently accessed rows. Any other row is checked when the command accesses it again,
or when the command ends. If that row has moved into a range that was read, the order of the change and the read is
unknown, so the command must fail.
"""

from bisect import bisect_left
from dataclasses import dataclass, field


class MissedChange(RuntimeError):
    """A read of an index may have missed a row. The message is returned to the client."""


@dataclass
class PartialReads:
    """The partial reads of one index in one command."""

    checked: set[bytes] = field(default_factory=set)
    """The rows that were checked or assigned during or after the latest read."""
    ranges: set[tuple[bytes, bytes] | None] = field(default_factory=set)
    """The ranges of entries that were read. None stands for a read of the length."""
    late_moves: list[tuple[bytes | None, bytes | None]] = field(default_factory=list)
    """The old and the new entry of each changed row that a read had skipped."""

    def may_be_wrong(self) -> bool:
        if None in self.ranges and any(None in move for move in self.late_moves):
            return True
        # The old entries do not matter, because a read checks each row before it returns that row.
        entries = sorted(after for _, after in self.late_moves if after is not None)
        return any(bisect_left(entries, low) < bisect_left(entries, high) for low, high in filter(None, self.ranges))
