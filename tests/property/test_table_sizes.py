"""Bounded tables and caches: they fill, reject or evict at the limit, and accept entries again afterwards."""

import random
from contextlib import closing
from pathlib import Path

import pytest
from tests.support.in_process_member import running_member
from tests.support.old_entries import legacy_activation, legacy_call
from tests.support.state_machine_driver import Driver

from oarlock.api.kv.parameters import MAX_ETAGS
from oarlock.api.transport.http1 import header_cache
from oarlock.codec.legacy.encoding import pack
from oarlock.kv import KvMachine
from oarlock.kv.commands import (
    DeleteKeys,
    Enter,
    Fenced,
    GrantLease,
    Leave,
    Operation,
    Put,
    PutKey,
    RevokeLease,
    Txn,
    encode,
)
from oarlock.machine import Command, Status, idempotency
from oarlock.raft.types import EntryKind
from oarlock.runtime.state.files import copy_state
from oarlock.service.kv.locks import MAX_LISTED_BYTES
from oarlock.typed import Machine, TypedMachine, command
from oarlock.typed.call_encoding import call_of, value_of
from oarlock.typed.runtime_state import KEPT_RESULT_BYTES


@pytest.mark.parametrize("seed", range(3))
def test_the_number_of_leases_stays_at_its_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    """Before version 6, a grant, a key with a TTL and a lock each take one slot. Every way to end them frees it."""
    monkeypatch.setattr("oarlock.kv.apply.leases.MAX_LEASES", 5)
    rng, living, rejected = random.Random(seed), {}, 0
    with closing(Driver(tmp_path / "state.mdb", KvMachine())) as driver:
        driver.version(2)
        for lease in range(1, 150):
            name = b"key%03d" % lease
            start = rng.choice(
                (
                    GrantLease(lease, 5000),
                    Txn((), (PutKey(name, b"", lease, 5000),)),
                    Enter(name, b"", lease, ttl_ms=5000),
                )
            )
            is_rejected = driver.command(encode(start)).status == Status.TOO_MANY_LEASES
            assert is_rejected == (len(living) == 5)
            rejected += is_rejected
            if not is_rejected:
                deletion = Txn((), (DeleteKeys(name, prefix=True),))
                living[lease] = rng.choice(
                    [RevokeLease(lease)] if isinstance(start, GrantLease) else [RevokeLease(lease), deletion]
                )
            if rng.random() < 0.6:
                driver.command(encode(living.pop(rng.choice(list(living)))))
            if rng.random() < 0.1:
                driver.reopen()
    assert rejected > 10


def put_with_ttl(driver: Driver, lease: int, *keys: bytes) -> int:
    puts = tuple(PutKey(key, b"", lease + offset, 5000) for offset, key in enumerate(keys))
    return driver.command(encode(Txn((), puts))).status


