"""Derives the sizes of a member's buffers from its memory limit (safety rule 33, bounded resources).

A third of the limit is the budget for requests. The buffers outside that budget have their default sizes at
`FULL_SIZE_BYTES`, and shrink in proportion to the memory that remains beside `FIXED_BYTES`. So does the capacity for
connections, calls and watches, which also grows beyond that size. The functions are pure.

Invariants:
* No size affects how an entry is applied, so the members of a cluster can have different limits.
* At every limit, a leader can accept the largest write that any member may forward.
"""

from dataclasses import replace
from typing import Final

from oarlock.cluster.request_limits import MIN_MEMORY_LIMIT_BYTES
from oarlock.runtime.settings import Tuning
from oarlock.runtime.sharing.capacity import CapacitySizes
from oarlock.runtime.sharing.memory import MIN_BUDGET_BYTES

FULL_SIZE_BYTES: Final = 1 << 30
FIXED_BYTES: Final = 128 << 20  # for the interpreter, child processes and a minimum of page cache
OWN_WRITES_BYTES: Final = 2 << 20  # Followers with more memory must leave this much for a small leader's own writes.


def is_scarce(limit_bytes: int | None) -> bool:
    """Returns whether a member with this memory limit saves memory at the cost of speed."""
    return limit_bytes is not None and limit_bytes < FULL_SIZE_BYTES


def tuning_for(limit_bytes: int | None) -> Tuning:
    """Returns the sizes for a memory limit. A limit that is too small gets the sizes of the smallest supported one."""
    full = Tuning()
    if limit_bytes is None or not is_scarce(limit_bytes):
        return full
    spare_bytes = max(limit_bytes, MIN_MEMORY_LIMIT_BYTES) - FIXED_BYTES

    def scaled(size_bytes: int) -> int:
        return size_bytes * spare_bytes // (FULL_SIZE_BYTES - FIXED_BYTES)

    return replace(
        full,
        trailing_bytes=scaled(full.trailing_bytes),
        backlog_bytes=scaled(full.backlog_bytes),
        in_flight_bytes=min(full.in_flight_bytes, scaled(full.forwarded_bytes) + OWN_WRITES_BYTES),
        forwarded_bytes=scaled(full.forwarded_bytes),
        uncommitted_bytes=scaled(full.uncommitted_bytes),
        # This window shrinks later than the other sizes, so that it still holds two full entries.
        replication_bytes=min(full.replication_bytes, scaled(2 * full.replication_bytes)),
        read_set_bytes=scaled(full.read_set_bytes),
        watch_cache_bytes=scaled(full.watch_cache_bytes),
        watch_match_bytes=scaled(full.watch_match_bytes),
        live_query_bytes=scaled(full.live_query_bytes),
        export_bytes=scaled(full.export_bytes),
        waiting_reads=scaled(full.waiting_reads),
    )


def capacity_for(limit_bytes: int | None) -> CapacitySizes:
    """Returns the memory for connections, calls and watches. It holds 50,000 watch streams at `FULL_SIZE_BYTES`."""
    if limit_bytes is None:
        return CapacitySizes()
    spare_bytes = max(limit_bytes, MIN_MEMORY_LIMIT_BYTES) - FIXED_BYTES
    # `FIXED_BYTES` has room for half of the smallest budget for requests, and the buffers need a sixth of the rest.
    return CapacitySizes(spare_bytes * 5 // 8, MIN_BUDGET_BYTES // 2 + spare_bytes * 5 // 6)
