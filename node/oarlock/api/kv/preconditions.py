"""What a write asks of its key beside the value: conditions, a lease, a fence. Pure.

* If-Match and If-None-Match are those of RFC 9110 (13.1): lists, `*`, and weak ETags, which no write matches.
* What version 1 of the cluster can say stays a plain Put or Delete. The rest is a transaction (rule 34).
"""

from __future__ import annotations

from typing import NamedTuple

from oarlock.api.http.auth import RequestHeaders
from oarlock.api.http.errors import bad_request
from oarlock.api.http.parsing import MAX_REVISION, parse_etag, unescape
from oarlock.kv.commands import Compare, Fenced, Operator, Target, encode

MOST_MS = 366 * 24 * 3600 * 1000
MOST_ETAGS = 128


class Conditions(NamedTuple):
    if_match: int | None = None  # only at this revision
    create_only: bool = False
    compares: tuple[Compare, ...] = ()  # all of it, where these two cannot say it


NONE = Conditions()


def conditions_of(headers: RequestHeaders, key: bytes) -> Conditions:
    """Of a write. Raises 400 for what no write can ask."""
    match = headers.get(b"if-match")
    none_match = headers.get(b"if-none-match")
    if match is None and none_match is None:
        return NONE
    if match is not None and none_match is not None:
        raise bad_request("If-Match and If-None-Match exclude each other")
    if match is not None:
        wanted = etags(match, "If-Match")
        if wanted is None:
            return Conditions(compares=(Compare(key, Target.VERSION, Operator.GT, 0),))
        strong = tuple(revision for revision, weak in wanted if not weak)
        if len(strong) == 1:
            return Conditions(if_match=strong[0])
        return Conditions(compares=(Compare(key, Target.MOD_REVISION, Operator.IN, strong),))
    assert none_match is not None
    unwanted = etags(none_match, "If-None-Match")
    if unwanted is None:
        return Conditions(create_only=True)
    return Conditions(
        compares=tuple(Compare(key, Target.MOD_REVISION, Operator.NE, revision) for revision, _ in unwanted)
    )


def etags(value: bytes, header: str) -> list[tuple[int, bool]] | None:
    """(revision, whether it is weak) of each; None for `*`. Raises 400."""
    if value.strip() == b"*":
        return None
    tags = [tag.strip() for tag in value.split(b",") if tag.strip()]
    if len(tags) > MOST_ETAGS:
        raise bad_request(f"{header} takes {MOST_ETAGS} ETags at most")
    if not tags:
        raise bad_request(f'{header} takes ETags of this store, revisions in quotes: {header}: "42"')
    return [(parse_etag(tag.removeprefix(b"W/"), header), tag.startswith(b"W/")) for tag in tags]


def parse_lease(value: bytes | str, what: str = "this call") -> int:
    text = value.decode("ascii", "replace") if isinstance(value, bytes) else value
    try:
        lease = int(text, 16)
    except ValueError:
        lease = 0
    if not 0 < lease <= MAX_REVISION or text.strip() != text or "_" in text or text[:1] in "+-":
        raise bad_request(f"{what} takes the name of a lease, as POST /v1/leases answers it: 16 hex digits")
    return lease


def parse_seconds(value: float, name: str, least: float = 1.0) -> int:
    """Milliseconds."""
    if not least <= value <= MOST_MS / 1000:  # also for what is no number
        raise bad_request(f"{name} takes a number of seconds from {least:g} to {MOST_MS // 1000}")
    return int(value * 1000)


def said_seconds(ms: int) -> float:
    """As a whole number where it is one."""
    return ms // 1000 if ms % 1000 == 0 else ms / 1000


class Fence(NamedTuple):
    name: bytes
    token: int


def fence_of(headers: RequestHeaders) -> Fence | None:
    """`Oarlock-Fence: name;token`: a slash in the name is written %2F."""
    value = headers.get(b"oarlock-fence")
    if value is None:
        return None
    name, separator, token = value.rpartition(b";")
    if not separator or not name.strip() or not token.strip().isdigit() or len(token) > 19:
        raise bad_request("Oarlock-Fence takes the lock's name and its token: Oarlock-Fence: nightly;42")
    return Fence(unescape(name.strip(), "Oarlock-Fence"), int(token))


def fenced(payload: bytes, headers: RequestHeaders) -> bytes:
    fence = fence_of(headers)
    if fence is None:
        return payload
    headers.caller.sees_lock(fence.name)
    return encode(Fenced(fence.name, fence.token, payload))
