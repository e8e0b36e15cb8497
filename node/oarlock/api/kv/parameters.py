"""Parses the headers and parameters that several routes of the key-value store share.

The functions are pure, and raise ApiError with status 400 for invalid input.
"""

import re
from collections.abc import Mapping
from typing import Final

from oarlock.api.http.errors import bad_request, too_large
from oarlock.api.http.request_values import decimal, parse_etag
from oarlock.api.limits import Limits
from oarlock.kv.commands import Compare, Operator, Target
from oarlock.kv.leases.leases import MAX_LEASE_ID
from oarlock.kv.reads.history_search import Position
from oarlock.service.types import UNCONDITIONAL, Conditions, LeaseOption

MAX_TTL_SECONDS: Final = 366 * 24 * 3600
MAX_ETAGS: Final = 128


def conditions_of(headers: Mapping[bytes, bytes], key: bytes) -> Conditions:
    """Parses If-Match and If-None-Match (RFC 9110, 13.1). Both accept `*` and lists. If-Match ignores weak ETags."""
    match = headers.get(b"if-match")
    none_match = headers.get(b"if-none-match")
    if match is None and none_match is None:
        return UNCONDITIONAL
    if match is not None and none_match is not None:
        raise bad_request("If-Match and If-None-Match cannot be used together")
    if match is not None:
        required_tags = _parse_etags(match, "If-Match")
        if required_tags is None:
            return Conditions(compares=(Compare(key, Target.VERSION, Operator.GT, 0),))
        strong = tuple(revision for revision, weak in required_tags if not weak)
        if len(strong) == 1:
            return Conditions(if_match=strong[0])
        return Conditions(compares=(Compare(key, Target.MOD_REVISION, Operator.IN, strong),))
    assert none_match is not None
    excluded_tags = _parse_etags(none_match, "If-None-Match")
    if excluded_tags is None:
        return Conditions(create_only=True)
    return Conditions(
        compares=tuple(Compare(key, Target.MOD_REVISION, Operator.NE, revision) for revision, _ in excluded_tags)
    )


def _parse_etags(value: bytes, header: str) -> list[tuple[int, bool]] | None:
    """Returns the revision of each ETag and whether it is weak, or None for `*`."""
    if value.strip() == b"*":
        return None
    tags = [tag.strip() for tag in value.split(b",") if tag.strip()]
    if len(tags) > MAX_ETAGS:
        raise bad_request(f"{header} accepts at most {MAX_ETAGS} ETags")
    if not tags:
        raise bad_request(f'{header} must contain ETags, which are revisions in quotes, such as {header}: "42"')
    return [(parse_etag(tag.removeprefix(b"W/"), header), tag.startswith(b"W/")) for tag in tags]


def parse_lease(value: bytes | str, source: str = "the request") -> int:
    text = value.decode("ascii", "replace") if isinstance(value, bytes) else value
    try:
        lease = int(text, 16)
    except ValueError:
        lease = 0
    if not 0 < lease <= MAX_LEASE_ID or text.strip() != text or "_" in text or text[:1] in "+-":
        raise bad_request(f"invalid lease ID in {source}; expected 16 hex digits, as returned by POST /v1/leases")
    return lease


def parse_ttl_ms(seconds: float, name: str = "ttl_seconds") -> int:
    if not 1 <= seconds <= MAX_TTL_SECONDS:  # This also rejects NaN.
        raise bad_request(f"{name} must be a number from 1 to {MAX_TTL_SECONDS}")
    return int(seconds * 1000)


def lease_option(parameters: Mapping[str, bytes]) -> LeaseOption | None:
    lease, seconds = parameters.get("lease"), parameters.get("ttl_seconds")
    if lease is not None and seconds is not None:
        raise bad_request("lease and ttl_seconds cannot be used together")
    if lease is not None:
        return LeaseOption(parse_lease(lease, "the query parameter 'lease'"))
    if seconds is not None:
        return LeaseOption(ttl_ms=parse_ttl_ms(decimal(parameters, "ttl_seconds")))
    return None


def checked_prefix(prefix: bytes, limits: Limits) -> bytes:
    """Returns the prefix. Raises ApiError with status 413 if it is longer than the maximum key size."""
    if len(prefix) > limits.max_key_bytes:
        raise too_large(f"a prefix can have at most {limits.max_key_bytes} bytes")
    return prefix


def start_position(query: Mapping[str, bytes]) -> Position | None:
    """Returns the revision and the sub-revision in the parameter `start` of a search through the history."""
    if "start" not in query:
        return None
    if not (match := re.fullmatch(rb"(\d{1,19})(?:\.(\d{1,9}))?", query["start"])):
        raise bad_request("the query parameter 'start' must be a revision, or the previous page's next_start")
    return int(match[1]), int(match[2] or 0)
