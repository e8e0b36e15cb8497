"""Hashes and verifies passwords in worker threads, and derives session tokens from them.

A session token is the SHA-256 digest of a second bcrypt hash of the password. The salt of that second hash is derived
from the stored hash. This has the following consequences (safety rule 36, replicated permissions):

* Every member derives the same token, without a key that could be lost or rotated. A new stored hash gives a new token.
* The token does not contain the salt, so the token alone does not allow testing a guessed password.
* The state holds only the token's digest. With a copy of the state, each guess still costs one bcrypt hash.

Details of safety rule 36 (replicated permissions):

* No password or session token is stored, logged or quoted in an error, and no password hash is logged.
* The derivation of the session token must never change.
* The empty password never logs in, and neither do NUL bytes, which bcrypt treats as the same password.
* The first login stores the token's digest, if the verified hash is still current. A password change deletes it.
* bcrypt has limited threads, a limited cost and a limited, fair queue. To prevent fast guessing, every wrong guess
  costs one hash, even for an unknown name. It evicts the cached login, and keeps later logins from sharing an earlier
  check.
* A user with a password also accepts a certificate, but only from a client CA.
"""

import asyncio
import base64
import hmac
import secrets
from collections import Counter
from collections.abc import Callable, Hashable
from dataclasses import dataclass, field
from functools import partial
from hashlib import sha256
from math import inf
from time import perf_counter
from typing import Any, Final, cast

import bcrypt

from oarlock.base.event_logging import log
from oarlock.machine.auth.tokens import MAX_NAME_BYTES, MAX_TOKENS, NO_SECRET, Token, digest_of, token_text
from oarlock.runtime.sharing.fair_queue import FairQueue
from oarlock.runtime.sharing.memory import out_of_memory
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service.errors import ServiceError, invalid_argument
from oarlock.service.long_operations import WaitForDisconnect, WaitingClient

COST: Final = 10  # etcd's default
MAX_PASSWORD_BYTES: Final = 72  # bcrypt ignores all further bytes.
MAX_WAITING: Final = 4096
LIGHT_WAITING: Final = 4  # A source or a connection with fewer waiting passwords is light.
WAITING_BYTES: Final = 8192  # the tasks and the futures of a waiting request
MAX_THREADS: Final = 8
LOG_PERIOD_SECONDS: Final = 60.0
MAX_LOGGED_USERS: Final = 60  # in one period
_SETTINGS_BYTES: Final = len("$2b$10$")


def hash_password(password: bytes) -> bytes:
    return bcrypt.hashpw(password, bcrypt.gensalt(COST, b"2a"))


def session_token(user: Token | None, password: bytes) -> str | None:
    """Returns the user's session token, or None for a wrong password. Every failure costs one bcrypt hash.

    The empty password is always wrong, because a script with an unset variable may have set it. bcrypt cannot
    distinguish it from a password of NUL bytes.
    """
    if user is None or not user.password_hash or not password.strip(b"\0"):
        hash_password(password)  # Otherwise the response time would reveal which users exist.
        return None
    if user.digest == NO_SECRET and not bcrypt.checkpw(password, user.password_hash):
        return None
    seed = hmac.digest(user.password_hash, b"oarlock session " + user.name.encode(), "sha256")
    salt = user.password_hash[:_SETTINGS_BYTES] + base64.b64encode(seed, b"./")[:21] + b"."
    secret = sha256(bcrypt.hashpw(password, salt)).digest()
    token = token_text(user.name, base64.urlsafe_b64encode(secret).rstrip(b"=").decode())
    return token if user.digest == NO_SECRET or hmac.compare_digest(digest_of(token.encode()), user.digest) else None


@dataclass(slots=True, eq=False)
class _Job[T]:
    """A computation for a worker thread. It is skipped if nobody is waiting for it when its turn comes."""

    compute: Callable[[], T]
    waiters: set[asyncio.Future[None]] = field(default_factory=set)
    outcome: asyncio.Future[T] | None = None
    on_end: Callable[[_Job[T]], None] | None = None  # This is also called if the job was skipped.


class FailureLog:
    """Logs each user's first wrong password in a period, so that a flood for one user does not hide the others.

    All unknown names count as one user. They are never logged, because a client may have sent its password as the name.
    """

    def __init__(self) -> None:
        self._logged: set[str | None] = set()
        self._period_ends_at = -inf
        self._not_logged = 0

    def record(self, user: Token | None, source: str, now: float) -> None:
        if now >= self._period_ends_at:
            self._logged, self._period_ends_at = set(), now + LOG_PERIOD_SECONDS
        name = None if user is None else user.name
        if name in self._logged or len(self._logged) >= MAX_LOGGED_USERS:
            self._not_logged += 1
            return
        log.warning("login_failed", user=name, source=source, omitted_for_all_users=self._not_logged)
        self._logged.add(name)
        self._not_logged = 0


