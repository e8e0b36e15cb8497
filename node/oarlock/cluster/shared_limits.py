"""Describes the limits that all clients of a cluster share, and when their usage is reported as a problem.

A member measures the usage (`service/limit_usage.py`). Its status, its metrics, the overview and the alert all derive
from that measurement. To add a limit, describe it here and measure it there.
"""

from typing import Final, NamedTuple

WARNING_PERCENT: Final = 80
CRITICAL_PERCENT: Final = 99
"""A table that is kept full stays slightly below its limit, because its entries expire between two writes."""


class LimitUsage(NamedTuple):
    name: str
    used: int
    limit: int


class SharedLimit(NamedTuple):
    name: str  # in the status, and as the value of the metrics' label
    subject: str  # the plural noun for what is counted
    effect: str  # what happens at the limit; it continues the words "At the limit,"
    remedy: str

    def usage(self, used: int, limit: int) -> LimitUsage:
        return LimitUsage(self.name, used, limit)


LEASES: Final = SharedLimit(
    "leases",
    "leases",
    "clients cannot be granted a lease, take a lock or join an election",
    "Revoke unused leases, and make the application that grants them reuse its leases or shorten their TTL.",
)
TTL_KEYS: Final = SharedLimit(
    "ttl_keys",
    "keys with a TTL",
    "clients can refresh the existing keys with a TTL, but cannot add any",
    "Delete unused keys that have a TTL, or make the application that writes them shorten their TTL.",
)
IDEMPOTENCY_RECORDS: Final = SharedLimit(
    "idempotency_records",
    "idempotency records",
    "writes with a new idempotency key fail, and the Python clients send such a key with every write",
    "Slow down the client that writes the most. Each record expires after 5 minutes.",
)
IDEMPOTENCY_BYTES: Final = SharedLimit(
    "idempotency_bytes",
    "bytes of results in idempotency records",
    "commands with a new idempotency key fail",
    "Make the commands return smaller results, or call them less often. Each result expires after 5 minutes.",
)
TOKENS: Final = SharedLimit(
    "tokens",
    "tokens and users",
    "no token can be issued, and no user can be added",
    "Revoke unused tokens, and delete unused users.",
)
ROLES: Final = SharedLimit("roles", "roles", "no role can be added", "Delete unused roles.")
PERMISSION_BYTES: Final = SharedLimit(
    "permission_bytes",
    "bytes of permissions",
    "no role or permission can be granted, and no token with prefixes or commands can be issued",
    "Revoke unused tokens and permissions, or grant fewer and shorter prefixes.",
)
TIMERS: Final = SharedLimit(
    "timers",
    "pending and failed timers",
    "commands that start a timer fail",
    "Retry or discard the failed timers, and make the state machine cancel the timers that it no longer needs.",
)
STATE_FILE_BYTES: Final = SharedLimit(
    "state_file_bytes",
    "bytes in the state file",
    "only reads and deletes succeed, because a member has no address space for a larger file",
    "Delete data and defragment the members, or move them to hosts that allow more address space.",
)

BY_NAME: Final = {value.name: value for value in list(globals().values()) if isinstance(value, SharedLimit)}
