"""Hashes and verifies passwords in a worker thread, and derives session tokens from them.

A session token is the SHA-256 digest of a second bcrypt hash of the password. The salt of that second hash is derived
from the stored hash. This has the following consequences (safety rule 36, replicated permissions):

* Every member derives the same token, without a key that could be lost or rotated. A new stored hash gives a new token.
* The token does not contain the salt, so the token alone does not allow testing a guessed password.
* The state holds only the token's digest. With a copy of the state, each guess still costs one bcrypt hash.
"""

from __future__ import annotations

import asyncio
import base64
import hmac
import secrets
from collections import Counter
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack, asynccontextmanager
from hashlib import sha256
from typing import Final

import bcrypt

from oarlock.machine.auth.tokens import MAX_TOKENS, NO_SECRET, Token, digest_of, token_text
from oarlock.service.errors import ServiceError, invalid_argument

COST: Final = 10  # etcd's default
MAX_PASSWORD_BYTES: Final = 72  # bcrypt ignores all further bytes.
MAX_WAITING: Final = 1024
MAX_WAITING_PER_SOURCE: Final = 256
_SETTINGS_BYTES: Final = len("$2b$10$")


def hash_password(password: bytes) -> bytes:
    return bcrypt.hashpw(password, bcrypt.gensalt(COST, b"2a"))


def session_token(user: Token | None, password: bytes) -> str | None:
    """Returns the user's session token, or None for a wrong password. Every failure costs one bcrypt hash."""
    if user is None or not user.password_hash:
        hash_password(password)  # Otherwise the response time would reveal which users exist.
        return None
    if user.digest == NO_SECRET and not bcrypt.checkpw(password, user.password_hash):
        return None
    seed = hmac.digest(user.password_hash, b"oarlock session " + user.name.encode(), "sha256")
    salt = user.password_hash[:_SETTINGS_BYTES] + base64.b64encode(seed, b"./")[:21] + b"."
    secret = sha256(bcrypt.hashpw(password, salt)).digest()
    token = token_text(user.name, base64.urlsafe_b64encode(secret).rstrip(b"=").decode())
    return token if user.digest == NO_SECRET or hmac.compare_digest(digest_of(token.encode()), user.digest) else None


class Passwords:
    """Computes one hash at a time. Sources, which are client addresses or certificate names, take turns.

    etcd's Go client logs in again for each stream, so the latest successful login of each user is cached.
    """

    def __init__(self, wait_seconds: float) -> None:
        self._wait_seconds = wait_seconds
        self._worker = asyncio.Lock()
        self._source_locks: dict[str, asyncio.Lock] = {}
        self._waiting: Counter[str] = Counter()
        self._key = secrets.token_bytes(32)
        self._logins: dict[str, tuple[bytes, str]] = {}  # the fingerprint of the password and the token, by user name

    async def hash(self, password: bytes, source: str) -> bytes:
        if len(password) > MAX_PASSWORD_BYTES:
            raise invalid_argument(f"the password is longer than {MAX_PASSWORD_BYTES} bytes; choose a shorter one")
        async with self._turn(source):
            return await asyncio.to_thread(hash_password, password)

    async def verify(self, user: Token | None, password: bytes, source: str) -> str | None:
        """Works like `session_token`. Raises ServiceError if too many passwords are waiting."""
        password = password[:MAX_PASSWORD_BYTES]  # Older releases of etcd accepted longer passwords.
        if token := self._cached(user, password):
            return token
        async with self._turn(source):
            token = self._cached(user, password) or await asyncio.to_thread(session_token, user, password)
            if user is not None and token is not None:
                self._logins[user.name] = self._fingerprint(user, password), token
                if len(self._logins) > MAX_TOKENS:
                    del self._logins[next(iter(self._logins))]
            return token

    def _cached(self, user: Token | None, password: bytes) -> str | None:
        if user is None or user.name not in self._logins:
            return None
        fingerprint, token = self._logins[user.name]
        if hmac.compare_digest(fingerprint, self._fingerprint(user, password)):
            return token
        # If the entry stayed, a client could test guesses without waiting for bcrypt, by looking for a fast response.
        del self._logins[user.name]
        return None

    def _fingerprint(self, user: Token, password: bytes) -> bytes:
        return hmac.digest(self._key, digest_of(user.password_hash or b"") + password, "sha256")

    @asynccontextmanager
    async def _turn(self, source: str) -> AsyncIterator[None]:
        if self._waiting[source] >= MAX_WAITING_PER_SOURCE or self._waiting.total() >= MAX_WAITING:
            raise _overloaded()
        self._waiting[source] += 1
        try:
            async with AsyncExitStack() as locks:
                async with asyncio.timeout(self._wait_seconds):
                    await locks.enter_async_context(self._source_locks.setdefault(source, asyncio.Lock()))
                    await locks.enter_async_context(self._worker)
                yield
        except TimeoutError:
            raise _overloaded() from None
        finally:
            self._waiting[source] -= 1
            if not self._waiting[source]:
                del self._waiting[source], self._source_locks[source]


def _overloaded() -> ServiceError:
    return ServiceError("overloaded", "too many passwords are waiting to be checked; try again shortly", retryable=True)
