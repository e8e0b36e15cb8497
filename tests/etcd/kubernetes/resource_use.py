"""Samples the memory and disk use of a member, and decides whether a series of samples has leveled off."""

import contextlib
import re
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import fmean, quantiles

from tests.support.process_cluster import MemberProcess

MIB = 1 << 20
ALLOWED_GROWTH = 1.1  # A quantity that grows steadily from zero reaches 1.5 or more.
MIN_SAMPLES = 30

Sample = Mapping[str, int]  # The size in bytes of each measured quantity.


def sample(member: MemberProcess) -> Sample:
    """The memory excludes mapped files, because the kernel can evict them and the state file is measured anyway."""
    assert member.process is not None
    status = Path(f"/proc/{member.process.pid}/status").read_text()
    [kib] = re.findall(r"^RssAnon:\s+(\d+) kB", status, re.MULTILINE)
    return {
        "memory": int(kib) * 1024,
        "state file": _allocated_bytes(member.directory / "state"),
        "log": _allocated_bytes(member.directory / "wal"),
        "data directory": _allocated_bytes(member.directory),
    }


def level(quantity: str, sizes: Sequence[int]) -> float:
    """Returns the 90th percentile for memory, and the mean for a size on disk.

    Maxima are not comparable, because a sample only sometimes falls into the seconds in which a snapshot is written.
    The mean of memory use varies too much, because the allocator only sometimes returns the memory that a snapshot
    frees to the operating system. On disk, the mean is steadier, because a percentile jumps by a whole log segment.
    """
    return quantiles(sizes, n=10, method="inclusive")[-1] if quantity == "memory" else fmean(sizes)


def levels(samples: Sequence[Sample]) -> dict[str, tuple[float, ...]]:
    """Returns each quantity's level in each third of the run."""
    if len(samples) < MIN_SAMPLES:
        raise ValueError(f"a trend needs at least {MIN_SAMPLES} samples, but there are {len(samples)}")
    thirds = [samples[len(samples) * n // 3 : len(samples) * (n + 1) // 3] for n in range(3)]
    return {
        quantity: tuple(level(quantity, [one[quantity] for one in third]) for third in thirds)
        for quantity in samples[0]
    }


def still_growing(samples: Sequence[Sample]) -> list[str]:
    """Returns the quantities that grew too much from the second third to the last. The first is the warm-up."""
    return [quantity for quantity, (_, second, last) in levels(samples).items() if last > second * ALLOWED_GROWTH]


def describe(samples: Sequence[Sample]) -> str:
    return "; ".join(
        f"{quantity} {', '.join(f'{size / MIB:.0f}' for size in three)} MiB"
        for quantity, three in levels(samples).items()
    )


def _allocated_bytes(directory: Path) -> int:
    total = 0
    for path in directory.rglob("*"):
        with contextlib.suppress(FileNotFoundError):  # The member deletes old segments and snapshots meanwhile.
            total += path.stat().st_blocks * 512
    return total
