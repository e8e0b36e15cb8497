"""Acquires, renews and releases a lease or a lock during one `with` block. This module does no I/O.

One such acquisition is called a claim. Invariants:

* An acquisition may be interrupted at any step. A claim records each write before sending it, so `release` can always
  undo the write. If the response to that write never arrived, the lease ID is unknown. To learn the ID, `release`
  repeats the write with the same idempotency key. It then revokes that lease.
* A lease's TTL is counted from the moment at which the request was sent, never from the arrival of the response.
* Only the process that acquired a lease or lock holds it. A forked child treats it as lost.
* A claim is lost when its cluster is replaced. A restored copy of its lease is left to expire.
"""

import logging
import os
import socket
import time
from typing import Any
from weakref import WeakValueDictionary

import httpx

from oarlock.client.calls import JSON, Calls, LockEntry
from oarlock.client.encoding import invalid, lock_path, to_json
from oarlock.client.responses import check_response, error_of, is_members_error, is_temporary, with_argument_names
from oarlock.client.retries import (
    ATTEMPT_SECONDS,
    HEARTBEAT_SECONDS,
    KEY_LIFETIME_SECONDS,
    LAST_PAUSE_SECONDS,
    PauseStep,
    Steps,
    WriteIdentity,
)
from oarlock.errors import Canceled, Error, Held, Lost

log = logging.getLogger("oarlock.client")

INTERRUPTED_SECONDS = 3.0
"""How long to wait for the release of a lease or lock after a task cancellation, an interrupt or a call of `close`.

After this time, the release continues in the background.
"""
RETRY_RELEASE_SECONDS = 60.0
MAX_WAIT_SECONDS = 7 * 24 * 3600
# The smallest `wait_seconds` that a waiting client sends. With 0, the member would treat a retry as a different
# request under the same idempotency key.
MIN_WAIT_SECONDS = 0.001
# The total request rate of all lock waiters of a client. To stay at this rate, each waiter asks for a longer heartbeat
# interval as the number of waiters grows, as far as the TTL of its queue entry allows.
POLLS_PER_SECOND = 25
# A waiting queue entry has the lock's TTL, which the member moves into this range.
MIN_ENTRY_TTL_SECONDS, MAX_ENTRY_TTL_SECONDS = 5.0, 10.0
FAILOVER_SECONDS = ATTEMPT_SECONDS + 1.0  # the time to notice a missing heartbeat, and to reach another member

_claims_by_lease: WeakValueDictionary[str, LeaseLifecycle] = WeakValueDictionary()


def note_expiry(lease: str) -> None:
    """Tells the lease's holder in this process that the TTL has passed. `LocalStore` simulates an expiry with this."""
    if (claim := _claims_by_lease.get(lease)) is not None:
        claim._lost = True


