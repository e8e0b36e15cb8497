"""Sends a unary call of etcd's Go client to the client's next endpoint, if this member cannot serve the call.

The client makes up to 100 attempts, and rotates through its endpoints. Whether it makes another attempt depends on the
method and on the status (`retry.go` and `retry_interceptor.go` in `go.etcd.io/etcd/client/v3`):

* It repeats most reads after `Unavailable`, so they need no special status. As with etcd, it also repeats `LeaseGrant`,
  `LeaseRevoke` and `MoveLeader` after that code, even if their outcome is unknown.
* It repeats every method after `DeadlineExceeded`. A write gets that code only if it was never proposed (safety rule 8,
  write outcomes). `AuthStatus` and `Leader` get it too, because the client treats them like writes.
* It also treats `Authenticate` like a write, and calls it before it opens any stream. A watch would end if the last
  attempt failed with a code other than `Unavailable`. A login therefore gets `NO_CONNECTION`, which is one of the two
  messages with which that code makes the client repeat every method.

`Defragment` concerns one member, so it is never redirected. Streams cannot be redirected. The client reopens `Watch`
and `LeaseKeepAlive` itself (see `errors.py`), and `RangeStream` waits for a leader.

In this module, `seconds_left` is the time until the call's deadline, which is infinite if the call has no deadline.
"""

from math import inf
from typing import Final

from oarlock.api.rpc import Code, NotProposed, RpcError

HOLD_SECONDS: Final = 0.5
MARGIN_SECONDS: Final = 0.1  # With less time left, the client gets the cause of the failure instead of a redirect.
MIN_WRITE_SECONDS: Final = 1.5  # With less time left, the caller might not learn the outcome of another attempt.
NOT_PROPOSED: Final = "oarlock: this member has no leader, and has not proposed the write; try another member"
NO_CONNECTION: Final = "there is no connection available"

_LOGIN: Final = "/etcdserverpb.Auth/Authenticate"
_TREATED_LIKE_WRITES: Final = frozenset({_LOGIN, "/etcdserverpb.Auth/AuthStatus", "/v3electionpb.Election/Leader"})


def hold_seconds(path: str, seconds_left: float) -> float | None:
    """Returns how long a call waits for a leader before it is redirected, or None if it waits like any client's call.

    The client's attempts should last until its deadline. The last one ends shortly before that.
    """
    if seconds_left == inf:
        return HOLD_SECONDS if path in _TREATED_LIKE_WRITES else None
    share_seconds = max(HOLD_SECONDS, seconds_left / 50)
    if path in _TREATED_LIKE_WRITES:
        return min(seconds_left / 2, share_seconds)
    spare_seconds = seconds_left - MIN_WRITE_SECONDS - MARGIN_SECONDS
    if spare_seconds > 0:
        return min(spare_seconds, share_seconds)
    return max(seconds_left / 2, seconds_left - HOLD_SECONDS / 2)


def redirect_read(path: str, status: RpcError, seconds_left: float) -> RpcError:
    """Returns the status for a read or a login that this member cannot serve now."""
    if path not in _TREATED_LIKE_WRITES or seconds_left < MARGIN_SECONDS:
        return status
    if path == _LOGIN:  # A first login writes its session's digest, but writing it again changes nothing.
        return RpcError(Code.UNAVAILABLE, NO_CONNECTION, status.trailers)
    return NotProposed(Code.DEADLINE_EXCEEDED, f"{status.message}; try another member", status.trailers)


def redirect_write(status: RpcError, seconds_left: float) -> RpcError:
    """Returns the status for a write that was certainly not proposed, because this member has no leader."""
    if MIN_WRITE_SECONDS <= seconds_left < inf:
        return NotProposed(Code.DEADLINE_EXCEEDED, NOT_PROPOSED, status.trailers)
    return status
