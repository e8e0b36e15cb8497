"""Rule 29: a lease never ends early, whatever happens to its leader; and it ends."""

from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.state_machine_driver import Driver

from oarlock.kv import KvMachine
from oarlock.kv.commands import (
    CheckpointLeases,
    Enter,
    GrantLease,
    Hold,
    RevokeLease,
    decode_operation,
    encode,
    numbers_of,
)
from oarlock.kv.leases.lessor import Lessor, Renew, TimeLeft, encode_lease_request
from oarlock.machine import Result, Status

LEASE = 7


class Leader:
    """The leader of term 1, whose clock the test moves."""

    def __init__(self, driver: Driver, ttl_seconds: float) -> None:
        self.driver, self.lessor, self.now = driver, Lessor(), 1000.0
        self.lessor.start_term(1, self.now)
        driver.command(encode(GrantLease(LEASE, int(ttl_seconds * 1000))))
        self.proposed: list[object] = []

    def look(self) -> None:
        with self.driver.environment.reader() as trees:
            payloads = self.lessor.due_commands(trees, self.now)
        for payload in payloads:
            self.proposed.append(decode_operation(payload))
            self.driver.command(payload)
            self.lessor.on_settled(payload)

    def wait(self, seconds: float, step: float = 0.1) -> None:
        end = self.now + seconds
        while self.now < end - 1e-9:
            self.now += step
            self.look()

    def ask(self, question: Renew | TimeLeft) -> Result | None:
        with self.driver.environment.reader() as trees:
            return self.lessor.handle_request(encode_lease_request(question), trees, self.now)

    @property
    def lives(self) -> bool:
        response = self.ask(TimeLeft(LEASE))
        return response is None or response.status == Status.OK


@pytest.fixture
def driver(tmp_path: Path) -> Iterator[Driver]:
    driver = Driver(tmp_path / "state.mdb", KvMachine())
    driver.version(2)
    yield driver
    driver.close()


def test_lease_expires_shortly_after_its_ttl(driver: Driver) -> None:
    leader = Leader(driver, 5)
    leader.wait(5.0)
    assert leader.lives
    leader.wait(0.5)
    assert not leader.lives
    assert leader.proposed == [RevokeLease(LEASE, 1, 1)]


def test_keepalive_restarts_the_ttl(driver: Driver) -> None:
    leader = Leader(driver, 5)
    for _ in range(3):
        leader.wait(4)
        assert leader.ask(Renew(LEASE)) == Result(Status.OK, 0, b"\x91\xcd\x13\x88")
    leader.wait(4.9)
    assert leader.lives
    leader.wait(0.5)
    assert leader.ask(Renew(LEASE)) == Result(Status.LEASE_NOT_FOUND, 0)


def test_time_left_returns_the_ttl_and_the_remaining_time(driver: Driver) -> None:
    leader = Leader(driver, 5)
    leader.wait(2)
    response = leader.ask(TimeLeft(LEASE))
    assert response is not None
    ttl, left = numbers_of(response.body)
    assert ttl == 5000
    assert 2800 < left < 3300


def test_leader_does_not_expire_leases_immediately_after_a_pause(driver: Driver) -> None:
    """The keepalives that came meanwhile wait in its sockets."""
    leader = Leader(driver, 5)
    leader.wait(1)
    leader.now += 60
    leader.look()
    assert leader.proposed == []
    leader.wait(3)
    assert leader.lives
    leader.wait(2)
    assert not leader.lives


def test_new_leader_grants_the_full_ttl(driver: Driver) -> None:
    leader = Leader(driver, 5)
    leader.wait(4)
    leader.lessor.start_term(1, leader.now)
    leader.wait(4.5)
    assert leader.lives


def test_keepalive_waits_for_an_expiry_in_flight(driver: Driver) -> None:
    leader = Leader(driver, 1)
    leader.wait(0.9)
    leader.now += 0.3
    with driver.environment.reader() as trees:
        (payload,) = leader.lessor.due_commands(trees, leader.now)
    assert leader.ask(Renew(LEASE)) is None
    leader.lessor.on_settled(payload)  # refused: the disk was full
    assert leader.ask(Renew(LEASE)) is not None
    leader.wait(0.9)
    assert leader.lives


