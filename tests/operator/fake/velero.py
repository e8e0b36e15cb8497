"""What a backup tool such as Velero does to a namespace, applied to a `Sim`."""

import json
from collections.abc import Collection
from dataclasses import replace

import pytest
from tests.operator.fake import cluster as model
from tests.operator.fake.cluster import NAME, NAMESPACE, OpenSim, Sim

from oarlock_operator import names

ORIGINAL = "prod"
CLAIM = "PersistentVolumeClaim"
DATA = (names.KIND, CLAIM, "Secret", "ConfigMap")
EVERYTHING = (*DATA, "StatefulSet", "Pod", "Service", "NetworkPolicy", "PodDisruptionBudget")


async def original(monkeypatch: pytest.MonkeyPatch, replicas: int = 3, **spec: object) -> Sim:
    """A healthy cluster in the namespace `prod`."""
    with monkeypatch.context() as patched:
        patched.setattr(model, "NAMESPACE", ORIGINAL)
        sim = OpenSim(replicas, spec=spec)
        await sim.run(40)
    return sim


def restore(
    source: Sim, kinds: Collection[str] = DATA, *, volumes: Collection[int] | None = None, status: bool = False
) -> Sim:
    """A new Kubernetes with these kinds in the namespace `default`, without uids, owners and field managers."""
    namespace = source.objects[(names.KIND, NAME)]["metadata"]["namespace"]
    sim = OpenSim(seed=source.rng.getrandbits(32))
    sim.now, sim.auth_state = source.now, source.auth_state
    for (kind, name), live in source.objects.items():
        left_out = kind == CLAIM and volumes is not None and names.ordinal_of_claim(NAME, name) not in volumes
        if kind not in kinds or left_out:
            continue
        made = json.loads(json.dumps(live))
        kept = {
            key: made["metadata"][key] for key in ("labels", "annotations", "finalizers") if key in made["metadata"]
        }
        made["metadata"] = {"name": name, "namespace": NAMESPACE, "generation": 1, **kept}
        if not (status and kind == names.KIND):
            made["status"] = {"phase": "Pending"} if kind in ("Pod", CLAIM) else {}
        for placement in ("nodeName", "volumeName"):
            made.get("spec", {}).pop(placement, None)
        sim.put(made)
        if kind == CLAIM:
            disk = source.disks[live["metadata"]["uid"]]
            origin = f"{namespace}/{NAME}" if namespace != NAMESPACE and disk.cluster_id else ""
            sim.disks[made["metadata"]["uid"]] = replace(disk, copied_from=origin)
    if CLAIM in kinds:
        sim.groups = {id_: replace(group, leader="") for id_, group in source.groups.items()}
    return sim


def as_written_by_the_last_release(sim: Sim) -> None:
    for live in sim.objects.values():
        live["metadata"].get("annotations", {}).pop(names.ORIGIN_ANNOTATION, None)
