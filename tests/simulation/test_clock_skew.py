"""Members report skewed clocks, and a fast leader deletes no valid token. Rule 36 (replicated permissions)."""

import pytest
from tests.simulation.overview import overview
from tests.simulation.scripted import running_cluster
from tests.support.queue_machine import Jobs

from oarlock.machine.auth.tokens import IssueToken, RevokeToken, SwitchAuth, encode_change
from oarlock.machine.auth.user_commands import AddRole, AddUser, Setup
from oarlock.machine.command import MEMBER, Command
from oarlock.machine.permissions import Permissions
from oarlock.runtime.errors import RequestError
from oarlock.typed import TypedMachine

DAY_MS = 86_400_000
EXPIRING, NEW = IssueToken("valid", b"1", Permissions(), DAY_MS // 2), IssueToken("new", b"2", Permissions())


def commit(cluster, member, change):
    """Returns the code and the outcome of the error, or None."""
    command = Command(encode_change(change), by=MEMBER, of_access=True)
    try:
        cluster.on(member, lambda node: node.propose_command(command, grows=False))
    except RequestError as error:
        return error.code, error.outcome
    return None


def reported(cluster):
    return {problem.summary for problem in overview(cluster).problems if problem.code == "clock_skew"}


@pytest.mark.parametrize("machine", [None, lambda _: TypedMachine(Jobs)], ids=["store", "custom"])
@pytest.mark.parametrize("moment", ["step", "election"])
def test_leader_with_a_fast_clock_deletes_no_token(machine, moment) -> None:
    with running_cluster(0, machine=machine) as cluster:
        commit(cluster, cluster.leader, EXPIRING)
        cluster.sleep(3)
        fast = cluster.leader if moment == "step" else cluster.followers[0]
        fast.wall_offset_ms = DAY_MS
        if moment == "election":
            cluster.transfer(fast)
        for change in (NEW, SwitchAuth(True, NEW), AddUser("user", None), Setup(AddUser("user", None))):
            assert {commit(cluster, member, change) for member in cluster.members} == {("clock_skew", "not_applied")}
        assert {commit(cluster, fast, one) for one in (RevokeToken("x"), SwitchAuth(False), AddRole("x"))} == {None}
        assert reported(cluster) == {f"The clock of {fast.name} is ahead of the majority's"}
        fast.wall_offset_ms = 0
        assert (commit(cluster, fast, NEW), reported(cluster)) == (None, set())
        assert set(fast.state.access.tokens) == {"valid", "new"}


def test_other_skew_is_reported_but_rejects_nothing() -> None:
    with running_cluster(0) as cluster:
        leader, first, second = cluster.leader, *cluster.followers
        for offsets, expected in [
            ((-DAY_MS, 0, 0), f"{leader.name} is behind the majority's"),
            ((60_000, 0, 0), f"{leader.name} is ahead of the majority's"),
            ((0, DAY_MS, 0), f"{first.name} is ahead of the leader's"),
            ((0, -DAY_MS, 0), f"{first.name} is behind the leader's"),
            ((0, 20_000, -20_000), ""),
            ((DAY_MS, DAY_MS, DAY_MS), ""),
        ]:
            leader.wall_offset_ms, first.wall_offset_ms, second.wall_offset_ms = offsets
            cluster.sleep(5)
            assert reported(cluster) == ({f"The clock of {expected}"} if expected else set())
            assert commit(cluster, leader, NEW) is None


@pytest.mark.parametrize("size", [1, 3])
def test_leader_trusts_its_clock_unless_a_majority_contradicts_it(size) -> None:
    with running_cluster(0, size) as cluster:
        leader = cluster.leader
        commit(cluster, leader, EXPIRING)
        for member in cluster.followers[:1]:
            member.kill()
        leader.wall_offset_ms = DAY_MS
        assert (commit(cluster, leader, NEW), set(leader.state.access.tokens)) == (None, {"new"})


def test_paused_members_cause_no_report_and_no_rejection() -> None:
    with running_cluster(0) as cluster:
        cluster.network.slow = {member.name: 0.1 for member in cluster.members}
        cluster.sleep(3)
        for member in cluster.members:
            member.loop.pause()
        cluster.sleep(400)
        for member in cluster.members:
            member.loop.resume()
        for _ in range(50):
            cluster.sleep(0.1)
            assert reported(cluster) == set()
        assert commit(cluster, cluster.leader, NEW) is None
