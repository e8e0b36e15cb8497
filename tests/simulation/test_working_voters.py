"""Safety rule 59 (working voters): real members report a voter from which no leader receives anything."""

from tests.simulation.overview import overview
from tests.simulation.scripted import running_cluster

from oarlock.api.admin.status import member_status
from oarlock.wire.voters import Standing, assess_voters, choose_successor


def test_unheard_voter_adds_no_tolerance_under_any_leader() -> None:
    with running_cluster(0) as cluster:
        first, (unheard, second) = cluster.leader, cluster.followers
        cluster.network.cut = {(unheard.name, first.name), (unheard.name, second.name)}
        for leader, successor in ((first, second), (second, first)):
            cluster.sleep(30)
            statuses = {one.node.node_id: member_status(one.node) for one in (first, second, unheard)}
            leading, unheard_id = statuses[leader.node.node_id], unheard.node.node_id
            voters = assess_voters(leading.configuration, statuses, leading.node_id, 2.0)
            assert (voters.members[unheard_id].standing, voters.spare) == (Standing.CUT_OFF, 0)
            assert 29 < voters.members[unheard_id].silent_seconds < 32
            assert choose_successor(leading, 2.0) == successor.node.node_id
            assert overview(cluster).verdict.tolerated_failures == 0
            cluster.transfer(successor)
