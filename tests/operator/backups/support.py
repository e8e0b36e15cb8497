"""Builds and advances backups and schedules in the fake Kubernetes API."""

from collections.abc import Callable
from datetime import timedelta
from typing import Any

from tests.operator.fake.backups import BackupSim, Crash
from tests.operator.fake.cluster import NAME, OpenSim, Sim

from oarlock_operator import names
from oarlock_operator.api.backup import ScheduleSpec
from oarlock_operator.api.base import Manifest
from oarlock_operator.backups.job_protocol import ROOT_CA

DESTINATION = {"persistentVolumeClaim": {"claimName": "backups"}}
BACKUP: dict[str, Any] = {"cluster": {"name": "demo"}, "destination": DESTINATION}


def schedule(cron: str = "0 * * * *", **fields: Any) -> ScheduleSpec:
    return ScheduleSpec.model_validate({**BACKUP, "schedule": cron, **fields})


async def live(sim: BackupSim, minutes: int, *, step: int = 1, until: Callable[[], bool] = lambda: False) -> None:
    """Advances the time, runs the Jobs and reconciles. Restarts the operator after a crash."""
    passes = sim.reconciler()
    for _ in range(0, minutes, step):
        sim.now += timedelta(minutes=step)
        sim.work()
        for _ in range(2):
            try:
                await passes.reconcile(woken=True)
            except Crash:
                passes = sim.reconciler()
        if until():
            return


CLUSTER, CLAIM = (names.KIND, "demo"), ("PersistentVolumeClaim", "data-demo-0")
BOOTSTRAPPED = {"bootstrap": {"seed": "demo-0", "nodeID": "demo-0-a", "clusterID": "c"}}
ASKED = {"finalBackup": "Required", "finalBackupDestination": {**DESTINATION, "serviceAccountName": "writer"}}


def settled(sim: BackupSim, *, when_deleted: str = "Delete", status: Any = BOOTSTRAPPED, **spec: Any) -> None:
    """A cluster with a pod, its StatefulSet and a claim."""
    sim.add_cluster()
    cluster = sim.objects[CLUSTER]
    cluster["spec"] = {"replicas": 1, "storage": {"retention": {"whenDeleted": when_deleted}}, **ASKED, **spec}
    cluster["status"] = dict(status)
    uid = cluster["metadata"]["uid"]
    owners = [names.owner("demo", uid)]
    sim.put("StatefulSet", "demo", {"replicas": 1}, "apps/v1", ownerReferences=owners)
    sim.objects["Pod", "demo-0"]["metadata"]["ownerReferences"] = owners
    sim.put(*CLAIM, {}, "v1", labels={names.CLUSTER_UID_LABEL: uid})


def last(sim: BackupSim) -> list[dict[str, Any]]:
    return [one for one in sim.of(names.BACKUP_KIND) if names.FINAL_LABEL in one["metadata"].get("labels", {})]


def final_backup_status(sim: BackupSim) -> dict[str, str]:
    return dict(sim.objects[CLUSTER]["status"]["finalBackup"])


def has_complete_backup(sim: BackupSim) -> bool:
    return any("manifest" in files for files in sim.stored.values())


async def ending(**spec: Any) -> Sim:
    sim = OpenSim(3, spec={**ASKED, **spec})
    await sim.run(40)
    cluster = sim.objects[(names.KIND, NAME)]
    cluster["metadata"] |= {"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [names.FINAL_FINALIZER]}
    sim.touch(cluster)
    return sim


HOURLY: dict[str, Any] = {**BACKUP, "schedule": "0 * * * *", "retention": {"keepLast": 2}}
DELETE: dict[str, Any] = {**BACKUP, "deletionPolicy": "Delete"}


def kubernetes(namespace: str = "default", ca: str = "first", cluster_id: str = "c") -> BackupSim:
    sim = BackupSim(namespace=namespace)
    sim.put("ConfigMap", ROOT_CA, {}, "v1")["data"] = {"ca.crt": ca}
    sim.add_cluster()
    sim.cluster_id = cluster_id
    sim.objects[CLUSTER]["status"] = {"bootstrap": {**BOOTSTRAPPED["bootstrap"], "clusterID": cluster_id}}
    return sim


def stored(sim: BackupSim) -> set[str]:
    return {directory for directory, files in sim.stored.items() if "manifest" in files}


async def finish(sim: BackupSim, name: str = "one") -> None:
    await live(sim, 30, until=lambda: sim.condition(name).get("status") in ("True", "False"))


async def delete(sim: BackupSim, name: str = "one") -> None:
    sim.remove((names.BACKUP_KIND, name))
    await live(sim, 30, until=lambda: (names.BACKUP_KIND, name) not in sim.objects)
    assert (names.BACKUP_KIND, name) not in sim.objects


async def with_backup(spec: Manifest = DELETE) -> BackupSim:
    sim = kubernetes()
    sim.put(names.BACKUP_KIND, "one", spec)
    await finish(sim)
    assert len(stored(sim)) == 1
    return sim


async def hours(sim: BackupSim, count: int) -> None:
    for _ in range(count):
        sim.now = sim.now.replace(minute=59)
        await live(sim, 9)
