"""Models a Kubernetes cluster and the members of one RaftCluster in memory, for the operator's tests.

`Sim` holds the state, which the real operator accesses through `FakeKube` and `FakeMembers`. They reject the requests
that the real APIs reject, for example because of a resourceVersion, a UID, `if_config`, a missing quorum or a
disruption budget. A request that the operator must never make fails the test (tests/operator/oracles.py).

Nothing runs in the background. A test advances the controllers and Raft with `settle()`, or calls one of the
controllers in controllers.py.
"""

import asyncio
import random
from collections.abc import Callable, Iterator
from dataclasses import replace
from datetime import UTC, datetime, timedelta

from tests.operator import oracles
from tests.operator.fake import controllers, raft
from tests.operator.fake.admin_api import FakeMembers, Freeze, state_of
from tests.operator.fake.api_server import FakeKube
from tests.operator.fake.archiver import READY_POD, archiver_observer
from tests.operator.fake.auth import AuthState
from tests.operator.fake.controllers import OUT_OF_SERVICE, copied
from tests.operator.fake.raft import Disk, Group, InvariantViolation
from tests.operator.fake.tls import Files

from oarlock.cluster.versions import LATEST_VERSION
from oarlock.version import __version__
from oarlock.wire import admin_models
from oarlock.wire.admin_models import Drain, State
from oarlock.wire.archive_models import ArchiverStatus
from oarlock_operator import names
from oarlock_operator.admin_client import MemberClient
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller.context import ClusterKey, OperatorContext
from oarlock_operator.controller.health_drainer import HealthDrainer
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.controller.rollout_limiter import RolloutLimiter
from oarlock_operator.diagnosis.copies import scope_of_pod
from oarlock_operator.k8s.client import Kube, KubeError
from oarlock_operator.k8s.cluster_lease import ClusterLease
from oarlock_operator.label_selectors import selects
from oarlock_operator.metrics import Metrics

__all__ = [
    "NAME",
    "NAMESPACE",
    "Crash",
    "Disk",
    "FakeKube",
    "FakeMembers",
    "Group",
    "InvariantViolation",
    "OpenSim",
    "Sim",
]

NAMESPACE, NAME = "default", "demo"
OPT_OUTS = {"tls": {"mode": "Off"}, "auth": {"enabled": False}}
Key = tuple[str, str]


class Crash(BaseException):
    """Simulates a crash of the operator. It is not an Exception, so the operator's handlers do not catch it."""


