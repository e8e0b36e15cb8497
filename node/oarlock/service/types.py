"""Defines the argument and result types of the service."""

from collections.abc import Callable, Sequence
from hashlib import sha256
from typing import Final

from msgspec import Struct, msgpack

from oarlock.kv.commands import Compare
from oarlock.machine import Result
from oarlock.runtime.errors import RequestError


class Freshness(Struct, frozen=True):
    """Specifies how up to date a read must be. The default is a linearizable read."""

    stale: bool = False
    min_revision: int | None = None
    preferred_revision: int = 0  # The read waits for this revision only while the member has a leader.


LINEARIZABLE: Final = Freshness()
STALE: Final = Freshness(stale=True)


class Fence(Struct, frozen=True):
    """A fencing condition. The write is applied only if the lock `name` is held with the fencing token `token`."""

    name: bytes
    token: int


class Conditions(Struct, frozen=True):
    """The preconditions of a write to a single key. The write is applied only if they hold.

    `compares` holds the conditions that `if_match` and `create_only` cannot express.
    """

    if_match: int | None = None  # the revision that the key must have
    create_only: bool = False
    compares: tuple[Compare, ...] = ()


UNCONDITIONAL: Final = Conditions()


class LeaseOption(Struct, frozen=True):
    """The lease of a put: either an existing lease ID, or the TTL of a new lease."""

    lease: int = 0
    ttl_ms: int = 0


class BatchPut(Struct, frozen=True, array_like=True, tag=1, gc=False):
    key: bytes
    value: bytes
    fence: Fence | None = None
    if_revision: int | None = None  # With 0, the key must not exist.
    lease: int = 0
    ttl_ms: int = 0


class BatchDelete(Struct, frozen=True, array_like=True, tag=2, gc=False):
    key: bytes
    fence: Fence | None = None
    if_revision: int | None = None


class BatchIncrement(Struct, frozen=True, array_like=True, tag=3, gc=False):
    key: bytes
    by: int
    fence: Fence | None = None
    ttl_ms: int = 0


type Write = BatchPut | BatchDelete | BatchIncrement
_encoder: Final = msgpack.Encoder(enc_hook=lambda error: error.code)


def identity_of(writes: Sequence[Write | RequestError]) -> bytes:
    """Returns the same digest for every attempt of a batch, so the tags and fields of the writes must never change."""
    return sha256(_encoder.encode(writes)).digest()


class PutResult(Struct, frozen=True, gc=False):
    key: bytes
    created: bool
    revision: int
    version: int
    lease: int = 0


class DeleteResult(Struct, frozen=True, gc=False):
    deleted: int
    revision: int


class IncrementResult(Struct, frozen=True, gc=False):
    value: int
    revision: int
    version: int
    lease: int = 0


class LeaseGrant(Struct, frozen=True, gc=False):
    """A lease that was granted or renewed. `revision` is 0 for a renewal, which writes nothing."""

    lease: int
    ttl_ms: int
    revision: int = 0


class LeaseDetails(Struct, frozen=True):
    lease: int
    ttl_ms: int
    remaining_ms: int
    keys: list[bytes]
    more_keys: bool


class LockRequest(Struct, frozen=True):
    """A request for a lock. It has either an existing `lease`, or the `ttl_ms` of a lease to create for the lock."""

    name: bytes
    value: bytes
    lease: int
    ttl_ms: int
    wait_seconds: float
    outlasts_outages: bool = False  # If True, the request keeps waiting while this member has no leader.


class Contender(Struct, frozen=True):
    """The holder of a lock or one of its waiters.

    For a lock, `value` identifies the owner. For an election, `value` is the value that the candidate publishes.
    """

    token: int
    lease: int
    value: bytes


class LockResult(Struct, frozen=True):
    """The result of a lock request.

    If `held` is False, the caller is still in the lock's queue, and can resume waiting with `token` and `lease`.
    """

    held: bool
    token: int
    lease: int
    revision: int


# The following structs describe frequent operations. A protocol handler can run such an operation in an asyncio task
# (`Consensus.run`) or without a task (`Consensus.start`). `finish` converts the cluster's reply into the result, or
# raises the corresponding error.


class PreparedWrite[T](Struct, frozen=True):
    payload: bytes
    idempotency_key: str
    fingerprint: bytes
    token_number: int
    finish: Callable[[Result], T]


class PreparedRead[T](Struct, frozen=True):
    """A read that is ready to run.

    `finish` performs the read. Its argument is the index of the last log entry that the member has applied. `finish`
    reads the state immediately, without yielding to the event loop. If it raises ColdRead, the caller must retry it.
    """

    finish: Callable[[int], T]


class PreparedKeepalive[T](Struct, frozen=True):
    request: bytes
    token_number: int
    finish: Callable[[Result], T]


type Prepared[T] = PreparedWrite[T] | PreparedRead[T] | PreparedKeepalive[T]
