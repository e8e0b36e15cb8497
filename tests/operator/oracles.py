"""Checks the operator's invariants. The fake API server and members call a checker before each change takes effect.

A checker raises `InvariantViolation`. The message starts with the invariant's ID, such as I5 or N12, which mutants list
in `caught_by`. A checker uses one or both of these sources:

* The operator's view (`OperatorView`) has the objects and responses that the operator received. An action must be
  justified by them, even if they are stale.
* The actual state (`Sim`) shows whether an action does harm. It is checked for requests that the preconditions of the
  API server or of the member have not rejected.
"""

from dataclasses import dataclass, field
from itertools import combinations
from typing import TYPE_CHECKING

from tests.operator import status_oracles
from tests.operator.fake import tls
from tests.operator.fake.controllers import OUT_OF_SERVICE, PROTECTION, host_of, list_counted, ready, refusal
from tests.operator.fake.raft import Disk, Group, InvariantViolation

from oarlock.cluster.quorum_size import quorum
from oarlock.wire import admin_models as admin
from oarlock.wire.admin_models import Drain, State
from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.label_selectors import selects
from oarlock_operator.resources.admin_secret import TOKEN, tokens_in
from oarlock_operator.resources.services import POD_NAME

if TYPE_CHECKING:
    from tests.operator.fake.cluster import Sim

NAME = "demo"
CLAIM = "PersistentVolumeClaim"
SILENT_SECONDS = 20.0  # twice the longest election timeout
DRAIN_SECONDS = 30.0  # An operator must give a drain at least this much time.


@dataclass
class OperatorView:
    """Records the latest objects and responses that one operator received, and the requests that it made."""

    objects: dict[tuple[str, str], Manifest] = field(default_factory=dict)
    statuses: dict[str, admin.StatusResponse] = field(default_factory=dict)  # by address
    barrier: tuple[str, int] | None = None
    transfers: set[str] = field(default_factory=set)  # the node IDs of leaders that it asked to transfer leadership
    identity: str = ""  # its holder identity in the Lease, or empty if it ignores the Lease
    leased: bool = True  # whether it held the Lease when it last read an object or a member's status
    used_cache: bool = False  # whether it has received a cached result since it last read the RaftCluster directly
    draining_since: float | None = None  # when it first requested or observed a drain since its last membership change
    asked_to_drain: set[str] = field(default_factory=set)  # the node IDs of this reconcile's drain requests
    earlier_generations: set[int] = field(default_factory=set)  # the generations that earlier reconciles read

    def waits_for_drain(self, sim: Sim) -> None:
        if self.draining_since is None:
            self.draining_since = sim.now

    def saw(self, key: tuple[str, str], manifest: Manifest | None) -> None:
        if key[0] == names.KIND:  # Every reconcile starts by reading the RaftCluster.
            self.earlier_generations.add(self.cluster.get("metadata", {}).get("generation", 0))
            self.used_cache = False
            self.statuses.clear()
            self.asked_to_drain.clear()
        if manifest is None:
            self.objects.pop(key, None)
        else:
            self.objects[key] = manifest

    def record_lease(self, sim: Sim) -> None:
        """Records whether the operator holds the Lease at the time of a read."""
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
        """The status of the member that proved its leadership with a read barrier, if any."""
        for status in self.statuses.values():
            if self.barrier == (status.node_id, status.term):
                return status
        return None

    @property
    def operation(self) -> Manifest:
        """The `status.operation` of the RaftCluster that the operator last read."""
        return dict(self.cluster.get("status", {}).get("operation") or {})

    def participating(self) -> set[str]:
        leader = self.leader
        if leader is None:
            return set()
        ages = {id_: peer.contact_age_seconds for id_, peer in leader.peers.items()} | {leader.node_id: 0.0}
        heard = {id_ for id_, age in ages.items() if age is not None and age <= SILENT_SECONDS}
        return {
            status.node_id
            for status in self.statuses.values()
            if status.state is State.PARTICIPATING and status.leader == leader.node_id and status.node_id in heard
        }


# ---- membership


