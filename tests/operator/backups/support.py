"""Builds and advances backups and schedules in the fake Kubernetes API."""

from __future__ import annotations

from collections.abc import Callable
from datetime import timedelta
from typing import Any

from tests.operator.fake.backups import Crash, Land
from tests.operator.fake.cluster import NAME, Sim

from oarlock_operator import names
from oarlock_operator.api.backup import ScheduleSpec
from oarlock_operator.backups.observe import ROOT_CA
from oarlock_operator.k8s.client import Manifest

PLACE = {"persistentVolumeClaim": {"claimName": "backups"}}
BACKUP: dict[str, Any] = {"cluster": {"name": "demo"}, "destination": PLACE}


def schedule(cron: str = "0 * * * *", **fields: Any) -> ScheduleSpec:
    return ScheduleSpec.model_validate({**BACKUP, "schedule": cron, **fields})


async def live(land: Land, minutes: int, *, step: int = 1, until: Callable[[], bool] = lambda: False) -> None:
    """The operator's passes while time goes by; it starts anew where it dies."""
    passes = land.passes()
    for _ in range(0, minutes, step):
        land.now += timedelta(minutes=step)
        land.work()
        for _ in range(2):
            try:
                await passes.one_pass(woken=True)
            except Crash:
                passes = land.passes()
        if until():
            return


CLUSTER, CLAIM = (names.KIND, "demo"), ("PersistentVolumeClaim", "data-demo-0")
FOUNDED = {"bootstrap": {"seed": "demo-0", "nodeID": "demo-0-a", "clusterID": "c"}}
ASKED = {"finalBackup": "Required", "finalBackupDestination": {**PLACE, "serviceAccountName": "writer"}}


def settled(land: Land, *, when_deleted: str = "Delete", status: Any = FOUNDED, **spec: Any) -> None:
    """A cluster with a pod, its StatefulSet and a claim."""
    land.add_cluster()
    cluster = land.objects[CLUSTER]
    cluster["spec"] = {"replicas": 1, "storage": {"retention": {"whenDeleted": when_deleted}}, **ASKED, **spec}
    cluster["status"] = dict(status)
    uid = cluster["metadata"]["uid"]
    owners = [names.owner("demo", uid)]
    land.put("StatefulSet", "demo", {"replicas": 1}, "apps/v1", ownerReferences=owners)
    land.objects["Pod", "demo-0"]["metadata"]["ownerReferences"] = owners
    land.put(*CLAIM, {}, "v1", labels={names.CLUSTER_UID_LABEL: uid})


def last(land: Land) -> list[dict[str, Any]]:
    return [one for one in land.of(names.BACKUP_KIND) if names.FINAL_LABEL in one["metadata"].get("labels", {})]


def said(land: Land) -> dict[str, str]:
    return dict(land.objects[CLUSTER]["status"]["finalBackup"])


def whole(land: Land) -> bool:
    return any("manifest" in files for files in land.stored.values())


async def ending(**spec: Any) -> Sim:
    sim = Sim(3, spec={**ASKED, **spec})
    await sim.run(40)
    cluster = sim.objects[(names.KIND, NAME)]
    cluster["metadata"] |= {"deletionTimestamp": "2026-01-01T00:00:00Z", "finalizers": [names.FINAL_FINALIZER]}
    sim.touch(cluster)
    return sim


HOURLY: dict[str, Any] = {**BACKUP, "schedule": "0 * * * *", "retention": {"keepLast": 2}}
DELETE: dict[str, Any] = {**BACKUP, "deletionPolicy": "Delete"}


def kubernetes(namespace: str = "default", ca: str = "first", cluster_id: str = "c") -> Land:
    land = Land(namespace=namespace)
    land.put("ConfigMap", ROOT_CA, {}, "v1")["data"] = {"ca.crt": ca}
    land.add_cluster()
    land.cluster_id = cluster_id
    land.objects[CLUSTER]["status"] = {"bootstrap": {**FOUNDED["bootstrap"], "clusterID": cluster_id}}
    return land


def stored(land: Land) -> set[str]:
    return {directory for directory, files in land.stored.items() if "manifest" in files}


async def finish(land: Land, name: str = "one") -> None:
    await live(land, 30, until=lambda: land.condition(name).get("status") in ("True", "False"))


async def delete(land: Land, name: str = "one") -> None:
    land.remove((names.BACKUP_KIND, name))
    await live(land, 30, until=lambda: (names.BACKUP_KIND, name) not in land.objects)
    assert (names.BACKUP_KIND, name) not in land.objects


async def with_backup(spec: Manifest = DELETE) -> Land:
    land = kubernetes()
    land.put(names.BACKUP_KIND, "one", spec)
    await finish(land)
    assert len(stored(land)) == 1
    return land


async def hours(land: Land, count: int) -> None:
    for _ in range(count):
        land.now = land.now.replace(minute=59)
        await live(land, 9)
