"""The leader's count of lease time, compared with a model across pauses, checkpoints and leader changes (rule 29)."""

import random
from collections import Counter
from collections.abc import Iterator
from contextlib import closing
from dataclasses import dataclass
from math import inf
from pathlib import Path

import pytest
from tests.support.state_machine_driver import WALL_MS, Driver

from oarlock.cluster.versions import LATEST_VERSION
from oarlock.kv import KvMachine
from oarlock.kv.commands import (
    Enter,
    GrantLease,
    Hold,
    Operation,
    PutKey,
    RevokeLease,
    StoreDeadlines,
    Txn,
    decode_operation,
    encode,
    numbers_of,
)
from oarlock.kv.leases import lessor, ttl_key_deadlines
from oarlock.kv.leases.leases import LeaseRecord, list_leases, read_lease_metadata
from oarlock.kv.leases.lessor import Lessor, Renew, TimeLeft, encode_lease_request
from oarlock.machine import Batch, Command, Result, encode_batch
from oarlock.raft.types import EntryKind

STEP = 0.25  # seconds between two ticks of the leader
ROUNDING = 0.002
MINUTE = 60.0  # docs/reference/http-api.md: the remaining TTL of longer leases is checkpointed at this interval
TTLS = (1, 3, 20, 59, 60, 61, 90, 200)
LEASES = 6


def ttl_key(lease: int, ttl_ms: int) -> Txn:
    return Txn((), (PutKey(b"key%d" % lease, b"", lease, ttl_ms),))


