"""Tests session tokens, and the limits on hashing passwords (safety rule 36, replicated permissions)."""

from __future__ import annotations

import asyncio
import threading

import bcrypt
import pytest
from msgspec.structs import replace

from oarlock.machine.auth.tokens import digest_of
from oarlock.machine.auth.users import new_user
from oarlock.service import passwords
from oarlock.service.errors import ServiceError
from oarlock.service.passwords import Passwords, session_token

SALT, OTHER_SALT = b"$2a$04$" + b"e" * 22, b"$2a$04$" + b"u" * 22
USER = new_user("wéb", bcrypt.hashpw(b"secret", SALT))


@pytest.fixture
def hashed(monkeypatch: pytest.MonkeyPatch) -> list[bytes]:
    """Records the passwords that bcrypt processes, which must not happen on the event loop."""
    seen = []
    for name in ("hashpw", "checkpw"):

        def recording(password: bytes, salt: bytes, real=getattr(bcrypt, name)) -> object:  # noqa: B008
            assert threading.current_thread() is not threading.main_thread()
            seen.append(password)
            return real(password, salt)

        monkeypatch.setattr(bcrypt, name, recording)
    monkeypatch.setattr(passwords, "COST", 4)
    return seen


def test_the_derivation_of_a_session_token_never_changes() -> None:
    """The state holds the token's digest, so a different derivation would lock every user out."""
    assert session_token(USER, b"secret") == "w%C3%A9b.Yj2B_CembsRJlez5xgCAZmhtnLjU1QREWAWCPBhEUIY"


def test_a_session_token_needs_both_the_password_and_the_stored_hash() -> None:
    token = session_token(USER, b"secret")
    for user in (USER, replace(USER, digest=digest_of(token.encode()))):
        assert session_token(user, b"secret") == token
        assert [session_token(user, guess) for guess in (b"", user.password_hash, token.encode())] == [None] * 3
    rehashed = replace(USER, password_hash=bcrypt.hashpw(b"secret", OTHER_SALT))
    assert session_token(rehashed, b"secret") not in (None, token)


async def test_every_failure_costs_one_hash_in_a_thread(hashed: list[bytes]) -> None:
    failing = [None, USER, replace(USER, digest=b"d"), new_user("a", None), new_user("a", b"")]
    assert [await Passwords(60).verify(user, b"x" * 100, "") for user in failing] == [None] * 5
    assert hashed == [b"x" * 72] * 5


async def test_a_login_is_cached_until_a_wrong_guess_or_a_new_password(hashed: list[bytes]) -> None:
    checker = Passwords(60)
    (token,) = set(await asyncio.gather(*(checker.verify(USER, b"secret", "") for _ in range(20))))
    assert (token is not None, len(hashed)) == (True, 2)
    assert await checker.verify(USER, b"guess", "") is None
    assert (await checker.verify(USER, b"secret", ""), len(hashed)) == (token, 5)
    changed = replace(USER, password_hash=await checker.hash(b"new", ""))
    assert await checker.verify(changed, b"secret", "") is None


async def test_the_queue_is_limited_and_sources_take_turns(
    hashed: list[bytes], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(passwords, "MAX_WAITING_PER_SOURCE", 3)
    monkeypatch.setattr(passwords, "MAX_WAITING", 4)
    checker = Passwords(60)
    for _ in range(2):
        hashed.clear()
        attempts = (checker.verify(USER, source.encode(), source) for source in "aaaabc")
        results = await asyncio.gather(*attempts, return_exceptions=True)
        assert [result and result.code for result in results] == [None, None, None, "overloaded", None, "overloaded"]
        assert b"".join(hashed) == b"abaa"


async def test_a_password_does_not_wait_beyond_the_timeout() -> None:
    checker = Passwords(0)
    async with checker._turn("a"):
        with pytest.raises(ServiceError, match="too many passwords"):
            await checker.verify(USER, b"secret", "b")
    assert await checker.verify(USER, b"secret", "b")
