"""Reads what a status reports to users and to deployment tools, and the exported condition metric."""

import random
import re

from tests.operator.fake.cluster import NAME, OpenSim, Sim

from oarlock.base.times import format_time
from oarlock.cluster.timelines import timeline_name
from oarlock.wire.admin_models import StatusResponse
from oarlock.wire.archive_models import ArchiverStatus
from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.crd import build_cluster_definition
from oarlock_operator.status.condition_metrics import ConditionCollector

ARCHIVE = {"destination": {"s3": {"bucket": "backups", "prefix": "db", "credentialsSecretName": "s3"}}}
FAILED_UPLOAD = {"problem": "StorageFailed", "message": "An upload timed out.", "lag_seconds": 40}
COLUMNS = build_cluster_definition()["spec"]["versions"][0]["additionalPrinterColumns"]


class Observed(OpenSim):
    """A cluster with an archive, and what a user sees of it."""

    async def start(self) -> Observed:
        self.rng_of_faults, self.archive_fails, self.is_broken = random.Random(self.rng.random()), False, False
        self.edit(archive=ARCHIVE, image="a:1")
        self.operator = await self.run(25)
        await self.wait(5)
        assert self.column("Health") == "AllHealthy"
        return self

    async def wait(self, passes: int = 45, seconds: float = 4.0) -> None:
        for _ in range(passes):
            self.now += seconds - 1
            self.archiver_status = ArchiverStatus(
                timeline=timeline_name(self.status["clusterID"]),
                earliest_time=format_time(0),
                latest_time=format_time(int(self.now * 1000)),
                **(FAILED_UPLOAD if self.archive_fails else {"lag_seconds": 0}),
            )
            await self.run(1, self.operator)

    @property
    def status(self) -> dict:
        return self.objects[names.KIND, NAME]["status"]

    @property
    def replicas(self) -> int:
        return self.objects[names.KIND, NAME]["spec"]["replicas"]

    def condition(self, kind: str) -> dict:
        return next(condition for condition in self.status["conditions"] if condition["type"] == kind)

    def column(self, name: str) -> str:
        (column,) = (column for column in COLUMNS if column["name"] == name and not column.get("priority"))
        return self.condition(re.search(r'type=="(\w+)"\)\]\.reason', column["jsonPath"])[1])["reason"]

    @property
    def messages(self) -> str:
        return " ".join(condition["message"] for condition in self.status["conditions"])

    @property
    def warnings(self) -> list[str]:
        return [
            one["reason"] for (kind, _), one in self.objects.items() if kind == "Event" and one["type"] == "Warning"
        ]

    def pick(self) -> int:
        return self.rng_of_faults.randrange(self.replicas)


class MachineSim(OpenSim):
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