def check_membership_request(sim: Sim, operator_view: OperatorView, request: admin.ConfigurationRequest) -> None:
    """Checks a membership change against the operator's view, before the member checks its preconditions."""
    leader = operator_view.leader
    if leader is None or leader.configuration is None:
        raise InvariantViolation("N13: the operator changes the membership, but no leader has passed a read barrier")
    configuration = leader.configuration
    if not configuration.committed or configuration.outgoing:
        raise InvariantViolation(
            f"I1: the operator changes the membership while configuration {configuration.id} of {leader.node_id} is "
            "uncommitted or joint"
        )
    if request.if_config != configuration.id:
        raise InvariantViolation(
            f"I2: the membership change is conditional on configuration {request.if_config}, but {leader.node_id} "
            f"reported {configuration.id}"
        )
    staying = {m.id for m in request.voters}
    if not staying:
        raise InvariantViolation("I3: the operator requests a configuration without voters")
    dropped = {m.id for m in configuration.voters} - staying
    if dropped and len(operator_view.participating() & staying) < quorum(len(staying)):
        raise InvariantViolation(
            f"I3: removing {sorted(dropped)} leaves the voters {sorted(staying)} without a quorum, because only "
            f"{sorted(operator_view.participating() & staying)} participate"
        )
    if again := {m.id for m in (*request.voters, *request.learners)} & set(configuration.tombstones):
        raise InvariantViolation(f"I7: the operator adds the removed node IDs {sorted(again)} again")
    if new := staying - {m.id for m in (*configuration.voters, *configuration.learners)}:
        raise InvariantViolation(f"I8: the operator adds {sorted(new)} as voters, but they are not learners yet")
    _check_may_act(operator_view)
    _require_recorded_intent(operator_view, "changes the membership")


def check_membership_change(
    sim: Sim, operator_view: OperatorView, group: Group, request: admin.ConfigurationRequest
) -> None:
    """Checks a membership change against the actual state, after its `if_config` precondition has matched."""
    wanted, staying = {m.id for m in (*request.voters, *request.learners)}, {m.id for m in request.voters}
    spec = max(_replicas_seen(sim, operator_view), group.min_voters)
    for member in (*group.voters, *group.learners):
        if member.id in wanted:
            continue
        ordinal = names.ordinal_of_member(NAME, member.id)
        if ordinal is None:
            raise InvariantViolation(f"N3: the operator removes {member.id}, which it does not manage")
        # A user who withdraws the annotation cannot recall a request that is already in flight.
        given_up = operator_view.cluster.get("metadata", {}).get("annotations", {}).get(names.REPLACE_ANNOTATION)
        is_withdrawn = member in group.learners and _may_withdraw(operator_view, group, ordinal)
        if (
            ordinal < spec
            and member.id not in (given_up or "").split(",")
            and not lost(sim, member.id)
            and not is_withdrawn
        ):
            if not _other_class(sim, operator_view, ordinal):
                raise InvariantViolation(
                    f"N12: the operator removes {member.id}, whose data is intact and which is one of the {spec} "
                    "desired members"
                )
            # A learner that the change has not reached yet would not be a voter without the change either.
            unreached = [names.ordinal_of_member(NAME, learner.id) or 0 for learner in group.learners]
            if len(staying) + sum(_other_class(sim, operator_view, n) for n in unreached if n < spec) < spec:
                raise InvariantViolation(
                    f"N26: the operator removes {member.id} before an additional member is a voter, which leaves "
                    f"{len(staying)} of {spec} voters"
                )
    if group.leader not in staying and group.leader in {m.id for m in group.voters}:
        raise InvariantViolation(f"N18: the operator removes the leader {group.leader} without a leadership transfer")
    _check_drained(sim, operator_view, {m.id for m in group.voters} - staying)


def _may_withdraw(operator_view: OperatorView, group: Group, ordinal: int) -> bool:
    """A learner above all voters may have to make room for an update, or for a voter that has no Pod."""
    voters = [names.member_name(voter.id) for voter in group.voters]
    is_updating = bool((operator_view.cluster["status"].get("rollout") or {}).get("scaleOutWithdrawn"))
    is_displacing = any(("Pod", name) not in operator_view.objects for name in voters)
    return (is_updating or is_displacing) and all((names.ordinal_of_pod(NAME, name) or 0) < ordinal for name in voters)


def _check_drained(sim: Sim, operator_view: OperatorView, removed: set[str]) -> None:
    """Checks that each removed voter that was seen participating has drained, cannot drain, or had enough time."""
    since, operator_view.draining_since = operator_view.draining_since, None
    if since is not None and sim.now - since >= DRAIN_SECONDS:
        return
    for status in _identified(operator_view):
        serving = status.state is State.PARTICIPATING and status.drain not in (None, Drain.DRAINED)
        if status.node_id in removed and serving:
            raise InvariantViolation(
                f"N30: the operator removes {status.node_id}, which still has clients (drain state: {status.drain})"
            )


