"""Declares the parameters that several groups of routes share."""

from collections.abc import Mapping

from oarlock.api.http.request_values import number
from oarlock.api.routing.route import header_parameter, query_parameter

MAX_LIMIT = 100

CONSISTENCY = query_parameter(
    "consistency",
    {"type": "string", "enum": ["linearizable", "stale"], "default": "linearizable"},
    "A `linearizable` read sees every write that was acknowledged before the read started. A `stale` read uses this"
    " member's local state, which may be out of date.",
)
REVISION = query_parameter("revision", {"type": "integer", "minimum": 1}, "Read the store as it was at this revision.")
MIN_REVISION = query_parameter(
    "min_revision",
    {"type": "integer", "minimum": 1},
    "Wait until this member has applied this revision. This lets a stale read see your own writes.",
)
IDEMPOTENCY = header_parameter(
    "Idempotency-Key",
    "A unique key, ideally a UUIDv7, that makes the request safe to retry. For five minutes, a retry with the same key"
    " returns the result of the first attempt.",
)
KEEPALIVE_IDEMPOTENCY = IDEMPOTENCY._replace(
    description="A keepalive is safe to retry with or without this header. Each attempt renews the lease."
)
DETAILS = header_parameter(
    "Oarlock-Details",
    "The time zones and the maximum lengths of deques in the body's arguments, which JSON cannot express.",
)
FENCE = header_parameter(
    "Oarlock-Fence",
    "The name of a lock and a fencing token, in the form `NAME;TOKEN`. The write fails with 412 unless the token"
    " belongs to the lock's current holder.",
)
HEARTBEAT = header_parameter(
    "Oarlock-Heartbeat",
    "The longest time that the member may wait without sending anything, from 1 to 60 seconds. After this"
    " time without output, a stream sends a progress message, and a waiting request returns 202.",
)
LIMIT = query_parameter(
    "limit", {"type": "integer", "minimum": 1, "maximum": MAX_LIMIT}, f"The size of a page. The default is {MAX_LIMIT}."
)


def page_limit(query: Mapping[str, bytes]) -> int:
    return number(query, LIMIT.name, 1, MAX_LIMIT) or MAX_LIMIT
