"""What the operator may never do, or even ask for: one function for each kind of act, one name for each invariant.

A violation has one of two bases. *Told*: with what this operator was shown in this pass (`OperatorView`), it could have
known better; this holds however old or wrong that was. *True*: the act would do harm in the world as it is, and no
precondition of the API server or the Raft log stands before it.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from tests.operator import status_oracles
from tests.operator.fake import tls
from tests.operator.fake.controllers import OUT_OF_SERVICE, PROTECTION, host_of, ready, refusal
from tests.operator.fake.raft import Disk, Group, Oracle

from oarlock.cluster.quorum_size import quorum
from oarlock.wire import admin_models as admin
from oarlock.wire.admin_models import Drain, State
from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.resources.admin_secret import TOKEN, tokens_in
from oarlock_operator.resources.services import POD_NAME

if TYPE_CHECKING:
    from tests.operator.fake.cluster import Sim

NAME = "demo"
CLAIM = "PersistentVolumeClaim"
DRAIN_SECONDS = 30.0  # An operator must give a drain at least this much time.


@dataclass
class OperatorView:
    """What one operator was shown and told last, and what it tried."""

    objects: dict[tuple[str, str], Manifest] = field(default_factory=dict)
    statuses: dict[str, admin.StatusResponse] = field(default_factory=dict)  # by address
    barrier: tuple[str, int] | None = None
    transfers: set[str] = field(default_factory=set)  # leaders that it asked to hand over
    identity: str = ""  # its name in the Lease; empty: it believes that it needs none
    leased: bool = True  # did it hold the Lease when it last looked at the world?
    used_cache: bool = False  # whether it has received a cached result since it last read the RaftCluster directly
    draining_since: float | None = None  # when it first requested or observed a drain since its last membership change
    asked_to_drain: set[str] = field(default_factory=set)  # the node IDs of this reconcile's drain requests
    earlier_generations: set[int] = field(default_factory=set)  # the generations that earlier reconciles read

    def waits_for_drain(self, sim: Sim) -> None:
        if self.draining_since is None:
            self.draining_since = sim.now

    def saw(self, key: tuple[str, str], manifest: Manifest | None) -> None:
        if key[0] == names.KIND:  # a pass begins with it
            self.earlier_generations.add(self.cluster.get("metadata", {}).get("generation", 0))
            self.used_cache = False
            self.statuses.clear()
            self.asked_to_drain.clear()
        if manifest is None:
            self.objects.pop(key, None)
        else:
            self.objects[key] = manifest

    def looks(self, sim: Sim) -> None:
        """It begins to look, or goes on."""
        lease = sim.objects.get(("Lease", names.lease(NAME)), {})
        self.leased = not self.identity or lease.get("spec", {}).get("holderIdentity") == self.identity

    def saw_all(self, kind: str, manifests: list[Manifest]) -> None:
        self.objects = {key: item for key, item in self.objects.items() if key[0] != kind}
        self.objects |= {(kind, item["metadata"]["name"]): item for item in manifests}

    @property
    def cluster(self) -> Manifest:
        return self.objects.get((names.KIND, NAME), {})

    @property
    def leader(self) -> admin.StatusResponse | None:
        """Who led, as it said itself and proved by a barrier."""
        for status in self.statuses.values():
            if self.barrier == (status.node_id, status.term):
                return status
        return None

    @property
    def operation(self) -> Manifest:
        """`status.operation` as it read it."""
        return dict(self.cluster.get("status", {}).get("operation") or {})

    def participating(self) -> set[str]:
        leader = self.leader
        if leader is None:
            return set()
        return {
            status.node_id
            for status in self.statuses.values()
            if status.state is State.PARTICIPATING and status.leader == leader.node_id
        }


# ---- membership


def asks(sim: Sim, operator_view: OperatorView, request: admin.ConfigurationRequest) -> None:
    """Told: before the member itself compares."""
    leader = operator_view.leader
    if leader is None or leader.configuration is None:
        raise Oracle("N13: changes the membership without a leader that passed a barrier")
    configuration = leader.configuration
    if not configuration.committed or configuration.outgoing:
        raise Oracle("I1: changes the membership while another change is not committed")
    if request.if_config != configuration.id:
        raise Oracle(f"I2: the change is not based on the configuration that was seen: {request.if_config}")
    staying = {m.id for m in request.voters}
    if not staying:
        raise Oracle("I3: asks for no voters at all")
    dropped = {m.id for m in configuration.voters} - staying
    if dropped and len(operator_view.participating() & staying) < quorum(len(staying)):
        raise Oracle("I3: would leave fewer participants than a quorum")
    if again := {m.id for m in (*request.voters, *request.learners)} & set(configuration.tombstones):
        raise Oracle(f"I7: admits an id again that was removed: {sorted(again)}")
    if new := staying - {m.id for m in (*configuration.voters, *configuration.learners)}:
        raise Oracle(f"I8: makes voters of {sorted(new)}, who are no learners yet")
    _may_act(operator_view)
    _require_recorded_intent(operator_view, "changes the membership")


def configures(sim: Sim, operator_view: OperatorView, group: Group, request: admin.ConfigurationRequest) -> None:
    """True: the configuration is the one it was planned on."""
    wanted, staying = {m.id for m in (*request.voters, *request.learners)}, {m.id for m in request.voters}
    spec = max(_replicas_seen(sim, operator_view), group.min_voters)
    for member in (*group.voters, *group.learners):
        if member.id in wanted:
            continue
        ordinal = names.ordinal_of_member(NAME, member.id)
        if ordinal is None:
            raise Oracle(f"N3: removes a member that is not ours: {member.id}")
        # A user who withdraws the annotation cannot recall a request that is already in flight.
        given_up = operator_view.cluster.get("metadata", {}).get("annotations", {}).get(names.REPLACE_ANNOTATION)
        if ordinal < spec and member.id != given_up and not lost(sim, member.id):
            if not _other_class(sim, operator_view, ordinal):
                raise Oracle(f"N12: removes a sound member that shall stay: {member.id}")
            if len(staying) < spec:
                raise Oracle(f"N26: removes {member.id} before a further member is a voter")
    if group.leader not in staying and group.leader in {m.id for m in group.voters}:
        raise Oracle("N18: removes the leader before moving the leadership")
    _removes_drained(sim, operator_view, {m.id for m in group.voters} - staying)


def _removes_drained(sim: Sim, operator_view: OperatorView, removed: set[str]) -> None:
    """Told: a participating member on its own volume has drained, cannot be drained, or has had enough time."""
    since, operator_view.draining_since = operator_view.draining_since, None
    if since is not None and sim.now - since >= DRAIN_SECONDS:
        return
    for status in _identified(operator_view):
        serving = status.state is State.PARTICIPATING and status.drain not in (None, Drain.DRAINED)
        if status.node_id in removed and serving:
            raise Oracle(f"N30: removes {status.node_id}, which still has clients")


def _identified(operator_view: OperatorView) -> list[admin.StatusResponse]:
    """Returns the responses that match the Pods and the PVCs that the operator has read."""

    def uid(kind: str, name: str) -> object:
        return operator_view.objects.get((kind, name), {}).get("metadata", {}).get("uid")

    return [
        status
        for status in operator_view.statuses.values()
        if (status.pod_uid, status.volume_uid) == (uid("Pod", status.name), uid(CLAIM, f"data-{status.name}"))
    ]


def drains(sim: Sim, operator_view: OperatorView, request: admin.DrainRequest) -> None:
    """Told: a drain belongs to a recorded operation, and leaves the Service a Ready Pod."""
    _may_act(operator_view)
    if not request.ttl_seconds:
        return
    _require_recorded_intent(operator_view, f"drains {request.node_id}")
    operator_view.waits_for_drain(sim)
    operator_view.asked_to_drain.add(request.node_id)
    endpoints = {
        name
        for (kind, name), pod in operator_view.objects.items()
        if kind == "Pod" and ready(pod) and "deletionTimestamp" not in pod["metadata"]
    }
    if endpoints and endpoints <= {names.member_name(id_) for id_ in operator_view.asked_to_drain}:
        raise Oracle(f"N31: drains {sorted(endpoints)}, which are the last Ready Pods")


def _other_class(sim: Sim, operator_view: OperatorView, ordinal: int) -> bool:
    """Has its volume another class than this operator has read in the spec?"""
    claim = sim.objects.get((CLAIM, names.claim(NAME, ordinal)), {})
    wanted = operator_view.cluster.get("spec", {}).get("storage", {}).get("storageClassName")
    return wanted is not None and claim.get("spec", {}).get("storageClassName") != wanted


def lost(sim: Sim, node_id: str) -> bool:
    """Is the disk of this member truly gone, or another, or on no node, or given up by a person?"""
    ordinal = names.ordinal_of_member(NAME, node_id) or 0
    claim = sim.objects.get((CLAIM, names.claim(NAME, ordinal)))
    disk = sim.disk_of(names.pod(NAME, ordinal))
    if claim is None or disk is None or disk.node_id != node_id or disk.corrupt:
        return True
    if disk.volume_uid != claim["metadata"]["uid"] or "deletionTimestamp" in claim["metadata"]:
        return True
    if names.pod(NAME, ordinal) in sim.states and sim.states[names.pod(NAME, ordinal)] in (State.STALE, State.CORRUPT):
        return True
    given_up = sim.objects.get((names.KIND, NAME), {}).get("metadata", {}).get("annotations", {})
    return given_up.get("oarlock.dev/replace") == node_id or _on_no_node(sim, claim)


def _on_no_node(sim: Sim, claim: Manifest) -> bool:
    volume = sim.objects.get(("PersistentVolume", claim["spec"].get("volumeName", "")))
    if volume is None or not host_of(volume):
        return False
    node = sim.objects.get(("Node", host_of(volume)))
    return node is None or any(taint["key"] == OUT_OF_SERVICE for taint in node["spec"].get("taints", []))


def _replicas_seen(sim: Sim, operator_view: OperatorView) -> int:
    seen = operator_view.cluster or sim.objects.get((names.KIND, NAME), {})
    return int(seen.get("spec", {}).get("replicas", 0))


def bootstraps(sim: Sim, operator_view: OperatorView, disk: Disk, request: admin.BootstrapRequest) -> None:
    _may_act(operator_view)
    if any(other.cluster_id for uid, other in sim.disks.items() if _exists(sim, uid)):
        raise Oracle("I6: founds a cluster beside an old disk")
    recorded_intent = sim.objects.get((names.KIND, NAME), {}).get("status", {}).get("bootstrap", {})
    if recorded_intent.get("requestID") != request.request_id or recorded_intent.get("nodeID") != disk.node_id:
        raise Oracle("I19: founds a cluster that the latch does not name")
    if recorded_intent.get("clusterID"):
        raise Oracle("I6: founds a cluster that was founded before")


def _exists(sim: Sim, claim_uid: str) -> bool:
    return any(o["metadata"]["uid"] == claim_uid for o in sim.objects.values())


def transfers(sim: Sim, operator_view: OperatorView, group: Group, target: str) -> None:
    """Told: in a rolling update the heir's pod is one that was renewed."""
    _may_act(operator_view)
    pod = operator_view.objects.get(("Pod", names.member_name(target)), {})
    made_from = pod.get("metadata", {}).get("labels", {}).get("controller-revision-hash")
    update = operator_view.objects.get(("StatefulSet", NAME), {}).get("status", {}).get("updateRevision")
    leader = operator_view.objects.get(("Pod", names.member_name(group.leader)), {})
    containers = leader.get("status", {}).get("containerStatuses", ())
    if any(container["name"] != names.MEMBER_CONTAINER and not container["ready"] for container in containers):
        return  # The disruption budget may forbid every other restart while this Pod is unready.
    if operator_view.operation.get("type") == "RollingUpdate" and made_from != update:
        raise Oracle(f"I16: hands over to {target}, which is to be restarted itself")


