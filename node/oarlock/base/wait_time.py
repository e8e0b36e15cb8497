"""Validates the wait time that is passed to `waiting()` on a client, an embedded member or a `LocalMember`."""


def checked_wait(seconds: float) -> float:
    """Returns `seconds` if it is a valid wait time (0 or more, or `math.inf`). Raises ValueError otherwise."""
    if isinstance(seconds, bool) or not isinstance(seconds, (int, float)) or not seconds >= 0:
        raise ValueError(f"the time to wait must be 0 or more seconds, or math.inf for no limit, not {seconds!r}")
    return seconds
