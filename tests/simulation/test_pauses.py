"""Rule 8 (write outcomes): a member that was paused serves the calls that reached it in the meantime, once each."""

import pytest
from tests.simulation.scripted import running_cluster

pytestmark = pytest.mark.filterwarnings("ignore:coroutine .* was never awaited")


@pytest.mark.parametrize("role", ["follower", "leader"])
def test_calls_that_arrive_during_a_pause_succeed(role):
    with running_cluster(seed=1) as cluster:
        lease = cluster.lease_key("leased", 600)
        for seconds in (3, 9):
            member = cluster.leader if role == "leader" else cluster.followers[0]
            before = cluster.leader.node.revision
            member.loop.pause()
            puts = [cluster.send(member, "PUT", f"/v1/kv/{seconds}-{number}", b"value") for number in range(3)]
            read = cluster.send(member, "GET", "/v1/kv/leased")
            keepalive = cluster.send(member, "POST", f"/v1/leases/{lease}/keepalive")
            cluster.sleep(seconds)
            member.loop.resume()
            assert [cluster.finish(call, 2).status for call in (*puts, read, keepalive)] == [201, 201, 201, 200, 200]
            cluster.sleep(2)
            assert cluster.leader.node.revision == before + 3


def test_a_pause_does_not_count_toward_the_time_limits_of_waiting_calls():
    with running_cluster(seed=1) as cluster:
        cluster.lease_key("leased", 600)
        member = cluster.followers[0]
        cluster.pause(member, 3)
        calls = [cluster.send(member, "PUT", f"/v1/kv/{number}", bytes(500_000)) for number in range(16)]
        calls.append(cluster.send(member, "GET", "/v1/kv/leased"))
        cluster.until(lambda: member.node.driver.admission.waiting)
        cluster.pause(member, 9)
        assert [cluster.finish(call, 3).status for call in calls] == [201] * 16 + [200]


def test_a_member_that_resumes_without_a_leader_still_rejects_writes_in_time():
    with running_cluster(seed=1) as cluster:
        member = cluster.followers[0]
        cluster.isolate(member)
        cluster.pause(member, 3)
        error = cluster.finish(cluster.send(member, "PUT", "/v1/kv/k", b"value"), 4).json
        assert (error["code"], error["outcome"]) == ("no_leader", "not_applied")