def test_lock_acquired_while_its_lease_expiry_is_in_flight_is_kept(driver: Driver) -> None:
    """The end of the lease is on its way to the log, and what begins its time again is there before it."""
    leader = Leader(driver, 60)
    entered = driver.command(encode(Enter(b"lock", b"", 9, ttl_ms=1000)))
    token, lease = numbers_of(entered.body)
    leader.wait(0.9)
    leader.now += 0.3
    with driver.environment.reader() as trees:
        (payload,) = leader.lessor.due_commands(trees, leader.now)
    assert driver.command(encode(Hold(b"lock", token, 5000))).status == Status.OK
    assert driver.command(payload).status == Status.LEASE_NOT_FOUND
    leader.lessor.on_settled(payload)
    leader.wait(4.5)
    assert leader.ask(Renew(lease)) == Result(Status.OK, 0, b"\x91\xcd\x13\x88")


def test_lease_still_expires_if_its_deadline_passes_during_a_checkpoint(driver: Driver) -> None:
    leader = Leader(driver, 61)
    leader.wait(60)
    leader.now += 0.4
    with driver.environment.reader() as trees:
        (payload,) = leader.lessor.due_commands(trees, leader.now)
    assert isinstance(decode_operation(payload), CheckpointLeases)
    leader.wait(0.9, step=0.3)
    leader.lessor.on_settled(payload)
    leader.wait(2)
    assert not leader.lives


def test_command_from_an_earlier_term_does_not_settle_the_current_expiry(driver: Driver) -> None:
    """The end that is under way now must still hold keepalives back."""
    leader = Leader(driver, 1)
    payloads = []
    for term in (1, 3):
        leader.lessor.start_term(term, leader.now)
        leader.wait(0.9)
        leader.now += 0.3
        with driver.environment.reader() as trees:
            payloads += leader.lessor.due_commands(trees, leader.now)
    leader.lessor.on_settled(payloads[0])
    assert leader.ask(Renew(LEASE)) is None


def test_new_leader_resumes_a_long_lease_from_its_checkpoint(driver: Driver) -> None:
    leader = Leader(driver, 300)
    leader.wait(130)
    stored = [command for command in leader.proposed if isinstance(command, CheckpointLeases)]
    assert 2 <= len(stored) <= 3
    leader.lessor.start_term(1, leader.now)
    leader.wait(190)
    assert not leader.lives


def test_keepalive_clears_the_checkpoint_before_it_is_acknowledged(driver: Driver) -> None:
    """Before it is answered: else a new leader would grant less than was promised."""
    leader = Leader(driver, 300)
    leader.wait(130)
    assert leader.ask(Renew(LEASE)) is None
    leader.look()
    assert leader.proposed[-1] == CheckpointLeases(1, ((LEASE, 1, 0),))
    assert leader.ask(Renew(LEASE)) is not None
    leader.lessor.start_term(1, leader.now)
    leader.wait(290)
    assert leader.lives


def test_lessor_forgets_a_revoked_lease(driver: Driver) -> None:
    leader = Leader(driver, 300)
    leader.look()
    driver.command(encode(RevokeLease(LEASE)))
    leader.wait(70)
    assert leader.lessor._expiries == {}


def test_a_reused_id_expires_by_its_new_ttl_if_a_keepalive_precedes_the_next_look(driver: Driver) -> None:
    """etcd's clients choose lease IDs, so an ID can return with a shorter TTL."""
    leader = Leader(driver, 1000)
    leader.look()
    driver.commands(encode(RevokeLease(LEASE)), encode(GrantLease(LEASE, 2000)))
    assert leader.ask(Renew(LEASE)) is not None
    leader.wait(1.9)
    assert leader.lives
    leader.wait(0.3)
    assert not leader.lives