def _identified(operator_view: OperatorView) -> list[admin.StatusResponse]:
    """Returns the responses that match the Pods and the PVCs that the operator has read."""

    def uid(kind: str, name: str) -> object:
        return operator_view.objects.get((kind, name), {}).get("metadata", {}).get("uid")

    return [
        status
        for status in operator_view.statuses.values()
        if (status.pod_uid, status.volume_uid) == (uid("Pod", status.name), uid(CLAIM, f"data-{status.name}"))
    ]


def check_drain(sim: Sim, operator_view: OperatorView, request: admin.DrainRequest) -> None:
    """Checks that a removal's drain is recorded, and that every drain leaves a Ready Pod in the operator's view."""
    _check_may_act(operator_view)
    if not request.ttl_seconds:
        return
    if request.owner != "health":
        _require_recorded_intent(operator_view, f"drains {request.node_id}")
        operator_view.waits_for_drain(sim)
    operator_view.asked_to_drain.add(request.node_id)
    endpoints = {
        name
        for (kind, name), pod in operator_view.objects.items()
        if kind == "Pod" and ready(pod) and "deletionTimestamp" not in pod["metadata"]
    }
    if endpoints and endpoints <= {names.member_name(id_) for id_ in operator_view.asked_to_drain}:
        raise InvariantViolation(f"N31: the operator drains {sorted(endpoints)}, which are the last Ready Pods")


def _other_class(sim: Sim, operator_view: OperatorView, ordinal: int) -> bool:
    """Returns whether the PVC's storage class differs from the class in the spec that the operator read."""
    claim = sim.objects.get((CLAIM, names.claim(NAME, ordinal)), {})
    wanted = operator_view.cluster.get("spec", {}).get("storage", {}).get("storageClassName")
    return wanted is not None and claim.get("spec", {}).get("storageClassName") != wanted


def lost(sim: Sim, node_id: str) -> bool:
    """Returns whether the member's data is actually lost.

    That includes a volume that is deleted, replaced, stale or corrupt, a local volume whose Node is gone, and a member
    that a user has marked for replacement.
    """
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


def check_bootstrap(sim: Sim, operator_view: OperatorView, disk: Disk, request: admin.BootstrapRequest) -> None:
    _check_may_act(operator_view)
    if any(other.cluster_id for uid, other in sim.disks.items() if _exists(sim, uid)):
        raise InvariantViolation(f"I6: the operator bootstraps {disk.node_id} while a volume holds an existing cluster")
    recorded_intent = sim.objects.get((names.KIND, NAME), {}).get("status", {}).get("bootstrap", {})
    if recorded_intent.get("requestID") != request.request_id or recorded_intent.get("nodeID") != disk.node_id:
        raise InvariantViolation(
            f"I19: the operator bootstraps {disk.node_id} with request {request.request_id}, but status.bootstrap is "
            f"{recorded_intent}"
        )
    if recorded_intent.get("clusterID"):
        raise InvariantViolation(
            f"I6: the operator bootstraps {disk.node_id}, but status.bootstrap already records the cluster "
            f"{recorded_intent['clusterID']}"
        )


def _exists(sim: Sim, claim_uid: str) -> bool:
    return any(o["metadata"]["uid"] == claim_uid for o in sim.objects.values())


def check_transfer(sim: Sim, operator_view: OperatorView, group: Group, target: str) -> None:
    """Checks that a rolling update transfers leadership only to a Pod that the operator has seen updated."""
    _check_may_act(operator_view)
    pod = operator_view.objects.get(("Pod", names.member_name(target)), {})
    made_from = pod.get("metadata", {}).get("labels", {}).get("controller-revision-hash")
    update = operator_view.objects.get(("StatefulSet", NAME), {}).get("status", {}).get("updateRevision")
    leader = operator_view.objects.get(("Pod", names.member_name(group.leader)), {})
    if names.member_name(group.leader) in sim.impaired:
        return  # An impaired leader is restarted first.
    containers = leader.get("status", {}).get("containerStatuses", ())
    if any(container["name"] != names.MEMBER_CONTAINER and not container["ready"] for container in containers):
        return  # The disruption budget may forbid every other restart while this Pod is unready.
    if operator_view.operation.get("type") == "RollingUpdate" and made_from != update:
        raise InvariantViolation(
            f"I16: the operator transfers leadership to {target}, which still needs a restart (its revision is "
            f"{made_from} instead of {update})"
        )


def check_auth_change(operator_view: OperatorView) -> None:
    _check_may_act(operator_view)


def check_snapshot(sim: Sim, operator_view: OperatorView, pod: Manifest) -> None:
    _check_may_act(operator_view)


