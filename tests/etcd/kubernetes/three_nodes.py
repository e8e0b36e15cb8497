"""Starts the three-node test cluster without Oarlock's images, and gives access to the programs of its control
plane."""

import base64
import contextlib
import json
import shutil
from collections.abc import Iterator
from pathlib import Path

from tests.e2e.cluster import Kubernetes
from tests.etcd import real_etcd
from tests.etcd.suites.programs import etcdctl
from tools.kube.services import Services
from tools.kube.store import ENDPOINTS, HOSTS, OarlockStore

ARGUMENT_FILES = {"kube-apiserver": "apiserver", "kube-controller-manager": "kcm", "kube-scheduler": "scheduler"}
MEMBER_FAULTS = ("Traceback", "InvariantViolated", '"level": "critical"', "member_disabled")


@contextlib.contextmanager
def three_nodes(store: str, logs: Path) -> Iterator[Kubernetes]:
    """Runs the cluster on `etcd` or on `oarlock`. Afterward, the logs of node 0 are in the directory `logs`."""
    kube = Kubernetes(Path(real_etcd.command()[0]).parent, store=store)
    try:
        kube.start()
        try:
            yield kube
        finally:
            shutil.copytree(kube.state / "node-0/log", logs)
    finally:
        kube.stop()


def start_component(kube: Kubernetes, name: str, *flags: str) -> None:
    """Starts a component of the control plane with its usual flags. `flags` replace the flags of the same names."""
    replaced = {flag.partition("=")[0] for flag in flags}
    usual = (kube.state / f"{ARGUMENT_FILES[name]}.args").read_text().split()
    kept = [flag for flag in usual if flag.partition("=")[0] not in replaced]
    Services(kube.state).start(name, kube.binaries / "kt", name, *kept, *flags)


def etcdctl_command(store: OarlockStore) -> list[object]:
    files = ["--cacert", store.ca, "--cert", store.client_certificate, "--key", store.client_key]
    return [etcdctl(), *files]


def stored_revisions(store: OarlockStore, prefix: str) -> dict[str, int]:
    """Returns the revision of every key with this prefix, by the rest of the key. It bypasses kube-apiserver."""
    arguments = [
        "--endpoints",
        ENDPOINTS,
        "--command-timeout=60s",
        "get",
        "--prefix",
        prefix,
        "--keys-only",
        "-w",
        "json",
    ]
    found = json.loads(store.services.run(*etcdctl_command(store), *arguments)).get("kvs", [])
    return {base64.b64decode(one["key"]).decode().removeprefix(prefix): one["mod_revision"] for one in found}


def member_faults(store: OarlockStore) -> list[str]:
    """Returns the lines of the members' logs that a correct member never writes."""
    lines = [line for name in HOSTS for line in store.services.log(name).read_text().splitlines()]
    return [line[:400] for line in lines if any(fault in line for fault in MEMBER_FAULTS)]
