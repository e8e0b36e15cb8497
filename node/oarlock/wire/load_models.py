"""Defines the response body of `GET /v1/load`, which the web console and `oarlock top --callers` display.

Callers and prefixes are text that clients chose, so a viewer must escape them. In a prefix, each byte that is not UTF-8
appears as a backslash, an `x` and two hexadecimal digits.
"""

from typing import Final

from msgspec import Struct

# These are the limits of the parameter `seconds`, which is the time over which the rates are averaged.
MIN_SECONDS: Final = 2
DEFAULT_SECONDS: Final = 5
MAX_SECONDS: Final = 60


class LoadRates(Struct, gc=False):
    """Amounts per second. `keys` counts the keys read or named, and `response_bytes` includes watch events."""

    requests: float
    errors: float
    slow: float
    request_bytes: float
    response_bytes: float
    keys: float


class CallerLoad(Struct):
    """The load of one caller. A null `caller` stands for all other callers. `share` is the caller's part of the
    estimated work, from 0 to 1. `memory_bytes` is the memory that its requests and responses hold now."""

    caller: str | None
    share: float
    per_second: LoadRates
    memory_bytes: int


class PrefixLoad(Struct):
    """The load of one caller on one prefix, which has up to two segments. A null `prefix` stands for the caller's other
    prefixes. The prefix is empty for keys without a slash, and for requests without a key. A prefix with one segment
    includes the longer prefixes that are too light to be listed."""

    caller: str | None
    prefix: str | None
    share: float
    per_second: LoadRates


class SlowRequestReport(Struct):
    """A slow request that ended at `time_ms` on the named member. The last five fields add up to `total_ms`."""

    member: str
    time_ms: int
    method: str
    caller: str
    prefix: str
    failed: bool
    request_bytes: int
    response_bytes: int
    keys: int
    total_ms: int
    queue_ms: int
    memory_ms: int
    raft_ms: int
    client_ms: int
    work_ms: int


class MemberLoad(Struct):
    """The load of one member. If `failure` is not null, it explains why the member's load is missing from the response,
    and the fields after it are null."""

    id: str
    name: str
    failure: str | None
    per_second: LoadRates | None
    memory_bytes: int | None
    memory_limit_bytes: int | None


class LoadResponse(Struct):
    """The load of all members during about the last `seconds`. Callers and prefixes start with the heaviest,
    and slow requests with the newest. `seen_by` is the ID of the responding member."""

    time_ms: int
    seen_by: str
    seconds: int
    members: list[MemberLoad]
    callers: list[CallerLoad]
    prefixes: list[PrefixLoad]
    slow_requests: list[SlowRequestReport]