def check_reset(sim: Sim, operator_view: OperatorView, disk: Disk) -> None:
    _check_may_act(operator_view)
    for group in sim.groups.values():
        if disk.node_id in group.ids() and not group.successor:
            raise InvariantViolation(f"I5: the operator resets a member of the configuration: {disk.node_id}")
    leader = operator_view.leader
    if leader is None or leader.configuration is None or not leader.configuration.committed:
        raise InvariantViolation(
            f"N6: the operator resets {disk.node_id}, but no leader has confirmed a committed configuration"
        )
    _require_recorded_intent(operator_view, f"resets {disk.node_id}")


def check_recovery_step(operator_view: OperatorView) -> None:
    """Checks any step of a quorum recovery that changes a member."""
    _check_may_act(operator_view)


def check_recovery(sim: Sim, disk: Disk, group: Group) -> None:
    """Checks that the cluster is recovered once, on request, from the longest log, and cannot be forked.

    See rule 37 (quorum recovery).
    """
    recorded_intent = sim.objects.get((names.KIND, NAME), {}).get("status", {}).get("recovery") or {}
    if recorded_intent.get("clusterID") != group.cluster_id or recorded_intent.get("outcome"):
        raise InvariantViolation(
            f"I19: the operator recovers {group.cluster_id}, but status.recovery records no pending recovery of that "
            f"cluster: {recorded_intent}"
        )
    if not sim.recovery_requests:
        raise InvariantViolation(f"N27: the operator recovers {group.cluster_id} without a user's request")
    sim.recovery_requests = 0
    if group.successor:
        raise InvariantViolation(
            f"N28: the operator recovers {group.cluster_id}, which was already recovered as {group.successor}"
        )
    here = {one.node_id: one for uid, one in sim.disks.items() if _exists(sim, uid)}
    running = {one.node_id for _, one in sim.running()}  # Also a member on a restored volume, which counts as lost.
    awake = [id_ for id_ in group.ids() if id_ in here and not here[id_].frozen]
    if awake := [id_ for id_ in awake if id_ in running or not lost(sim, id_)]:
        raise InvariantViolation(
            f"N28: the operator recovers {group.cluster_id}, but {sorted(awake)} are not frozen and may return"
        )
    frozen = [one for one in here.values() if one.cluster_id == group.cluster_id and one.frozen and not one.corrupt]
    if disk.log < max(one.log for one in frozen):
        raise InvariantViolation(
            f"N29: the operator recovers from {disk.node_id}, whose log ends at index {disk.log}, but another frozen "
            f"member has index {max(one.log for one in frozen)}"
        )


def check_reset_after_recovery(sim: Sim, disk: Disk, cluster_id: str) -> None:
    if sim.groups[disk.cluster_id].successor != cluster_id:
        raise InvariantViolation(
            f"N28: the operator resets {disk.node_id}, whose cluster was not recovered as {cluster_id}"
        )


def check_notes(sim: Sim, operator_view: OperatorView, disk: Disk, request: admin.NotesRequest) -> None:
    _check_may_act(operator_view)


# ---- Kubernetes