def heartbeat_seconds(waiters: int, ttl: float) -> int:
    """Returns the heartbeat interval for one of a client's waiters. If its member hangs, it moves before it expires."""
    entry_ttl = min(max(ttl, MIN_ENTRY_TTL_SECONDS), MAX_ENTRY_TTL_SECONDS)
    return max(HEARTBEAT_SECONDS, min(waiters // POLLS_PER_SECOND, int(entry_ttl - FAILOVER_SECONDS)))


class LeaseLifecycle:
    """One acquisition of a lease, from its grant to its revocation."""

    def __init__(self, calls: Calls, ttl: float) -> None:
        self.lease, self.token = "", 0
        self.acquired = False
        self.ending = False  # set when the block ends; nothing is acquired or renewed afterwards
        self.failure: Error | None = None  # the error of the latest release attempt
        self._calls, self._ttl = calls, ttl
        self._pid = os.getpid()
        self._acquiring = WriteIdentity()
        self._releasing: WriteIdentity | None = None
        self._valid_until = self._renew_at = 0.0
        self._lost = self._renewal_fails = False

    @property
    def inherited(self) -> bool:
        return os.getpid() != self._pid

    @property
    def cluster(self) -> str:
        return self._acquiring.cluster

    @property
    def lost(self) -> bool:
        """True if the lease has been lost, or may have been. A late successful keepalive does not reset it to False."""
        expired = time.monotonic() > self._valid_until or self._calls.endpoints.cluster.has_replaced(self.cluster)
        if expired and not self.ending:
            self._lost = True
        return expired or self._lost or self.inherited

    @property
    def needs_release(self) -> bool:
        return bool(self.lease) or self._acquiring.may_be_applied

    @property
    def until_renewal(self) -> float:
        return max(0.0, self._renew_at - time.monotonic())

    def acquire(self) -> Steps[None]:
        sent_at_seconds = time.monotonic()
        yield from self._obtain()
        self._calls.waiters.discard(self)
        _claims_by_lease[self.lease] = self
        self._record_renewal(sent_at_seconds)
        # After a slow acquisition, renew immediately so that the block starts with a full TTL.
        if time.monotonic() > sent_at_seconds + min(self._ttl / 10, HEARTBEAT_SECONDS):
            self._record_renewal((yield from self._calls.keep_alive(self.lease, self._ttl, self.cluster)))
        self.acquired = True

    def _obtain(self) -> Steps[None]:
        self.lease = yield from self._calls.grant(self._ttl, self._acquiring)

    def renew(self) -> Steps[bool]:
        """Sends a keepalive. Returns False if renewal should stop, because the lease is lost or the block has ended."""
        try:
            self._record_renewal((yield from self._calls.keep_alive(self.lease, self._ttl, self.cluster)))
        except Lost:
            self._lost = self._lost or not self.ending
            return False
        except Error as error:
            if not self._renewal_fails and not self.ending:
                log.warning("The lease %s will expire unless a retry renews it: %s", self.lease, error)
            self._renewal_fails = True
            self._renew_at = time.monotonic() + min(self._ttl / 10, LAST_PAUSE_SECONDS)
        return not self.ending

    def _record_renewal(self, sent_at_seconds: float) -> None:
        self._valid_until, self._renew_at = sent_at_seconds + self._ttl, sent_at_seconds + self._ttl / 3
        self._renewal_fails = False

    def end(self) -> None:
        """Records that the `with` block has ended. A lease that expires after this point does not count as lost."""
        if self.acquired and not self.ending:
            self._lost = self.lost
        self.ending = True
        self._calls.waiters.discard(self)

    def release_seconds(self, cause: type[BaseException] | None) -> float:
        """Returns how long to wait for the release at the end of the `with` block.

        `cause` is the type of the exception that ended the block, if any.
        """
        if not self.acquired and cause is not None and issubclass(cause, Error) and cause is not Canceled:
            return 0.0  # the failed acquisition has used up the timeout
        interrupted = cause is not None and not issubclass(cause, Exception)
        return INTERRUPTED_SECONDS if interrupted or self._lost or not self.acquired else self._calls.timeout

    def release(self) -> Steps[None]:
        """Releases the lease or lock, even if it is uncertain whether it was acquired.

        This method is idempotent. If the release fails, the error is stored in `failure` instead of being raised.
        """
        try:
            if not self.lease and self._acquiring.may_be_applied:
                yield from self._find_lease()
            if self.lease and not (yield from self._send_release()):
                self._lost = True
            self.failure = None
        except Error as error:
            self.failure = error

    def retry_release(self) -> Steps[None]:
        """Keeps retrying a release that failed with a temporary error, for up to RETRY_RELEASE_SECONDS.

        A release is needed even if the client never received a response that granted the lease or lock. The request to
        acquire it may have reached a member whose process is suspended, and that member may still grant it after
        resuming.
        """
        deadline = time.monotonic() + RETRY_RELEASE_SECONDS
        while self.failure is not None and is_temporary(self.failure) and time.monotonic() < deadline:
            yield PauseStep(LAST_PAUSE_SECONDS)
            yield from self.release()

    def _release_write(self) -> WriteIdentity:
        """Returns the `WriteIdentity`, which holds the idempotency key, for the release request.

        The key is generated at the first release attempt and not earlier, because members reject a key that is more
        than five minutes old.
        """
        self._releasing = self._releasing or WriteIdentity()
        return self._releasing

    def _find_lease(self) -> Steps[None]:
        yield from self._obtain()

    def _send_release(self) -> Steps[bool]:
        return (yield from self._calls.revoke(self.lease, self._release_write(), self._ttl, self.cluster))

    def raise_if_failed(self, *, released: bool) -> None:
        """Raises Lost if the lease or lock was lost during the `with` block, and Error if releasing it failed.

        Pass `released=False` if the release is still in progress.
        """
        if self._lost:
            subject = "lock" if self.token else "lease"
            raise Lost(
                f"the {subject} was lost or may have been lost in the `with` block, so the work was not protected"
            )
        if not released:
            reason = "no member confirmed the release within the timeout; the lease expires after its TTL"
            raise Error(reason, code="unreachable", outcome="unknown", retryable=True, status=503)
        if self.failure is not None:
            raise self.failure


class LockLifecycle(LeaseLifecycle):
    """Acquires, renews and releases a lock, or the leadership of an election, for one `with` block.

    The lock request adds one entry to the lock's queue. The member also creates the lease for that entry, so the client
    needs no separate request for a lease.
    """

    def __init__(
        self, calls: Calls, ttl: float, kind: str, name: str, fields: dict[str, Any], wait: float | None
    ) -> None:
        """Prepares the request for the lock or election `name`.

        `kind` is "locks" or "elections". `fields` are additional JSON fields of the request body, such as `owner`.
        """
        super().__init__(calls, ttl)
        self._acquiring = WriteIdentity(outlives_key=True)
        self._kind, self._name, self._fields = kind, name, {**fields, "ttl_seconds": ttl}
        if "owner" in fields:
            self._fields["owner"] = fields["owner"] or f"{socket.gethostname()}:{os.getpid()}"
        to_json(self._fields)  # rejects unusable arguments before anything counts as sent
        if wait != wait:
            raise invalid("wait must be a number of seconds or None, not NaN")
        self._waits = wait is None or wait > 0
        self._wait_until = float("inf") if wait is None else time.monotonic() + wait
        self._reached_cluster, self._warned = calls.endpoints.confirmed, False

    @property
    def lock_entry(self) -> LockEntry:
        return LockEntry(self._name, self.token, self.lease, self.cluster)

    def _obtain(self) -> Steps[None]:
        """Repeats the lock request until the lock is acquired.

        While another client holds the lock, a healthy member responds with status 202 once per heartbeat interval. A
        member that stays silent for longer is treated as unresponsive.
        """
        self._calls.waiters.add(self)
        while not self.ending:
            try:
                response = yield from self._request()
            except Error as failure:
                yield from self._handle_wait_error(failure)
                continue
            self._reached_cluster, self._warned = True, False
            if response.is_success:
                self._note_entry(response)
                if response.status_code != 202:
                    return
                continue
            error = with_argument_names(error_of(response))
            old_key = time.monotonic() - self._acquiring.created_at > KEY_LIFETIME_SECONDS
            if error.code == "idempotency_expired" and old_key and self.lease:
                yield from self._calls.revoke(self.lease)
            start_again = error.code == "place_lost" or (error.code == "idempotency_expired" and old_key)
            if start_again or error.outcome == "not_applied":
                self.lease, self.token, self._acquiring = "", 0, WriteIdentity(outlives_key=True)
            if isinstance(error, Held):
                error.message = f"{self._name!r} is held by {error.owner!r}; allow a longer wait, or try again later"
                error.args, error.retryable = (error.message,), True  # The next call has a new idempotency key.
            if not start_again:
                raise error
        raise Error("the lock request was abandoned because the program is exiting", code="abandoned")

    def _request(self) -> Steps[httpx.Response]:
        headers, heartbeat = dict(JSON), HEARTBEAT_SECONDS
        if self.lease:
            headers["oarlock-queue-entry"] = f"{self.token};{self.lease}"
            heartbeat = heartbeat_seconds(len(self._calls.waiters), self._ttl)
        headers["oarlock-heartbeat"] = str(heartbeat)
        wait = max(0.0, min(heartbeat, self._wait_until - time.monotonic()))
        timeout = self._calls.timeout + min(0.0, self._wait_until - time.monotonic())
        timeout, path = max(timeout, self._calls.timeout / 10), lock_path(self._kind, self._name)
        return self._calls.send("POST", path, self._body, headers, write=self._acquiring, wait=wait, timeout=timeout)

    def _body(self) -> bytes:
        remaining = min(MAX_WAIT_SECONDS, max(MIN_WAIT_SECONDS, self._wait_until - time.monotonic()))
        return to_json({**self._fields, "wait_seconds": remaining if self._waits else 0})

    def _note_entry(self, response: httpx.Response) -> None:
        entry = check_response(response).json()
        self.token, self.lease = entry["token"], entry["lease"]

    def _handle_wait_error(self, error: Error) -> Steps[None]:
        """Handles an error during the wait for the lock. Returns normally if the caller should repeat the lock request.

        Raises `error` if it is permanent, if the wait has timed out, or if no member has ever responded.
        """
        if error.code == "cluster_changed":  # The client joins the queue of the new cluster.
            self.lease, self.token, self._acquiring = "", 0, WriteIdentity(outlives_key=True)
            return
        remaining = self._wait_until - time.monotonic()
        if not is_temporary(error) or remaining <= 0:
            raise error
        self._reached_cluster = self._reached_cluster or is_members_error(error)
        if not self._reached_cluster:
            raise error
        if not self._warned:
            log.warning("Still waiting for %r, but the cluster is unavailable: %s", self._name, error)
        self._warned = True
        yield PauseStep(min(remaining, LAST_PAUSE_SECONDS))

    def _find_lease(self) -> Steps[None]:
        """Finds out the lease ID after the response to a lock request was lost.

        This method repeats the lock request with a wait time of zero. If this client has acquired the lock, the
        response contains the lease ID. Otherwise, the member removes the client from the lock's queue.
        """
        self._wait_until = time.monotonic()
        response = yield from self._request()
        if response.is_success:
            self._note_entry(response)
        else:
            self._acquiring.may_be_applied = False

    def _send_release(self) -> Steps[bool]:
        """Releases the lock with its fencing token.

        If the lock was never acquired or has been lost, this method revokes the lock's lease instead. Revoking the
        lease also removes this client from the queue of clients that wait for the lock.
        """
        if self.acquired and not self._lost:
            return (yield from self._calls.leave(self._kind, self.lock_entry, self._release_write(), self._ttl))
        return (yield from super()._send_release())
