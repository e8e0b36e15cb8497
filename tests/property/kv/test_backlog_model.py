"""Rule 29 (leases): a keepalive that is acknowledged ahead of an earlier leader's entries agrees with applying them."""

import random
from collections import Counter
from pathlib import Path

import pytest
from tests.support.state_machine_driver import Driver

from oarlock.cluster.versions import LATEST_VERSION
from oarlock.kv import KvMachine
from oarlock.kv.commands import (
    CheckpointLeases,
    Compare,
    Delete,
    DeleteKeys,
    DeleteRange,
    Enter,
    Fenced,
    GrantLease,
    Hold,
    Increment,
    Leave,
    Operation,
    Operator,
    Put,
    PutKey,
    RangeCompare,
    RangePut,
    RangeTxn,
    RejectedWrite,
    RevokeLease,
    Target,
    Txn,
    WriteBatch,
    encode,
    queue_key,
)
from oarlock.kv.leases.leases import get_lease, queue_of
from oarlock.kv.leases.lessor import Lessor, Renew, encode_lease_request
from oarlock.machine import Result, Status

LEASES = range(1, 6)
NAMES = (b"a", b"b")
KEYS = (b"x", b"y", *[queue_key(name, lease) for name in NAMES for lease in LEASES])


def random_command(rng: random.Random, driver: Driver) -> Operation:
    key, lease, name, ttl_ms = rng.choice(KEYS), rng.choice(LEASES), rng.choice(NAMES), rng.choice([0, 1000, 2000])
    with driver.environment.reader() as trees:
        waiter = rng.choice(queue_of(trees, name, 9) or [None])
        found = get_lease(trees, lease)
        # The API changes the TTL only of a lease that was made for the lock.
        own = waiter is not None and getattr(get_lease(trees, waiter.lease), "single_key", False)
    token = waiter.token if waiter is not None else 0
    write = rng.choice([PutKey(key, b"", lease, ttl_ms), DeleteKeys(key), DeleteKeys(key[:2], prefix=True)])
    exists = (Compare(rng.choice(KEYS), Target.VERSION, Operator.GT, 0),)
    enter = Enter(name, b"", lease, True, ttl_ms, 3000)
    end = rng.choice([b"", b"\0", key[:1] + b"0", key + b"\0", rng.choice(KEYS)])
    step = rng.choice([RangePut(key, b"", rng.choice([0, lease]), keep_lease=not ttl_ms), DeleteRange(key, end)])
    absent = (RangeCompare(rng.choice(KEYS), b"", Target.VERSION, Operator.EQ, 0),)
    commands: list[Operation] = [
        *(RangeTxn(absent, (step,)), RangeTxn(absent, (), (step,)), RangeTxn((), (RangeTxn((), (step,)),))),
        *(GrantLease(lease, 1000), RevokeLease(lease), enter, enter, Txn((), (PutKey(key, b"", lease, ttl_ms),))),
        *(Put(key, b"", None, rng.random() < 0.5), Delete(key), Txn(exists, (write,)), Txn(exists, (), (write,))),
        *(Txn((), (Txn((), (write,)),)), Hold(name, token, ttl_ms if own else 0, b"v"), Leave(name, token)),
        *(
            Fenced(name, token, encode(Delete(key))),
            CheckpointLeases(1, ((lease, found.order if found else 0, ttl_ms // 2),)),
        ),
    ]
    commands.append(Increment(key, 1, lease, ttl_ms))
    writes = [one for one in commands if isinstance(one, (Put, Delete, Txn, Fenced, Increment))]
    batch = WriteBatch((RejectedWrite("forbidden"), *map(encode, rng.sample(writes, 2))))
    return rng.choice([*commands, batch, batch])


def ask(lessor: Lessor, driver: Driver, renew: Renew, *, behind: bool) -> Result | None:
    with driver.environment.reader() as trees:
        return lessor.handle_request(encode_lease_request(renew), trees, 0.0, behind=behind)


@pytest.mark.parametrize("seed", range(4))
def test_an_early_keepalive_is_never_contradicted_by_the_backlog(tmp_path: Path, seed: int) -> None:
    rng, seen = random.Random(seed), Counter[bool]()
    driver = Driver(tmp_path / "state.mdb", KvMachine())
    driver.version(4 if seed % 2 else LATEST_VERSION)
    for _ in range(500):
        backlog = [random_command(rng, driver) for _ in range(rng.randint(1, 5))]
        lessor = Lessor()
        lessor.start_term(2, 0.0)
        for index, command in enumerate(backlog, 1):
            lessor.on_committed(encode(command), index, 1)
        early: list[tuple[Renew, Result | None]] = []
        for index, command in enumerate(backlog, 1):
            with driver.environment.reader() as trees:
                holders = [Renew(0, name, waiter.token) for name in NAMES for waiter in queue_of(trees, name)]
            early += [(renew, ask(lessor, driver, renew, behind=True)) for renew in (*map(Renew, LEASES), *holders)]
            driver.command(encode(command))
            lessor.on_applied(index)
        for renew, result in early:
            seen[result is not None] += 1
            if result is not None:
                assert result.status == Status.OK
                assert ask(Lessor(), driver, renew, behind=False) == result, (renew, backlog)
    driver.close()
    assert min(seen[True], seen[False]) > 1000, seen