class Sim:
    """Holds the RaftCluster `demo` and its environment. `rng` generates IDs and selects the stale reads."""

    def __init__(self, replicas: int = 3, *, seed: int = 0, spec: Manifest | None = None, nodes: int = 3):
        self.rng = random.Random(seed)
        self.version = 0
        self.objects: dict[Key, Manifest] = {}
        self.managed: dict[tuple[str, str, str], Manifest] = {}
        self.disks: dict[str, Disk] = {}  # by uid of the claim
        self.groups: dict[str, Group] = {}
        self.down: set[str] = set()  # Pods whose member is not running
        self.cut_off: set[str] = set()  # Pods whose member responds to the operator, but cannot reach its peers
        self.unheard: set[str] = set()  # Pods whose member receives the leader's messages, but reaches no peer
        self.hidden: set[str] = set()  # Pods whose member works, but cannot be reached by the operator
        self.unable_to_pull: set[str] = set()  # Pods that can pull no image
        self.failing_volumes: dict[str, str] = {}  # the UID of the PVC that makes a Pod `impaired` or `stuck`
        self.unsynced: set[str] = set()  # UIDs of stuck Pods, and of Pods on a powered-off Node, whose files are old
        self.full: dict[str, str] = {}  # Pods that are low on space while their PVC has this size
        self.out_of_memory: set[str] = set()  # Pods whose member is killed as soon as it starts
        self.heard_at: dict[tuple[int, str], float] = {}  # when the leader of a term last heard each member
        self.tracked_at: dict[tuple[int, str], float] = {}  # when the leader of a term first reported each member
        self.isolated_at: dict[str, float] = {}  # when each isolated member first reported that state
        self.one_pod_per_node = False  # as with a required anti-affinity
        self.stuck: set[str] = set()  # Pods that never finish terminating
        self.blocked: set[str] = set()  # Pods that are `down`, although their port accepts connections
        self.frozen: dict[str, Freeze] = {}  # Pods whose member is blocked by its disk, so that its stand-in responds
        self.grace_seconds = 0.0  # the time from a deletion to its deletionTimestamp
        self.has_free_volumes = True  # If this is False, no further PVC is bound, as with static provisioning.
        self.states: dict[str, State] = {}  # overrides of the state that a member reports, by Pod name
        self.nodes_off: dict[str, float] = {}  # when each powered-off Node lost its power
        self.network_disks = False
        self.ends: dict[str, list[float]] = {}  # when a container first started and when it exited, by Pod UID
        self.tokens: dict[str, tuple[str, ...]] = {}  # the mounted admin tokens, by Pod UID; a member sends the first
        self.certificates: dict[str, Files] = {}  # the mounted certificate files, by Pod UID
        self.old_files: set[str] = set()  # pods whose certificate files the kubelet does not bring up to date
        self.max_drain_delay = 1.0  # A shorter delay than the requested one saves reconciles that only wait.
        self.drains_hang = False  # If this is True, no drain finishes.
        self.drains: dict[str, tuple[float, float]] = {}  # When the delay ends and when the drain expires, by Pod UID
        self.health_drains: dict[str, float] = {}  # when the drain of the owner `health` expires, by Pod UID
        self.impaired: dict[str, str] = {}  # the impairment that a voter reports, by Pod name
        self.duplicates: list[str] = []  # node ids of second processes that the members have rejected
        self.archiver_pod: Manifest = READY_POD  # the status of the archiver's Pod
        self.archiver_status: ArchiverStatus | None = None
        self.auth_state = AuthState()
        self.cluster_version = LATEST_VERSION
        self.snapshots_fail = False
        self.hold_commits = False  # joint configurations stay uncommitted
        self.writes: list[str] = []
        self.calls: list[str] = []
        self.fail_after: int | None = None  # side effects until a Crash
        self.lose_response = False  # The next admin call takes effect, but its response is lost.
        self.lose_kube_response = False  # The next write to the API server takes effect, but its response is lost.
        self.stale = 0.0  # chance that a read from the API server is as old as the last `settle`
        self.past: dict[Key, Manifest] = {}
        self.disrupted: set[str] = set()  # members whose pods an operator removed, and that are not back
        self.disrupted_earlier: set[str] = set()  # the value of `disrupted` when the latest update was requested
        self.stale_reconciles_left = 0  # the number of reconciles for which a stale read still suspends some checks
        self.recovery_requests = 0  # 1 while a user's request for a quorum recovery is pending
        self.bootstrapped: dict[str, str] = {}  # the recorded cluster ID, by UID of the RaftCluster
        self.watch: list[Callable[[str], None]] = []  # callbacks that run after each side effect
        self.policies: list[Callable[[Manifest], None]] = []  # Each may change an object, or raise KubeError.
        self.now = 1000.0
        for number in range(nodes):
            self.add_node(f"node-{number}")
        self.make_cluster(replicas, spec)

    # ---- user actions

    def make_cluster(self, replicas: int, spec: Manifest | None = None) -> None:
        retention = {"whenDeleted": "Retain", "whenScaled": "Retain"}
        full = {
            "replicas": replicas,
            "minReadySeconds": 2,
            "dnsCacheSeconds": 0,
            "storage": {"size": "1Gi", "retention": retention},
            **(spec or {}),
        }
        meta = {"name": NAME, "namespace": NAMESPACE, "generation": 1}
        self.put({"apiVersion": names.API_VERSION, "kind": names.KIND, "metadata": meta, "spec": full, "status": {}})

    def edit(self, **fields: object) -> None:
        """Changes top-level fields of the spec. None removes a field."""
        cluster = self.objects[(names.KIND, NAME)]
        spec = {key: value for key, value in {**cluster["spec"], **fields}.items() if value is not None}
        if spec != cluster["spec"]:
            cluster["spec"] = spec
            cluster["metadata"]["generation"] += 1
            self.touch(cluster)

    def scale(self, replicas: int) -> None:
        self.edit(replicas=replicas)

    def annotate(self, key: str, value: str | None) -> None:
        """Sets an annotation of the RaftCluster. None removes it."""
        cluster = self.objects[(names.KIND, NAME)]
        annotations = {k: v for k, v in cluster["metadata"].get("annotations", {}).items() if k != key}
        if value is not None:
            annotations[key] = value
        if key == names.RECOVER_ANNOTATION:
            self.recovery_requests = int(value == cluster["metadata"]["uid"])
        cluster["metadata"]["annotations"] = annotations
        self.touch(cluster)

    def delete_cluster(self, *, orphan: bool = False) -> None:
        """Deletes the RaftCluster and the objects that it owns. `orphan` acts like `--cascade=orphan`."""
        uid = self.objects.pop((names.KIND, NAME))["metadata"]["uid"]
        self.managed.clear()
        for key, child in list(self.objects.items()):
            owners = child["metadata"].get("ownerReferences", [])
            if not any(owner["uid"] == uid for owner in owners):
                continue
            if orphan:
                child["metadata"]["ownerReferences"] = [owner for owner in owners if owner["uid"] != uid]
                self.touch(child)
            else:
                del self.objects[key]
        for key in [key for key in self.objects if key[0] == "Pod" and not orphan]:
            del self.objects[key]

    def delete_pod(self, ordinal: int) -> None:
        """Force-deletes a Pod, without a grace period."""
        self.objects.pop(("Pod", names.pod(NAME, ordinal)), None)

    def delete_claim(self, ordinal: int) -> None:
        key = ("PersistentVolumeClaim", names.claim(NAME, ordinal))
        if key in self.objects:
            self.delete(key)

    def hold_claim(self, ordinal: int, finalizer: str | None = "example.com/hold") -> None:
        """Puts another controller's finalizer on a PVC. None removes it."""
        claim = self.objects.get(("PersistentVolumeClaim", names.claim(NAME, ordinal)))
        if claim is not None:
            ours = [f for f in claim["metadata"].get("finalizers", []) if f == controllers.PROTECTION]
            claim["metadata"]["finalizers"] = [*ours, finalizer] if finalizer else ours
            self.touch(claim)

    def release_quarantines(self) -> None:
        """Applies both remedies for a quarantine that keeps a PVC. Each disk still counts as having held data."""
        for disk in self.disks.values():
            disk.expendable = frozenset(range(1, disk.quarantined + 1))
        for live in list(self.objects.values()):
            if live["metadata"].get("annotations", {}).pop(names.QUARANTINES_ANNOTATION, None):
                self.touch(live)

    def empty_disk(self, ordinal: int) -> None:
        """Wipes a member's data directory and restarts it, so that it is Idle with a new node ID."""
        claim = self.objects.get(("PersistentVolumeClaim", names.claim(NAME, ordinal)))
        if claim is not None:
            uid = claim["metadata"]["uid"]
            self.disks[uid] = replace(
                self.disks[uid], node_id=self.incarnation(ordinal), cluster_id="", volume_uid=None, log=0
            )
            self.delete_pod(ordinal)

    # ---- nodes

    def add_node(self, name: str, zone: str | None = None) -> None:
        """Adds a Node, by default in a zone of its own."""
        meta = {"name": name, "labels": {controllers.HOSTNAME: name, controllers.ZONE: zone or f"zone-of-{name}"}}
        status = {"conditions": [{"type": "Ready", "status": "True"}]}
        self.put({"apiVersion": "v1", "kind": "Node", "metadata": meta, "spec": {"taints": []}, "status": status})

    def node_names(self) -> list[str]:
        return [name for kind, name in self.objects if kind == "Node"]

    def node_of(self, ordinal: int) -> str | None:
        pod = self.objects.get(("Pod", names.pod(NAME, ordinal)))
        return pod["spec"].get("nodeName") if pod else None

    def power_off(self, node: str) -> None:
        self.nodes_off.setdefault(node, self.now)

    def power_on(self, node: str) -> None:
        self.nodes_off.pop(node, None)

    def delete_node(self, node: str) -> None:
        """Deletes a Node permanently, which makes its local volumes unusable."""
        self.objects.pop(("Node", node), None)
        self.nodes_off.pop(node, None)

    def taint_out_of_service(self, node: str) -> None:
        manifest = self.objects[("Node", node)]
        manifest["spec"]["taints"] = [*manifest["spec"]["taints"], {"key": OUT_OF_SERVICE, "effect": "NoExecute"}]
        self.touch(manifest)

    def drain(self, node: str) -> bool:
        """Cordons the Node and tries to evict its Pods, like `kubectl drain`. Returns whether no Pod is left."""
        manifest = self.objects[("Node", node)]
        if not manifest["spec"].get("unschedulable"):
            manifest["spec"]["unschedulable"] = True
            self.touch(manifest)
        for (kind, name), pod in list(self.objects.items()):
            if kind == "Pod" and pod["spec"].get("nodeName") == node and "deletionTimestamp" not in pod["metadata"]:
                try:
                    self.evict(name)
                except KubeError:
                    return False
        return not any(k == "Pod" and pod["spec"].get("nodeName") == node for (k, _), pod in self.objects.items())

    def uncordon(self, node: str) -> None:
        self.objects[("Node", node)]["spec"].pop("unschedulable", None)
        self.touch(self.objects[("Node", node)])

    # ---- controllers and members

    def settle(self) -> None:
        """Runs the Kubernetes controllers and Raft until nothing changes, for at most 12 rounds."""
        self.past = copied(self.objects) if self.stale else {}
        for _ in range(12):
            self._forget_replaced_volumes()
            moved = controllers.nodes(self)
            moved |= controllers.statefulset(self, NAME)
            for pod in [pod for (kind, _), pod in self.objects.items() if kind == "Pod"]:
                moved |= controllers.kubelet(self, pod)
            moved |= controllers.volumes(self)
            for group in self.groups.values():
                moved |= self._raft(group)
            if not moved:
                return

    def _forget_replaced_volumes(self) -> None:
        for name, uid in list(self.failing_volumes.items()):
            if uid != self.objects.get(("PersistentVolumeClaim", f"data-{name}"), {}).get("metadata", {}).get("uid"):
                del self.failing_volumes[name]
                self.impaired.pop(name, None)
                self.stuck.discard(name)
                self.down -= self.blocked & {name}
                self.blocked.discard(name)
                self.frozen.pop(name, None)
        for name, freeze in list(self.frozen.items()):
            if self.pods().get(name, {}).get("metadata", {}).get("uid") != freeze.last.pod_uid:
                del self.frozen[name]  # A new process blocks on the volume before it has a stand-in.
                self.down.add(name)
                self.blocked.add(name)

    def _raft(self, group: Group) -> bool:
        disks, up = self.logs(group), self.up(group)
        before = group.leader
        raft.elect(group, disks, up)
        if self.hold_commits or not group.leader:
            return group.leader != before
        moved = raft.replicate(group, disks, up) | raft.commit(group, disks)
        return bool(moved | raft.promote(group, disks, up) or group.leader != before)

    def lead(self, group: Group, node_id: str) -> None:
        """Holds an election, which this member wins if its log is long enough."""
        raft.elect(group, self.logs(group), self.up(group), prefer=node_id)

    def up(self, group: Group) -> set[str]:
        """Returns the node IDs of the group's members that are running and can reach their peers."""
        return {
            disk.node_id
            for pod, disk in self.running()
            if disk.cluster_id == group.cluster_id
            and not (disk.corrupt or disk.frozen or disk.copied_from)
            and pod["metadata"]["name"] not in {*self.cut_off, *self.unheard, *self.frozen}
        }

    def logs(self, group: Group) -> dict[str, Disk]:
        return {disk.node_id: disk for _, disk in self.running() if disk.cluster_id == group.cluster_id}

    def running(self) -> Iterator[tuple[Manifest, Disk]]:
        for name, pod in sorted([(name, one) for (kind, name), one in self.objects.items() if kind == "Pod"]):
            if self.runs(name, pod) and (disk := self.disk_of(name)) is not None:
                yield pod, disk

    def runs(self, name: str, pod: Manifest) -> bool:
        """Returns whether the member's process is running in this Pod."""
        node, image = pod["spec"].get("nodeName"), pod["spec"]["containers"][0]["image"]
        if node is None or node in self.nodes_off or ("Node", node) not in self.objects or name in self.down:
            return False
        if scope_of_pod(pod, name) not in ("", f"{NAMESPACE}/{NAME}"):
            return False  # Its token file is at the path of another namespace.
        if name in self.out_of_memory or "broken" in image:
            return False
        return bool(pod["status"].get("podIP")) and not self.fails_to_pull(pod) and not self.crashing(image)

    def fails_to_pull(self, pod: Manifest) -> bool:
        return self.bad_image(pod["spec"]["containers"][0]["image"]) or pod["metadata"]["name"] in self.unable_to_pull

    def pods(self) -> dict[str, Manifest]:
        return {name: pod for (kind, name), pod in self.objects.items() if kind == "Pod"}

    def working_voters(self) -> set[str]:
        """Returns the node IDs of the voters that the leader hears, and that are neither impaired nor stopping."""
        group, pods = self.group(), self.pods()
        if group is None or not group.leader:
            return set()
        stopping = {name for name, pod in pods.items() if "deletionTimestamp" in pod["metadata"]}
        voters = {member.id for half in group.halves() for member in half}
        return {id_ for id_ in self.up(group) & voters if names.member_name(id_) not in (*self.impaired, *stopping)}

    def is_full(self, pod: Manifest) -> bool:
        name = pod["metadata"]["name"]
        claim = self.objects.get(("PersistentVolumeClaim", f"data-{name}"))
        return claim is not None and claim["spec"]["resources"]["requests"]["storage"] == self.full.get(name)

    def is_ready(self, name: str) -> bool:
        """Models the readiness probe, which requires a participating or isolated voter that accepts writes."""
        pod, disk = self.objects.get(("Pod", name)), self.disk_of(name)
        group = self.groups.get(disk.cluster_id) if disk else None
        if pod is None or disk is None or group is None or name in (*self.down, *self.frozen) or group.min_voters:
            return False
        state = state_of(self, name, disk, group)
        voter = disk.node_id in {m.id for m in group.voters}
        return voter and state in (State.PARTICIPATING, State.ISOLATED) and not self.drain_owners(name)

    def drain_owners(self, name: str) -> list[str]:
        owners = {
            "admin": self.drain_of(name) is not Drain.NONE,
            "health": self.now < self.health_drains.get(self.objects[("Pod", name)]["metadata"]["uid"], 0.0),
            "member": self.impaired.get(name) in ("disk_hung", "not_receiving") and self._is_spare(name),
        }
        return [owner for owner, is_draining in owners.items() if is_draining]

    def _is_spare(self, name: str) -> bool:
        """Returns whether a leader reports to this impaired member that a quorum works without it."""
        group = self.group()
        if group is None or not group.leader or name in self.cut_off or names.member_name(group.leader) == name:
            return False
        return group.has_quorum({id_ for id_ in self.up(group) if names.member_name(id_) not in self.impaired})

    def drain_of(self, name: str) -> Drain:
        """Returns the drain state of the member in this Pod. Its clients need one second to leave."""
        starts, expires = self.drains.get(self.objects[("Pod", name)]["metadata"]["uid"], (0.0, 0.0))
        if self.now >= expires:
            return Drain.NONE
        if self.now < starts:
            return Drain.ANNOUNCED
        return Drain.DRAINING if self.drains_hang or self.now < starts + 1 else Drain.DRAINED

    def disk_of(self, pod: str) -> Disk | None:
        claim = self.objects.get(("PersistentVolumeClaim", f"data-{pod}"))
        return self.disks.get(claim["metadata"]["uid"]) if claim else None

    def group(self) -> Group | None:
        """Returns the Raft cluster, or None before the bootstrap. After a recovery, it returns the new cluster."""
        return next(iter(self.groups.values()), None)

    # ---- helpers for the fake controllers and API server

    def admit(self, manifest: Manifest) -> Manifest:
        """Runs the admission policies, which change the object in place. Raises KubeError."""
        for policy in self.policies:
            policy(manifest)
        return manifest

    def new_disk(self, claim_uid: str, ordinal: int) -> None:
        self.disks[claim_uid] = Disk(self.incarnation(ordinal))

    def zone_of(self, node: str) -> str:
        return str(self.objects[("Node", node)]["metadata"]["labels"][controllers.ZONE])

    def bind(self, claim: Manifest, node: str) -> None:
        """Binds the PVC to a new local volume on this Node, or to a network disk in the Node's zone."""
        name = f"pv-{claim['metadata']['uid']}"
        key = controllers.ZONE if self.network_disks else controllers.HOSTNAME
        value = self.zone_of(node) if self.network_disks else node
        expression = {"key": key, "operator": "In", "values": [value]}
        required = {"nodeSelectorTerms": [{"matchExpressions": [expression]}]}
        spec = {"nodeAffinity": {"required": required}, "claimRef": {"name": claim["metadata"]["name"]}}
        self.put({"apiVersion": "v1", "kind": "PersistentVolume", "metadata": {"name": name}, "spec": spec})
        claim["spec"]["volumeName"] = name
        claim["status"] = {"phase": "Bound"}
        self.touch(claim)

    def address(self, pod: str) -> str:
        return f"10.0.0.{names.ordinal_of_pod(NAME, pod)}"

    @staticmethod
    def bad_image(image: str) -> bool:
        """Returns whether the image cannot be pulled."""
        return "bad" in image

    @staticmethod
    def crashing(image: str) -> bool:
        """Returns whether the image's process exits immediately."""
        return "crash" in image

    @staticmethod
    def crashing_late(image: str) -> bool:
        """Returns whether the image's process exits repeatedly, each time after it has been Ready for a while."""
        return "late" in image

    @staticmethod
    def version_of(pod: Manifest) -> str:
        tag = str(pod["spec"]["containers"][0]["image"]).rpartition(":")[2]
        return tag if tag[:1].isdigit() else __version__

    def mark_deleted(self, manifest: Manifest) -> None:
        manifest["metadata"]["deletionTimestamp"] = self.stamp(self.now + self.grace_seconds)
        self.touch(manifest)

    def delete(self, key: Key, *, orphan: bool = False, force: bool = False) -> None:
        """Deletes an object as the API server does. A Pod or an object with finalizers only starts terminating."""
        live = self.objects[key]
        if (key[0] == "Pod" and not force) or live["metadata"].get("finalizers"):
            if "deletionTimestamp" not in live["metadata"]:
                self.mark_deleted(live)
            return
        del self.objects[key]
        for child in list(self.objects.values()):
            owners = child["metadata"].get("ownerReferences", [])
            if any(owner["uid"] == live["metadata"]["uid"] for owner in owners):
                if orphan:
                    child["metadata"]["ownerReferences"] = []
                    self.touch(child)
                else:
                    self.delete((child["kind"], child["metadata"]["name"]))

    def evict(self, name: str) -> None:
        """Evicts a Pod. Raises KubeError 429 if its budget forbids that, and 500 if several budgets select it."""
        pod = self.objects[("Pod", name)]
        budgets = [one for (kind, _), one in self.objects.items() if kind == "PodDisruptionBudget"]
        counts = "deletionTimestamp" not in pod["metadata"] and pod["status"]["phase"] != "Pending"
        budgets = [budget for budget in budgets if selects(budget["spec"]["selector"], pod["metadata"]["labels"])]
        if counts and len(budgets) > 1:
            raise KubeError(500, "This pod has more than one PodDisruptionBudget, which is not supported.")
        if counts and budgets and "minAvailable" in (budget := budgets[0])["spec"]:
            spare = len(controllers.list_counted(budget, self.pods())) - int(budget["spec"]["minAvailable"])
            if spare < controllers.ready(pod):
                raise KubeError(429, "Cannot evict pod as it would violate the pod's disruption budget.")
        if "deletionTimestamp" not in pod["metadata"]:
            self.mark_deleted(pod)

    # ---- hooks for fault injection, which faults.py overrides

    async def before(self, verb: str, kind: str, name: str) -> None:
        """Runs before each request of an operator. An override may raise a client error, or yield to other tasks."""

    def seen(self, key: Key) -> Manifest | None:
        """Returns the result of reading this object, which may be stale."""
        return self._view().get(key)

    def seen_all(self, kind: str) -> list[Manifest]:
        return [item for (of, _), item in sorted(self._view().items()) if of == kind]

    def deliver_status(self, pod: Manifest, now: admin_models.StatusResponse) -> admin_models.StatusResponse:
        """Returns the status that the operator receives if the member's current status is `now`."""
        return now

    def _view(self) -> dict[Key, Manifest]:
        old = self.past and self.rng.random() < self.stale
        return self.past if old else self.objects

    # ---- utilities

    def incarnation(self, ordinal: int) -> str:
        return f"{names.pod(NAME, ordinal)}-{self.rng.getrandbits(64):016x}"

    def put(self, manifest: Manifest) -> Manifest:
        manifest["metadata"].setdefault("uid", f"uid-{self.rng.getrandbits(48):012x}")
        manifest["metadata"].setdefault("creationTimestamp", self.stamp())
        self.objects[(manifest["kind"], manifest["metadata"]["name"])] = manifest
        self.touch(manifest)
        return manifest

    def touch(self, manifest: Manifest) -> None:
        self.version += 1
        manifest["metadata"]["resourceVersion"] = str(self.version)

    def effect(self, what: str, *, write: bool = False) -> None:
        """Records a side effect of the operator, checks the invariants, and counts down to an injected crash."""
        (self.writes if write else self.calls).append(what)
        oracles.check_state(self)
        for callback in self.watch:
            callback(what)
        if self.fail_after is not None:
            self.fail_after -= 1

    def maybe_crash(self) -> None:
        if self.fail_after is not None and self.fail_after <= 0:
            self.fail_after = None
            raise Crash

    def wall(self) -> datetime:
        return datetime(2026, 1, 1, tzinfo=UTC) + timedelta(seconds=self.now)

    def stamp(self, at: float | None = None) -> str:
        moment = self.wall() if at is None else self.wall() - timedelta(seconds=self.now - at)
        return moment.strftime("%Y-%m-%dT%H:%M:%SZ")

    def reconciler(
        self,
        identity: str = "operator-1",
        image: str = "oarlock/node:test",
        turns: RolloutLimiter | None = None,
        members: MemberClient | None = None,
        keeps_repositories: bool = False,
        wrap_kube: Callable[[FakeKube], Kube] = lambda kube: kube,
    ) -> Reconciler:
        operator_view = oracles.OperatorView(identity=identity)
        kube = FakeKube(self, operator_view)
        uid = self.objects[(names.KIND, NAME)]["metadata"]["uid"]
        lease = ClusterLease(kube, NAMESPACE, NAME, uid, identity, lambda: self.now)
        context = OperatorContext(
            kube=wrap_kube(kube),
            members=members or FakeMembers(self, operator_view),  # type: ignore[arg-type]  # it has the same calls
            metrics=Metrics(),
            rollout_limiter=turns or RolloutLimiter(1),
            monotonic=lambda: self.now,
            wall=self.wall,
            default_image=image,
            keeps_repositories=keeps_repositories,
        )
        return Reconciler(
            context, ClusterKey(NAMESPACE, NAME, uid), lease, archiver_observer(self), HealthDrainer(context, lease)
        )

    async def run(self, passes: int = 30, reconciler: Reconciler | None = None) -> Reconciler:
        """Runs `passes` reconciles, one second apart, and lets the cluster settle before each of them."""
        reconciler = reconciler or self.reconciler()
        for _ in range(passes):
            self.settle()
            self.now += 1.0
            await reconciler.reconcile(woken=True)
            await asyncio.sleep(0)
        self.settle()
        return reconciler


class OpenSim(Sim):
    """A cluster that opts out of TLS and authentication unless its spec names them, for the tests of other features."""

    def make_cluster(self, replicas: int, spec: Manifest | None = None) -> None:
        super().make_cluster(replicas, copied(OPT_OUTS) | (spec or {}))