def test_ttl_keys_have_their_own_limit(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("oarlock.kv.apply.leases.MAX_LEASES", 2)
    monkeypatch.setattr("oarlock.kv.apply.txn.MAX_TTL_KEYS", 3)
    with closing(Driver(tmp_path / "state.mdb", KvMachine())) as driver:
        driver.version(5)
        assert put_with_ttl(driver, 10, b"a", b"b") == Status.OK
        assert put_with_ttl(driver, 20, b"a") == Status.TOO_MANY_LEASES, "old entries replay as they did"
        driver.version(6)
        assert driver.command(encode(GrantLease(1, 5000))).status == Status.TOO_MANY_LEASES
        assert put_with_ttl(driver, 20, b"a", b"b") == Status.OK  # Both keys move to the new limit.
        assert put_with_ttl(driver, 30, b"c", b"d") == Status.TOO_MANY_TTL_KEYS
        assert put_with_ttl(driver, 30, b"a", b"c") == Status.OK
        driver.reopen()
        assert put_with_ttl(driver, 40, b"d") == Status.TOO_MANY_TTL_KEYS
        assert put_with_ttl(driver, 40, b"a", b"b", b"c") == Status.OK
        assert driver.command(encode(GrantLease(1, 5000))).status == Status.CREATED
        assert driver.command(encode(Enter(b"lock", b"", 2, ttl_ms=5000))).status == Status.CREATED
        assert driver.command(encode(GrantLease(3, 5000))).status == Status.TOO_MANY_LEASES

        # A lease that has a second key, or gets one, survives the refresh of its first key.
        shares = PutKey(b"shared", b"", 40)
        assert driver.command(encode(Txn((), (shares, PutKey(b"a", b"", 50, 5000))))).status == Status.TOO_MANY_TTL_KEYS
        assert driver.command(encode(Txn((), (shares,)))).status == Status.OK
        assert put_with_ttl(driver, 50, b"a") == Status.TOO_MANY_TTL_KEYS
        driver.command(encode(Txn((), (DeleteKeys(b"b"),))))
        assert put_with_ttl(driver, 50, b"a") == Status.OK


@pytest.mark.parametrize("version", [5, 6])
def test_releases_succeed_with_a_full_idempotency_table(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, version: int
) -> None:
    monkeypatch.setattr(idempotency, "max_records", lambda _: 1)
    monkeypatch.setattr(idempotency, "RESERVED_RECORDS", 2)
    with closing(Driver(tmp_path / "state.mdb", KvMachine())) as driver:
        driver.version(version)

        def keyed(key: str, operation: Operation) -> int:
            return driver.command(Command(encode(operation), key, b"fingerprint")).status

        for operation in (GrantLease(1, 5000), GrantLease(2, 5000), Enter(b"lock", b"", 3, ttl_ms=5000)):
            driver.command(encode(operation))
        assert keyed("fills", GrantLease(4, 5000)) == Status.CREATED
        assert keyed("grant", GrantLease(5, 5000)) == Status.KEYS_FULL
        assert keyed("fenced put", Fenced(b"lock", 1, encode(Put(b"k", b"")))) == Status.KEYS_FULL
        unlock = Fenced(b"lock", 1, encode(Leave(b"lock", 1)))
        if version == 5:
            assert keyed("unlock", unlock) == keyed("revoke", RevokeLease(1)) == Status.KEYS_FULL
            return
        assert [keyed(f"missing{n}", RevokeLease(9)) for n in range(3)] == [Status.LEASE_NOT_FOUND] * 3
        for _attempt in range(2):
            assert keyed("unlock", unlock) == keyed("revoke", RevokeLease(1)) == Status.OK
        assert [keyed("no record", RevokeLease(2)) for _ in range(2)] == [Status.OK, Status.LEASE_NOT_FOUND]


class Texts(Machine):
    @command
    def text(self, size: int) -> str:
        return "x" * size


def test_stored_results_count_against_their_limit_until_they_expire(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(idempotency, "MAX_KEPT_BYTES", 3 * KEPT_RESULT_BYTES)
    machine, call = TypedMachine(Texts), call_of(Texts, Texts.text)
    largest = KEPT_RESULT_BYTES - (len(pack("x" * 1000)) - 1000)

    def keyed(key: str, size: int = largest) -> Command:
        return Command(legacy_call(call, (size,), {}, keyed=True), key, b"fingerprint")

    with closing(Driver(tmp_path / "state.mdb", machine)) as driver:
        driver.apply([driver.entry(EntryKind.MACHINE, legacy_activation(machine, 1))])
        for turn in range(3):
            for number in range(3):
                assert driver.command(keyed(f"{turn}.{number}")).status == Status.OK
                if turn == number:
                    driver.reopen()
            assert driver.command(keyed("one more")).status == Status.KEYS_FULL
            assert value_of(call, driver.command(keyed(f"{turn}.0"))) == "x" * largest, "a retry gets the whole result"
            driver.time_ms += idempotency.LIFETIME_MS
            driver.commands()
        assert driver.command(keyed("too large", largest + 1)).status == Status.REJECTED


def test_more_request_heads_than_the_cache_holds_are_never_confused() -> None:
    heads, rng, hits = header_cache.HeaderCache(), random.Random(0), 0
    for _ in range(8 * header_cache.MAX_ENTRIES):
        header = (b"authorization", b"Bearer %d" % rng.randrange(2 * header_cache.MAX_ENTRIES))
        request = b"GET /v1/kv/a HTTP/1.1\r\n%s: %s\r\n\r\n" % header
        if heads.find(request) is None:
            heads.remember(request, {"headers": [header]})
        else:
            hits += 1
        assert heads.find(request) == ({"headers": [header], "raw_path": b"/v1/kv/a"}, b"")
    assert header_cache.MAX_ENTRIES < hits < 4 * header_cache.MAX_ENTRIES, "the cache must be used, and must evict"


async def test_if_match_accepts_etags_up_to_the_limit_and_checks_the_last(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data") as member:
        for count, status in ((MAX_ETAGS, 200), (MAX_ETAGS + 1, 400)):
            etag = (await member.client.put("/v1/kv/a", content=b"")).headers["etag"]
            etags = ",".join([*(f'"{1000 + number}"' for number in range(count - 1)), etag])
            assert (await member.client.put("/v1/kv/a", headers={"if-match": etags})).status_code == status


async def test_a_lock_queue_of_large_values_is_cut_after_whole_entries(tmp_path: Path) -> None:
    values = [letter * (MAX_LISTED_BYTES * 2 // 5) for letter in "abcde"]
    async with running_member(tmp_path / "data") as member:
        for lease, value in enumerate(values, 1):
            await member.node.propose(encode(Enter(b"job", value.encode(), lease, True, 600_000, 600_000)))
        shown = (await member.client.get("/v1/locks/job")).json()
        assert [values.index(one["owner"]) for one in (shown["holder"], *shown["queue"])] == [0, 1, 2]


@pytest.mark.parametrize("size", [16 << 20, (32 << 20) + 1])
def test_a_state_file_of_several_chunks_is_copied_completely(tmp_path: Path, size: int) -> None:
    content = (random.Random(0).randbytes(1_000_003) * 34)[:size]
    (tmp_path / "source").write_bytes(content)
    copy_state(tmp_path / "source", tmp_path / "copy")
    is_equal = (tmp_path / "copy").read_bytes() == content
    assert is_equal
    for path in tmp_path.iterdir():
        path.unlink()
