"""Runs the operator against the fake cluster through random sequences of user actions and faults.

A scenario bootstraps a cluster, and applies random `EVENTS` while the operator's requests fail at the rates of one of
the `FAULT_PROFILES`. It then heals all faults. The cluster must converge to its spec in a limited number of reconciles
(invariant I24), and the operator must then stop writing (I10). The checkers in oracles.py run throughout.

The seed determines the whole scenario. To reproduce a failure:

    scenario = Scenario(seed)
    asyncio.run(scenario.run())  # Then inspect scenario.events, scenario.sim.writes and scenario.sim.calls.
"""

import asyncio
import base64
import logging
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import dataclass, field

import structlog
from tests.operator import oracles
from tests.operator.fake.cluster import NAME, Crash, FakeKube, InvariantViolation
from tests.operator.fake.faults import NO_FAULTS, FaultRates, FaultySim

from oarlock.cluster.quorum_size import quorum
from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.k8s.caching_client import CachingClient
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.k8s.namespaces import NamespaceAccess
from oarlock_operator.k8s.read_cache import Query, ReadCache

FAULT_PROFILES = (
    NO_FAULTS,
    FaultRates(background_step=0.15),
    FaultRates(background_step=0.1, crash=0.15),
    FaultRates(background_step=0.1, rejected=0.1, lost=0.1, timeout=0.03),
    FaultRates(stale=0.05, background_step=0.05),
    FaultRates(stale=0.03, timeout=0.03, rejected=0.05, lost=0.05, crash=0.05, background_step=0.1, task_switch=0.2),
)
IMAGES = (
    "oarlock/node:0.7.0",
    "oarlock/node:0.7.0",
    "oarlock/node:bad",
    "oarlock/node:crash",
    "oarlock/node:late",
    None,
)
TEMPLATES: tuple[dict[str, object], ...] = (
    {"resources": {"requests": {"cpu": "1"}}, "pod": {"labels": {"team": "a"}}},
    {"resources": {"requests": {"cpu": "1000"}}},  # The Pods fit on no Node.
    {"pod": {"priorityClassName": "missing"}},  # Admission rejects the Pods.
)
KINDS = {"RollingUpdate": "rolls", "Replace": "replacements", "ScaleOut": "scale-outs", "ScaleIn": "scale-ins"}
MAX_RECONCILES_TO_CONVERGE = 400  # enough to replace the volumes of nine members in turn, and then to update the image
MAX_ROUNDS_UNTIL_IDLE = 10
SECONDS_PER_RECONCILE = 6.0


class _NoLease:
    """Replaces the Lease of an operator that acts without acquiring it."""

    held = True
    acquisitions = 1

    def set_common_metadata(self, common: object) -> None:
        """There is no Lease object to label."""

    async def ensure(self) -> bool:
        return True

    async def release(self) -> None:
        return


class _FrozenCache(ReadCache):
    """A cache whose watches are open but never report a change. Its results must not lead to any action."""

    def __init__(self, sim: FaultySim, view: oracles.OperatorView):
        super().__init__(self.opened, lambda: sim.now, cluster_wide=True)
        self._sim, self._view = sim, view

    def find(self, query: Query) -> list[Manifest] | None:
        objects = super().find(query)
        self._view.used_cache |= objects is not None
        self._sim.counts["cached reads"] += objects is not None
        return objects


