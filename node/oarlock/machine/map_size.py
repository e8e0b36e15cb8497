"""How large a map the state may have: what it takes are addresses, not memory and not disk.

Kernels with 48 bits of addresses have plenty. Those with 39, as on many single-board computers, have 512 GiB a process,
and `ulimit -v` may leave less. All states that one process opens get the same map, and members on equal machines equal
ones: how large it is must not depend on what else was mapped when a snapshot was installed.
"""

from __future__ import annotations

import functools
import mmap
from contextlib import ExitStack

MAX_BYTES = 1 << 40
LEAST_BYTES = 1 << 28
AT_ONCE = 3  # the state in use, the one that takes its place, and one before that is still being copied
OTHER_BYTES = 1 << 29  # for memory and threads


@functools.cache
def map_bytes() -> int:
    """The largest power of two that fits AT_ONCE times, at most MAX_BYTES. Raises MemoryError below LEAST_BYTES."""
    size = MAX_BYTES
    while not _fits(size):
        size //= 2
        if size < LEAST_BYTES:
            needed = (AT_ONCE * LEAST_BYTES + OTHER_BYTES) >> 20
            raise MemoryError(f"this process has no {needed} MiB of addresses left for its state: raise ulimit -v")
    return size


def _fits(size: int) -> bool:
    """Would they all be there at once? Nothing of them is ever touched."""
    with ExitStack() as held:
        try:
            for length in (*(size,) * AT_ONCE, OTHER_BYTES):
                held.enter_context(mmap.mmap(-1, length, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS, mmap.PROT_READ))
        except (OSError, OverflowError):  # OverflowError: of a length that has no number on a machine of 32 bits
            return False
    return True
