"""Lets a fault or a second command happen after each step of a membership change or a leadership transfer.

The cluster checks every invariant after every input. A majority must then finish or abandon the work without the
failed member. See rule 14 (joint consensus).
"""

from collections.abc import Callable
from contextlib import suppress
from itertools import count

import pytest
from tests.support.raft.cluster import CoreCluster, names, node_id, short

from oarlock.raft.errors import LocalError
from oarlock.raft.options import Options

Action = Callable[[CoreCluster], None]


def transfer(target: str) -> Action:
    return lambda cluster: cluster.input(
        cluster.nodes[node_id("a")], lambda core: core.transfer(node_id(target), cluster.now)
    )


def crash(name: str) -> Action:
    return lambda cluster: cluster.crash(node_id(name))


def restart_all(cluster: CoreCluster) -> None:
    for id in cluster.nodes:
        cluster.crash(id)
    for id in cluster.nodes:
        cluster.restart(id)


def hang_disk_of_leader(cluster: CoreCluster) -> None:
    cluster.nodes[node_id("a")].disk_stalls = True


WORK: dict[str, Action] = {
    "replace_leader": lambda cluster: cluster.change("a", "bcd"),
    "demote_leader": lambda cluster: cluster.change("a", "bcd", "a"),
    "replace_follower": lambda cluster: cluster.change("a", "acd"),
    "promote": lambda cluster: cluster.change("a", "abc", promote="d"),
    "transfer": transfer("b"),
}
EVENTS: dict[str, Action] = {
    **{f"crash_{name}": crash(name) for name in "abcd"},
    "restart_all": restart_all,
    "hung_disk": hang_disk_of_leader,
    "other_transfer": transfer("c"),
    **WORK,
}


def take_step(cluster: CoreCluster) -> bool:
    """Delivers a message, or else finishes a write. Returns False if nothing is left to do."""
    if cluster.network:
        cluster.deliver(cluster.network.pop(0))
    elif writing := [node for node in cluster.nodes.values() if node.frames]:
        cluster.persist(writing[0])
    else:
        return False
    return True


def has_settled(cluster: CoreCluster) -> bool:
    leader = cluster.leader()
    if leader is None or leader.transferring or leader.commit_index < leader.last_index:
        return False
    configuration = leader.placed.configuration
    return not configuration.outgoing and short(leader.node_id) in names(configuration.voters)


def check_recovery(cluster: CoreCluster) -> None:
    cluster.eager = True
    for node in cluster.nodes.values():
        cluster.work(node)
    cluster.settle()
    deadline = cluster.now + 10
    while not has_settled(cluster):
        assert cluster.now < deadline, "no voter leads a final configuration"
        cluster.run(0.05, step=0.05)
    leader = cluster.leader()
    index, _ = cluster.propose(leader.node_id)
    cluster.run(0.05, step=0.05)
    assert leader.commit_index >= index


@pytest.mark.ci_cases(
    *(f"replace_leader-{event}" for event in ("crash_a", "crash_b", "restart_all", "other_transfer")),
    *("demote_leader-crash_b", "replace_follower-transfer", "transfer-other_transfer", "transfer-replace_follower"),
)
@pytest.mark.parametrize("event", EVENTS)
@pytest.mark.parametrize("work", WORK)
def test_cluster_settles_after_an_event_at_every_step(work: str, event: str) -> None:
    for steps in count():
        cluster = CoreCluster("abc", "d", seed=steps, options=Options(heartbeat_seconds=0.3))
        cluster.elect("a")
        cluster.run(0.35, step=0.35)
        cluster.eager = False
        cluster.propose("a")
        WORK[work](cluster)
        if not all(take_step(cluster) for _ in range(steps)):
            break
        with suppress(LocalError):  # The leader may reject a second command.
            EVENTS[event](cluster)
        check_recovery(cluster)
    assert steps > 10


def test_cluster_that_does_not_settle_is_reported() -> None:
    cluster = CoreCluster("ab")
    cluster.crash(node_id("b"))
    with pytest.raises(AssertionError, match="no voter leads"):
        check_recovery(cluster)
