"""Requests and inspects a quorum recovery in the simulated cluster."""

from typing import Any

from tests.operator.fake.cluster import NAME, OpenSim, Sim

from oarlock_operator import names
from oarlock_operator.controller.reconcile import Reconciler


def uid(sim: Sim) -> str:
    return str(sim.objects[(names.KIND, NAME)]["metadata"]["uid"])


def ask(sim: Sim) -> None:
    sim.annotate(names.RECOVER_ANNOTATION, uid(sim))


def bootstrap_record(sim: Sim) -> dict[str, Any]:
    return dict(sim.objects[(names.KIND, NAME)]["status"]["bootstrap"])


def recovery_status(sim: Sim) -> dict[str, Any]:
    return dict(sim.objects[(names.KIND, NAME)]["status"].get("recovery") or {})


def frozen(sim: Sim) -> list[str]:
    return [pod["metadata"]["name"] for pod, disk in sim.running() if disk.frozen]


def voters(sim: Sim) -> list[int]:
    group = sim.group()
    assert group is not None
    return sorted(names.ordinal_of_member(NAME, m.id) or 0 for m in group.voters)


async def running(replicas: int = 3) -> tuple[Sim, Reconciler]:
    sim = OpenSim(replicas)
    return sim, await sim.run()
