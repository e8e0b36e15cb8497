"""Backs up and restores a namespace in the way that Velero documents: objects without their identity, and volumes.

Each volume is copied while its file system is frozen, like a snapshot. The volumes are copied at different moments.
"""

import subprocess
import time
from dataclasses import dataclass
from pathlib import Path

from tests.e2e.cluster import Kubernetes, Object, until

DATA = "secrets,configmaps,raftusers,raftclusters"
EVERYTHING = "secrets,configmaps,pods,controllerrevisions,leases,pdb,raftusers,raftclusters,services,statefulsets"
"""In the order in which Velero restores them."""
BINDING = ("pv.kubernetes.io/bind-completed", "pv.kubernetes.io/bound-by-controller")


@dataclass(frozen=True)
class Backup:
    claims: list[Object]
    objects: list[Object]
    directory: Path  # has a directory with the files of each claim


def back_up(kube: Kubernetes, namespace: str, kinds: str, directory: Path) -> Backup:
    claims = kube.get("pvc", "-n", namespace)["items"]
    for claim in claims:
        with kube.volume(claim["spec"]["volumeName"], directory / "mounted") as source:
            subprocess.run(["fsfreeze", "--freeze", source], check=True)
            try:
                subprocess.run(["cp", "-a", source, directory / claim["metadata"]["name"]], check=True)
            finally:
                subprocess.run(["fsfreeze", "--unfreeze", source], check=True)
        time.sleep(2)
    return Backup(claims, kube.get(kinds, "-n", namespace)["items"], directory)


def restore(kube: Kubernetes, backup: Backup, namespace: str) -> None:
    """An object that exists already is left as it is."""
    kube.kubectl("create", "namespace", namespace)
    for claim in backup.claims:
        kube.apply(without_identity(claim, namespace))
        fill(kube, namespace, claim["metadata"]["name"], backup.directory)
    for one in backup.objects:
        if kube.find(one["kind"], one["metadata"]["name"], "-n", namespace) is None:
            try:
                kube.create(without_identity(one, namespace))
            except RuntimeError as error:
                if "AlreadyExists" not in str(error):
                    raise


def fill(kube: Kubernetes, namespace: str, claim: str, directory: Path) -> None:
    volume = until("bound", lambda: kube.get("pvc", claim, "-n", namespace)["spec"].get("volumeName"), 60)
    subprocess.run(["mkfs.xfs", "-q", kube.get("pv", volume)["spec"]["local"]["path"]], check=True)
    with kube.volume(volume, directory / "mounted") as target:
        subprocess.run(["cp", "-a", f"{directory / claim}/.", target], check=True)


def without_identity(live: Object, namespace: str) -> Object:
    meta = {key: live["metadata"][key] for key in ("name", "labels", "finalizers") if key in live["metadata"]}
    meta["annotations"] = {k: v for k, v in live["metadata"].get("annotations", {}).items() if k not in BINDING}
    made = {key: value for key, value in live.items() if key != "status"}
    made["metadata"] = {**meta, "namespace": namespace}
    if "spec" in made:
        placed = ("volumeName", "nodeName", *(() if made["spec"].get("clusterIP") == "None" else ("clusterIP",)))
        made["spec"] = {key: value for key, value in made["spec"].items() if key not in (*placed, "clusterIPs")}
    return made