@dataclass
class Scenario:
    seed: int
    counts: Counter[str] = field(default_factory=Counter)
    events: list[str] = field(default_factory=list)

    def __post_init__(self) -> None:
        self.rng = random.Random(f"story {self.seed}")  # Changing this text changes every seed's scenario.
        policy = self.rng.choice(("Retain", "Delete"))
        retention = {"whenDeleted": self.rng.choice(("Retain", "Delete")), "whenScaled": policy}
        spec = {"minReadySeconds": self.rng.choice((0, 5, 30)), "storage": {"size": "1Gi", "retention": retention}}
        spec["dnsCacheSeconds"] = 30 if self.seed % 8 == 5 else 0
        self.sim = FaultySim(self.rng.choice((1, 2, 3, 3, 3, 5)), seed=self.seed, spec=spec)
        self.sim.network_disks = self.rng.random() < 0.3
        self.sim.max_drain_delay = 10.0
        self.sim.drains_hang = self.seed % 8 == 7  # This fault is never healed.
        self.sim.counts = self.counts
        self.sim.watch.append(self.count)
        self.operators: list[Reconciler] = []
        self.operation: tuple[object, object] = (None, None)
        self.started_operators = 0
        self.empty_zones: list[str] = []  # zones whose Node was deleted and has not been replaced yet

    def count(self, what: str) -> None:
        """Counts evictions and drains, and counts each operation when it first appears in the status."""
        self.counts["evictions"] += what.startswith("evict ")
        self.counts["started drains"] += what.startswith("drain ")
        self.counts["ended drains"] += what.startswith("end drain ")
        recorded_intent = self.sim.objects.get((names.KIND, NAME), {}).get("status", {}).get("operation") or {}
        started = (recorded_intent.get("type"), recorded_intent.get("target"))
        if started != self.operation and (kind := KINDS.get(str(recorded_intent.get("type")))):
            self.counts[kind] += 1
        self.operation = started

    # ---- operators

    def start_operator(self, *, uses_lease: bool = True) -> None:
        """Starts an operator. Unless `uses_lease` is set, it acts without acquiring the Lease."""
        self.started_operators += 1
        image = "oarlock/node:test" if self.started_operators % 3 else "oarlock/node:0.7.1"

        def add_cache(direct: FakeKube) -> CachingClient:
            if not uses_lease:
                direct.operator_view.identity = ""
            cache = _FrozenCache(self.sim, direct.operator_view)
            return CachingClient(direct, cache, NamespaceAccess(lambda: self.sim.now))

        operator = self.sim.reconciler(f"operator-{self.started_operators}", image, wrap_kube=add_cache)
        if not uses_lease:
            operator._lease = _NoLease()  # type: ignore[assignment]  # it has the same calls
        self.operators.append(operator)

    async def reconcile(self, operator: Reconciler) -> None:
        self.counts["reconciles"] += 1
        self.sim.stale_reconciles_left = max(0, self.sim.stale_reconciles_left - 1)
        before = len(self.sim.writes) + len(self.sim.calls)
        try:
            await operator.reconcile(woken=self.rng.random() < 0.8)
        except Crash:
            self.counts["crashes"] += 1
            if operator in self.operators:
                self.operators.remove(operator)
            self.sim.now += 20.0
        except KubeError:
            self.counts["failed reconciles"] += 1
        self.counts["side effects"] += len(self.sim.writes) + len(self.sim.calls) - before

    async def run_reconciles(self, count: int, *, settle: float = 0.6) -> None:
        for _ in range(count):
            if self.rng.random() < settle:
                self.sim.settle()
            for _ in range(3):
                self.sim.step()
            self.sim.now += self.rng.choice((1.0, SECONDS_PER_RECONCILE, 40.0))
            if not self.operators:
                self.start_operator()
            await asyncio.gather(*(self.reconcile(operator) for operator in list(self.operators)))

    # ---- the scenario

    async def run(self, event_count: int = 10) -> None:
        """Runs the scenario. If it raises InvariantViolation, `events` lists the events up to the failure."""
        sim = self.sim
        await self.run_reconciles(12)
        for _ in range(event_count):
            if self.rng.random() < 0.4:
                sim.fault_rates = self.rng.choice(FAULT_PROFILES)
            event = self.rng.choice(EVENTS)
            self.counts["events"] += 1
            self.counts[event.__name__.strip("_").replace("_", " ")] += 1
            self.events.append(event.__name__)
            event(self)
            oracles.check_state(sim)
            await self.run_reconciles(self.rng.randint(1, 6))
        await self.heal()

    async def heal(self) -> None:
        """Heals all faults, and checks that the cluster converges (I24) and that the operator stops writing (I10)."""
        sim = self.sim
        sim.fault_rates = NO_FAULTS
        sim.down.clear()
        sim.cut_off.clear()
        sim.stuck.clear()
        sim.hold_commits = sim.lose_response = sim.lose_kube_response = False
        self.fill_zones()
        self.restore_admin_secret()
        for node in sim.node_names():
            sim.power_on(node)
            sim.uncordon(node)
        for ordinal in range(9):
            sim.hold_claim(ordinal, None)
        sim.annotate(names.PAUSED_ANNOTATION, None)
        sim.objects.pop(("PodDisruptionBudget", "everything"), None)
        if sim.objects.get(("Service", NAME), {}).get("metadata", {}).get("labels", {}).get("app") == "theirs":
            del sim.objects[("Service", NAME)]
        # The operator never retries an image that failed to start, so the repair needs a new tag.
        sim.edit(image="oarlock/node:0.9.0", resources=None, pod=None, hibernated=None)
        self.fix_storage_class()
        self.delete_broken_statefulset()
        self.operators = self.operators[:1]
        for operator in self.operators:
            if isinstance(operator._lease, _NoLease):
                self.operators = []
        self.events.append("heal")
        for _ in range(MAX_RECONCILES_TO_CONVERGE):
            sim.release_quarantines()
            await self.run_reconciles(1, settle=1.0)
            if not self.difference_from_spec():
                break
        else:
            raise InvariantViolation(
                f"I24: the cluster has not converged {MAX_RECONCILES_TO_CONVERGE} reconciles after healing: "
                f"{self.difference_from_spec()}"
            )
        for _ in range(MAX_ROUNDS_UNTIL_IDLE):  # Requested snapshots and the final status may still be pending.
            if not await self.idle_writes():
                break
        if written := await self.idle_writes():
            raise InvariantViolation(
                f"I10: the operator keeps writing although the cluster matches its spec: {written}"
            )

    async def idle_writes(self) -> list[str]:
        """Runs three reconciles without any event, and returns their writes to the API server."""
        before = len(self.sim.writes)
        for _ in range(3):
            self.sim.settle()
            self.sim.now += SECONDS_PER_RECONCILE
            await self.reconcile(self.operators[0])
        return self.sim.writes[before:]

    def difference_from_spec(self) -> str:
        """Describes how the cluster differs from its spec. Returns an empty string if it has converged."""
        sim, group = self.sim, self.sim.group()
        cluster = sim.objects[(names.KIND, NAME)]
        wanted = cluster["spec"]["replicas"]
        conditions = {c["type"]: c for c in cluster["status"].get("conditions", [])}
        members = sorted(names.ordinal_of_member(NAME, m.id) or 0 for m in group.voters) if group else []
        pods = [pod for (kind, _), pod in sim.objects.items() if kind == "Pod"]
        if group is None or members != list(range(wanted)) or group.learners or not group.committed:
            return f"expected {wanted} committed voters and no learners, found the voters {members}: {conditions}"
        if len(pods) != wanted or any(p["spec"]["containers"][0]["image"] != cluster["spec"]["image"] for p in pods):
            return f"expected {wanted} Pods that all run {cluster['spec']['image']}, found {len(pods)}: {conditions}"
        wanted_class = cluster["spec"]["storage"].get("storageClassName")
        claims = [sim.objects[("PersistentVolumeClaim", names.claim(NAME, ordinal))] for ordinal in range(wanted)]
        if wanted_class and any(claim["spec"]["storageClassName"] != wanted_class for claim in claims):
            return f"some PVCs do not have the storage class {wanted_class}: {conditions}"
        if cluster["status"].get("operation"):
            return f"the operation {cluster['status']['operation']} is unfinished: {conditions}"
        if conditions["Available"]["status"] != "True" or conditions["Progressing"]["status"] != "False":
            return str(conditions)
        if "True" in (conditions["Reconciling"]["status"], conditions["Stalled"]["status"]):
            return str(conditions)
        return ""

    # ---- helpers for events and for healing

    def may_lose(self, *ordinals: int) -> bool:
        """Returns whether a quorum of each voter set keeps its data if these members lose theirs."""
        group = self.sim.group()
        if group is None:
            return not any(disk.cluster_id for disk in self.sim.disks.values())
        for half in group.halves():
            healthy = {m.id for m in half if not oracles.lost(self.sim, m.id)}
            left = {id_ for id_ in healthy if names.ordinal_of_member(NAME, id_) not in ordinals}
            if len(left) < quorum(len(half)):
                return False
        return True

    def fill_zones(self) -> None:
        while self.empty_zones:
            self.sim.add_node(f"node-{self.sim.version}", self.empty_zones.pop())

    def fix_storage_class(self) -> None:
        """Changes the spec to an existing storage class if it names the missing class."""
        storage = self.sim.objects[(names.KIND, NAME)]["spec"]["storage"]
        if storage.get("storageClassName") == "missing":
            self.sim.edit(storage={**storage, "storageClassName": "fast"})

    def delete_broken_statefulset(self) -> None:
        """Deletes a StatefulSet that requests the missing storage class, so that the operator recreates it.

        The runbook prescribes this manual step if a disk is lost in that state.
        """
        key = ("StatefulSet", NAME)
        if key in self.sim.objects:
            claims = self.sim.objects[key]["spec"]["volumeClaimTemplates"]
            if claims[0]["spec"].get("storageClassName") == "missing":
                del self.sim.objects[key]

    def restore_admin_secret(self) -> None:
        """Restores the admin Secret from a member's token file, as a user must if its copy is deleted too."""
        sim, key = self.sim, ("Secret", names.admin_secret(NAME))
        known = [sim.tokens[pod["metadata"]["uid"]] for pod, _ in sim.running()]
        if known and key not in sim.objects and ("Secret", names.admin_copy(NAME)) not in sim.objects:
            data = {"token": base64.b64encode(known[0][0].encode()).decode()}
            sim.put({"apiVersion": "v1", "kind": "Secret", "metadata": {"name": key[1]}, "data": data})

    def ordinal(self) -> int:
        return self.rng.randrange(max(1, self.sim.objects[(names.KIND, NAME)]["spec"]["replicas"]))

    def pod(self) -> str:
        return names.pod(NAME, self.ordinal())


