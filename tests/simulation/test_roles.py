"""Revokes a role during a leader change, while a user of that role writes (safety rule 36, replicated permissions)."""

import pytest
from tests.simulation.scripted import Call, running_cluster

from oarlock.machine import Status
from oarlock.machine.auth import user_commands as c
from oarlock.machine.auth.roles import WRITE, Grant
from oarlock.machine.auth.tokens import digest_of
from oarlock.machine.command import MEMBER, Command

SETUP = (
    *(c.AddUser("root", None), c.GrantRole("root", "root"), c.EnableAuth()),
    *(c.AddRole("app"), c.GrantPermission("app", Grant(WRITE, b"app/", b"app0"))),
    *(c.AddUser("web", b"hash"), c.GrantRole("web", "app"), c.RegisterSession("web", b"hash", digest_of(b"web.s"))),
)


def logged(change: c.UserCommand) -> Command:
    return Command(c.encode_user_command(change), by=MEMBER, of_access=True)


@pytest.mark.parametrize(("seed", "delay_seconds"), list(enumerate((0, 0.001, 0.003, 0.01, 0.1))))
def test_no_write_uses_a_role_that_was_revoked_during_a_leader_change(seed: int, delay_seconds: float) -> None:
    with running_cluster(seed) as cluster:
        old, others, revocation = cluster.leader, cluster.followers, c.RevokeRole("web", "app")

        def commit(change: c.UserCommand) -> int:
            return cluster.on(others[0], lambda node: node.propose_command(logged(change), grows=False)).status

        def write_everywhere(key: str) -> list[Call]:
            return [
                cluster.send(one, "PUT", f"/v1/kv/app/{key}", authorization="Bearer web.s") for one in cluster.members
            ]

        assert set(map(commit, SETUP)) == {Status.OK}
        cluster.sleep(1)
        assert {cluster.finish(call).status for call in write_everywhere("before")} == {200, 201}
        old.loop.call_soon(lambda: old.node.driver.submit(logged(revocation), None, grows=False))
        write_everywhere("during")
        cluster.sleep(delay_seconds)
        cluster.isolate(old)
        cluster.until(lambda: others[0].node.leader in {other.node.node_id for other in others})
        assert commit(revocation) in (Status.OK, Status.PRECONDITION)  # The first attempt may have been committed.
        revision = max(other.node.revision for other in others)
        later = write_everywhere("later")  # The old leader may still accept the role, and forward this write.
        cluster.sleep(0.5)
        cluster.network.heal_cuts()
        assert all(cluster.finish(call).status >= 400 for call in later)
        cluster.sleep(5)
        assert {cluster.finish(call).status for call in write_everywhere("later")} == {403}
        assert {member.node.revision for member in cluster.members} == {revision}
        cluster.until(lambda: len({member.state.applied.index for member in cluster.members}) == 1)
        assert len({member.state.state_hash for member in cluster.members}) == 1
