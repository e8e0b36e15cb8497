"""A new class version makes a member with a different state copy the leader's (rule 26, state hash comparison)."""

from tests.simulation.scripted import running_cluster

from oarlock import Machine, Value, command
from oarlock.typed import TypedMachine
from oarlock.typed.metadata import WritableState


class Counter(Machine):
    count: Value[int] = Value(0)

    @command
    def add(self) -> None:
        self.count.set(self.count.get() + 1)


class Newer:
    class Counter(Counter):  # type: ignore[misc]  # the next version of the same class
        version = 2


def test_two_diverged_members_agree_after_a_new_class_version() -> None:
    def machine(process) -> TypedMachine:
        return TypedMachine(Newer.Counter if process.newer else Counter, work_clock=lambda: 0.0)

    with running_cluster(0, 2, machine=machine) as cluster:
        leader, (follower,) = cluster.leader, cluster.followers
        cluster.sleep(1)
        with follower.state.write_offline() as (_, trees):
            state = WritableState(trees)
            state.revision += 5
            state.finish()
        assert cluster.call(leader, "POST", "/v1/commands/add", {}).status == 200
        cluster.until(lambda: leader.node.driver.replica.reports.finding.differing)
        cluster.sleep(15)
        assert leader.state.state_hash != follower.state.state_hash, "two members have no majority"
        for member in (follower, leader):
            cluster.on(member, lambda node: node.take_snapshot())  # A replay would undo the difference.
            member.newer = True
            member.kill()
            member.start()
        cluster.until(lambda: cluster.world.reached["log: state_replacement_started"], 60)
        cluster.until(lambda: leader.state.state_hash == follower.state.state_hash)
        assert [member.state.class_version for member in (leader, follower)] == [2, 2]
