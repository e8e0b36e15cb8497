"""Rule 29 (leases): which committed, unapplied commands delay a keepalive, and which do not."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.state_machine_driver import Driver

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
    Leave,
    Operation,
    Operator,
    Put,
    PutKey,
    RangePut,
    RangeTxn,
    RevokeLease,
    Target,
    Txn,
    decode_operation,
    encode,
    numbers_of,
    queue_key,
)
from oarlock.kv.leases.lessor import Lessor, Renew, encode_lease_request
from oarlock.machine import Result, Status

TERM = 2
PLAIN, LOCK, LONG = 7, 8, 9  # leases
KEY = queue_key(b"lock", LOCK)
ABSENT = (Compare(KEY, Target.VERSION, Operator.EQ, 0),)
TOKEN = 2


class Leader:
    """A leader that applies nothing more. PLAIN holds the lock `shared`, and LOCK was made for the lock `lock`."""

    def __init__(self, driver: Driver) -> None:
        self.driver, self.lessor, self.now = driver, Lessor(), 0.0
        driver.version(2)
        driver.commands(encode(Put(b"first", b"")), encode(GrantLease(PLAIN, 3000)), encode(GrantLease(LONG, 300_000)))
        entered = driver.command(encode(Enter(b"lock", b"", LOCK, ttl_ms=3000)))
        assert numbers_of(entered.body) == (TOKEN, LOCK)
        driver.command(encode(Enter(b"shared", b"", PLAIN)))
        self.index = driver.environment.applied.index
        self.lessor.start_term(TERM, self.now)

    def commit(self, command: Operation, term: int = TERM) -> None:
        self.index += 1
        self.lessor.on_committed(encode(command), self.index, term)

    def ask(self, renew: Renew) -> Result | None:
        with self.driver.environment.reader() as trees:
            return self.lessor.handle_request(encode_lease_request(renew), trees, self.now, behind=True)

    def look(self) -> list[bytes]:
        self.now += 0.25
        with self.driver.environment.reader() as trees:
            return self.lessor.due_commands(trees, self.now)


@pytest.fixture
def leader(tmp_path: Path) -> Iterator[Leader]:
    driver = Driver(tmp_path / "state.mdb", KvMachine())
    yield Leader(driver)
    driver.close()


@pytest.mark.parametrize(
    ("command", "term", "waits"),
    [
        (RevokeLease(LOCK), TERM, True),
        (RevokeLease(LOCK, 1, 3), 1, True),
        (RevokeLease(LOCK, 1, 3), TERM, False),  # the expiry of an earlier leader changes nothing in this term
        (RevokeLease(PLAIN), TERM, False),
        (Put(KEY, b""), TERM, True),
        (Put(KEY + b"0", b""), TERM, False),
        (Delete(KEY), TERM, True),
        (Txn((), (DeleteKeys(b"lo", prefix=True),)), TERM, True),
        (Txn((), (DeleteKeys(b"", prefix=True),)), TERM, True),
        (Txn((), (DeleteKeys(b"other", prefix=True),)), TERM, False),
        (Txn((), (PutKey(KEY, b"new", LOCK),)), TERM, False),
        (Txn(ABSENT, (PutKey(KEY, b"", 99, 1000),)), TERM, False),  # a competitor for the key
        (Txn(ABSENT, (), (DeleteKeys(KEY),)), 1, True),
        (RangeTxn((), (RangePut(KEY, b""),)), TERM, True),
        (RangeTxn((), (RangePut(KEY, b"", keep_lease=True),)), TERM, False),
        (RangeTxn((), (DeleteRange(KEY),)), TERM, True),
        (RangeTxn((), (DeleteRange(b"lock"),)), TERM, False),
        (RangeTxn((), (DeleteRange(b"la", b"lz"),)), TERM, True),
        (RangeTxn((), (DeleteRange(b"a", b"\0"),)), TERM, True),
        (RangeTxn((), (DeleteRange(b"o", b"p"),)), TERM, False),
        (RangeTxn((), (DeleteRange(b"other/1", b"other/5"),)), TERM, False),
        (Fenced(b"lock", TOKEN, encode(Leave(b"lock", TOKEN))), TERM, True),
        (Leave(b"lock", TOKEN + 5), TERM, False),
        (Enter(b"lock", b"", 99, waits=True, ttl_ms=1000), TERM, False),
        (Hold(b"lock", TOKEN, 1000), TERM, True),
        (Hold(b"lock", TOKEN, 3000), TERM, False),
    ],
)
def test_only_a_command_that_may_end_the_lease_delays_its_keepalive(
    leader: Leader, command: Operation, term: int, waits: bool
) -> None:
    leader.commit(command, term)
    for renew in (Renew(LOCK), Renew(0, b"lock", TOKEN)):
        result = leader.ask(renew)
        assert result is None if waits else result is not None and result.status == Status.OK
    leader.lessor.on_applied(leader.index)
    assert leader.ask(Renew(LOCK)) is not None, "the applied command is forgotten"


def test_a_released_lock_delays_the_keepalive_of_the_lock_but_not_of_its_shared_lease(leader: Leader) -> None:
    leader.commit(Leave(b"shared", TOKEN + 1))
    assert leader.ask(Renew(0, b"shared", TOKEN + 1)) is None
    assert leader.ask(Renew(PLAIN)) is not None


def test_a_rejection_waits_because_the_backlog_may_grant_the_lease(leader: Leader) -> None:
    assert leader.ask(Renew(99)) is None
    assert leader.ask(Renew(0, b"lock", 99)) is None


def test_a_lease_does_not_expire_while_its_keepalive_waits(leader: Leader) -> None:
    leader.commit(Delete(KEY))
    proposed = []
    for _ in range(40):
        assert leader.ask(Renew(LOCK)) is None
        proposed += leader.look()
    assert [decode_operation(payload) for payload in proposed] == [RevokeLease(PLAIN, TERM, 1)]


def test_a_checkpoint_must_be_cleared_in_the_log_but_need_not_be_applied(leader: Leader) -> None:
    def next_checkpoint() -> bytes:
        for _ in range(300):
            for payload in leader.look():
                if isinstance(decode_operation(payload), CheckpointLeases):
                    return payload
        raise AssertionError("no checkpoint was proposed")

    checkpoint = next_checkpoint()
    assert leader.ask(Renew(LONG)) is None, "the checkpoint is proposed"
    leader.commit(decode_operation(checkpoint))
    assert leader.ask(Renew(LONG)) is None, "the checkpoint is committed"
    clearing = next_checkpoint()
    assert decode_operation(clearing) == CheckpointLeases(TERM, ((LONG, 2, 0),))
    assert leader.ask(Renew(LONG)) is None, "its removal is proposed"
    leader.commit(decode_operation(clearing))
    assert leader.ask(Renew(LONG)) is not None
    next_checkpoint()
    for payload in (checkpoint, clearing):
        leader.lessor.on_settled(payload)
    assert leader.ask(Renew(LONG)) is None, "the second checkpoint is still in flight"
