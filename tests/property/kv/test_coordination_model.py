"""Transactions, leases and the queues of locks against a model in plain dictionaries: whatever is proposed, in whatever
groups and slices it is applied."""

from __future__ import annotations

import tempfile
from contextlib import closing
from pathlib import Path
from typing import Any
from unittest.mock import patch

import pytest
from hypothesis import example, given, settings
from hypothesis import strategies as st
from tests.support.models.kv_model import Model
from tests.support.state_machine_driver import Driver, TickingClock

from oarlock.kv import KeyValue, KvMachine, apply_session, get, list_page
from oarlock.kv.commands import (
    Compare,
    Delete,
    DeleteKeys,
    Enter,
    Fenced,
    GrantLease,
    Hold,
    Leave,
    Operator,
    Put,
    PutKey,
    RevokeLease,
    Target,
    Txn,
    encode,
)
from oarlock.kv.leases import keys_of, lease_digest, list_leases, queue_of, scan_lease_digest
from oarlock.kv.machine import scan_digest
from oarlock.kv.metadata import read_metadata
from oarlock.machine import Environment

KEYS = [b"a", b"a/1", b"a/2", b"b", b"b/1", b"b/2", b"b/3"]  # some may be places in the queues of a and b
LEASES = [1, 2, 3]

keys = st.sampled_from(KEYS)
leases = st.sampled_from([0, *LEASES])
values = st.sampled_from([b"", b"x", b"y"])
numbers = st.integers(0, 12)

compares = st.builds(
    Compare,
    keys,
    st.sampled_from([int(t) for t in Target if t != Target.VALUE]),
    st.sampled_from([int(o) for o in Operator if o != Operator.IN]),
    st.integers(0, 4),
    st.booleans(),
) | st.builds(Compare, keys, st.just(int(Target.VALUE)), st.sampled_from([0, 1, 2, 3]), values, st.booleans())
writes = st.builds(PutKey, keys, values, leases) | st.builds(DeleteKeys, keys, st.booleans())
changes = st.lists(writes, max_size=4, unique_by=lambda op: op.key).map(tuple)
inner = st.builds(Txn, st.lists(compares, max_size=1).map(tuple), changes, changes)
txns = st.builds(
    Txn,
    st.lists(compares, max_size=2).map(tuple),
    st.tuples(changes, st.lists(inner, max_size=1)).map(lambda both: (*both[0], *both[1])),
    changes,
)
plain = st.one_of(
    st.builds(Put, keys, values),
    st.builds(Delete, keys),
    txns,
    st.builds(GrantLease, st.sampled_from(LEASES), st.just(5000)),
    st.builds(RevokeLease, st.sampled_from(LEASES), st.sampled_from([0, 0, 1, 2]), st.sampled_from([0, 0, 1, 2, 3])),
    st.builds(
        Enter,
        st.sampled_from([b"a", b"b"]),
        values,
        st.sampled_from(LEASES),
        st.booleans(),
        st.sampled_from([0, 7000]),
        st.just(3000),
    ),
    st.builds(Hold, st.sampled_from([b"a", b"b"]), numbers, st.just(9000), st.sampled_from([None, b"z"])),
    st.builds(Leave, st.sampled_from([b"a", b"b"]), numbers, st.integers(0, 6), st.booleans()),
)
fenced = st.builds(Fenced, st.sampled_from([b"a", b"b"]), numbers, st.builds(Put, keys, values).map(encode))
batches = st.lists(st.lists(plain | fenced, min_size=1, max_size=4), max_size=8)


def check(environment: Environment, model: Model, states: list[dict[bytes, KeyValue]]) -> None:
    with environment.reader() as trees:
        head = read_metadata(trees)
        assert (head.revision, scan_digest(trees)) == (len(states) - 1, head.digest)
        assert (lease_digest(trees) or bytes(16)) == scan_lease_digest(trees)
        for revision, state in enumerate(states):
            assert list(list_page(trees, revision=revision).items) == [item for _, item in sorted(state.items())]
            for key in KEYS:
                assert get(trees, key, revision) == state.get(key)
        now = states[-1]
        assert {
            n: (lease.ttl_ms, lease.single_key, lease.order) for n, lease in list_leases(trees, 0, 9)
        } == model.leases
        for lease in LEASES:
            assert keys_of(trees, lease, 99) == sorted(key for key, item in now.items() if item.lease == lease)
        for name in (b"a", b"b"):
            assert queue_of(trees, name, 99) == model.queue(name)


@pytest.mark.slow
@example([[Put(b"a", b""), Txn((Compare(b"a", Target.VERSION, Operator.EQ, 0, True),))]], False)
@example([[Put(b"a/1", b"x"), Txn((Compare(b"a", Target.VALUE, Operator.EQ, b"x", True),))]], False)
@example([[GrantLease(1, 5000), Txn((), tuple(PutKey(key, b"x", 1) for key in KEYS[:5]))], [RevokeLease(1)]], True)
@settings(max_examples=400, deadline=None)
@given(batches, st.booleans())
def test_transactions_leases_and_locks_match_the_model(run: list[list[Any]], sliced: bool) -> None:
    with (
        tempfile.TemporaryDirectory() as directory,
        patch.object(apply_session, "PART", 2),
        closing(Driver(Path(directory) / "state.mdb", KvMachine())) as driver,
    ):
        model, states = Model(), [{}]
        driver.version(2)
        for batch in run:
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
