"""Scales the storage settings down, so that the runs of even seeds take the code paths of large stores.

The choices have their own random numbers. They therefore do not change a seed's cluster size or its other faults.
"""

import random
from typing import Any

from oarlock.runtime.settings import RetainSnapshots

CHOICES: dict[str, tuple[Any, ...]] = {
    "retain_snapshots": (RetainSnapshots.NEVER, RetainSnapshots.NEVER, RetainSnapshots.AUTO),
    "retain_below_bytes": (0, 64 << 10, 1 << 30),
    "temporary_snapshot_seconds": (0.5, 3.0),
    "paced_copy_bytes": (0, 1 << 30),
    "checkpoint_bytes": (32 << 10, 256 << 10, 16 << 20),
    "checkpoint_seconds": (0.5, 5.0),
    "log_tail_bytes": (0, 64 << 10, 1 << 20),
    "log_tail_seconds": (2.0, 600.0),
    "backlog_bytes": (8 << 10, 64 << 20),
    "defragment_min_bytes": (64 << 10, 1 << 30),
    "defragment_after_seconds": (3.0,),
    "scrub_seconds": (5.0, 20.0),
    "busy_bytes": (32 << 10, 256 << 10),
}
VALUE_BYTES = (300, 2000, 4040, 9000)


def is_large(seed: int) -> bool:
    return seed % 2 == 0


def draw_settings(seed: int, name: str) -> dict[str, Any]:
    """Returns the overrides of one member's NodeSettings and Tuning."""
    rng = random.Random(f"settings {seed} {name}")
    if not is_large(seed):
        return {"busy_bytes": rng.choice((256 << 10, 4 << 20))}
    return {field: rng.choice(values) for field, values in CHOICES.items()}
