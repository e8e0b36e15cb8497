"""The request header `Oarlock-Heartbeat`: how long a member may stay silent while a request waits. Pure.

A client cannot tell a frozen member from an idle one unless the idle member sends something, and proxies close silent
connections. It is a header because members of older versions reject unknown query parameters.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from oarlock.api.http.errors import bad_request

HEARTBEAT: Final = b"oarlock-heartbeat"
MOST_SECONDS: Final = 60


def heartbeat_of(headers: Mapping[bytes, bytes]) -> int | None:
    """Returns the interval in seconds, or None without the header. Raises 400."""
    given = headers.get(HEARTBEAT)
    if given is None:
        return None
    if not given.isdigit() or len(given) > 2 or not 1 <= int(given) <= MOST_SECONDS:
        raise bad_request(f"Oarlock-Heartbeat takes a whole number of seconds from 1 to {MOST_SECONDS}")
    return int(given)
