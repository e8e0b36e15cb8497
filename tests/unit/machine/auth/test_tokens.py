"""Access rights in the state: who may do what is decided where a command is applied, alike on every member."""

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from tests.support.state_machine_driver import WALL_MS, Driver

from oarlock.kv import KvMachine, encode_put
from oarlock.kv.commands import Enter, GrantLease, PutKey, Txn, encode
from oarlock.kv.commands import RevokeLease as RevokeLease
from oarlock.machine import Batch, Command, Result, Status, encode_batch
from oarlock.machine.auth.tokens import (
    STEP_TOKENS,
    AuthChange,
    IssueToken,
    RevokeToken,
    SwitchAuth,
    digest_of,
    encode_change,
)
from oarlock.machine.command import ANYBODY, MEMBER
from oarlock.machine.permissions import Permissions

SECRET = b"web.s3cret"
LEASE = 0x1234


@pytest.fixture
def kv(tmp_path: Path) -> Iterator[Driver]:
    driver = Driver(tmp_path / "state.mdb", KvMachine())
    driver.version(2)
    yield driver
    driver.close()


def change(kv: Driver, what: AuthChange, by: int = MEMBER, wall_ms: int = WALL_MS) -> Result:
    return kv.command(Command(encode_change(what), by=by, of_access=True), wall_ms)


def issue(kv: Driver, name: str, rights: Permissions, ttl_ms: int = 0) -> int:
    result = change(kv, IssueToken(name, digest_of(name.encode() + b".s3cret"), rights, ttl_ms))
    assert result.status == Status.CREATED
    return int.from_bytes(result.body, "big")


def test_permissions_are_enforced_only_while_authentication_is_enabled(kv: Driver) -> None:
    before = kv.environment.state_hash
    web = issue(kv, "web", Permissions(write=(b"a/",)))
    assert kv.environment.state_hash != before
    assert kv.command(encode_put(b"a", b"1")).status == Status.CREATED
    assert change(kv, SwitchAuth(on=True)).status == Status.OK
    assert kv.command(encode_put(b"a", b"2")).status == Status.REPLACED, "it was sent before, and may be sent again"
    assert kv.command(Command(encode_put(b"a/b", b"2"), by=web)).status == Status.CREATED
    assert kv.command(Command(encode_put(b"a", b"2"), by=MEMBER)).status == Status.OK
    assert change(kv, SwitchAuth(on=False)).status == Status.OK
    assert kv.command(encode_put(b"a", b"3")).status == Status.OK


def test_batch_without_authentication_uses_the_version_1_encoding() -> None:
    commands = (Command(b"x"), Command(b"y", "key", b"f"))
    assert encode_batch(Batch(7, commands)) == msgspec.msgpack.encode([7, [[b"x", "", b""], [b"y", "key", b"f"]]])


def test_revoked_token_is_rejected_even_for_a_retry(kv: Driver) -> None:
    web = issue(kv, "web", Permissions(write=(b"",)))
    change(kv, SwitchAuth(on=True))
    written = Command(encode_put(b"a", b"1"), "key", bytes(16), web)
    assert kv.command(written).status == Status.CREATED
    revoked, again = kv.commands(Command(encode_change(RevokeToken("web")), by=MEMBER, of_access=True), written)
    assert (revoked.status, again.status) == (Status.OK, Status.UNAUTHORIZED)
    assert issue(kv, "web", Permissions()) != web, "or what it sent would be the new one's"


def test_token_expires_by_the_leaders_wall_clock(kv: Driver) -> None:
    web = issue(kv, "web", Permissions(write=(b"",)), ttl_ms=1000)
    change(kv, SwitchAuth(on=True))
    put = Command(encode_put(b"a", b"1"), by=web)
    assert kv.command(put, WALL_MS + 999).status == Status.CREATED
    assert kv.command(put, WALL_MS + 1000).status == Status.UNAUTHORIZED
    access = kv.environment.access
    assert access.find(SECRET, WALL_MS + 999) == access.tokens["web"]
    assert access.find(SECRET, WALL_MS + 1000) is None
    assert access.find(b"web.s3cre7", WALL_MS) is None


def test_issuing_a_token_requires_admin_permission_and_authentication_enabled(kv: Driver) -> None:
    wanted = IssueToken("x", bytes(32), Permissions(admin=True))
    assert change(kv, wanted, by=ANYBODY).status == Status.FORBIDDEN, "the first stranger could, for later"
    web, root = issue(kv, "web", Permissions(write=(b"",))), issue(kv, "root", Permissions(admin=True))
    assert change(kv, wanted, by=root).status == Status.FORBIDDEN, "tokens are ignored while rights are off"
    change(kv, SwitchAuth(on=True))
    assert change(kv, wanted, by=web).status == Status.FORBIDDEN
    assert change(kv, wanted, by=root).status == Status.CREATED


def test_issuing_the_same_token_twice_is_idempotent(kv: Driver) -> None:
    wanted = IssueToken("x", bytes(32), Permissions(admin=True))
    first, second = change(kv, wanted), change(kv, wanted)
    assert (first.status, second.status) == (Status.CREATED, Status.OK)
    assert first.body == second.body
    assert change(kv, IssueToken("x", bytes(31) + b"1", Permissions(admin=True))).status == Status.TOKEN_EXISTS
    assert change(kv, RevokeToken("y")).status == Status.NOT_FOUND