class Leaders:
    """Three members that lead in turn. Each has its own monotonic clock and keeps its Lessor between terms."""

    def __init__(self, driver: Driver) -> None:
        self.driver, self.term, self.elapsed = driver, 0, 0.0
        self._members = [(Lessor(), clock) for clock in (1e3, 5e6, 7.0)]
        self._proposed: list[tuple[Lessor, bytes]] = []
        self.elect(0)

    @property
    def now(self) -> float:
        return self._clock + self.elapsed

    def elect(self, member: int) -> None:
        self.term += 1
        self._lessor, self._clock = self._members[member]
        self._lessor.start_term(self.term, self.now)

    def apply(self, *operations: Operation) -> list[Result]:
        batch = Batch(WALL_MS, tuple(Command(encode(one)) for one in operations))
        return self.driver.apply([self.driver.entry(EntryKind.COMMANDS, encode_batch(batch), self.term)])[0]

    def tick(self, seconds: float = STEP, wait_seconds: float = 0.0) -> list[Operation]:
        """Applies the previous tick's proposals, which may be from an earlier term, and returns the new proposals."""
        if self._proposed:
            self.apply(*(decode_operation(payload) for _, payload in self._proposed))
        for proposer, payload in self._proposed:
            proposer.on_settled(payload)
        self.elapsed += seconds
        with self.driver.environment.reader() as trees:
            payloads = self._lessor.due_commands(trees, self.now, wait_seconds=wait_seconds)
        self._proposed = [(self._lessor, payload) for payload in payloads]
        return [decode_operation(payload) for _, payload in self._proposed]

    def due_again(self) -> list[bytes]:
        """Returns the commands that are due while the last tick's proposals are still in flight."""
        with self.driver.environment.reader() as trees:
            return self._lessor.due_commands(trees, self.now)

    def run(self, seconds: float) -> None:
        for _ in range(round(seconds / STEP)):
            self.tick()

    def ask(self, question: Renew | TimeLeft) -> Result | None:
        with self.driver.environment.reader() as trees:
            return self._lessor.handle_request(encode_lease_request(question), trees, self.now)

    def stored(self) -> dict[int, LeaseRecord]:
        with self.driver.environment.reader() as trees:
            return dict(list_leases(trees, 0, 1_000_000))

    def seconds_after_failover(self, stored: LeaseRecord) -> float:
        if not stored.deadline_ms:
            return (stored.remaining_ms or stored.ttl_ms) / 1000
        with self.driver.environment.reader() as trees:
            return max(0, stored.deadline_ms - read_lease_metadata(trees).clock_ms) / 1000

    @property
    def deadlines_in_memory(self) -> int:
        return max(len(self._lessor._expiries), len(self._lessor._deadlines) // 2 - lessor.MAX_LOADED)


@pytest.fixture
def leaders(tmp_path: Path) -> Iterator[Leaders]:
    with closing(Driver(tmp_path / "state.mdb", KvMachine())) as driver:
        driver.version(LATEST_VERSION)
        yield Leaders(driver)


@dataclass
class Left:
    """The model of one lease: bounds of its remaining time, in seconds."""

    ttl: float
    least: float
    most: float
    token: int = 0  # of the lock that the lease holds

    def restart(self, seconds: float) -> None:
        """The leader may start to count one tick later."""
        self.least, self.most = seconds, seconds + STEP


class Model:
    def __init__(self, leaders: Leaders, rng: random.Random) -> None:
        self.leaders, self.rng = leaders, rng
        self.leases: dict[int, Left] = {}
        self.renewing: set[int] = set()  # keepalives that have no response yet
        self.seen: Counter[str] = Counter()

    def grant(self) -> None:
        if len(self.leases) < LEASES:
            self.seen["granted"] += 1
            lease, ttl = self.seen["granted"], self.rng.choice(TTLS)
            (entered,) = self.leaders.apply(Enter(b"lock%d" % lease, b"", lease, ttl_ms=ttl * 1000))
            self.leases[lease] = Left(ttl, ttl, ttl + STEP, numbers_of(entered.body)[0])

    def write_ttl_key(self) -> None:
        if len(self.leases) < LEASES:
            self.seen["granted"] += 1
            lease, ttl = self.seen["granted"], self.rng.choice(TTLS)
            self.leaders.apply(ttl_key(lease, ttl * 1000))
            self.leases[lease] = Left(ttl, ttl, ttl + STEP)

    def change_ttl(self) -> None:
        """A waiter that acquires its lock gets a new TTL, which may be shorter or longer."""
        for lease, left in self._pick():
            if not left.token:
                return
            left.ttl = self.rng.choice(TTLS)
            self.leaders.apply(Hold(b"lock%d" % lease, left.token, left.ttl * 1000))
            left.restart(left.ttl)

    def revoke(self) -> None:
        for lease, _ in self._pick():
            self.leaders.apply(RevokeLease(lease))
            del self.leases[lease]

    def renew(self) -> None:
        self.renewing.update(lease for lease, _ in self._pick())

    def pause(self) -> None:
        self.tick(self.rng.choice((0.6, 2.0, 45.0, 500.0)))

    def elect(self) -> None:
        self.leaders.elapsed += self.rng.choice((0.0, 2.0, 100.0))
        self.leaders.elect(self.rng.randrange(3))
        self.renewing.clear()
        for lease, stored in self.leaders.stored().items():
            self.seen["resumed from a checkpoint"] += bool(stored.remaining_ms)
            self.seen["resumed from a stored deadline"] += bool(stored.deadline_ms)
            self.leases[lease].restart(self.leaders.seconds_after_failover(stored))

    def _pick(self) -> list[tuple[int, Left]]:
        return self.rng.sample(list(self.leases.items()), min(1, len(self.leases)))

    def tick(self, seconds: float = STEP) -> None:
        proposed = self.leaders.tick(seconds)
        for left in self.leases.values():
            left.least -= min(seconds, lessor.PAUSE_SECONDS)
            left.most -= STEP
        for expiry in (one for one in proposed if isinstance(one, RevokeLease)):
            assert self.leases[expiry.lease].least <= ROUNDING, "a lease expires early"
        stored = self.leaders.stored()
        for lease, left in list(self.leases.items()):
            if lease in stored:
                self._check(lease, left, stored[lease])
            else:
                assert left.least <= ROUNDING, "a lease has expired early"
                self.seen["expired"] += 1
                del self.leases[lease]

    def _check(self, lease: int, left: Left, stored: LeaseRecord) -> None:
        assert left.most > -3 * STEP, "a lease outlives its TTL"
        if (response := self.leaders.ask(TimeLeft(lease))) is not None:
            ttl_ms, left_ms = numbers_of(response.body)
            assert ttl_ms == left.ttl * 1000
            assert left.least - ROUNDING <= left_ms / 1000 <= max(0, left.most) + ROUNDING
        if lease in self.renewing:
            if self.leaders.ask(Renew(lease)) is None:
                self.seen["a keepalive waited"] += 1
                left.most = max(left.most, left.ttl)  # the lease does not expire meanwhile, but nothing is promised yet
            else:
                self.renewing.remove(lease)
                left.least = left.most = left.ttl
        after_failover = self.leaders.seconds_after_failover(stored)
        assert after_failover >= left.least - ROUNDING, "a new leader would expire the lease early"
        assert after_failover <= left.most + MINUTE + (LEASES + 4) * STEP, "a checkpoint is overdue"
        assert left.ttl > MINUTE or not stored.remaining_ms or stored.deadline_ms
        assert after_failover <= left.ttl + ROUNDING


@pytest.mark.parametrize("seed", range(6))
def test_remaining_time_follows_the_model(leaders: Leaders, monkeypatch: pytest.MonkeyPatch, seed: int) -> None:
    monkeypatch.setattr(ttl_key_deadlines, "MAX_IN_MEMORY", 1)
    model = Model(leaders, random.Random(seed))
    actions = (model.grant, model.write_ttl_key, model.renew, model.pause, model.change_ttl, model.revoke, model.elect)
    for _ in range(6000):
        if model.rng.random() < 0.1:
            model.rng.choices(actions, (15, 30, 15, 6, 3, 1, 2))[0]()
        model.tick()
    events = ("expired", "resumed from a checkpoint", "resumed from a stored deadline", "a keepalive waited")
    assert all(model.seen[event] for event in events), model.seen


@pytest.mark.parametrize("state", ["loaded", "not loaded", "new leader"])
def test_a_keepalive_between_two_ticks_gives_the_full_ttl(leaders: Leaders, state: str) -> None:
    leaders.run(2)
    leaders.apply(GrantLease(1, 2000))
    if state == "loaded":
        leaders.run(1)
    elif state == "new leader":
        leaders.elect(1)
    leaders.elapsed += STEP / 2
    assert leaders.ask(Renew(1)) is not None
    assert [leaders.tick() for _ in range(7)] + [leaders.tick(STEP - ROUNDING)] == [[]] * 8, "the lease expires early"
    leaders.run(1)
    assert not leaders.stored()


@pytest.mark.parametrize(
    "count", [lessor.MAX_REVOKED + 1, lessor.MAX_LOADED, lessor.MAX_LOADED + 1, 2 * lessor.MAX_LOADED + 1]
)
def test_more_leases_than_one_tick_handles_all_expire_on_time(leaders: Leaders, count: int) -> None:
    leaders.apply(*(GrantLease(lease, 3000) for lease in range(1, count + 1)))
    leaders.elect(1)
    leaders.run(3)
    assert len(leaders.stored()) == count
    leaders.run((count // lessor.MAX_REVOKED + 4) * STEP)
    assert len(leaders.stored()) == 0


@pytest.mark.parametrize("count", [1, 99, 100, 101, 350])
def test_every_long_lease_is_checkpointed_in_each_round(leaders: Leaders, count: int) -> None:
    """A round takes up to 100 ticks, because one tick visits a hundredth of the leases."""
    leaders.apply(*(GrantLease(lease, 600_000) for lease in range(1, count + 1)))
    leaders.run(102 * STEP)
    for minutes in (1, 2, 3):
        leaders.run(MINUTE)
        remaining = [stored.remaining_ms / 1000 for stored in leaders.stored().values()]
        assert 600 - leaders.elapsed <= min(remaining) <= max(remaining) <= 600 - minutes * MINUTE + STEP


def test_a_checkpoint_of_the_previous_ttl_does_not_shorten_the_new_one(leaders: Leaders) -> None:
    (entered,) = leaders.apply(Enter(b"lock", b"", 1, ttl_ms=90_000))
    assert any(leaders.tick() for _ in range(round(2 * MINUTE / STEP))), "no checkpoint was proposed"
    leaders.apply(Hold(b"lock", numbers_of(entered.body)[0], 200_000))
    leaders.tick()
    leaders.elect(1)
    leaders.run(199)
    assert leaders.stored()


def test_leases_still_expire_after_many_others_were_revoked(leaders: Leaders) -> None:
    """The leader rebuilds its queue of deadlines when most entries belong to revoked leases."""
    others = range(2, lessor.MAX_LOADED + 100)
    leaders.apply(GrantLease(1, 200_000), *(GrantLease(lease, 3_600_000) for lease in others))
    leaders.run(1)
    leaders.apply(*map(RevokeLease, others))
    leaders.run(198)
    assert list(leaders.stored()) == [1]
    leaders.run(2)
    assert not leaders.stored()


def test_further_revocations_wait_for_those_in_flight(leaders: Leaders) -> None:
    leaders.apply(*(GrantLease(lease, 1000) for lease in range(1, lessor.MAX_REVOKED + 2)))
    leaders.run(1)
    assert (len(leaders.tick()), leaders.due_again(), len(leaders.tick())) == (lessor.MAX_REVOKED, [], 1)


def test_the_deadlines_of_many_renewed_leases_take_several_ticks(leaders: Leaders) -> None:
    *renewed, last = range(1, lessor.MAX_EXAMINED + 2)
    leaders.apply(*(GrantLease(lease, 1000) for lease in (*renewed, last)))
    for seconds in (0, 0, 0.5):
        leaders.tick(seconds)
    assert all(leaders.ask(Renew(lease)) is not None for lease in renewed)
    assert (leaders.tick(0.5), [revoke.lease for revoke in leaders.tick()]) == ([], [last])


def test_many_checkpoints_are_cleared_in_several_commands(leaders: Leaders) -> None:
    leases = range(1, lessor.MAX_CLEARED + 2)
    leaders.apply(*(GrantLease(lease, 600_000) for lease in leases))
    leaders.run(MINUTE + 102 * STEP)
    for waiting in (len(leases), 1, 0):
        assert [leaders.ask(Renew(lease)) for lease in leases].count(None) == waiting
        leaders.run(2 * STEP)


@pytest.fixture
def small_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    for name, value in (("MAX_IN_MEMORY", 20), ("MAX_STORED", 50), ("MAX_EXCESS", 100)):
        monkeypatch.setattr(ttl_key_deadlines, name, value)
    monkeypatch.setattr(lessor, "MAX_LOADED", 50)
    monkeypatch.setattr(lessor, "MAX_ENDED", 100)


@pytest.mark.usefixtures("small_memory")
def test_the_leader_holds_few_deadlines_of_many_ttl_keys(leaders: Leaders) -> None:
    leaders.apply(*(ttl_key(lease, 100_000) for lease in range(1, 1001)))
    for _ in range(40):
        leaders.tick()
        assert leaders.deadlines_in_memory <= 170
    assert leaders.deadlines_in_memory == 20
    proposals = [one for _ in range(round(MINUTE / STEP)) for one in leaders.tick() if type(one) is StoreDeadlines]
    assert [one.remaining for one in proposals] == [()], "one record of the clock checkpoints all stored deadlines"
    leaders.elect(1)
    leaders.run(29)
    assert (len(leaders.stored()), leaders.deadlines_in_memory) == (1000, 20)
    leaders.run(20)
    assert len(leaders.stored()) <= 20
    leaders.run(MINUTE)
    assert not leaders.stored()
    assert not any(leaders.tick() for _ in range(round(2 * MINUTE / STEP))), "an idle cluster writes nothing"


@pytest.mark.usefixtures("small_memory")
@pytest.mark.parametrize("ttl_keys", ["not loaded", "expired"])
def test_a_lock_expires_on_time_beside_many_ttl_keys(leaders: Leaders, ttl_keys: str) -> None:
    leaders.apply(*(ttl_key(lease, 30_000) for lease in range(2, 3002)))
    if ttl_keys == "expired":
        leaders.run(20)
        for _ in range(round(30 / STEP)):  # The leader's proposals do not commit, while its clock runs.
            leaders.elapsed += STEP
            leaders.ask(TimeLeft(3001))
    leaders.apply(Enter(b"lock", b"", 1, ttl_ms=1000))
    leaders.run(1 + 3 * STEP)
    assert 1 not in leaders.stored()
    assert len(leaders.stored()) > 1000


@pytest.mark.usefixtures("small_memory")
@pytest.mark.parametrize("kind", ["refreshed key", "revoked lease"])
def test_the_deadlines_of_ended_leases_do_not_accumulate(leaders: Leaders, kind: str) -> None:
    for start in range(1, 4000, 20):
        leases = range(start, start + 20)
        if kind == "refreshed key":
            leaders.apply(*(Txn((), (PutKey(b"%d" % (lease % 20), b"", lease, 3_600_000),)) for lease in leases))
        else:
            leaders.apply(*(GrantLease(lease, 3_600_000) for lease in leases))
        leaders.tick(0.01)
        if kind == "revoked lease":
            leaders.apply(*map(RevokeLease, leases))
    assert leaders.deadlines_in_memory < 3000 if kind == "revoked lease" else leaders.deadlines_in_memory < 100


@pytest.mark.usefixtures("small_memory")
def test_a_stored_deadline_does_not_end_a_lease_whose_keepalive_was_abandoned(leaders: Leaders) -> None:
    leaders.apply(*(ttl_key(lease, 10_000) for lease in range(1, 31)))
    leaders.run(9)
    assert leaders.stored()[1].deadline_ms
    assert leaders.ask(Renew(1)) is None
    leaders.run(9.5)
    assert list(leaders.stored()) == [1]
    leaders.run(1.5)
    assert not leaders.stored()


@pytest.mark.usefixtures("small_memory")
def test_a_new_leader_that_has_served_no_waiting_request_revokes_nothing(leaders: Leaders) -> None:
    leaders.apply(*(ttl_key(lease, 5_000) for lease in range(1, 101)))
    leaders.run(2)
    leaders.elect(1)
    for _ in range(round(10 / STEP)):
        leaders.tick(wait_seconds=inf)
    assert len(leaders.stored()) == 100
    leaders.run(2)
    assert not leaders.stored()
