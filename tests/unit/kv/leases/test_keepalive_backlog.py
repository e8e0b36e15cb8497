"""Rule 29 (leases) on a real member: keepalives while committed entries take a long time to apply."""

import asyncio
from collections.abc import AsyncIterator, Generator
from pathlib import Path

import pytest
from tests.support.in_process_member import RunningMember, running_member, until

from oarlock.kv import encode_put
from oarlock.kv.apply.session import KvSession
from oarlock.kv.commands import RevokeLease, encode
from oarlock.kv.leases.lessor import Renew, encode_lease_request
from oarlock.machine import ApplyContext, Result, Status
from oarlock.machine.auth import tokens as auth
from oarlock.machine.command import MEMBER, Command
from oarlock.machine.permissions import Permissions
from oarlock.raft.leadership_events import LossCause
from oarlock.raft.roles import become_follower
from oarlock.raft.types import NOBODY
from oarlock.runtime.clients.leader_state_requests import MAX_SERVED, PREVIEW_BYTES
from oarlock.runtime.errors import RequestError

HEAVY = encode_put(b"heavy", b"")


class Heavy:
    """Makes the command HEAVY yield until `finish` is called, like a transaction over very many keys."""

    def __init__(self, member: RunningMember, monkeypatch: pytest.MonkeyPatch) -> None:
        self._node, self._finished, self._started = member.node, False, False
        apply = KvSession.apply

        def slow(session: KvSession, payload: bytes, context: ApplyContext) -> Generator[None, None, Result]:
            while payload == HEAVY and not self._finished:
                self._started = True
                yield
            done = apply(session, payload, context)
            return done if isinstance(done, Result) else (yield from done)

        monkeypatch.setattr(KvSession, "apply", slow)

    async def start(self) -> None:
        self._node.propose(HEAVY).cancel()
        await until(self._node, lambda: self._started)

    async def commit(self, command: Command) -> None:
        """Commits a command behind HEAVY, in an entry of its own."""
        core = self._node.active_driver().core
        before = core.last_index
        self._node.propose_command(command, grows=False).cancel()
        await until(self._node, lambda: core.commit_index > before)

    async def elect_again(self) -> None:
        driver = self._node.active_driver()
        core, term = driver.core, driver.core.term
        become_follower(core._state, term, NOBODY, LossCause.MAJORITY_LOST)
        driver.wake()
        await until(self._node, lambda: core.term > term and core.noop_committed)

    async def assert_waits(self, asked: asyncio.Future[Result]) -> None:
        requests, core = self._node.active_driver()._leader_requests, self._node.active_driver().core
        await until(
            self._node, lambda: asked.done() or (requests.deferred and requests._previewed_index == core.commit_index)
        )
        assert not asked.done()

    def finish(self) -> None:
        self._finished = True


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path / "data") as running:
        yield running


@pytest.fixture
def heavy(member: RunningMember, monkeypatch: pytest.MonkeyPatch) -> Heavy:
    return Heavy(member, monkeypatch)


async def grant(member: RunningMember) -> int:
    return int((await member.client.post("/v1/leases", json={"ttl_seconds": 60})).json()["lease"], 16)


@pytest.mark.slow
@pytest.mark.parametrize("new_term", [False, True])
async def test_keepalives_are_acknowledged_while_an_entry_is_being_applied(
    member: RunningMember, heavy: Heavy, new_term: bool
) -> None:
    http = member.client
    lock = (await http.post("/v1/locks/job", json={"ttl_seconds": 60})).json()
    await heavy.start()
    await heavy.commit(Command(encode_put(b"large", bytes(2 * PREVIEW_BYTES))))
    if new_term:
        await heavy.elect_again()
    by_lease = await http.post(f"/v1/leases/{lock['lease']}/keepalive")
    by_token = await http.post("/v1/locks/job/keepalive", json={"token": lock["token"]})
    assert (by_lease.status_code, by_token.status_code) == (200, 200)
    assert (by_token.json()["lease"], by_token.json()["ttl_seconds"]) == (lock["lease"], 60)
    assert (await http.get("/v1/kv/heavy?consistency=stale")).status_code == 404, "the entry is still being applied"


async def test_a_keepalive_waits_for_a_revoke_at_the_end_of_a_long_backlog(member: RunningMember, heavy: Heavy) -> None:
    lease = await grant(member)
    await heavy.start()
    for _ in range(3):
        await heavy.commit(Command(encode_put(b"large", bytes(PREVIEW_BYTES))))
    await heavy.commit(Command(encode(RevokeLease(lease))))
    asked = member.node.ask_leader(encode_lease_request(Renew(lease)))
    await heavy.assert_waits(asked)
    heavy.finish()
    assert (await asked).status == Status.LEASE_NOT_FOUND


@pytest.mark.slow
async def test_a_keepalive_waits_for_a_permission_change_of_an_earlier_term(
    member: RunningMember, heavy: Heavy
) -> None:
    lease = await grant(member)
    await heavy.start()
    enable = auth.SwitchAuth(True, auth.IssueToken("root", bytes(32), Permissions(admin=True)))
    await heavy.commit(Command(auth.encode_change(enable), by=MEMBER, of_access=True))
    await heavy.elect_again()
    asked = member.node.ask_leader(encode_lease_request(Renew(lease)), by=99)
    await heavy.assert_waits(asked)
    heavy.finish()
    assert (await asked).status == Status.UNAUTHORIZED


@pytest.mark.slow
async def test_waiting_reads_and_writes_do_not_crowd_out_keepalives(member: RunningMember, heavy: Heavy) -> None:
    node, lease = member.node, await grant(member)
    await heavy.start()
    replica = node.active_driver().replica
    replica._reads._limit = 0
    replica.writes.in_flight_bytes = replica.limits.in_flight_bytes
    for rejected in (node.read(), node.propose(encode_put(b"k", b""))):
        with pytest.raises(RequestError, match="retry at a lower rate"):
            await rejected
    assert (await node.ask_leader(encode_lease_request(Renew(lease)))).status == Status.OK


async def test_a_burst_of_keepalives_is_served_in_steps(member: RunningMember) -> None:
    keepalive = encode_lease_request(Renew(await grant(member)))
    asked = [member.node.ask_leader(keepalive) for _ in range(10 * MAX_SERVED)]
    await asked[0]
    assert not asked[-1].done()
    assert {result.status for result in await asyncio.gather(*asked)} == {Status.OK}


async def test_the_keepalive_of_a_lock_checks_its_token(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data") as member:
        lock = (await member.client.post("/v1/locks/job", json={"ttl_seconds": 60})).json()
        kept = await member.client.post("/v1/locks/job/keepalive", json={"token": lock["token"]})
        assert kept.json() == {"lock": "job", "token": lock["token"], "lease": lock["lease"], "ttl_seconds": 60}
        for name, token in (
            ("job", lock["token"] + 1),
            ("job", -1),
            ("job", 1 << 70),
            ("n" * 1536, 1),
            ("n" * 5000, 1),
        ):
            stale = await member.client.post(f"/v1/locks/{name}/keepalive", json={"token": token})
            assert stale.json()["code"] == "stale_fence"
