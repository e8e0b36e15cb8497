"""Encodes change records, which state when a change was made and by which caller. This module performs no I/O.

    time                 a client, while authentication was disabled
    time  01  name       a client with a token
    time  02             a member
    time  03             the expiry of a lease

The time is the leader's wall clock from the log entry, as six bytes of Unix milliseconds. It can decrease from one
revision to the next, if that clock is adjusted or the leader changes.

Invariants:
* A record depends only on its log entry and on the replicated tokens, so it is identical on every member.
* A record contains the token's name, because the number of a revoked token cannot be resolved.
* No command reads a record, and the state hash does not include it.

Details of safety rule 22 (store layout):

* A record shares the version's checksum, and is copied, restored, salvaged and swept with it. A missing record is
  reported as unknown.
"""

from typing import Final, Literal, NamedTuple

type CallerType = Literal["token", "anonymous", "lease_expiry", "cluster"]

BY_TOKEN: Final = b"\1"
BY_CLUSTER: Final = b"\2"
_BY_LEASE_EXPIRY: Final = b"\3"
_CALLER_TYPES: Final[dict[bytes, CallerType]] = {
    b"": "anonymous",
    BY_TOKEN: "token",
    BY_CLUSTER: "cluster",
    _BY_LEASE_EXPIRY: "lease_expiry",
}
_TIME_BYTES: Final = 6
_TIME_LIMIT_MS: Final = 1 << 8 * _TIME_BYTES


class ChangeRecord(NamedTuple):
    """The time and the caller of a change. `token_name` is empty for a caller without a token, or if it is withheld."""

    wall_ms: int
    caller_type: CallerType
    token_name: str = ""


def anonymous_record(wall_ms: int) -> bytes:
    """Returns the record of an anonymous client, with which the records of all other callers begin.

    A time that does not fit is stored as 0, because a wrong clock must not keep an entry from being applied.
    """
    return (wall_ms if 0 <= wall_ms < _TIME_LIMIT_MS else 0).to_bytes(_TIME_BYTES, "big")


def as_lease_expiry(record: bytes) -> bytes:
    """Replaces the caller in a record. An empty record stays empty."""
    return record[:_TIME_BYTES] + _BY_LEASE_EXPIRY if record else b""


def decode_change_record(record: bytes) -> ChangeRecord | None:
    """Returns None if the record is empty, which means that the time and the caller are unknown."""
    if not record:
        return None
    time, caller = record[:_TIME_BYTES], record[_TIME_BYTES:]
    return ChangeRecord(int.from_bytes(time, "big"), _CALLER_TYPES[caller[:1]], caller[1:].decode())