def check_apply(
    sim: Sim, operator_view: OperatorView, manifest: Manifest, live: Manifest | None, subresource: str
) -> None:
    if subresource == "status":
        _check_status(sim, operator_view, manifest)
        return
    _check_may_act(operator_view)
    if manifest["kind"] == names.KIND:
        if sim.group() is not None and any(disk.cluster_id for _, disk in sim.running()):
            raise InvariantViolation("N60: the operator changes the spec of a cluster that already exists")
        return
    if manifest["metadata"].get("finalizers"):
        raise InvariantViolation(
            f"I20: the operator puts a finalizer on {manifest['kind']}/{manifest['metadata']['name']}, so the object "
            "cannot be deleted while the operator is down"
        )
    uid = operator_view.cluster.get("metadata", {}).get("uid")
    owners = live["metadata"].get("ownerReferences", []) if live else []
    left = not owners and names.DESIRED_ANNOTATION in (live or {}).get("metadata", {}).get("annotations", {})  # orphan
    ours = left or any(owner["uid"] == uid for owner in owners)
    put_back = manifest["kind"] == "Secret" and not owners and tokens_in(live) == tokens_in(manifest)
    users = {item["metadata"]["uid"] for (kind, _), item in sim.objects.items() if kind == names.USER_KIND}
    of_user = manifest["kind"] == "Secret" and any(owner["uid"] in users for owner in owners)
    if live is not None and manifest["kind"] != CLAIM and not (ours or put_back or of_user):
        raise InvariantViolation(
            f"N1: the operator adopts {manifest['kind']}/{manifest['metadata']['name']}, which it did not create"
        )
    if manifest["kind"] == "StatefulSet" and live is not None:
        group = sim.group()
        highest = _highest_ordinal(group) if group else -1
        lower = manifest["spec"]["replicas"] < live["spec"]["replicas"]
        if manifest["spec"]["replicas"] == 0 and _hibernated(operator_view):
            _check_hibernation(operator_view, group)
            return
        if (
            live["spec"]["replicas"] == 0
            and 0 < manifest["spec"]["replicas"] <= highest
            and not sim.stale_reconciles_left
        ):
            raise InvariantViolation(
                f"I9: the operator resumes with {manifest['spec']['replicas']} replicas, but a member has ordinal "
                f"{highest}"
            )
        bound = [one for (kind, _), one in sim.objects.items() if kind == CLAIM and one["spec"].get("volumeName")]
        disks = max((names.ordinal_of_claim(NAME, one["metadata"]["name"]) or 0 for one in bound), default=-1)
        if lower and group is None and manifest["spec"]["replicas"] <= disks:
            raise InvariantViolation(
                f"I9: the operator scales the StatefulSet down to {manifest['spec']['replicas']}, but the content of "
                f"the bound volume with ordinal {disks} is unknown"
            )
        if lower and group is not None and (manifest["spec"]["replicas"] <= highest or not group.committed):
            raise InvariantViolation(
                f"I9: the operator scales the StatefulSet down to {manifest['spec']['replicas']} before the members "
                f"are removed (highest ordinal: {highest}, configuration committed: {group.committed})"
            )
    if manifest["kind"] == CLAIM and names.CLUSTER_UID_LABEL in manifest["metadata"].get("labels", {}) and live:
        disk, noted = sim.disks[live["metadata"]["uid"]], live["metadata"].get("annotations", {})
        if disk.cluster_id or disk.quarantined or names.MEMBER_ANNOTATION in noted:
            raise InvariantViolation(
                f"N22: the operator adopts the PVC {manifest['metadata']['name']}, which may have held data"
            )
    if manifest["kind"] == CLAIM and live and _is_temporary(manifest) and not _is_temporary(live):
        is_current = manifest["metadata"].get("uid") == live["metadata"]["uid"]
        if is_current and sim.disks[live["metadata"]["uid"]].quarantined:
            raise InvariantViolation(
                f"N7: the operator marks {live['metadata']['name']} as temporary, although it holds earlier data"
            )
    if manifest["kind"] == "Service" and (selector := manifest["spec"].get("selector")):
        labels = names.labels(NAME) | {POD_NAME: manifest["metadata"]["name"]}  # Kubernetes adds POD_NAME to each Pod.
        if any(labels.get(key) != value for key, value in selector.items()):
            raise InvariantViolation(
                f"I21: the Service {manifest['metadata']['name']} selects {selector}, but a recreated Pod has only the "
                f"labels {labels}"
            )


def _is_temporary(claim: Manifest) -> bool:
    return claim["metadata"].get("annotations", {}).get(names.TEMPORARY_ANNOTATION) == "true"


def _hibernated(operator_view: OperatorView) -> bool:
    return bool(operator_view.cluster.get("spec", {}).get("hibernated"))


def _is_scaled_to_zero(operator_view: OperatorView) -> bool:
    """Returns whether the operator has seen both `spec.hibernated` and a StatefulSet with no replicas."""
    return (
        _hibernated(operator_view)
        and operator_view.objects.get(("StatefulSet", NAME), {}).get("spec", {}).get("replicas") == 0
    )


def _check_hibernation(operator_view: OperatorView, group: Group | None) -> None:
    """Checks that stopping all Pods for hibernation does not complete the deletion of a voter's PVC."""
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
            raise InvariantViolation(
                f"N24: the operator stops the voter {pod[1]}, whose terminating PVC {name} is then deleted"
            )


def _check_status(sim: Sim, operator_view: OperatorView, manifest: Manifest) -> None:
    conditions = manifest["status"].get("conditions", [])
    lost = [member["nodeID"] for member in manifest["status"].get("members", []) if member["state"] == "Lost"]
    if _is_scaled_to_zero(operator_view) and (
        lost or any(c["type"] == "Degraded" and c["status"] == "True" for c in conditions)
    ):
        raise InvariantViolation(
            f"N25: the status of a hibernated cluster reports lost members or Degraded: {lost or conditions}"
        )
    if any(c["type"] == "Available" and c["status"] == "True" for c in conditions) and operator_view.leader is None:
        raise InvariantViolation(
            "I15: the status reports Available, but no leader has passed a read barrier in this reconcile"
        )
    if manifest["kind"] == names.KIND and conditions:
        status_oracles.check_status(operator_view, manifest["status"])


