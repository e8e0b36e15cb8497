"""The limits of applying depend only on the cluster version (safety rule 34, mixed versions)."""

from contextlib import closing
from pathlib import Path

import pytest
from tests.support.state_machine_driver import Driver

from oarlock.kv import KvMachine
from oarlock.kv.commands import Put, PutKey, RangePut, RangeTxn, Txn, encode
from oarlock.machine import Status
from oarlock.machine.command import Command


@pytest.mark.slow
@pytest.mark.parametrize(("version", "limit"), [(4, 1536 << 10), (5, 16 << 20)])
def test_size_of_a_value(tmp_path: Path, version: int, limit: int) -> None:
    with closing(Driver(tmp_path / "state.mdb", KvMachine())) as kv:
        kv.version(version)
        for value in (bytes(limit), bytes(limit + 1)):
            for command in (Put(b"k", value), Txn((), (PutKey(b"k", value),)), RangeTxn((), (RangePut(b"k", value),))):
                assert (kv.command(encode(command)).status == Status.INVALID) == (len(value) > limit)


@pytest.mark.parametrize(("version", "is_kept"), [(4, False), (5, True)])
def test_result_of_a_retried_long_transaction(tmp_path: Path, version: int, is_kept: bool) -> None:
    command = Command(encode(Txn((), tuple(PutKey(b"%d" % number, b"") for number in range(1100)))), "key", b"hash")
    with closing(Driver(tmp_path / "state.mdb", KvMachine())) as kv:
        kv.version(version)
        first, retry = kv.commands(command, command)
    assert len(first.body) > 1100
    assert (retry.revision, retry.body) == (first.revision, first.body if is_kept else b"")