def _scale(scenario: Scenario) -> None:
    scenario.sim.scale(scenario.rng.choice((1, 2, 3, 3, 4, 5, 5, 7, 9)))


def _change_image(scenario: Scenario) -> None:
    scenario.sim.edit(image=scenario.rng.choice(IMAGES))


def _change_template(scenario: Scenario) -> None:
    scenario.sim.edit(**{"resources": None, "pod": None, **scenario.rng.choice(TEMPLATES)})


def _grow_volumes(scenario: Scenario) -> None:
    storage = dict(scenario.sim.objects[(names.KIND, NAME)]["spec"]["storage"])
    scenario.sim.edit(storage={**storage, "size": scenario.rng.choice(("1Gi", "2Gi", "5Gi"))})


def _change_class(scenario: Scenario) -> None:
    """Changes the storage class of a bootstrapped cluster, possibly to a class that does not exist."""
    cluster = scenario.sim.objects[(names.KIND, NAME)]
    if cluster["status"].get("bootstrap", {}).get("clusterID"):
        name = scenario.rng.choice(("standard", "fast", "slow", "missing"))
        scenario.sim.edit(storage={**cluster["spec"]["storage"], "storageClassName": name})


def _pause(scenario: Scenario) -> None:
    scenario.sim.annotate(names.PAUSED_ANNOTATION, scenario.rng.choice(("true", None)))


