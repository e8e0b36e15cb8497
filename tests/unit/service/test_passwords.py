"""Tests session tokens, and the limits on hashing passwords (safety rule 36, replicated permissions)."""

import asyncio
import threading
from collections.abc import Iterator
from unittest.mock import Mock

import bcrypt
import pytest
from msgspec.structs import replace
from tests.support.waiting import async_wait_until

from oarlock.base.system import usable_cores
from oarlock.machine.auth.tokens import digest_of
from oarlock.machine.auth.users import new_user
from oarlock.runtime.sharing.memory import MemoryBudget
from oarlock.runtime.sharing.usage import RequestUsage
from oarlock.service import passwords
from oarlock.service.long_operations import Disconnected
from oarlock.service.passwords import FailureLog, Passwords, hashing_threads, session_token

SALT, OTHER_SALT = b"$2a$04$" + b"e" * 22, b"$2a$04$" + b"u" * 22
USER = new_user("wéb", bcrypt.hashpw(b"secret", SALT))


@pytest.fixture
def hashed(monkeypatch: pytest.MonkeyPatch) -> Iterator[list[bytes]]:
    """Records the passwords that bcrypt processes, which must not happen on the event loop."""
    seen, threads = [], set()
    for name in ("hashpw", "checkpw"):

        def recording(password: bytes, salt: bytes, real=getattr(bcrypt, name)) -> object:  # noqa: B008
            threads.add(threading.current_thread())
            seen.append(password)
            return real(password, salt)

        monkeypatch.setattr(bcrypt, name, recording)
    monkeypatch.setattr(passwords, "COST", 4)
    yield seen
    assert threading.main_thread() not in threads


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


def connection(source: str = "") -> RequestUsage:
    return RequestUsage(MemoryBudget(1 << 30).account(source))


async def verify(checker, user, password, usage=None, gone=None, name=USER.name):
    return await checker.verify(name, user, password, usage or connection(), (gone or asyncio.Event()).wait)


async def test_every_failure_costs_one_hash_in_a_thread(hashed: list[bytes]) -> None:
    failing = [None, USER, replace(USER, digest=b"d"), new_user("a", None), new_user("a", b"")]
    assert [await verify(Passwords(1), user, b"x" * 100) for user in failing] == [None] * 5
    assert hashed == [b"x" * 72] * 5


async def test_a_login_is_cached_until_a_wrong_guess_or_a_new_password(hashed: list[bytes]) -> None:
    checker = Passwords(1)
    (token,) = {await verify(checker, USER, b"secret") for _ in range(20)}
    assert (token is not None, len(hashed)) == (True, 2)
    assert await verify(checker, USER, b"guess") is None
    assert (await verify(checker, USER, b"secret"), len(hashed)) == (token, 5)
    changed = replace(USER, password_hash=await checker.hash(b"new", connection(), asyncio.Event().wait))
    assert await verify(checker, changed, b"secret") is None


async def test_identical_logins_share_one_check_until_a_wrong_guess(hashed, monkeypatch) -> None:
    monkeypatch.setattr(passwords, "MAX_WAITING", 3)
    checker, usage = Passwords(1), connection()
    attempts = [b"secret"] * 300 + [b"guess", b"secret"]
    *tokens, wrong, last = await asyncio.gather(*(verify(checker, USER, password, usage) for password in attempts))
    assert (set(tokens), wrong, last is not None) == ({last}, None, True)
    assert hashed == [b"secret", b"secret", b"guess", b"secret", b"secret"]
    assert (checker._pending, checker._queued) == ({}, {})


async def test_the_queue_is_limited_and_sources_take_turns(hashed, monkeypatch) -> None:
    monkeypatch.setattr(passwords, "MAX_WAITING", 4)
    monkeypatch.setattr(passwords, "LIGHT_WAITING", 1)
    checker = Passwords(1)
    usages = {"a": connection("flood"), "b": connection("flood"), "c": connection("flood")}
    usages |= {"x": connection("x"), "y": connection("y")}
    for _ in range(2):
        hashed.clear()
        attempts = (verify(checker, None, one.encode(), usages[one], name=str(n)) for n, one in enumerate("aaaaabcxy"))
        results = await asyncio.gather(*attempts, return_exceptions=True)
        assert "".join("!" if result else "." for result in results) == "....!.!.!"
        assert {result.code for result in results if result} == {"overloaded"}
        assert b"".join(hashed) == b"axbaaa"


async def test_a_flood_for_one_user_does_not_delay_another_user_of_the_connection(hashed: list[bytes]) -> None:
    checker, usage = Passwords(1), connection()
    flood = [verify(checker, None, b"%d" % number, usage, name="root") for number in range(20)]
    assert (await asyncio.gather(*flood, verify(checker, USER, b"secret", usage)))[-1]
    assert hashed.index(b"secret") == 1