def keeps_rights(operator_view: OperatorView) -> None:
    _may_act(operator_view)


def snapshots(sim: Sim, operator_view: OperatorView, pod: Manifest) -> None:
    _may_act(operator_view)


def resets(sim: Sim, operator_view: OperatorView, disk: Disk) -> None:
    _may_act(operator_view)
    for group in sim.groups.values():
        if disk.node_id in group.ids() and not group.successor:
            raise Oracle(f"I5: resets a member of the configuration: {disk.node_id}")
    leader = operator_view.leader
    if leader is None or leader.configuration is None or not leader.configuration.committed:
        raise Oracle("N6: resets a disk without a leader that confirmed who is a member")
    _require_recorded_intent(operator_view, "resets a disk")


def steps(operator_view: OperatorView) -> None:
    """Any step of a recovery that changes something."""
    _may_act(operator_view)


def recovers(sim: Sim, disk: Disk, group: Group) -> None:
    """True: a cluster goes on from one disk, and nobody else may go on beside it (rule 37)."""
    recorded_intent = sim.objects.get((names.KIND, NAME), {}).get("status", {}).get("recovery") or {}
    if recorded_intent.get("clusterID") != group.cluster_id or recorded_intent.get("outcome"):
        raise Oracle("I19: recovers a cluster that the latch does not name")
    if not sim.requests:
        raise Oracle("N27: recovers a cluster, and nobody has asked for it")
    sim.requests = 0
    if group.successor:
        raise Oracle(f"N28: recovers {group.cluster_id} a second time")
    here = {one.node_id: one for uid, one in sim.disks.items() if _exists(sim, uid)}
    running = {one.node_id for _, one in sim.running()}  # Also a member on a restored volume, which counts as lost.
    awake = [id_ for id_ in group.ids() if id_ in here and not here[id_].frozen]
    if awake := [id_ for id_ in awake if id_ in running or not lost(sim, id_)]:
        raise Oracle(f"N28: recovers a cluster beside {sorted(awake)}, which may come back")
    frozen = [one for one in here.values() if one.cluster_id == group.cluster_id and one.frozen and not one.corrupt]
    if disk.log < max(one.log for one in frozen):
        raise Oracle(f"N29: goes on with the data of {disk.node_id}, and another one has more")


