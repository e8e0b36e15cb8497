"""A vote or an entry counts toward a quorum even if its write finishes after the member has entered a later term.

The core ignores such a write, but the member sends the response that waited for it. The checkers must therefore count
the write too. See rule 7 (ordered persistence).
"""

from collections.abc import Callable

import pytest
from tests.simulation.checks.oracles import Oracles
from tests.simulation.damage_support import driver
from tests.simulation.infrastructure.process import Process
from tests.simulation.infrastructure.scheduler import Loop, Violated
from tests.simulation.scripted import ScriptedCluster, running_cluster

from oarlock.raft.messages import VoteReply
from oarlock.raft.state import Role


def attach_checkers(cluster: ScriptedCluster) -> None:
    oracles = Oracles(cluster.world)

    def observe(loop: Loop) -> None:
        if member := cluster.network.processes.get(loop.name):
            oracles.observe(member)

    cluster.world.after_event = observe


def finish_write_in_next_term(cluster: ScriptedCluster, slow: Process, peer: Process) -> None:
    cluster.sleep(0.005)  # The write reaches the hung disk.
    core, term = driver(slow).core, driver(slow).core.term + 1
    slow.loop.call_soon(driver(slow).receive, VoteReply(peer.node.node_id, core.node_id, term, False))
    cluster.until(lambda: core.term == term)
    stored = slow.log.stored
    slow.disk.unhang()
    cluster.until(lambda: slow.log.stored != stored)
    slow.disk.hung = True  # The write of the new term would confirm the earlier write to the core.


def late_vote(cluster: ScriptedCluster) -> None:
    leader, (candidate, slow) = cluster.leader, cluster.followers
    core, slow.disk.hung = driver(candidate).core, True
    leader.loop.create_task(leader.node.transfer(core.node_id, 5.0))
    cluster.until(lambda: core.role is Role.CANDIDATE)
    cluster.isolate(leader)
    cluster.until(lambda: driver(slow).core.vote == core.node_id)
    finish_write_in_next_term(cluster, slow, leader)
    cluster.until(lambda: core.role is Role.LEADER)
    assert core.term < driver(slow).core.term


def late_entry(cluster: ScriptedCluster) -> None:
    leader, (absent, slow) = cluster.leader, cluster.followers
    core, slow.disk.hung = driver(leader).core, True
    index = core.last_index + 1
    cluster.isolate(absent)
    cluster.send(leader, "PUT", "/v1/kv/key", b"value")
    cluster.until(lambda: driver(slow).core.last_index == index)
    finish_write_in_next_term(cluster, slow, absent)
    cluster.until(lambda: core.commit_index == index)
    assert core.term < driver(slow).core.term


def run(script: Callable[[ScriptedCluster], None]) -> None:
    with running_cluster(0, prepare=attach_checkers) as cluster:
        cluster.sleep(0.5)
        script(cluster)


@pytest.mark.parametrize(("script", "checker"), [(late_vote, "election quorum"), (late_entry, "commit quorum")])
def test_late_write_completes_a_quorum(script, checker: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """The second run proves that the quorum depends on the late write."""
    run(script)
    monkeypatch.setattr(Oracles, "_remember_late_writes", lambda *_: None)
    with pytest.raises(Violated, match=checker):
        run(script)