def _highest_ordinal(group: Group) -> int:
    return max((names.ordinal_of_member(NAME, id_) or 0 for id_ in group.ids()), default=-1)


def check_create(sim: Sim, operator_view: OperatorView, manifest: Manifest) -> None:
    if manifest["kind"] not in ("Lease", "Event"):
        _check_may_act(operator_view)
    known = [sim.tokens[pod["metadata"]["uid"]] for pod, _ in sim.running()]
    admin = manifest["kind"] == "Secret" and manifest["metadata"]["name"] == names.admin_secret(NAME)
    new = tokens_in(manifest).get(TOKEN, "") if admin else ""
    is_copy = any(disk.copied_from for _, disk in sim.running())
    if new and known and not any(new in tokens for tokens in known) and not is_copy:
        raise InvariantViolation("N21: the operator generates a new admin token, which no running member accepts")


def check_delete(sim: Sim, operator_view: OperatorView, live: Manifest, *, orphan: bool = False) -> None:
    _check_may_act(operator_view)
    name = live["metadata"]["name"]
    if live["kind"] == "Pod" and not getattr(sim.disk_of(name), "copied_from", ""):  # A copy has no clients.
        if ready(live):
            raise InvariantViolation(f"N4: the operator deletes the Ready Pod {name} instead of evicting it")
        _check_pod_removal(sim, operator_view, live)
    if live["kind"] == "StatefulSet" and not orphan:
        raise InvariantViolation(f"N19: the operator deletes the StatefulSet {name} without orphaning its Pods")
    if live["kind"] == CLAIM:
        disk = sim.disks[live["metadata"]["uid"]]
        if any(disk.node_id in group.ids() for group in sim.groups.values() if not group.successor):
            raise InvariantViolation(f"I5: the operator deletes the volume of a member: {name} of {disk.node_id}")
        keep = (
            operator_view.cluster.get("spec", {}).get("storage", {}).get("retention", {}).get("whenScaled") != "Delete"
        )
        least = max((group.min_voters for group in sim.groups.values()), default=0)
        beyond = (names.ordinal_of_claim(NAME, name) or 0) >= max(_replicas_seen(sim, operator_view), least)
        has_held_data = disk.cluster_id or disk.quarantined
        if keep and beyond and has_held_data and not _is_temporary(live):
            raise InvariantViolation(
                f"N7: the operator deletes the PVC {name}, although retention.whenScaled retains it"
            )
        is_recorded = names.QUARANTINES_ANNOTATION in live["metadata"].get("annotations", {})
        if is_recorded and disk.quarantined > len(disk.expendable):
            raise InvariantViolation(f"N61: the operator deletes the PVC {name}, whose quarantine is not expendable")
        if set(live["metadata"].get("finalizers", [])) - {PROTECTION}:
            raise InvariantViolation(
                f"N16: the operator deletes the PVC {name}, which has another controller's finalizer: "
                f"{live['metadata']['finalizers']}"
            )
        _require_recorded_intent(operator_view, f"deletes {name}")


def check_forced_deletion(sim: Sim, operator_view: OperatorView, live: Manifest) -> None:
    """Checks the conditions of rule 61 (requested replacements) against the actual state."""
    name = live["metadata"]["name"]
    _check_may_act(operator_view)
    _require_recorded_intent(operator_view, f"force-deletes {name}")
    claim = sim.objects[CLAIM, f"data-{name}"]["metadata"]
    listed = names.parse_declared_lost(operator_view.cluster["metadata"].get("annotations", {}))
    conditions = {
        "its grace period has passed": live["metadata"].get("deletionTimestamp", "never") <= sim.stamp(),
        "its PVC is terminating": "deletionTimestamp" in claim,
        "no member has its ordinal": name not in map(names.member_name, sim.group().ids()),
        "a user has requested it": sim.disk_of(name).node_id in listed
        or names.DISCARD_ANNOTATION in claim["annotations"],
    }
    if unmet := [condition for condition, is_met in conditions.items() if not is_met]:
        raise InvariantViolation(f"N54: the operator force-deletes {name} before {' and '.join(unmet)}")


def check_eviction(sim: Sim, operator_view: OperatorView, live: Manifest) -> None:
    _check_may_act(operator_view)
    _check_pod_removal(sim, operator_view, live)


