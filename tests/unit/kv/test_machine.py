"""The store's commands, one by one."""

from collections.abc import Iterator
from pathlib import Path

import msgspec
import pytest
from tests.support.state_machine_driver import Driver

from oarlock import kv as store
from oarlock.kv import (
    MAX_KEY_BYTES,
    MAX_VALUE_BYTES,
    KeyValue,
    KvMachine,
    encode_compact,
    encode_delete,
    encode_put,
    result_number,
)
from oarlock.kv.machine import scan_digest
from oarlock.kv.metadata import read_metadata
from oarlock.machine import Result, Status


@pytest.fixture
def kv(tmp_path: Path) -> Iterator[Driver]:
    driver = Driver(tmp_path / "state.mdb", KvMachine())
    yield driver
    with driver.environment.reader() as trees:  # in every test: the incremental digest is that of the content
        assert scan_digest(trees) == read_metadata(trees).digest
    driver.close()


def get(kv: Driver, key: bytes, revision: int | None = None) -> KeyValue | None:
    with kv.environment.reader() as trees:
        return store.get(trees, key, revision)


def shape(result: Result) -> tuple[int, int, int]:
    return result.status, result.revision, result_number(result.body)


def test_put_creates_and_replaces(kv: Driver) -> None:
    assert shape(kv.command(encode_put(b"a", b"1"))) == (Status.CREATED, 1, 1)
    assert shape(kv.command(encode_put(b"b", b"1"))) == (Status.CREATED, 2, 1)
    assert shape(kv.command(encode_put(b"a", b"2"))) == (Status.OK, 3, 2)
    assert get(kv, b"a") == KeyValue(b"a", b"2", 1, 3, 2)
    assert get(kv, b"c") is None
    assert kv.environment.revision == 3


def test_get_at_a_revision(kv: Driver) -> None:
    """Rule 22: every version can be read as of its time."""
    kv.commands(encode_put(b"a", b"1"), encode_put(b"b", b"x"), encode_put(b"a", b"2"), encode_delete(b"a"))
    kv.command(encode_put(b"a", b"3"))
    assert [v and v.value for v in (get(kv, b"a", r) for r in range(1, 6))] == [b"1", b"1", b"2", None, b"3"]
    assert get(kv, b"b", 1) is None
    assert get(kv, b"a", 5) == KeyValue(b"a", b"3", 5, 5, 1)  # created anew after the delete
    with pytest.raises(store.FutureRevision) as raised:
        get(kv, b"a", 6)
    assert raised.value.current == 5


def test_if_match_requires_the_current_mod_revision(kv: Driver) -> None:
    kv.commands(encode_put(b"a", b"1"), encode_put(b"b", b"1"))
    assert shape(kv.command(encode_put(b"a", b"2", if_match=2))) == (Status.PRECONDITION, 2, 1)
    assert shape(kv.command(encode_put(b"a", b"2", if_match=1))) == (Status.OK, 3, 2)
    assert shape(kv.command(encode_put(b"c", b"2", if_match=1))) == (Status.PRECONDITION, 3, 0)
    assert shape(kv.command(encode_put(b"c", b"2", if_match=0))) == (Status.PRECONDITION, 3, 0)  # RFC 9110, 13.1.1
    assert shape(kv.command(encode_delete(b"a", if_match=1))) == (Status.PRECONDITION, 3, 3)
    assert shape(kv.command(encode_delete(b"a", if_match=3))) == (Status.OK, 4, 0)
    assert shape(kv.command(encode_delete(b"a", if_match=3))) == (Status.PRECONDITION, 4, 0)
    assert get(kv, b"a") is None


def test_if_none_match_requires_an_absent_key(kv: Driver) -> None:
    assert shape(kv.command(encode_put(b"a", b"1", if_none_match=True))) == (Status.CREATED, 1, 1)
    assert shape(kv.command(encode_put(b"a", b"2", if_none_match=True))) == (Status.PRECONDITION, 1, 1)
    kv.command(encode_delete(b"a"))
    assert shape(kv.command(encode_put(b"a", b"3", if_none_match=True))) == (Status.CREATED, 3, 1)


def test_delete_removes_the_key_or_returns_not_found(kv: Driver) -> None:
    assert shape(kv.command(encode_delete(b"a"))) == (Status.NOT_FOUND, 0, 0)
    kv.command(encode_put(b"a", b"1"))
    assert shape(kv.command(encode_delete(b"a"))) == (Status.OK, 2, 0)
    assert shape(kv.command(encode_delete(b"a"))) == (Status.NOT_FOUND, 2, 0)
    assert get(kv, b"a") is None


def test_failed_command_uses_no_revision_and_changes_nothing(kv: Driver) -> None:
    kv.command(encode_put(b"a", b"1"))
    with kv.environment.reader() as trees:
        before = read_metadata(trees)
    kv.time_ms += 60_000
    kv.commands(
        encode_put(b"a", b"2", if_none_match=True), encode_put(b"b", b"", if_match=1), encode_delete(b"b"), b"?"
    )
    with kv.environment.reader() as trees:
        assert read_metadata(trees) == before


@pytest.mark.parametrize(
    "payload",
    [
        b"",
        b"garbage",
        b"\xc1",
        msgspec.msgpack.encode([9, b"k"]),
        msgspec.msgpack.encode([1, b"k"]),
        msgspec.msgpack.encode([1, "text", b"v"]),
        msgspec.msgpack.encode([1, b"k", b"v", "one"]),
        msgspec.msgpack.encode({"key": b"k"}),
        encode_put(b"", b"v"),
        encode_put(b"k" * (MAX_KEY_BYTES + 1), b"v"),
        encode_put(b"k", bytes(MAX_VALUE_BYTES + 1)),
        encode_delete(b""),
        encode_delete(b"k" * (MAX_KEY_BYTES + 1)),
    ],
)
def test_malformed_command_returns_invalid_and_does_not_affect_others(kv: Driver, payload: bytes) -> None:
    """No log entry can make apply fail; the commands around it are applied."""
    results = kv.commands(encode_put(b"a", b"1"), payload, encode_put(b"b", b"1"))
    assert [r.status for r in results] == [Status.CREATED, Status.INVALID, Status.CREATED]
    assert kv.environment.revision == 2


def test_extreme_revision_numbers_return_an_error_status(kv: Driver) -> None:
    kv.command(encode_put(b"a", b"1"))
    for number in (-(2**63), -1, 2**63, 2**64 - 1):
        assert kv.command(encode_put(b"a", b"", if_match=number)).status == Status.PRECONDITION
    assert kv.command(encode_compact(-(2**63))).status == Status.COMPACTED
    assert kv.command(encode_compact(2**64 - 1)).status == Status.FUTURE


def test_largest_key_and_value_are_accepted(kv: Driver) -> None:
    """Rules 23 and 33: the bounds are reached, at both ends of the byte range."""
    for byte in (b"\0", b"\xff"):
        key, value = byte * MAX_KEY_BYTES, byte * MAX_VALUE_BYTES
        assert kv.command(encode_put(key, value)).status == Status.CREATED
        item = get(kv, key)
        assert item is not None
        assert item.value == value
        assert kv.command(encode_put(key, b"")).status == Status.OK