def _hibernate(scenario: Scenario) -> None:
    """Hibernates the cluster, or resumes it if it is hibernated."""
    scenario.sim.edit(hibernated=None if scenario.sim.objects[(names.KIND, NAME)]["spec"].get("hibernated") else True)


def _request_snapshot(scenario: Scenario) -> None:
    scenario.sim.annotate("oarlock.dev/snapshot-now", str(scenario.rng.randrange(1000)))


def _delete_pod(scenario: Scenario) -> None:
    scenario.sim.delete_pod(scenario.ordinal())


def _empty_disk(scenario: Scenario) -> None:
    if scenario.may_lose(ordinal := scenario.ordinal()):
        scenario.sim.empty_disk(ordinal)


def _corrupt_disk(scenario: Scenario) -> None:
    if scenario.may_lose(ordinal := scenario.ordinal()):
        disk = scenario.sim.disk_of(names.pod(NAME, ordinal))
        if disk is not None and disk.cluster_id:
            disk.corrupt = True


def _delete_claim(scenario: Scenario) -> None:
    if scenario.may_lose(ordinal := scenario.ordinal()):
        if scenario.rng.random() < 0.3:
            scenario.sim.hold_claim(ordinal)
        scenario.sim.delete_claim(ordinal)
        if scenario.rng.random() < 0.5:
            scenario.sim.delete_pod(ordinal)