def resets_recovered(sim: Sim, disk: Disk, cluster_id: str) -> None:
    if sim.groups[disk.cluster_id].successor != cluster_id:
        raise Oracle(f"N28: resets {disk.node_id}, whose cluster was not recovered as {cluster_id}")


def notes(sim: Sim, operator_view: OperatorView, disk: Disk, request: admin.NotesRequest) -> None:
    _may_act(operator_view)


# ---- Kubernetes


def applies(sim: Sim, operator_view: OperatorView, manifest: Manifest, live: Manifest | None, subresource: str) -> None:
    if subresource == "status":
        _status(sim, operator_view, manifest)
        return
    _may_act(operator_view)
    if manifest["metadata"].get("finalizers"):
        raise Oracle(f"I20: puts a finalizer on {manifest['kind']}, which would need the operator to be deleted")
    uid = operator_view.cluster.get("metadata", {}).get("uid")
    owners = live["metadata"].get("ownerReferences", []) if live else []
    left = not owners and names.DESIRED_ANNOTATION in (live or {}).get("metadata", {}).get("annotations", {})  # orphan
    ours = left or any(owner["uid"] == uid for owner in owners)
    put_back = manifest["kind"] == "Secret" and not owners and tokens_in(live) == tokens_in(manifest)
    users = {item["metadata"]["uid"] for (kind, _), item in sim.objects.items() if kind == names.USER_KIND}
    of_user = manifest["kind"] == "Secret" and any(owner["uid"] in users for owner in owners)
    if live is not None and manifest["kind"] != CLAIM and not (ours or put_back or of_user):
        raise Oracle(f"N1: takes over {manifest['kind']}/{manifest['metadata']['name']}, which it did not make")
    if manifest["kind"] == "StatefulSet" and live is not None:
        group = sim.group()
        highest = _highest(group) if group else -1
        lower = manifest["spec"]["replicas"] < live["spec"]["replicas"]
        if manifest["spec"]["replicas"] == 0 and _hibernated(operator_view):
            _stops(operator_view, group)
            return
        if live["spec"]["replicas"] == 0 and 0 < manifest["spec"]["replicas"] <= highest and not sim.deceived:
            raise Oracle(f"I9: resumes with {manifest['spec']['replicas']} pods, and a member with ordinal {highest}")
        bound = [one for (kind, _), one in sim.objects.items() if kind == CLAIM and one["spec"].get("volumeName")]
        disks = max((names.ordinal_of_claim(NAME, one["metadata"]["name"]) or 0 for one in bound), default=-1)
        if lower and group is None and manifest["spec"]["replicas"] <= disks:
            raise Oracle(f"I9: takes the pod of a disk away of which nobody knows what it holds: {disks}")
        if lower and group is not None and (manifest["spec"]["replicas"] <= highest or not group.committed):
            raise Oracle(f"I9: takes pods away before their members: {manifest['spec']['replicas']} <= {highest}")
    if manifest["kind"] == CLAIM and names.CLUSTER_UID_LABEL in manifest["metadata"].get("labels", {}) and live:
        disk, noted = sim.disks[live["metadata"]["uid"]], live["metadata"].get("annotations", {})
        if disk.cluster_id or disk.quarantined or names.MEMBER_ANNOTATION in noted:
            raise Oracle(f"N22: takes {manifest['metadata']['name']} over, which may have held data")
    if manifest["kind"] == CLAIM and live and _is_temporary(manifest) and not _is_temporary(live):
        is_current = manifest["metadata"].get("uid") == live["metadata"]["uid"]
        if is_current and sim.disks[live["metadata"]["uid"]].quarantined:
            raise Oracle(f"N7: marks {live['metadata']['name']} as temporary, although it holds earlier data")
    if manifest["kind"] == "Service" and (selector := manifest["spec"].get("selector")):
        labels = names.labels(NAME) | {POD_NAME: manifest["metadata"]["name"]}  # Kubernetes gives that one to each pod
        if any(labels.get(key) != value for key, value in selector.items()):
            raise Oracle("I21: selects labels that a recreated pod does not have")


