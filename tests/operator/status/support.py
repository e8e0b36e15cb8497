"""Reads the result that a status reports to deployment tools, and the exported condition metric."""

from __future__ import annotations

from tests.operator.fake.cluster import NAME, Sim

from oarlock.wire.admin_models import StatusResponse
from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.status.condition_metrics import ConditionCollector


class MachineSim(Sim):
    """Version 1 of a state machine is active. Members with the image `a:2` also report `upgrade`."""

    def __init__(self, replicas: int = 1) -> None:
        super().__init__(replicas)
        self.upgrade: dict[str, object] = {}

    def deliver_status(self, pod: Manifest, now: StatusResponse) -> StatusResponse:
        is_new = pod["spec"]["containers"][0]["image"] == "a:2"
        return now.model_copy(
            update={"class_version": 1, "member_class_version": 1, **(self.upgrade if is_new else {})}
        )


def outcome_of(manifest: Manifest) -> str:
    """Returns "Current", "Unobserved", or a text such as "Stalled RolledBack"."""
    status = manifest.get("status", {})
    if status.get("observedGeneration") != manifest["metadata"]["generation"]:
        return "Unobserved"
    for condition in status["conditions"]:
        if (condition["type"], condition["status"]) in (("Reconciling", "True"), ("Stalled", "True")):
            return f"{condition['type']} {condition['reason']}"
    assert all(condition["status"] == "True" for condition in status["conditions"] if condition["type"] == "Ready")
    return "Current"


def outcome(sim: Sim) -> str:
    return outcome_of(sim.objects[names.KIND, NAME])


async def wait_for_result(sim: Sim, operator: Reconciler, seconds_per_reconcile: float = 5) -> str:
    """Reconciles until a deployment tool would stop waiting, and returns the outcome."""
    for _ in range(200):
        sim.now += seconds_per_reconcile - 1
        await sim.run(1, operator)
        if outcome(sim).startswith(("Current", "Stalled")):
            break
    return outcome(sim)


def exported(collector: ConditionCollector) -> list[tuple[str, ...]]:
    (family,) = collector.collect()
    return sorted(
        tuple(sample.labels[key] for key in ("name", "type", "status", "reason")) for sample in family.samples
    )


def stored(*manifests: Manifest) -> list[tuple[str, ...]]:
    return sorted(
        (manifest["metadata"]["name"], condition["type"], condition["status"], condition["reason"])
        for manifest in manifests
        for condition in manifest["status"]["conditions"]
    )