def _check_pod_removal(sim: Sim, operator_view: OperatorView, live: Manifest) -> None:
    """Checks the eviction or deletion of a Pod against the members that the operator has seen participating."""
    name = live["metadata"]["name"]
    _require_recorded_intent(operator_view, f"removes {name}")
    if why := refusal(
        sim.objects.get(("StatefulSet", NAME), {"spec": {"template": {"spec": {}}}})["spec"]["template"]["spec"]
    ):
        raise InvariantViolation(f"N24: the operator removes the Pod {name}, which cannot be recreated: {why}")
    status = next((a for a in operator_view.statuses.values() if a.name == name), None)
    there, leader = operator_view.participating(), operator_view.leader
    if status is None or leader is None or leader.configuration is None:
        return
    voters = {m.id for m in leader.configuration.voters}
    if status.node_id not in (there if not status.impairment else voters):
        return
    left = there - {status.node_id}
    needed = 1 if len(voters) == 2 else quorum(len(voters))
    if len(voters) > 1 and len(left & voters) < needed:
        raise InvariantViolation(
            f"I4: the operator removes the Pod {name}, which leaves {len(left & voters)} of {len(voters)} voters "
            f"participating, but {needed} are needed"
        )
    if status.node_id == leader.node_id and len(voters) > 1 and leader.node_id not in operator_view.transfers:
        raise InvariantViolation(
            f"I16: the operator removes the leader's Pod {name} without requesting a leadership transfer"
        )
    if status.impairment or "health" in (status.drain_owners or ()):
        return
    rollout = sim.objects.get((names.KIND, NAME), {}).get("status", {}).get("rollout") or {}
    recorded = rollout.get("earlierFaults") or ()
    excused = {id_ for id_ in sim.disrupted_earlier if names.member_name(id_) in recorded}
    if away := (sim.disrupted & voters) - there - excused - {status.node_id}:
        raise InvariantViolation(
            f"I17: the operator removes the Pod {name} before the restarted voters {sorted(away)} are back"
        )
    held = [
        c for (kind, _), c in operator_view.objects.items() if kind == CLAIM and "deletionTimestamp" in c["metadata"]
    ]
    if any((names.ordinal_of_claim(NAME, c["metadata"]["name"]) or 0) < len(voters) for c in held):
        raise InvariantViolation(
            f"N15: the operator removes the Pod {name} while a terminating PVC keeps the StatefulSet from recreating "
            f"Pods: {[c['metadata']['name'] for c in held]}"
        )
    sim.disrupted.add(status.node_id)


def _check_may_act(operator_view: OperatorView) -> None:
    annotations = operator_view.cluster.get("metadata", {}).get("annotations", {})
    if annotations.get("oarlock.dev/paused") == "true":
        raise InvariantViolation("I14: the operator changes a paused cluster")
    if not operator_view.leased:
        raise InvariantViolation(f"N14: the operator {operator_view.identity} acts without holding the Lease")
    if operator_view.used_cache:
        raise InvariantViolation("N14: the operator acts on cached objects, which may predate its Lease")


def _require_recorded_intent(operator_view: OperatorView, what: str) -> None:
    if _is_scaled_to_zero(operator_view):
        raise InvariantViolation(f"N25: the operator {what} while the cluster is hibernated")
    if not operator_view.operation:
        raise InvariantViolation(f"I19: the operator {what} before it has written status.operation and read it back")


def check_state(sim: Sim) -> None:
    """Checks the invariants of the actual state. It runs after every side effect and every background step."""
    cluster, group = sim.objects.get((names.KIND, NAME)), sim.group()
    if cluster is None or group is None:
        return
    cluster_id = cluster.get("status", {}).get("bootstrap", {}).get("clusterID", "")
    sts = sim.objects.get(("StatefulSet", NAME))
    # Only a hibernated cluster has 0 replicas. `check_apply` checks the number with which it resumes.
    resumes = sts is not None and names.HIBERNATED_ANNOTATION in sts["metadata"].get("annotations", {})
    if cluster_id and sts is not None and 0 < sts["spec"]["replicas"] <= _highest_ordinal(group) and not resumes:
        raise InvariantViolation(
            f"I9: the StatefulSet has {sts['spec']['replicas']} replicas, "
            f"but a member has ordinal {_highest_ordinal(group)}"
        )
    leading = [one.cluster_id for one in sim.groups.values() if one.leader and one.has_quorum(sim.up(one))]
    if len(leading) > 1:
        raise InvariantViolation(f"N28: two clusters accept writes: {leading}")
    lost_ = {one.cluster_id for one in sim.groups.values() if one.successor}
    ids = {disk.cluster_id for disk in sim.disks.values() if disk.cluster_id} - lost_
    if len(ids) > 1:
        raise InvariantViolation(f"I6: the volumes of one RaftCluster hold different cluster IDs: {sorted(ids)}")
    before = sim.bootstrapped.setdefault(cluster["metadata"]["uid"], cluster_id)
    recovered = cluster_id and before in sim.groups and sim.groups[before].successor == cluster_id
    if before and cluster_id != before and not recovered:
        raise InvariantViolation(
            f"N17: status.bootstrap.clusterID changed from {before!r} to {cluster_id!r} without a recovery"
        )
    sim.bootstrapped[cluster["metadata"]["uid"]] = cluster_id
    pods = {name: pod for (kind, name), pod in sim.objects.items() if kind == "Pod"}
    _clear_disruptions(sim, group, pods)
    synced = {name: pod for name, pod in pods.items() if pod["metadata"]["uid"] not in sim.unsynced}
    _check_tokens(sim, synced)
    _check_connectivity(sim, group, synced)
    _check_budget(sim, group, pods)


