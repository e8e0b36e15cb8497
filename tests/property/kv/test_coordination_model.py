"""Transactions, leases and the queues of locks against a model in plain dictionaries: whatever is proposed, in whatever
groups and slices it is applied."""

import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from tests.property.kv.model_comparison import check
from tests.property.kv.support import (
    KEYS,
    batches,
)
from tests.support.models.kv_model import Model
from tests.support.state_machine_driver import Driver, TickingClock

from oarlock.cluster.versions import PAGED_RECORDS_SINCE
from oarlock.kv import KvMachine
from oarlock.kv.commands import (
    Compare,
    GrantLease,
    Operator,
    Put,
    PutKey,
    RevokeLease,
    Target,
    Txn,
    encode,
)
from oarlock.machine import Environment


@pytest.mark.slow
@example([[Put(b"a", b""), Txn((Compare(b"a", Target.VERSION, Operator.EQ, 0, True),))]], False)
@example([[Put(b"a/1", b"x"), Txn((Compare(b"a", Target.VALUE, Operator.EQ, b"x", True),))]], False)
@example([[GrantLease(1, 5000), Txn((), tuple(PutKey(key, b"x", 1) for key in KEYS[:5]))], [RevokeLease(1)]], True)
@settings(max_examples=400, deadline=None)
@given(batches, st.booleans())
def test_transactions_leases_and_locks_match_the_model(run: list[list[Any]], sliced: bool) -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        patch("oarlock.kv.apply.store.CHUNK_KEYS", 2),
        patch("oarlock.kv.apply.leases.CHUNK_KEYS", 2),
        patch("oarlock.kv.apply.txn.CHUNK_KEYS", 2),
        closing(Driver(Path(directory) / "state.mdb", KvMachine())) as driver,
    ):
        model, states = Model(), [{}]
        driver.version(2)
        for number, batch in enumerate(run):
            if number == len(run) % 3:
                driver.version(PAGED_RECORDS_SINCE)
            entry = driver.batch(*[encode(command) for command in batch])
            driver.entries.append(entry)
            job, clock = driver.environment.begin([entry]), TickingClock()
            while not job.run(0.5 if sliced else 1e9, clock):
                pass
            (results,) = job.commit()
            for command, result in zip(batch, results, strict=True):
                assert (result.status, result.revision, result.body) == model.apply(command), command
                if model.changes:
                    states.append(dict(model.now))
            check(driver.environment, model, states)
        other = Environment.open(Path(directory) / "other.mdb", KvMachine())
        job = other.begin(driver.entries)
        assert job.run(1e9, TickingClock())
        job.commit()
        assert other.state_hash == driver.environment.state_hash
        other.close()
