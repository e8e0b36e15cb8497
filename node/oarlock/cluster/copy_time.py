"""Estimates how long a client should wait for work whose duration depends on the size of the store."""

MIN_SECONDS = 300.0
BYTES_PER_SECOND = 2 << 20  # This allows for a busy disk, a cold cache, and a snapshot that is already in progress.


def copy_seconds(state_bytes: int) -> float:
    """Returns the time limit for copying and verifying a state of this size."""
    return MIN_SECONDS + state_bytes / BYTES_PER_SECOND
