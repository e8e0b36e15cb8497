"""Limits the memory of the open connections, calls and watches together (safety rule 53, fair sharing).

Each of them has a limit on its number, but a small member cannot hold all of those numbers, or even one of them. They
therefore share one amount of memory, which is counted by their typical sizes. That memory belongs to the name of a
connection, which is its certificate's name or its address, because a connection needs memory before it has a token.

Invariants:
* A caller that uses up the capacity leaves a reserve, of which its own light connections get only half.
* The budget for requests shrinks while much of the capacity is in use, so that both fit into the member's memory.
* The budget grows again only when few connections remain. Python frees small objects' memory in blocks of 1 MiB, and
  each remaining connection keeps such blocks, which the buffers of requests cannot use.
"""

from collections import Counter
from typing import Final, NamedTuple

from oarlock.runtime.sharing.memory import MIN_BUDGET_BYTES, MemoryBudget

CONNECTION_BYTES: Final = 19 << 10  # a connection with one HTTP/1.1 request
HTTP2_BYTES: Final = 14 << 10  # the further buffers of an HTTP/2 connection
TLS_BYTES: Final = 120 << 10  # the further state of TLS, with narrow buffers that have been full once
WIDE_TLS_BYTES: Final = 512 << 10  # the growth of TLS buffers that are not narrow
OPEN_CALL_BYTES: Final = 10 << 10  # the part of a waiting call or a stream that the budget for requests does not count
WATCH_BYTES: Final = 800
LIGHT_CALLER_BYTES: Final = 1 << 20
RESERVE_PARTS: Final = 8  # The reserve adds an eighth to the capacity.
IDLE_PARTS: Final = 16  # The budget gets its memory back when at most a sixteenth of the capacity is in use.


class CapacitySizes(NamedTuple):
    limit_bytes: int = 1 << 62
    combined_bytes: int = 1 << 62  # the used capacity and the budget for requests together


class Capacity:
    def __init__(self, budget: MemoryBudget, sizes: CapacitySizes) -> None:
        self._budget, self.limit_bytes = budget, sizes.limit_bytes
        self._own_bytes = max(0, sizes.combined_bytes - budget.limit_bytes)  # Further memory comes from the budget.
        self._borrowed_bytes, self._max_borrowed_bytes = 0, max(0, budget.limit_bytes - MIN_BUDGET_BYTES)
        self._callers = Counter[str]()
        self.used_bytes = 0

    def is_light(self, name: str) -> bool:
        return self._callers[name] < LIGHT_CALLER_BYTES

    def free_bytes(self, name: str, *, is_light_connection: bool) -> int:
        """Returns how much more this caller may use. The result is negative if others have used the reserve."""
        reserve_bytes = self.limit_bytes // RESERVE_PARTS
        if not self.is_light(name):
            reserve_bytes = reserve_bytes // 2 if is_light_connection else 0
        return self.limit_bytes + reserve_bytes - self.used_bytes

    def affords_wide_tls(self, connections: int) -> bool:
        """Returns True if there are so few connections that their wide TLS buffers need not be counted."""
        return connections * WIDE_TLS_BYTES <= self.limit_bytes // RESERVE_PARTS

    def add(self, name: str, size_bytes: int) -> None:
        """Counts memory, or releases it if `size_bytes` is negative."""
        self.used_bytes += size_bytes
        self._callers[name] += size_bytes
        if not self._callers[name]:
            del self._callers[name]
        borrowed_bytes = min(max(0, self.used_bytes - self._own_bytes), self._max_borrowed_bytes)
        if borrowed_bytes > self._borrowed_bytes or self.used_bytes <= self.limit_bytes // IDLE_PARTS:
            self._budget.limit_bytes -= borrowed_bytes - self._borrowed_bytes
            self._borrowed_bytes = borrowed_bytes

    def describe_limit(self) -> str:
        """Returns the beginning of the error message for a lack of capacity."""
        size_mib = self.limit_bytes >> 20
        return f"this member has reached its limit of {size_mib} MiB for connections, calls and watches"


class Allotment:
    """The capacity that one connection and its calls use. It must be released when the connection has closed."""

    __slots__ = ("capacity", "name", "size_bytes")

    def __init__(self, capacity: Capacity, name: str) -> None:
        self.capacity, self.name, self.size_bytes = capacity, name, 0

    def grow(self, size_bytes: int, *, is_light_connection: bool = True) -> bool:
        """Returns False, and adds nothing, if the caller may not use that much more."""
        if size_bytes > self.capacity.free_bytes(self.name, is_light_connection=is_light_connection):
            return False
        self.add(size_bytes)
        return True

    def add(self, size_bytes: int) -> None:
        self.size_bytes += size_bytes
        self.capacity.add(self.name, size_bytes)

    def release(self) -> None:
        self.add(-self.size_bytes)