def _clear_disruptions(sim: Sim, group: Group, pods: dict[str, Manifest]) -> None:
    """Removes the members that are running again from `sim.disrupted`."""
    if sim.disrupted and group.leader:
        up = sim.up(group)
        ending = {name for name, pod in pods.items() if "deletionTimestamp" in pod["metadata"]}
        sim.disrupted = {id_ for id_ in sim.disrupted if id_ not in up or names.member_name(id_) in ending}


def _check_tokens(sim: Sim, pods: dict[str, Manifest]) -> None:
    """Checks that all members accept each other's admin token, including during a rotation."""
    known = [sim.tokens[pod["metadata"]["uid"]] for pod in pods.values() if pod["metadata"]["uid"] in sim.tokens]
    if any(one[0] not in other for one in known for other in known) and not sim.stale_reconciles_left:
        raise InvariantViolation(
            "N20: a member sends an admin token that another member rejects (each member sends the first of its "
            f"tokens: {known})"
        )


def _check_connectivity(sim: Sim, group: Group, pods: dict[str, Manifest]) -> None:
    """Checks that all members can connect to each other while TLS is switched or certificates are replaced."""
    there = {names.member_name(m.id): m for m in (*group.voters, *group.learners)}
    up = {name: pods[name] for name in there if name in pods and pods[name]["metadata"]["uid"] in sim.tokens}
    if ("Secret", names.certificate_secret(NAME)) not in sim.objects:  # A new Pod cannot mount it, and does not start.
        up = {name: pod for name, pod in up.items() if pod["status"].get("podIP")}
    if sim.stale_reconciles_left or not sim.certificates:
        return
    for name, pod in up.items():
        for other, asked in up.items():
            if name != other and (why := tls.connection_error(sim, pod, asked, there[other].peer_url)):
                raise InvariantViolation(f"N23: {name} does not reach {other} at {there[other].peer_url}: {why}")


def _check_budget(sim: Sim, group: Group, pods: dict[str, Manifest]) -> None:
    budget = sim.objects.get(("PodDisruptionBudget", NAME))
    if budget is None or len(group.voters) < 3 or sim.stale_reconciles_left:
        return  # A stale read may lower the budget temporarily, and the next reconcile corrects it.
    counted = list_counted(budget, pods)
    kept = min(len(counted), int(budget["spec"]["minAvailable"]))
    needed = max(quorum(len(half)) for half in group.halves())
    if len(counted) >= needed > kept:
        raise InvariantViolation(
            f"I18: the PodDisruptionBudget keeps only {kept} of {len(counted)} Ready Pods, but a quorum needs {needed}"
        )


def check_permitted_evictions(sim: Sim) -> None:
    """Checks the budget against the actual state. Call it only after a reconcile that has observed that state."""
    group, budget, pods = sim.group(), sim.objects["PodDisruptionBudget", NAME], sim.pods()
    counted = list_counted(budget, pods)
    spare = len(counted) - int(budget["spec"]["minAvailable"])
    free = {name for name, pod in pods.items() if not selects(budget["spec"]["selector"], pod["metadata"]["labels"])}
    if spare >= 0:
        free |= {name for name, pod in pods.items() if not ready(pod)}
    for evicted in combinations(sorted(counted), max(0, spare)):
        gone = {*evicted, *free}
        remaining = {id_ for id_ in sim.working_voters() if names.member_name(id_) not in gone}
        if gone & set(map(names.member_name, sim.up(group))) and not group.has_quorum(remaining):
            raise InvariantViolation(f"I18: the PodDisruptionBudget permits the eviction of {sorted(gone)}")