def _release_claims(scenario: Scenario) -> None:
    for ordinal in range(9):
        scenario.sim.hold_claim(ordinal, None)


def _request_replacement(scenario: Scenario) -> None:
    group = scenario.sim.group()
    if group and scenario.may_lose(ordinal := scenario.ordinal()):
        for member in group.voters:
            if names.ordinal_of_member(NAME, member.id) == ordinal:
                scenario.sim.annotate("oarlock.dev/replace", member.id)


def _stop_member(scenario: Scenario) -> None:
    scenario.sim.down.add(scenario.pod())


def _cut_off(scenario: Scenario) -> None:
    scenario.sim.cut_off.add(scenario.pod())


def _heal_members(scenario: Scenario) -> None:
    scenario.sim.down.clear()
    scenario.sim.cut_off.clear()


def _change_leader(scenario: Scenario) -> None:
    group = scenario.sim.group()
    if group and group.leader:
        scenario.sim.lead(group, scenario.rng.choice(sorted(m.id for m in group.voters)))


def _hold_commits(scenario: Scenario) -> None:
    scenario.sim.hold_commits = scenario.rng.random() < 0.4


def _power_off(scenario: Scenario) -> None:
    scenario.sim.power_off(scenario.rng.choice(scenario.sim.node_names()))


def _power_on(scenario: Scenario) -> None:
    scenario.fill_zones()
    for node in scenario.sim.node_names():
        scenario.sim.power_on(node)
    scenario.sim.now += 400.0 * scenario.rng.randrange(2)


def _lose_node(scenario: Scenario) -> None:
    """Deletes a Node permanently. A new Node joins its zone, immediately or later."""
    sim = scenario.sim
    if len(sim.node_names()) < 2:
        return
    node = scenario.rng.choice(sim.node_names())
    bound = {
        names.ordinal_of_claim(NAME, claim["metadata"]["name"]) or 0
        for (kind, _), claim in sim.objects.items()
        if kind == "PersistentVolumeClaim"
        and (volume := sim.objects.get(("PersistentVolume", claim["spec"].get("volumeName", ""))))
        and oracles.host_of(volume) == node
    }
    if scenario.may_lose(*bound):
        scenario.empty_zones.append(sim.zone_of(node))
        sim.delete_node(node)
        if not sim.network_disks:  # With network disks, the zone and its volumes stay without a Node for a while.
            scenario.fill_zones()


def _drain(scenario: Scenario) -> None:
    scenario.sim.drain(scenario.rng.choice(scenario.sim.node_names()))


def _uncordon(scenario: Scenario) -> None:
    for node in scenario.sim.node_names():
        scenario.sim.uncordon(node)


def _recreate_cluster(scenario: Scenario) -> None:
    sim = scenario.sim
    spec = dict(sim.objects[(names.KIND, NAME)]["spec"])
    owned = any(
        key[0] == "PersistentVolumeClaim" and child["metadata"].get("ownerReferences")
        for key, child in sim.objects.items()
    )
    if owned or (sim.group() is not None and not scenario.may_lose()):
        return
    scenario.fix_storage_class()
    spec["storage"] = sim.objects[(names.KIND, NAME)]["spec"]["storage"]
    sim.delete_cluster(orphan=scenario.rng.random() < 0.3)
    sim.make_cluster(spec.pop("replicas"), spec)
    scenario.operators.clear()