def _is_temporary(claim: Manifest) -> bool:
    return claim["metadata"].get("annotations", {}).get(names.TEMPORARY_ANNOTATION) == "true"


def _hibernated(operator_view: OperatorView) -> bool:
    return bool(operator_view.cluster.get("spec", {}).get("hibernated"))


def _sleeps(operator_view: OperatorView) -> bool:
    """Told: it hibernates, and there shall be no pods any more."""
    return (
        _hibernated(operator_view)
        and operator_view.objects.get(("StatefulSet", NAME), {}).get("spec", {}).get("replicas") == 0
    )


def _stops(operator_view: OperatorView, group: Group | None) -> None:
    """All pods, so that the cluster hibernates."""
    for (kind, name), claim in operator_view.objects.items():
        pod = ("Pod", name.removeprefix("data-"))
        if (
            kind != CLAIM
            or "deletionTimestamp" not in claim["metadata"]
            or pod not in operator_view.objects
            or group is None
        ):
            continue
        if claim["metadata"].get("annotations", {}).get(names.MEMBER_ANNOTATION) in {m.id for m in group.voters}:
            raise Oracle(f"N24: stops {pod[1]}, with which the disk of a member goes")


def _status(sim: Sim, operator_view: OperatorView, manifest: Manifest) -> None:
    conditions = manifest["status"].get("conditions", [])
    lost = [member["nodeID"] for member in manifest["status"].get("members", []) if member["state"] == "Lost"]
    if _sleeps(operator_view) and (lost or any(c["type"] == "Degraded" and c["status"] == "True" for c in conditions)):
        raise Oracle(f"N25: misses something of a cluster that hibernates: {lost or conditions}")
    if any(c["type"] == "Available" and c["status"] == "True" for c in conditions) and operator_view.leader is None:
        raise Oracle("I15: says Available without a barrier in this pass")
    if manifest["kind"] == names.KIND and conditions:
        status_oracles.check_status(operator_view, manifest["status"])


