"""A RaftCluster on the tests' Kubernetes, as its user sees it: status, pods, addresses; and how to wait for it.

Rule of this module: it looks through the API server and the members' own ports, never into the operator.
"""

import asyncio
import contextlib
import json
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path
from typing import Any

import httpx
from tests.e2e.access import Access, decode_secret, discover
from tests.e2e.cluster import Kubernetes, Object, until
from tests.e2e.existing import ExistingKubernetes
from tests.e2e.logs import elected_by_wal
from tests.support.load.generator import Load

NO_TLS, NO_AUTH = {"mode": "Off"}, {"enabled": False}  # These values of `tls` and `auth` opt out of the defaults.
CONNECT_SECONDS = 120.0


@dataclass(frozen=True)
class RaftCluster:
    kube: Kubernetes
    name: str
    namespace: str = "default"

    def access(self) -> Access:
        """Returns the current scheme, CA and administrator token. Raises RuntimeError if there is no Service."""
        return discover(self.kube, self.name, self.namespace)

    def request(self, method: str, path: str, **options: Any) -> httpx.Response:
        """Sends a request through the Service as the administrator.

        Only the connection is retried, because a Service starts to route shortly after its cluster is available.
        """
        deadline = time.monotonic() + CONNECT_SECONDS
        while True:
            try:
                return self.access().request(method, path, **options)
            except httpx.ConnectError, httpx.ConnectTimeout:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.5)

    def secret(self, name: str) -> dict[str, str]:
        """Returns the data of a Secret in the cluster's namespace, which is empty if the Secret does not exist."""
        return decode_secret(self.kube.find("secret", name, "-n", self.namespace))

    def get(self) -> Object:
        return self.kube.get("raftcluster", self.name, "-n", self.namespace)

    def condition(self, kind: str) -> tuple[str, str]:
        """(status, reason: message); ("", "") while it is not set."""
        for c in self.get().get("status", {}).get("conditions", []):
            if c["type"] == kind:
                return c["status"], f"{c['reason']}: {c['message']}"
        return "", ""

    def pods(self) -> list[Object]:
        """Those that are not being deleted."""
        selector = f"oarlock.dev/cluster={self.name}"
        items = self.kube.get("pods", "-n", self.namespace, "-l", selector)["items"]
        return [p for p in items if "deletionTimestamp" not in p["metadata"]]

    def ready_pods(self) -> dict[str, str]:
        """Name -> address of the pods that are Ready."""
        return {p["metadata"]["name"]: p["status"]["podIP"] for p in self.pods() if is_ready(p)}

    def wait_available(self, seconds: float) -> float:
        """Seconds until the condition Available is True."""
        started_at = time.monotonic()
        until("Available", lambda: self.condition("Available")[0] == "True", seconds, 0.25)
        return time.monotonic() - started_at

    def wait_for_reason(self, kind: str, reason: str, seconds: float) -> None:
        try:
            until(f"{kind} is {reason}", lambda: self.condition(kind)[1].startswith(f"{reason}: "), seconds)
        except TimeoutError:
            raise AssertionError(f"{kind} of {self.name} is {self.condition(kind)}, not {reason}") from None

    def measure_startup(self) -> tuple[float, float]:
        """Returns the seconds from the creation until all Pods were Ready, and until the cluster was Available.

        Call it after `wait_members`, before any disturbance. It uses Kubernetes' timestamps, which have whole seconds.
        """
        found = self.get()
        created = datetime.fromisoformat(found["metadata"]["creationTimestamp"])

        def seconds_until(thing: Object, kind: str) -> float:
            (condition,) = (one for one in thing["status"]["conditions"] if one["type"] == kind)
            assert condition["status"] == "True", condition
            return (datetime.fromisoformat(condition["lastTransitionTime"]) - created).total_seconds()

        return max(seconds_until(pod, "Ready") for pod in self.pods()), seconds_until(found, "Available")

    def wait_members(self, count: int, seconds: float) -> None:
        """Until the committed configuration has `count` voters, their pods are Ready, and no other pod is left.

        And until no operation is under way any more.
        """

        def done() -> bool:
            status = self.get().get("status", {})
            voters = [m for m in status.get("members", []) if m["suffrage"] == "Voter"]
            settled = status.get("replicas") == len(voters) == len(status.get("members", [])) == count
            settled = settled and not status.get("operation")
            return (
                settled and status.get("readyReplicas") == count and len(self.ready_pods()) == len(self.pods()) == count
            )

        until(f"{count} members", done, seconds)

    def member(self, pod: str) -> Object:
        """What status says of the member in that pod; empty while it says nothing."""
        found = [m for m in self.get().get("status", {}).get("members", []) if m["pod"] == pod]
        return found[-1] if found else {}

    def scale(self, replicas: int) -> None:
        self.kube.kubectl("scale", f"raftcluster/{self.name}", "-n", self.namespace, f"--replicas={replicas}")

    def change(self, **spec: object) -> None:
        """A merge patch of its spec; None takes a field away, but omitting a security setting does not disable it."""
        patch = json.dumps({"spec": spec})
        self.kube.kubectl("patch", "raftcluster", self.name, "-n", self.namespace, "--type=merge", "-p", patch)

    def claims(self) -> dict[str, Object]:
        """Its volume claims by name, those of members that left too."""
        items = self.kube.get("pvc", "-n", self.namespace, "-l", f"oarlock.dev/cluster={self.name}")["items"]
        return {claim["metadata"]["name"]: claim for claim in items}

    def remove(self) -> None:
        """The cluster and its volumes, until nothing of it is left."""
        everything = ("-n", self.namespace, "-l", f"oarlock.dev/cluster={self.name}")
        self.kube.kubectl("delete", "raftcluster", self.name, "-n", self.namespace, "--ignore-not-found")
        self.kube.kubectl("delete", "pvc", *everything, "--wait=false")
        until("nothing is left", lambda: not self.kube.get("pods,pvc", *everything)["items"], 90)

    def members(self) -> dict[str, str]:
        """Client URL of each pod that is Ready, by the pod's name."""
        access = self.access()
        return {name: access.url(address) for name, address in self.ready_pods().items()}

    def admin(self, pod: str, method: str, path: str, body: Object | None = None) -> Object:
        """An admin call to one member, with the cluster's token; raises httpx.HTTPStatusError."""
        access = self.access().with_token(self.secret(f"{self.name}-admin")["token"].strip())
        response = access.request(method, f"{access.url(self.ready_pods()[pod], 2380)}{path}", 20, json=body)
        status: Object = response.raise_for_status().json()
        return status

    def leader(self) -> str:
        """Its pod, as any member knows it now."""

        def known() -> str:
            node_id: str = self.admin(min(self.ready_pods()), "GET", "/admin/status")["leader"] or ""
            return node_id.rpartition("-")[0]

        return until("a leader", known, 30)

    def transfer(self, pod: str) -> None:
        """Hand leadership to `pod`, if it does not lead already."""
        if (leader := self.leader()) != pod:
            members = {m["pod"]: m["nodeID"] for m in self.get()["status"]["members"]}
            self.admin(leader, "POST", "/admin/transfer", {"target": members[pod]})

    def elected_by_wals(self) -> Iterator[tuple[int, str]]:
        """(term, node id) of the no-op entries on every volume that this cluster ever had.

        On an existing Kubernetes cluster, only the volumes of the running members can be read.
        """
        if isinstance(self.kube, ExistingKubernetes):
            for pod in self.ready_pods():
                yield from self.kube.elected_by_wal(pod)
            return
        volumes = [
            claim["spec"]["volumeName"]
            for claim in self.kube.get("pvc", "-n", self.namespace)["items"]
            if claim["metadata"]["name"].startswith(f"data-{self.name}-")
        ]
        assert volumes, "the cluster has no volumes"
        for volume in volumes:
            with tempfile.TemporaryDirectory() as directory, self.kube.volume(volume, Path(directory)) as data:
                logs = [wal for wal in data.rglob("wal") if wal.is_dir()]  # those set aside by a reset too
                assert logs, f"{volume} holds no log"
                for wal in logs:
                    yield from elected_by_wal(wal)

    def new_load(self, prefix: str = "load/") -> Load:
        """Returns a load that writes through the Service and reads through each member, as the administrator."""
        access = self.access()
        return Load([access.service], members=self.members(), prefix=prefix, credentials=access.credentials())

    def update_load(self, load: Load) -> None:
        """Gives the load the current credentials, and the addresses of the Service and of the Pods that are Ready."""
        access = self.access()
        load.credentials, load.endpoints = access.credentials(), [access.service]
        load.members = {name: access.url(address) for name, address in self.ready_pods().items()} or load.members

    @contextlib.asynccontextmanager
    async def tracked_by(self, load: Load) -> AsyncIterator[None]:
        """Calls `update_load` every second."""

        async def follow() -> None:
            while True:
                with contextlib.suppress(RuntimeError):  # there is no Service while there is no cluster
                    await asyncio.to_thread(self.update_load, load)
                await asyncio.sleep(1.0)

        following = asyncio.create_task(follow())
        try:
            yield
        finally:
            following.cancel()
            with contextlib.suppress(asyncio.CancelledError):
                await following


Found = Callable[..., RaftCluster]
"""Makes a cluster of that name (and spec) and waits for it; the fixture `found` is one."""


def manifest(name: str, namespace: str = "default", **spec: object) -> Object:
    """Three members on small volumes, unless `spec` says otherwise. The value None omits a field."""
    spec = {"replicas": 3, "minReadySeconds": 2, "dnsCacheSeconds": 0, "storage": {"size": "320Mi"}, **spec}
    return {
        "apiVersion": "oarlock.dev/v1alpha1",
        "kind": "RaftCluster",
        "metadata": {"name": name, "namespace": namespace},
        "spec": {name: value for name, value in spec.items() if value is not None},
    }


def is_ready(thing: Object) -> bool:
    """A pod or a node."""
    conditions = thing["status"].get("conditions", [])
    return any(c["type"] == "Ready" and c["status"] == "True" for c in conditions)