def test_token_replacement_takes_effect_immediately(kv: Driver) -> None:
    """What was under way with the same secret may be sent again; with another secret it may not."""
    web = issue(kv, "web", Permissions(write=(b"a/",)))
    change(kv, SwitchAuth(on=True))

    def replaced(secret: bytes, write: bytes, number: int) -> list[int]:
        wanted = IssueToken("web", digest_of(secret), Permissions(write=(write,)), replace=True)
        under_way = Command(encode_put(b"a/b", b"1"), "key", bytes(16), number)
        both = kv.commands(Command(encode_change(wanted), by=MEMBER, of_access=True), under_way)
        return [result.status for result in both]

    assert replaced(SECRET, b"b/", web) == [Status.CREATED, Status.REPLACED]
    assert replaced(SECRET, b"b/", web) == [Status.OK, Status.REPLACED], "a repeat changes nothing"
    second = kv.environment.access.tokens["web"]
    assert (second.number, second.rights.write) == (web + 1, (b"b/",))
    assert replaced(SECRET, b"c/", web) == [Status.CREATED, Status.REPLACED], "twice within one request"
    kv.reopen()
    assert replaced(SECRET, b"c/", second.number) == [Status.OK, Status.REPLACED]
    assert replaced(b"web.other", b"c/", web) == [Status.CREATED, Status.UNAUTHORIZED]
    assert not kv.environment.access.former


def test_token_replacement_restarts_the_ttl(kv: Driver) -> None:
    issue(kv, "web", Permissions(), ttl_ms=1000)
    again = IssueToken("web", digest_of(SECRET), Permissions(), 1000, replace=True)
    assert change(kv, again, wall_ms=WALL_MS + 500).status == Status.CREATED
    assert kv.environment.access.find(SECRET, WALL_MS + 1400)


def test_number_of_tokens_is_limited_and_expired_tokens_free_slots(kv: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oarlock.machine.auth.tokens.MAX_TOKENS", 50)
    made = [IssueToken(f"t{n}", bytes(32), Permissions(), 1000 if n else 0) for n in range(50)]
    results = kv.commands(*[Command(encode_change(one), by=MEMBER, of_access=True) for one in made])
    assert {result.status for result in results} == {Status.CREATED}
    one_more = IssueToken("more", bytes(32), Permissions())
    assert change(kv, one_more).status == Status.TOO_MANY_TOKENS
    assert change(kv, one_more, wall_ms=WALL_MS + 1000).status == Status.CREATED
    assert set(kv.environment.access.tokens) == {"t0", "more"}


def test_more_expired_tokens_than_one_step_deletes(kv: Driver) -> None:
    expiring = [IssueToken(f"t{n}", bytes(32), Permissions(), 1000, replace=True) for n in range(STEP_TOKENS + 1)]
    kv.commands(*[Command(encode_change(token), by=MEMBER, of_access=True) for token in expiring * 2])
    assert len(kv.environment.access.former) == len(expiring)
    change(kv, IssueToken("next", bytes(32), Permissions()), wall_ms=WALL_MS + 1000)
    access = kv.environment.access
    kv.reopen()
    assert (set(access.tokens), access) == ({"next"}, kv.environment.access)


def test_authentication_state_survives_reopening(kv: Driver) -> None:
    for name in ("a", "b", "c"):
        issue(kv, name, Permissions(read=(name.encode(),)))
    change(kv, SwitchAuth(on=True, issue=IssueToken("a", digest_of(b"a.other"), Permissions(admin=True))))
    change(kv, RevokeToken("b"))
    access, state_hash = kv.environment.access, kv.environment.state_hash
    kv.reopen()
    assert (kv.environment.access, kv.environment.state_hash) == (access, state_hash)
    assert access.on
    assert access.tokens["a"].rights.admin


@pytest.mark.parametrize(
    "payload", [b"", b"\xc1", b"\x93\x01\xa0\xc4", encode_change(IssueToken("", b"", Permissions()))]
)
def test_malformed_authentication_change_returns_invalid(kv: Driver, payload: bytes) -> None:
    assert kv.command(Command(payload, by=MEMBER, of_access=True)).status == Status.INVALID
    long_name = encode_change(IssueToken("x" * 2000, b"", Permissions()))
    assert kv.command(Command(long_name, by=MEMBER, of_access=True)).status == Status.INVALID


def test_authentication_change_is_invalid_at_cluster_version_1(tmp_path: Path) -> None:
    driver = Driver(tmp_path / "state.mdb", KvMachine())
    driver.version(1)
    assert change(driver, SwitchAuth(on=True)).status == Status.INVALID
    driver.close()


def test_using_a_lease_requires_write_permission_on_one_of_its_keys(kv: Driver) -> None:
    """Who reads a key learns the number of its lease. That must not be enough to end it, or to go with it."""
    owner, reader = (
        issue(kv, "owner", Permissions(write=(b"a/",))),
        issue(kv, "reader", Permissions((b"a/",), (b"z/",), (b"l",))),
    )
    change(kv, SwitchAuth(on=True))

    def does(by: int, operation: Txn | GrantLease | RevokeLease | Enter) -> int:
        return kv.command(Command(encode(operation), by=by)).status

    assert does(owner, GrantLease(LEASE, 5000)) == Status.CREATED
    assert does(owner, Txn((), (PutKey(b"a/b", b"", LEASE),))) == Status.OK
    assert does(reader, RevokeLease(LEASE)) == Status.FORBIDDEN
    assert does(reader, Txn((), (PutKey(b"z/b", b"", LEASE),))) == Status.FORBIDDEN
    assert does(reader, Enter(b"l", b"", LEASE)) == Status.FORBIDDEN
    assert does(owner, RevokeLease(LEASE)) == Status.OK