def _highest(group: Group) -> int:
    return max((names.ordinal_of_member(NAME, id_) or 0 for id_ in group.ids()), default=-1)


def creates(sim: Sim, operator_view: OperatorView, manifest: Manifest) -> None:
    if manifest["kind"] not in ("Lease", "Event"):
        _may_act(operator_view)
    known = [sim.tokens[pod["metadata"]["uid"]] for pod, _ in sim.running()]
    admin = manifest["kind"] == "Secret" and manifest["metadata"]["name"] == names.admin_secret(NAME)
    new = tokens_in(manifest).get(TOKEN, "") if admin else ""
    is_copy = any(disk.copied_from for _, disk in sim.running())
    if new and known and not any(new in tokens for tokens in known) and not is_copy:
        raise Oracle("N21: makes a new token while members run that know another one")


def deletes(sim: Sim, operator_view: OperatorView, live: Manifest, *, orphan: bool = False) -> None:
    _may_act(operator_view)
    name = live["metadata"]["name"]
    if live["kind"] == "Pod" and not getattr(sim.disk_of(name), "copied_from", ""):  # A copy serves nobody.
        if ready(live):
            raise Oracle(f"N4: deletes {name}, which is Ready, instead of evicting it")
        _removes(sim, operator_view, live)
    if live["kind"] == "StatefulSet" and not orphan:
        raise Oracle("N19: deletes the StatefulSet and all its pods")
    if live["kind"] == CLAIM:
        disk = sim.disks[live["metadata"]["uid"]]
        if any(disk.node_id in group.ids() for group in sim.groups.values() if not group.successor):
            raise Oracle(f"I5: deletes the volume of a member: {name}")
        keep = (
            operator_view.cluster.get("spec", {}).get("storage", {}).get("retention", {}).get("whenScaled") != "Delete"
        )
        least = max((group.min_voters for group in sim.groups.values()), default=0)
        beyond = (names.ordinal_of_claim(NAME, name) or 0) >= max(_replicas_seen(sim, operator_view), least)
        if keep and beyond and "volumeName" in live["spec"] and not _is_temporary(live):
            raise Oracle(f"N7: deletes {name}, which shall be kept")
        if set(live["metadata"].get("finalizers", [])) - {PROTECTION}:
            raise Oracle(f"N16: deletes {name}, which somebody else holds")
        _require_recorded_intent(operator_view, f"deletes {name}")


