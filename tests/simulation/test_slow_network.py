"""Tests a cluster whose election timeout has been raised for a network with a long round-trip time."""

import pytest
from tests.simulation.scripted import running_cluster

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


def test_members_connect_and_a_stopping_leader_waits_for_its_successor():
    with running_cluster(seed=1) as cluster:
        cluster.network.delay = lambda: 0.7
        for member in cluster.members:
            member.kill()
            member.election_timeout_seconds = 8.0
            member.start()
        cluster.sleep(60)
        leader = cluster.leader
        cluster.on(leader, lambda node: node.prepare_stop())
        assert leader.node.leader in [member.node.node_id for member in cluster.members if member is not leader]