def _recreate_cluster_without_first_volume(scenario: Scenario) -> None:
    """Deletes the RaftCluster and the PVC of Pod 0, and recreates the RaftCluster over the remaining volumes."""
    sim = scenario.sim
    if sim.group() is None or not scenario.may_lose(0):
        return
    spec = dict(sim.objects[(names.KIND, NAME)]["spec"])
    if spec["storage"]["retention"]["whenDeleted"] != "Retain":
        return
    scenario.fix_storage_class()
    spec["storage"] = sim.objects[(names.KIND, NAME)]["spec"]["storage"]
    sim.delete_cluster()
    sim.hold_claim(0, None)
    sim.delete_claim(0)
    sim.make_cluster(spec.pop("replicas"), spec)
    scenario.operators.clear()


def _create_conflicting_service(scenario: Scenario) -> None:
    """Replaces the cluster's Service with another application's Service of the same name."""
    meta = {"name": NAME, "namespace": "default", "labels": {"app": "theirs"}}
    if ("Service", NAME) in scenario.sim.objects:
        del scenario.sim.objects[("Service", NAME)]
        scenario.sim.managed.pop(("Service", NAME, names.MANAGER), None)
    scenario.sim.put({"apiVersion": "v1", "kind": "Service", "metadata": meta, "spec": {"ports": []}})


def _rotate_the_token(scenario: Scenario) -> None:
    scenario.sim.annotate(names.ROTATE_ANNOTATION, str(scenario.rng.randrange(1000)))


def _prune_the_secret(scenario: Scenario) -> None:
    """Deletes the admin Secret, and sometimes its copy, as a deployment tool that prunes unknown objects does."""
    for name in (names.admin_secret(NAME), names.admin_copy(NAME))[: 1 + (scenario.rng.random() < 0.2)]:
        scenario.sim.objects.pop(("Secret", name), None)
        scenario.sim.managed.pop(("Secret", name, names.MANAGER), None)


def _second_budget(scenario: Scenario) -> None:
    """Creates a second PodDisruptionBudget that selects every Pod, or deletes it if it exists."""
    key = ("PodDisruptionBudget", "everything")
    if key in scenario.sim.objects:
        del scenario.sim.objects[key]
        return
    spec = {"maxUnavailable": 1, "selector": {}}
    scenario.sim.put({"apiVersion": "policy/v1", "kind": key[0], "metadata": {"name": key[1]}, "spec": spec})


def _restart_operator(scenario: Scenario) -> None:
    """Stops all operators between two reconciles. A new operator starts a minute later."""
    scenario.operators.clear()
    scenario.sim.now += 60.0


def _second_operator(scenario: Scenario) -> None:
    """Starts a second operator, which may have a different default image and may ignore the Lease."""
    if len(scenario.operators) < 2:
        scenario.start_operator(uses_lease=scenario.rng.random() < 0.6)


EVENTS: tuple[Callable[[Scenario], None], ...] = (
    *(_scale, _scale, _scale, _change_image, _change_image, _change_template, _grow_volumes, _pause),
    *(_hibernate, _hibernate, _change_class, _change_class),
    *(_request_snapshot, _delete_pod, _delete_pod, _empty_disk, _corrupt_disk, _delete_claim, _release_claims),
    *(
        _request_replacement,
        _stop_member,
        _cut_off,
        _heal_members,
        _heal_members,
        _change_leader,
        _hold_commits,
        _power_off,
        _power_on,
        _lose_node,
    ),
    *(
        _drain,
        _uncordon,
        _recreate_cluster,
        _recreate_cluster_without_first_volume,
        _create_conflicting_service,
        _second_budget,
    ),
    *(_rotate_the_token, _prune_the_secret, _restart_operator, _second_operator),
)


def quiet_logs() -> None:
    """Disables the operator's logging, which would otherwise take most of the run time."""
    structlog.configure(wrapper_class=structlog.make_filtering_bound_logger(logging.CRITICAL))


def steps(counts: Counter[str]) -> int:
    return counts["background steps"] + counts["reconciles"] + counts["side effects"] + counts["events"]


def run_scenario(seed: int, counts: Counter[str] | None = None) -> Scenario:
    """Runs the scenario of a seed. Raises InvariantViolation if a check fails."""
    scenario = Scenario(seed, counts if counts is not None else Counter())
    asyncio.run(scenario.run())
    return scenario