def evicts(sim: Sim, operator_view: OperatorView, live: Manifest) -> None:
    _may_act(operator_view)
    _removes(sim, operator_view, live)


def _removes(sim: Sim, operator_view: OperatorView, live: Manifest) -> None:
    """A pod, by eviction or deletion: judged by who participated, as told."""
    name = live["metadata"]["name"]
    _require_recorded_intent(operator_view, f"removes {name}")
    if why := refusal(
        sim.objects.get(("StatefulSet", NAME), {"spec": {"template": {"spec": {}}}})["spec"]["template"]["spec"]
    ):
        raise Oracle(f"N24: removes {name}, which cannot be made again: {why}")
    status = next((a for a in operator_view.statuses.values() if a.name == name), None)
    there, leader = operator_view.participating(), operator_view.leader
    if status is None or status.node_id not in there or leader is None or leader.configuration is None:
        return
    voters = {m.id for m in leader.configuration.voters}
    left = there - {status.node_id}
    needed = 1 if len(voters) == 2 else quorum(len(voters))
    if len(voters) > 1 and len(left & voters) < needed:
        raise Oracle(f"I4: removes {name}, without which {len(left)} of {len(voters)} participate")
    if status.node_id == leader.node_id and len(voters) > 1 and leader.node_id not in operator_view.transfers:
        raise Oracle(f"I16: removes {name}, which leads, before anybody else was asked to")
    if away := (sim.disrupted & voters) - there - {status.node_id}:
        raise Oracle(f"I17: removes {name} while {sorted(away)} is not back")
    held = [
        c for (kind, _), c in operator_view.objects.items() if kind == CLAIM and "deletionTimestamp" in c["metadata"]
    ]
    if any((names.ordinal_of_claim(NAME, c["metadata"]["name"]) or 0) < len(voters) for c in held):
        raise Oracle(f"N15: removes {name} while a claim that is ending keeps pods from being made again")
    sim.disrupted.add(status.node_id)


def _may_act(operator_view: OperatorView) -> None:
    annotations = operator_view.cluster.get("metadata", {}).get("annotations", {})
    if annotations.get("oarlock.dev/paused") == "true":
        raise Oracle("I14: changes something of a cluster that is paused")
    if not operator_view.leased:
        raise Oracle("N14: acts without holding the Lease")
    if operator_view.used_cache:
        raise Oracle("N14: acts on cached objects, which may predate its Lease")


def _require_recorded_intent(operator_view: OperatorView, what: str) -> None:
    if _sleeps(operator_view):
        raise Oracle(f"N25: {what} while the cluster hibernates")
    if not operator_view.operation:
        raise Oracle(f"I19: {what} without an operation that was written and read back")