class Passwords:
    """Computes hashes in at most `threads` threads. A request waits for its turn until its client gives up.

    Sources, which are client addresses or certificate names, take turns. So do the connections of a source, and the
    user names of a connection. A flood of wrong passwords therefore delays another client by only a few hashes.

    etcd's Go client logs in again for each stream, so the latest successful login of each user is cached. Identical
    logins share the user's latest pending check. A check outlives its client, so a retry keeps the position in the
    queue, or finds the cached result. Both are tied to the stored hash, so neither survives a password change.
    """

    def __init__(self, threads: int) -> None:
        self._threads = threads
        self._workers: set[asyncio.Task[None]] = set()
        self._queue: FairQueue[_Job[Any]] = FairQueue()
        self._queued: Counter[Hashable] = Counter()  # the jobs of each source and of each connection
        self._key = secrets.token_bytes(32)
        self._logins: dict[str, tuple[bytes, str]] = {}  # the fingerprint of the password and the token, by user name
        self._pending: dict[str, tuple[bytes, _Job[str | None]]] = {}
        self._failures = FailureLog()

    async def hash(self, password: bytes, usage: RequestUsage, disconnect: WaitForDisconnect) -> bytes:
        if len(password) > MAX_PASSWORD_BYTES:
            raise invalid_argument(f"the password is longer than {MAX_PASSWORD_BYTES} bytes; choose a shorter one")
        return await self._wait(self._submit(partial(hash_password, password), usage, ""), usage, disconnect)

    async def verify(
        self, name: str, user: Token | None, password: bytes, usage: RequestUsage, disconnect: WaitForDisconnect
    ) -> str | None:
        """Works like `session_token`. Raises Disconnected, or RequestError if too many passwords are waiting."""
        name = name[: MAX_NAME_BYTES + 1]  # No user has such a long name.
        password = password[:MAX_PASSWORD_BYTES]  # Older releases of etcd accepted longer passwords.
        stored_hash = b"" if user is None else user.password_hash or b""
        fingerprint = hmac.digest(self._key, digest_of(stored_hash) + password, "sha256")
        if token := _take_shortcut(self._logins, name, fingerprint):
            return token
        job = _take_shortcut(self._pending, name, fingerprint)
        if job is None:
            job = self._submit(partial(session_token, user, password), usage, name)
            job.on_end = partial(self._end_check, name, user, fingerprint, usage.account.connection_name)
            self._pending[name] = fingerprint, job
        return await self._wait(job, usage, disconnect)

    def _end_check(self, name: str, user: Token | None, fingerprint: bytes, source: str, job: _Job[str | None]) -> None:
        """Caches a success or logs a failure, even if the client has given up."""
        if name in self._pending and self._pending[name][1] is job:
            del self._pending[name]
        if job.outcome is None or job.outcome.exception() is not None:
            return
        if (token := job.outcome.result()) is None:
            self._failures.record(user, source, perf_counter())
            return
        self._logins[name] = fingerprint, token
        if len(self._logins) > MAX_TOKENS:
            del self._logins[next(iter(self._logins))]

    def _submit[T](self, compute: Callable[[], T], usage: RequestUsage, name: str) -> _Job[T]:
        source, connection = usage.account.connection_name, usage.account
        if not _has_room(len(self._queue), self._queued[source], self._queued[connection]):
            message = (
                f"the limit of {MAX_WAITING:,} passwords that wait to be checked has been reached; try again shortly"
            )
            raise ServiceError("overloaded", message, retryable=True)
        job = _Job(compute)
        self._queue.push((source, connection, name), job)
        self._queued.update((source, connection))
        if len(self._workers) < self._threads:
            self._workers.add(asyncio.create_task(self._work()))
        return job

    async def _wait[T](self, job: _Job[T], usage: RequestUsage, disconnect: WaitForDisconnect) -> T:
        if job.outcome is None or not job.outcome.done():
            if not usage.reserve(WAITING_BYTES):
                raise out_of_memory()
            started_at, finished = perf_counter(), asyncio.get_running_loop().create_future()
            job.waiters.add(finished)
            try:
                with WaitingClient(disconnect) as client:
                    await client.wait(finished, None)
            finally:
                job.waiters.remove(finished)
                usage.queue_seconds += perf_counter() - started_at
        assert job.outcome is not None
        return job.outcome.result()

    async def _work(self) -> None:
        try:
            while self._queue:
                flow, job = self._queue.pop()
                self._queue.charge(flow, 1.0 if job.waiters else 0.0)
                for group in flow[:2]:
                    self._queued[group] -= 1
                    if not self._queued[group]:
                        del self._queued[group]
                if job.waiters:
                    job.outcome = asyncio.get_running_loop().run_in_executor(None, job.compute)
                    await asyncio.wait([job.outcome])
                    for waiter in job.waiters:
                        waiter.set_result(None)
                if job.on_end is not None:
                    job.on_end(job)
                await asyncio.sleep(0)
        finally:
            self._workers.remove(cast("asyncio.Task[None]", asyncio.current_task()))


def hashing_threads(cores: int) -> int:
    """One core is left for the event loop."""
    return max(1, min(cores - 1, MAX_THREADS))


def _has_room(on_member: int, of_source: int, on_connection: int) -> bool:
    """Light sources may exceed the limit, so that a flood cannot lock them out. So may light connections, by less."""
    if of_source < LIGHT_WAITING:
        return on_member < MAX_WAITING + MAX_WAITING // 2
    return on_member < MAX_WAITING + (MAX_WAITING // 4 if on_connection < LIGHT_WAITING else 0)


def _take_shortcut[T](entries: dict[str, tuple[bytes, T]], name: str, fingerprint: bytes) -> T | None:
    """Returns the user's entry if it belongs to the same password. A different password deletes the entry."""
    if name not in entries:
        return None
    if hmac.compare_digest(entries[name][0], fingerprint):
        return entries[name][1]
    # If the entry stayed, a client could test guesses without waiting for bcrypt, by looking for a fast response.
    del entries[name]
    return None
