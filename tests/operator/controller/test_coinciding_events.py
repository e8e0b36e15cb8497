"""Disturbs each of the operator's procedures with each kind of event, immediately before each of its writes.

The oracles check every request. In addition, a drain must never be able to end the quorum after a reconcile, and the
cluster must reach its spec when the fault has ended. CI tries two writes for each pair, and the long tests try all.
"""

import asyncio
import copy
import functools
import random
from contextlib import suppress

import pytest
from tests.operator import oracles
from tests.operator.fake.cluster import NAME, Crash, OpenSim, Sim
from tests.operator.fake.controllers import ready
from tests.operator.fake.faults import READS
from tests.operator.status.support import outcome

from oarlock_operator import names
from oarlock_operator.k8s.client import KubeError

FAULT_RECONCILES = 6


class Disturbed(OpenSim):
    """Awaits `event` before the operator's write with the number `position`."""

    event, position, count = None, -1, 0

    def settle(self):
        """Also updates the budget's status, and thus its resourceVersion, as the disruption controller does."""
        super().settle()
        pods = [pod for (kind, _), pod in self.objects.items() if kind == "Pod"]
        status = {"expectedPods": len(pods), "currentHealthy": sum(map(ready, pods))}
        if (budget := self.objects.get(("PodDisruptionBudget", NAME))) and budget.get("status") != status:
            budget["status"] = status
            self.touch(budget)

    async def before(self, verb, kind, name):
        if verb not in (*READS, "tokens") and kind not in ("Lease", "Event"):
            self.count, self.kind = self.count + 1, kind
            if self.count == self.position:
                await self.event(self)
                self.settle()


def use_class(sim, name):
    sim.edit(storage={**sim.objects[names.KIND, NAME]["spec"]["storage"], "storageClassName": name})


def give_up(sim, ordinal):
    sim.annotate(names.REPLACE_ANNOTATION, sim.disk_of(names.pod(NAME, ordinal)).node_id)


# Each entry has the initial size, the request, the request's argument, and an almost equal argument.
PROCEDURES = {
    "scale out": (3, Sim.scale, 5, 4),
    "scale in": (5, Sim.scale, 3, 4),
    "update": (3, lambda sim, image: sim.edit(image=image), "a:2", "a:3"),
    "replace the leader": (3, give_up, 0, 1),
    "replace a volume": (5, Sim.delete_claim, 2, 1),
    "change the storage class": (3, use_class, "fast", "slow"),
}


def follower(sim):
    group = sim.group()
    return min(names.member_name(m.id) for m in group.voters if m.id != group.leader and not oracles.lost(sim, m.id))


async def operator_dies(sim):
    raise Crash


async def response_is_lost(sim):
    sim.lose_response = sim.lose_kube_response = True


async def follower_is_isolated(sim):
    sim.cut_off.add(follower(sim))


async def disk_slows_down(sim):
    sim.impaired[follower(sim)] = "disk_slow"


async def disk_hangs(sim):
    sim.impaired[follower(sim)] = "disk_hung"


async def leader_stops(sim):
    sim.down.add(names.member_name(sim.group().leader))


async def node_is_drained(sim):
    sim.drain(sim.objects["Pod", follower(sim)]["spec"]["nodeName"])


async def similar_request_overtakes(sim):
    """The write is delayed until a second operator has taken the Lease and has started on an almost equal request."""
    _, request, _, similar = PROCEDURES[sim.procedure]
    request(sim, similar)
    if sim.kind == "StatefulSet":
        return  # Only the Lease orders these writes, which is a limit of safety rule 44 (one operator per cluster).
    successor = await sim.run(1, sim.reconciler("operator-2"))
    sim.now += 60  # The successor must observe that the Lease is not renewed.
    await (await sim.run(FAULT_RECONCILES, successor)).close()
    assert sim.count > sim.position, "the second operator did not act"


EVENTS = (
    operator_dies,
    response_is_lost,
    follower_is_isolated,
    disk_slows_down,
    disk_hangs,
    leader_stops,
    node_is_drained,
    similar_request_overtakes,
)


@functools.cache
def running(size):
    async def start():
        sim = Disturbed(size, nodes=6, spec={"image": "a:1"})
        await (await sim.run(25)).close()
        return sim

    return asyncio.run(start())


async def finish(sim):
    operator, disturbed_reconciles = sim.reconciler(), 0
    for _ in range(200):
        sim.settle()
        sim.now += 2
        before = sim.count
        is_undisturbed = not sim.lose_kube_response
        try:
            with suppress(KubeError):
                await operator.reconcile(woken=True)
        except Crash:
            operator = sim.reconciler()
        if is_undisturbed and not before < sim.position <= sim.count:
            oracles.check_permitted_evictions(sim)
        disturbed_reconciles += sim.count >= sim.position
        if disturbed_reconciles == FAULT_RECONCILES:
            sim.down.clear()
            sim.cut_off.clear()
            sim.impaired.clear()
            for node in sim.node_names():
                sim.uncordon(node)
        if disturbed_reconciles > FAULT_RECONCILES and sim.count == before and outcome(sim) == "Current":
            assert not [voter.id for voter in sim.group().voters if oracles.lost(sim, voter.id)]
            return
    pytest.fail(f"the cluster did not reach its spec: {sim.objects[names.KIND, NAME]['status']['conditions']}")


@functools.cache
def run(procedure, event=None, position=-1):
    """Returns the number of writes."""
    size, request, argument, _ = PROCEDURES[procedure]
    sim = copy.deepcopy(running(size))
    sim.procedure, sim.event, sim.position, sim.count = procedure, event, position, 0
    request(sim, argument)
    try:
        asyncio.run(finish(sim))
    except BaseException as error:
        error.add_note(f"The event happened before write {position}.")
        raise
    return sim.count


@pytest.mark.parametrize("writes", ["some", pytest.param("all", marks=pytest.mark.long)])
@pytest.mark.parametrize("event", EVENTS)
@pytest.mark.parametrize("procedure", PROCEDURES)
def test_procedure_survives_the_event(procedure, event, writes):
    positions = range(1, run(procedure) + 1)
    for position in positions if writes == "all" else random.Random(procedure + event.__name__).sample(positions, 2):
        assert run(procedure, event, position) >= position
