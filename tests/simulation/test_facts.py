"""A member reports the causes of its sickness, and the facts that are derived for release 0.7.0 agree with them."""

import pytest
from tests.simulation.scripted import running_cluster

from oarlock.api.admin.status import member_status
from oarlock.wire.admin_models import FactsModel
from oarlock.wire.facts import facts_of

HEALTHY = FactsModel(can_vote=True, can_store=True, is_isolated=False, disk="ok")
FACTS = {
    "none": {},
    "slow": {"disk": "slow"},
    "hung": {"disk": "hung"},
    "full": {"disk": "full", "can_store": False},
    "small MTU": {},
    "isolated": {"is_isolated": True},
    "hung, then isolated": {"disk": "hung", "is_isolated": True},
}


@pytest.mark.parametrize("fault", FACTS)
def test_member_reports_the_facts_of_its_fault(fault: str) -> None:
    with running_cluster(0) as cluster:
        leader, member = cluster.leader, cluster.followers[0]
        member.disk.hung, member.disk.sync_delay = fault.startswith("hung"), 2.0 * (fault == "slow")
        member.disk.capacity_bytes = 0 if fault == "full" else None
        cluster.network.small_mtu = {member.name} if fault == "small MTU" else set()
        for number in range(20):
            cluster.call(leader, "PUT", f"/v1/kv/{number}", bytes(50_000))
            cluster.sleep(0.5)
        if fault.endswith("isolated"):
            cluster.isolate(member)
            cluster.sleep(5)
        status = member_status(member.node)
        assert status.facts == HEALTHY.model_copy(update=FACTS[fault])
        assert facts_of(status.model_copy(update={"facts": None})) == status.facts