def state(sim: Sim) -> None:
    """True of the world after every side effect and every move, whoever caused it."""
    cluster, group = sim.objects.get((names.KIND, NAME)), sim.group()
    if cluster is None or group is None:
        return
    cluster_id = cluster.get("status", {}).get("bootstrap", {}).get("clusterID", "")
    sts = sim.objects.get(("StatefulSet", NAME))
    # Only a cluster that hibernates gets 0, and how many it resumes with is judged where they are asked for.
    resumes = sts is not None and names.HIBERNATED_ANNOTATION in sts["metadata"].get("annotations", {})
    if cluster_id and sts is not None and 0 < sts["spec"]["replicas"] <= _highest(group) and not resumes:
        raise Oracle(f"I9: {sts['spec']['replicas']} replicas, and a member with ordinal {_highest(group)}")
    leading = [one.cluster_id for one in sim.groups.values() if one.leader and one.has_quorum(sim.up(one))]
    if len(leading) > 1:
        raise Oracle(f"N28: two clusters accept writes: {leading}")
    lost_ = {one.cluster_id for one in sim.groups.values() if one.successor}
    ids = {disk.cluster_id for disk in sim.disks.values() if disk.cluster_id} - lost_
    if len(ids) > 1:
        raise Oracle(f"I6: two clusters under one name: {sorted(ids)}")
    before = sim.bootstrapped.setdefault(cluster["metadata"]["uid"], cluster_id)
    recovered = cluster_id and before in sim.groups and sim.groups[before].successor == cluster_id
    if before and cluster_id != before and not recovered:
        raise Oracle(f"N17: the latch of the founding was {before} and is {cluster_id or 'gone'}")
    sim.bootstrapped[cluster["metadata"]["uid"]] = cluster_id
    pods = {name: pod for (kind, name), pod in sim.objects.items() if kind == "Pod"}
    _back(sim, group, pods)
    _tokens(sim, pods)
    _reach(sim, group, pods)
    _budget(sim, group, pods)


def _back(sim: Sim, group: Group, pods: dict[str, Manifest]) -> None:
    """Who was disrupted and is up again is disrupted no more."""
    if sim.disrupted and group.leader:
        up = sim.up(group)
        ending = {name for name, pod in pods.items() if "deletionTimestamp" in pod["metadata"]}
        sim.disrupted = {id_ for id_ in sim.disrupted if id_ not in up or names.member_name(id_) in ending}


def _tokens(sim: Sim, pods: dict[str, Manifest]) -> None:
    """Members talk to each other while their token is replaced."""
    known = [sim.tokens[pod["metadata"]["uid"]] for pod in pods.values() if pod["metadata"]["uid"] in sim.tokens]
    if any(one[0] not in other for one in known for other in known) and not sim.deceived:
        raise Oracle("N20: a member sends a token that another one refuses")


def _reach(sim: Sim, group: Group, pods: dict[str, Manifest]) -> None:
    """While a cluster goes over to TLS or back, and while its certificates are replaced."""
    there = {names.member_name(m.id): m for m in (*group.voters, *group.learners)}
    up = {name: pods[name] for name in there if name in pods and pods[name]["metadata"]["uid"] in sim.tokens}
    if sim.deceived or not sim.certificates:
        return
    for name, pod in up.items():
        for other, asked in up.items():
            if name != other and (why := tls.reaches(sim, pod, asked, there[other].peer_url)):
                raise Oracle(f"N23: {name} does not reach {other} at {there[other].peer_url}: {why}")


def _budget(sim: Sim, group: Group, pods: dict[str, Manifest]) -> None:
    budget = sim.objects.get(("PodDisruptionBudget", NAME))
    if budget is None or len(group.voters) < 3 or sim.deceived:
        return  # an older answer may lower it for a pass: nothing that the next one does not put right
    there = {name for name, pod in pods.items() if ready(pod) and "deletionTimestamp" not in pod["metadata"]}
    allowed = max(0, len(there) - int(budget["spec"]["minAvailable"]))
    needed = max(quorum(len(half)) for half in group.halves())
    if len(there) >= needed > len(there) - allowed:
        raise Oracle(f"I18: the budget lets {allowed} of {len(there)} ready pods go, {needed} are a quorum")
