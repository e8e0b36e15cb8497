"""Access rights in the state: who may do what is decided where a command is applied, alike on every member."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from tests.support.state_machine_driver import WALL_MS, Driver

from oarlock.kv import KvMachine, encode_put
from oarlock.kv.commands import Enter, Grant, PutKey, Txn, encode
from oarlock.kv.commands import Revoke as RevokeLease
from oarlock.machine import Batch, Command, Result, Status, encode_batch
from oarlock.machine.auth import Change, Issue, Revoke, Switch, digest_of, encode_change
from oarlock.machine.command import ANYBODY, MEMBER
from oarlock.machine.permissions import Rights

SECRET = b"web.s3cret"
LEASE = 0x1234


@pytest.fixture
def kv(tmp_path: Path) -> Iterator[Driver]:
    driver = Driver(tmp_path / "state.mdb", KvMachine())
    driver.version(2)
    yield driver
    driver.close()


def change(kv: Driver, what: Change, by: int = MEMBER, wall_ms: int = WALL_MS) -> Result:
    return kv.command(Command(encode_change(what), by=by, of_access=True), wall_ms)


def issue(kv: Driver, name: str, rights: Rights, ttl_ms: int = 0) -> int:
    result = change(kv, Issue(name, digest_of(name.encode() + b".s3cret"), rights, ttl_ms))
    assert result.status == Status.CREATED
    return int.from_bytes(result.body, "big")


def test_nothing_is_asked_for_until_they_are_on(kv: Driver) -> None:
    before = kv.environment.state_hash
    web = issue(kv, "web", Rights(write=(b"a/",)))
    assert kv.environment.state_hash != before
    assert kv.command(encode_put(b"a", b"1")).status == Status.CREATED
    assert change(kv, Switch(on=True)).status == Status.OK
    assert kv.command(encode_put(b"a", b"2")).status == Status.REPLACED, "it was sent before, and may be sent again"
    assert kv.command(Command(encode_put(b"a/b", b"2"), by=web)).status == Status.CREATED
    assert kv.command(Command(encode_put(b"a", b"2"), by=MEMBER)).status == Status.OK
    assert change(kv, Switch(on=False)).status == Status.OK
    assert kv.command(encode_put(b"a", b"3")).status == Status.OK


def test_a_log_without_them_is_what_version_1_reads() -> None:
    commands = (Command(b"x"), Command(b"y", "key", b"f"))
    assert encode_batch(Batch(7, commands)) == msgspec.msgpack.encode([7, [[b"x", "", b""], [b"y", "key", b"f"]]])


def test_a_revoked_token_does_nothing_more_not_even_a_repeat(kv: Driver) -> None:
    web = issue(kv, "web", Rights(write=(b"",)))
    change(kv, Switch(on=True))
    written = Command(encode_put(b"a", b"1"), "key", bytes(16), web)
    assert kv.command(written).status == Status.CREATED
    revoked, again = kv.commands(Command(encode_change(Revoke("web")), by=MEMBER, of_access=True), written)
    assert (revoked.status, again.status) == (Status.OK, Status.UNAUTHORIZED)
    assert issue(kv, "web", Rights()) != web, "or what it sent would be the new one's"


def test_the_leaders_wall_clock_ends_a_token(kv: Driver) -> None:
    web = issue(kv, "web", Rights(write=(b"",)), ttl_ms=1000)
    change(kv, Switch(on=True))
    put = Command(encode_put(b"a", b"1"), by=web)
    assert kv.command(put, WALL_MS + 999).status == Status.CREATED
    assert kv.command(put, WALL_MS + 1000).status == Status.UNAUTHORIZED
    access = kv.environment.access
    assert access.find(SECRET, WALL_MS + 999) == access.tokens["web"]
    assert access.find(SECRET, WALL_MS + 1000) is None
    assert access.find(b"web.s3cre7", WALL_MS) is None


def test_who_may_issue_tokens(kv: Driver) -> None:
    wanted = Issue("x", bytes(32), Rights(admin=True))
    assert change(kv, wanted, by=ANYBODY).status == Status.FORBIDDEN, "the first stranger could, for later"
    web, root = issue(kv, "web", Rights(write=(b"",))), issue(kv, "root", Rights(admin=True))
    assert change(kv, wanted, by=root).status == Status.FORBIDDEN, "tokens are ignored while rights are off"
    change(kv, Switch(on=True))
    assert change(kv, wanted, by=web).status == Status.FORBIDDEN
    assert change(kv, wanted, by=root).status == Status.CREATED


def test_a_repeat_is_no_second_token(kv: Driver) -> None:
    wanted = Issue("x", bytes(32), Rights(admin=True))
    first, second = change(kv, wanted), change(kv, wanted)
    assert (first.status, second.status) == (Status.CREATED, Status.OK)
    assert first.body == second.body
    assert change(kv, Issue("x", bytes(31) + b"1", Rights(admin=True))).status == Status.TOKEN_EXISTS
    assert change(kv, Revoke("y")).status == Status.NOT_FOUND


def test_another_takes_the_place_of_a_token_at_once(kv: Driver) -> None:
    """What was under way with the same secret may be sent again; with another secret it may not."""
    web = issue(kv, "web", Rights(write=(b"a/",)))
    change(kv, Switch(on=True))

    def replaced(secret: bytes, write: bytes, number: int) -> list[int]:
        wanted = Issue("web", digest_of(secret), Rights(write=(write,)), replace=True)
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


def test_a_replacement_begins_its_time_anew(kv: Driver) -> None:
    issue(kv, "web", Rights(), ttl_ms=1000)
    again = Issue("web", digest_of(SECRET), Rights(), 1000, replace=True)
    assert change(kv, again, wall_ms=WALL_MS + 500).status == Status.CREATED
    assert kv.environment.access.find(SECRET, WALL_MS + 1400)


def test_there_is_a_bound_and_expired_ones_make_room(kv: Driver, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oarlock.machine.auth.MOST_TOKENS", 50)
    made = [Issue(f"t{n}", bytes(32), Rights(), 1000 if n else 0) for n in range(50)]
    results = kv.commands(*[Command(encode_change(one), by=MEMBER, of_access=True) for one in made])
    assert {result.status for result in results} == {Status.CREATED}
    one_more = Issue("more", bytes(32), Rights())
    assert change(kv, one_more).status == Status.TOO_MANY_TOKENS
    assert change(kv, one_more, wall_ms=WALL_MS + 1000).status == Status.CREATED
    assert set(kv.environment.access.tokens) == {"t0", "more"}


def test_another_start_finds_the_same(kv: Driver) -> None:
    for name in ("a", "b", "c"):
        issue(kv, name, Rights(read=(name.encode(),)))
    change(kv, Switch(on=True, issue=Issue("a", digest_of(b"a.other"), Rights(admin=True))))
    change(kv, Revoke("b"))
    access, state_hash = kv.environment.access, kv.environment.state_hash
    kv.reopen()
    assert (kv.environment.access, kv.environment.state_hash) == (access, state_hash)
    assert access.on
    assert access.tokens["a"].rights.admin


@pytest.mark.parametrize("payload", [b"", b"\xc1", b"\x93\x01\xa0\xc4", encode_change(Issue("", b"", Rights()))])
def test_any_payload_is_answered(kv: Driver, payload: bytes) -> None:
    assert kv.command(Command(payload, by=MEMBER, of_access=True)).status == Status.INVALID
    long_name = encode_change(Issue("x" * 2000, b"", Rights()))
    assert kv.command(Command(long_name, by=MEMBER, of_access=True)).status == Status.INVALID


def test_version_1_knows_none_of_it(tmp_path: Path) -> None:
    driver = Driver(tmp_path / "state.mdb", KvMachine())
    driver.version(1)
    assert change(driver, Switch(on=True)).status == Status.INVALID
    driver.close()


def test_a_lease_is_theirs_who_may_change_one_of_its_keys(kv: Driver) -> None:
    """Who reads a key learns the number of its lease. That must not be enough to end it, or to go with it."""
    owner, reader = issue(kv, "owner", Rights(write=(b"a/",))), issue(kv, "reader", Rights((b"a/",), (b"z/",), (b"l",)))
    change(kv, Switch(on=True))

    def does(by: int, operation: Txn | Grant | RevokeLease | Enter) -> int:
        return kv.command(Command(encode(operation), by=by)).status

    assert does(owner, Grant(LEASE, 5000)) == Status.CREATED
    assert does(owner, Txn((), (PutKey(b"a/b", b"", LEASE),))) == Status.OK
    assert does(reader, RevokeLease(LEASE)) == Status.FORBIDDEN
    assert does(reader, Txn((), (PutKey(b"z/b", b"", LEASE),))) == Status.FORBIDDEN
    assert does(reader, Enter(b"l", b"", LEASE)) == Status.FORBIDDEN
    assert does(owner, RevokeLease(LEASE)) == Status.OK
