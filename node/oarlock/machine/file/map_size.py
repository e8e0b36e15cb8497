"""Chooses the size of the state's LMDB memory map. The map consumes address space, but not memory or disk space.

Kernels with 48-bit virtual addresses have plenty of address space. Kernels with 39-bit addresses, which are common on
single-board computers, provide 512 GiB per process, and `ulimit -v` may reduce that further.

A process uses the same map size for every state file, and members on identical hosts choose the same size. The size is
computed only once. If it were computed again when a snapshot is installed, the result would depend on the other memory
maps that are open at that moment.

Details of safety rule 5 (disk failures and full disks):

* LMDB's map reserves 1 TiB of address space, or the largest power of two of which three maps fit, because three states
  can be open at once. One eighth of the map is reserved for deletes and for entries that are already committed. The
  leader rejects puts as soon as a single participating voter has only this reserve left, because every member must
  apply every entry, and address space cannot be enlarged.
"""

import functools
import mmap
from contextlib import ExitStack

MAX_BYTES = 1 << 40
MIN_BYTES = 1 << 28
# The maps that can be open at once: the current state, its replacement, and an earlier state that is still being
# copied.
OPEN_MAPS = 3
OTHER_BYTES = 1 << 29  # reserved for the heap and for threads


@functools.cache
def map_bytes() -> int:
    """Returns the size for LMDB's memory map.

    The size is the largest power of two, up to MAX_BYTES, for which the process can hold OPEN_MAPS maps at the same
    time.

    Raises MemoryError if that size is less than MIN_BYTES.
    """
    size = MAX_BYTES
    while not _fits(size):
        size //= 2
        if size < MIN_BYTES:
            needed = (OPEN_MAPS * MIN_BYTES + OTHER_BYTES) >> 20
            raise MemoryError(
                f"this process cannot reserve {needed} MiB of address space for its state; raise the limit (ulimit -v)"
            )
    return size


def _fits(size: int) -> bool:
    """Returns True if the process has enough address space for memory maps of `size` bytes.

    There must be space for OPEN_MAPS such maps, and for OTHER_BYTES of heap and threads.

    This function creates the maps temporarily but never touches their pages, so it uses no memory.
    """
    with ExitStack() as maps:
        try:
            for length in (*(size,) * OPEN_MAPS, OTHER_BYTES):
                maps.enter_context(mmap.mmap(-1, length, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS, mmap.PROT_READ))
        except OSError, OverflowError:  # OverflowError means that the length is too large for a 32-bit host.
            return False
    return True
