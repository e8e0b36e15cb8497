"""Compares batches of writes and increments with the model, in which each write of a batch is a command of its own."""

import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any

from hypothesis import example, given, settings
from hypothesis import strategies as st
from tests.property.kv.model_comparison import check
from tests.property.kv.support import LEASES, fenced, keys, plain
from tests.support.models.kv_model import Model
from tests.support.state_machine_driver import Driver, TickingClock

from oarlock.cluster.versions import WRITE_BATCHES_SINCE
from oarlock.kv import KvMachine
from oarlock.kv.batch_results import pack_results, unpack_results
from oarlock.kv.commands import (
    MAX_INTEGER,
    MIN_INTEGER,
    Enter,
    Increment,
    Put,
    PutKey,
    RejectedWrite,
    Txn,
    WriteBatch,
    encode,
    pack_number,
    until_write_batches,
)
from oarlock.machine import Command, Result, Status
from oarlock.service.errors import invalid_argument
from oarlock.service.types import BatchDelete, BatchIncrement, BatchPut, Fence, identity_of

amounts = st.sampled_from([1, -1, 0, MAX_INTEGER, MIN_INTEGER])
increments = st.builds(Increment, keys, amounts, st.sampled_from(LEASES), st.sampled_from([0, 4000]))
numbers = st.builds(PutKey, keys, st.sampled_from([b"7", b"-1\n"]), st.sampled_from(LEASES), st.sampled_from([0, 4000]))
writes = st.one_of(increments, numbers.map(lambda put: Txn((), (put,))), plain, fenced)
batches = st.lists(writes.map(encode) | st.just(RejectedWrite("overflow")), max_size=8).map(tuple).map(WriteBatch)


@example([Enter(b"a", b"1", 1, False, 7000), WriteBatch((encode(Increment(b"a/1", 1, 2, 4000)),))], True)
@settings(max_examples=150, deadline=None)
@given(st.lists(batches | writes, max_size=6), st.booleans())
def test_batches_and_increments_match_the_model(commands: list[Any], sliced: bool) -> None:
    with tempfile.TemporaryDirectory() as directory, closing(Driver(Path(directory) / "state", KvMachine())) as driver:
        model, states = Model(WRITE_BATCHES_SINCE), [{}]
        driver.version(WRITE_BATCHES_SINCE)
        for command in commands:
            job, clock = driver.environment.begin([driver.batch(encode(command))]), TickingClock()
            while not job.run(0.5 if sliced else 1e9, clock):
                pass
            ((result,),) = job.commit()
            results = unpack_results(result.body) if isinstance(command, WriteBatch) else [result]
            for write, one in zip(model.writes_of(command), results, strict=True):
                assert (one.status, one.revision, one.body) == model.apply(write), write
                if model.changes:
                    states.append(dict(model.now))
            assert result.revision == model.revision
            check(driver.environment, model, states)


def test_the_commands_and_their_results_keep_the_encoding_of_cluster_version_6() -> None:
    batch = WriteBatch((encode(Increment(b"k", -1, 2, 3)), RejectedWrite("a")))
    assert encode(batch).hex() == "921192c4089510c4016bff020391a161"
    results = [Result(Status.CREATED, 301, pack_number(1)), Result(Status.NOT_FOUND, 301)]
    assert pack_results(300, results).hex() == "95cd012c410102c400"
    requested = [BatchPut(b"a", b"1", Fence(b"l", 1)), BatchDelete(b"a"), BatchIncrement(b"a", 1), invalid_argument("")]
    assert identity_of(requested).hex()[:16] == "0da9c923cf0a0370"


def test_the_activation_enables_the_commands_and_ends_the_separate_commands_of_a_batch(tmp_path: Path) -> None:
    separate, new = until_write_batches(encode(Put(b"a", b"1"))), [encode(Increment(b"a", 1)), encode(WriteBatch(()))]
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        driver.version(WRITE_BATCHES_SINCE - 1)
        before = driver.commands(Command(separate, "early", bytes(16)), *new)
        assert [result.status for result in before] == [Status.CREATED, Status.INVALID, Status.INVALID]
        driver.version(WRITE_BATCHES_SINCE)
        after = driver.commands(Command(separate, "early", bytes(16)), Command(separate, "late", bytes(16)), *new)
        assert [result.status for result in after] == [Status.CREATED, Status.CONFLICT, Status.OK, Status.OK]
        assert driver.environment.revision == 2


def test_each_write_of_a_batch_counts_toward_the_next_checkpoint(tmp_path: Path) -> None:
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        driver.version(WRITE_BATCHES_SINCE)
        job = driver.environment.begin([driver.batch(encode(WriteBatch((encode(Put(b"a", b"")),) * 100)))])
        assert job.run(1e9, TickingClock())
        job.commit()
        assert job.changes == 100