async def test_a_password_is_checked_only_while_a_client_waits_for_it(hashed, monkeypatch) -> None:
    checker, gone, released = Passwords(1), asyncio.Event(), threading.Event()
    monkeypatch.setattr(passwords, "hash_password", lambda _: released.wait(20))
    first = asyncio.create_task(verify(checker, None, b"first", name="first"))
    leaving = [asyncio.create_task(verify(checker, USER, one, gone=gone)) for one in (b"guess", b"secret")]
    staying = asyncio.create_task(verify(checker, USER, b"secret"))
    gone.set()
    assert {type(error) for error in await asyncio.gather(*leaving, return_exceptions=True)} == {Disconnected}
    released.set()
    assert (await first, bool(await staying), hashed) == (None, True, [b"secret"] * 2)


@pytest.fixture
def warnings(monkeypatch: pytest.MonkeyPatch) -> list[tuple[object, ...]]:
    lines = []
    monkeypatch.setattr(passwords, "log", Mock(warning=lambda _, **fields: lines.append(tuple(fields.values()))))
    return lines


async def abandon_check(checker: Passwords, password: bytes, monkeypatch) -> threading.Event:
    """Gives a login up during its check. The check continues when the returned event is set."""
    started, released, gone = threading.Event(), threading.Event(), asyncio.Event()

    def blocked(*arguments):
        started.set()
        released.wait(20)
        return session_token(*arguments)

    monkeypatch.setattr(passwords, "session_token", blocked)
    login = asyncio.create_task(verify(checker, USER, password, connection("source"), gone))
    await async_wait_until(started.is_set)
    gone.set()
    with pytest.raises(Disconnected):
        await login
    return released


@pytest.mark.parametrize("has_finished", [False, True])
@pytest.mark.parametrize("has_changed", [False, True])
async def test_a_retry_uses_an_abandoned_check_unless_the_password_changed(
    hashed, monkeypatch, has_finished, has_changed
) -> None:
    checker = Passwords(1)
    changed = replace(USER, password_hash=await checker.hash(b"new", connection(), asyncio.Event().wait))
    (await abandon_check(checker, b"secret", monkeypatch)).set()
    if has_finished:
        await asyncio.gather(*checker._workers)
    if has_changed:
        assert [await verify(checker, changed, b"secret") for _ in range(2)] == [None, None]
    else:
        assert await verify(checker, USER, b"secret")
        assert hashed.count(b"secret") == 2
    assert checker._pending == {}


async def test_a_guess_is_logged_even_if_its_client_has_left(monkeypatch, warnings) -> None:
    checker = Passwords(1)
    (await abandon_check(checker, b"guess", monkeypatch)).set()
    await asyncio.gather(*checker._workers)
    assert warnings == [(USER.name, "source", 0)]


def test_failures_are_logged_at_a_limited_rate(monkeypatch, warnings) -> None:
    monkeypatch.setattr(passwords, "MAX_LOGGED_USERS", 3)
    failures = FailureLog()
    for name in "aaa??bcde":
        failures.record(None if name == "?" else new_user(name, None), "s", 0.0)
    failures.record(new_user("a", None), "s", passwords.LOG_PERIOD_SECONDS)
    assert warnings == [("a", "s", 0), (None, "s", 2), ("b", "s", 1), ("a", "s", 3)]


async def test_waiting_logins_count_toward_the_memory_budget(hashed: list[bytes]) -> None:
    budget = MemoryBudget(100 * passwords.WAITING_BYTES)
    checker, flood, quiet = Passwords(1), budget.account("flood"), budget.account("quiet")
    attempts = [verify(checker, USER, b"guess", RequestUsage(flood)) for _ in range(200)]
    *results, token = await asyncio.gather(
        *attempts, verify(checker, USER, b"secret", RequestUsage(quiet)), return_exceptions=True
    )
    assert (results[0], results[-1].code, type(token)) == (None, "overloaded", str)
    assert budget.used_bytes <= budget.limit_bytes


async def test_hashes_use_several_threads_but_leave_one_core_free(monkeypatch) -> None:
    assert [hashing_threads(cores) for cores in (1, 2, 4, 64)] == [1, 1, 3, passwords.MAX_THREADS]
    checker, together = Passwords(3), threading.Barrier(3, timeout=20)
    monkeypatch.setattr(passwords, "hash_password", lambda _: together.wait())
    assert await asyncio.gather(*(verify(checker, None, b"", name=name) for name in "abcdef")) == [None] * 6


@pytest.mark.parametrize(
    ("files", "expected"),
    [
        ({}, 16),
        ({"cpu.max": "max 100000"}, 16),
        ({"cpu.max": "250000 100000"}, 2),
        ({"cpu/cpu.cfs_quota_us": "-1", "cpu/cpu.cfs_period_us": "100000"}, 16),
        ({"cpu/cpu.cfs_quota_us": "50000", "cpu/cpu.cfs_period_us": "100000"}, 1),
    ],
)
def test_a_cpu_limit_reduces_the_usable_cores(tmp_path, monkeypatch, files, expected) -> None:
    monkeypatch.setattr("os.sched_getaffinity", lambda _: range(16), raising=False)
    (tmp_path / "cpu").mkdir()
    for name, content in files.items():
        (tmp_path / name).write_text(f"{content}\n")
    assert usable_cores(tmp_path) == expected
