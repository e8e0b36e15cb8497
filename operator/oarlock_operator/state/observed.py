"""Defines the state that one reconcile observes: the RaftCluster, its child objects, and each member's status.

All values are immutable, and nothing in this module performs I/O.
"""

import base64
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from oarlock.tls import certificate_infos
from oarlock.tls.ca import KeyPair, can_issue, key_matches
from oarlock.wire.admin_models import ConfigurationModel, StatusResponse

from .. import names
from ..api.base import Manifest
from ..api.security import Security, fill_omitted
from ..api.spec import Spec
from ..api.status import Status
from .archiver import ObservedArchiver
from .pod_status import RESTART_SECONDS, Crash, describe_deletion
from .timing import DEFAULT_TIMING, Timing, slowest_timing
from .tls_stage import TlsStage
from .users import ObservedAuth


@dataclass(frozen=True, slots=True)
class Cluster:
    """A RaftCluster object as read from the API server. `spec` includes the earlier protections that it omits."""

    name: str
    namespace: str
    uid: str
    generation: int
    resource_version: str
    spec: Spec
    status: Status
    deleting: bool = False  # It is being deleted, and the operator has stopped managing it.
    awaits_final_backup: bool = False  # It is being deleted, but is managed as usual until its final backup exists.
    finalizers: tuple[str, ...] = ()
    raw_metadata: Mapping[str, Any] = field(default_factory=dict)
    raw_status: Manifest = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)
    stated_security: Security | None = None  # the settings in the stored spec, if `spec` has further protections

    def with_spec(self, **changes: Any) -> Cluster:
        return replace(self, spec=self.spec.model_copy(update=changes))

    def with_protections(self, earlier: Security) -> Cluster:
        """Returns the cluster with the protections of `earlier` wherever its spec omits a field."""
        current = Security.of(self.spec)
        if (filled := fill_omitted(current, earlier)) == current:
            return self
        return replace(self.with_spec(**dict(filled)), stated_security=self.stated_security or current)

    @property
    def scope(self) -> str:
        return f"{self.namespace}/{self.name}"

    @property
    def given_up(self) -> frozenset[str]:
        """The node IDs that a user has listed in the `oarlock.dev/replace` annotation to declare their disks lost."""
        return names.parse_declared_lost(self.annotations)

    @property
    def paused(self) -> bool:
        return names.is_paused(self.annotations)


def read_key_pair(secret: Manifest | None) -> KeyPair | None:
    """Returns the certificate and key in a Secret, or None if either is missing or they do not match."""
    try:
        pair = KeyPair(
            *(base64.b64decode((secret or {}).get("data", {}).get(key) or "") for key in ("tls.crt", "tls.key"))
        )
    except ValueError:
        return None
    return pair if key_matches(pair) else None


@dataclass(frozen=True, slots=True)
class Endpoint:
    """The address and credentials for calling a member's peer port (2380)."""

    ip: str
    token: str = field(repr=False)
    host: str = ""  # The name that the member's certificate must be valid for. Empty means plain HTTP.
    authorities: str = ""  # The PEM certificates of the CAs that may have signed the member's certificate.
    # The operator's own CA, which signs the operator's client certificate. If None, no client certificate is sent.
    signer: KeyPair | None = field(default=None, repr=False)
    timing: Timing = DEFAULT_TIMING  # determines the timeouts of the calls


@dataclass(frozen=True, slots=True)
class Pod:
    name: str
    uid: str
    ordinal: int
    ip: str
    ready: bool
    terminating: bool
    revision: str = ""
    why: str = ""  # why the Pod is not running, as reported by Kubernetes
    node: str = ""  # the Node that the Pod was scheduled to
    waiting: str = ""  # the error that keeps any container waiting, such as ImagePullBackOff or CrashLoopBackOff
    created: float = 0.0  # Unix seconds, from the API server's clock
    resource_version: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    is_unschedulable: bool = False  # whether the scheduler has tried the Pod, and has found no Node
    scheduled_since: float = 0.0  # Unix seconds; 0 until the Pod has a Node
    running_since: float = 0.0  # when the member's container started, in Unix seconds; 0 unless it is running
    ready_since: float = 0.0  # Unix seconds; meaningful only while the Pod is Ready
    unready_since: float = 0.0  # Unix seconds; meaningful only while the Pod is not Ready
    unready_message: str = ""  # why the Pod is not Ready, as reported by Kubernetes
    deletion_due: float = 0.0  # the end of a terminating Pod's grace period, in Unix seconds
    finalizers: tuple[str, ...] = ()
    crash: Crash | None = None  # the last crash of the member's container
    pull_error: str | None = None  # why the member's image cannot be pulled; empty if the cause is unknown
    sidecar_crash: str = ""  # how another container last crashed, and its name
    unready_sidecar: str = ""  # a clause about another container that keeps the Pod of a ready member unready
    is_member_ready: bool = False  # the last result of the member's readiness probe, according to the kubelet
    tls_stage: TlsStage = TlsStage.PLAIN
    scope: str = ""  # the NAMESPACE/NAME of the cluster that the Pod's template was rendered for
    initializing: bool = False  # An init container has not finished. A backup tool may be filling the volume.
    timing: Timing = DEFAULT_TIMING
    image: str = ""  # the image of the member's container
    mounts_credentials: bool = False  # whether the Pod mounts the administrator's Secret

    @property
    def started(self) -> bool:
        """Whether the Pod has mounted its volumes and is not terminating.

        The Pod's IP address indicates this, because a Pod gets its address only after its volumes are mounted.
        """
        return bool(self.ip) and not self.terminating

    @property
    def deletion(self) -> str:
        """A clause that says what a terminating Pod waits for."""
        return describe_deletion(self.finalizers) if self.terminating else ""

    def is_overdue(self, now: float) -> bool:
        """Returns whether the Pod has been terminating or unready for longer than in an ordinary restart."""
        if self.terminating:
            return now - self.deletion_due > RESTART_SECONDS
        return not self.ready and now - self.unready_since > RESTART_SECONDS

    def may_have_lost_node(self, now: float) -> bool:
        """When a Node stops reporting, Kubernetes marks its Pods as unready, but leaves their containers ready."""
        return self.is_overdue(now) or (self.is_member_ready and not self.ready and not self.unready_sidecar)


@dataclass(frozen=True, slots=True)
class Volume:
    """A PersistentVolumeClaim `data-<cluster>-<ordinal>`."""

    name: str
    ordinal: int
    uid: str
    cluster_uid: str  # the UID of the RaftCluster that the PVC was created for
    terminating: bool = False
    manifest: Manifest = field(default_factory=dict)

    @property
    def disk(self) -> str:
        """The name of the PersistentVolume, or an empty string until the PVC is bound."""
        return str(self.manifest.get("spec", {}).get("volumeName", ""))

    @property
    def owners(self) -> list[Manifest]:
        return list(self.manifest.get("metadata", {}).get("ownerReferences", []))

    def is_owned_by_predecessor(self, cluster: Cluster) -> bool:
        """Returns True if an earlier RaftCluster owns the PVC. Garbage collection will delete such a PVC."""
        return any(owner["uid"] != cluster.uid for owner in self.owners if owner["kind"] == names.KIND)

    @property
    def pending(self) -> bool:
        """Whether the PVC is still waiting for a PersistentVolume."""
        return bool(self.manifest.get("status", {}).get("phase") == "Pending")

    @property
    def finalizers(self) -> list[str]:
        return list(self.manifest.get("metadata", {}).get("finalizers", []))

    @property
    def member(self) -> str:
        """The node ID of the member whose data is on this volume, or an empty string until the PVC is annotated."""
        return self._annotation(names.MEMBER_ANNOTATION)

    @property
    def is_discarded(self) -> bool:
        """Whether the PVC is deleted once its member has been removed, even if that member responds."""
        return bool(self.member) and self._annotation(names.DISCARD_ANNOTATION) == self.member

    @property
    def quarantines(self) -> tuple[str, ...]:
        """The quarantines that are not expendable, as they were last recorded (`diagnosis/quarantines.py`)."""
        return tuple(filter(None, self._annotation(names.QUARANTINES_ANNOTATION).split(",")))

    @property
    def temporary(self) -> bool:
        """Whether the PVC was created for a temporary extra member. Such a PVC is deleted when that member leaves."""
        return self._annotation(names.TEMPORARY_ANNOTATION) == "true"

    @property
    def node(self) -> str:
        """The Node that the scheduler selected for the PVC's first Pod. It is empty for a pre-provisioned volume."""
        return self._annotation("volume.kubernetes.io/selected-node")

    def _annotation(self, key: str) -> str:
        return str(self.manifest.get("metadata", {}).get("annotations", {}).get(key, ""))


@dataclass(frozen=True, slots=True)
class KubeNode:
    """A Kubernetes Node.

    `out_of_service` is True if an administrator has tainted the Node to declare that it is shut down and stays off.
    """

    name: str
    out_of_service: bool = False
    is_ready: bool = True
    ready_since: float = 0.0  # Unix seconds; 0 unless the Node is ready


@dataclass(frozen=True, slots=True)
class Surroundings:
    """Kubernetes objects that are fetched only if a member is unreachable or unready, or a PVC is deleted or replaced.

    If a PersistentVolume is tied to a single Node, `hosts` maps the volume to a one-element tuple with that Node. The
    tuple is empty if the Node was deleted.
    """

    hosts: Mapping[str, tuple[KubeNode, ...]] = field(default_factory=dict)
    mounts: Mapping[str, tuple[str, ...]] | None = None  # Pod names by PVC; None unless a PVC may be replaced
    warnings: Mapping[str, str] = field(default_factory=dict)  # the last Warning event, by StatefulSet, Pod or PVC name
    hidden: str = ""  # a message that explains which objects could not be read, and the consequence
    nodes: tuple[KubeNode, ...] = ()  # the Nodes of the Pods whose members are unreachable or unready


@dataclass(frozen=True, slots=True)
class MemberObservation:
    """The status that the member in a Pod returned in this reconcile.

    `status` is None if the member did not respond, or if the response came from a different Pod.
    """

    pod: Pod
    status: StatusResponse | None
    why: str = ""
    is_blocked: bool = False  # The Pod accepted the connection, but its member did not respond.


@dataclass(frozen=True, slots=True)
class Barrier:
    """Proof that the member `node_id` has a quorum.

    That member completed a linearizable read after the operator had queried every member's status. If the operator
    cannot reach that member, one of its followers completed the read.
    """

    node_id: str
    term: int


@dataclass(frozen=True, slots=True)
class SnapshotAttempt:
    """The result of a snapshot request in this reconcile. `failure` is empty if the member took the snapshot."""

    node_id: str
    request: str  # the value of the annotation that requested the snapshot; empty if `spec.snapshots` triggered it
    index: int = 0
    failure: str = ""
    is_in_progress: bool = False  # The request timed out, but the member is still taking the snapshot.


@dataclass(frozen=True, slots=True)
class ObservedState:
    cluster: Cluster
    statefulset: Manifest | None = None
    last_statefulset: Manifest | None = None  # the StatefulSet as this process last saw it, even if it is gone now
    children: Mapping[str, Manifest] = field(default_factory=dict, repr=False)  # by "Kind/name"; includes Secrets
    pods: tuple[Pod, ...] = ()
    volumes: tuple[Volume, ...] = ()
    observations: tuple[MemberObservation, ...] = ()
    barrier: Barrier | None = None
    given_certificate: Manifest | None = field(default=None, repr=False)  # the Secret that `spec.tls.secretName` names
    client_ca: Manifest | None = field(default=None, repr=False)  # the object that `spec.tls.clientCA` names
    surviving_cas: str = ""  # the CAs to trust while the Secret with the members' certificate is missing
    neighbor: str = ""  # an older RaftCluster that needs the name of this cluster's admin Secret
    lacks_client_admin: bool = False  # whether the first Pods would start without the administrator's Secret
    token: str = field(default="", repr=False)
    spare_token: str = field(default="", repr=False)  # the token in the copy of the admin Secret
    surroundings: Surroundings | None = None  # None if there was no reason to read these objects
    snapshot_attempt: SnapshotAttempt | None = None  # the snapshot that this reconcile requested
    good_template: Manifest | None = None  # the last good Pod template; read only for a rollback
    default_image: str = ""  # the member image to use if the spec has none
    keeps_repositories: bool = False  # whether the repository of `default_image` is one that the user did not choose
    new_defaults: str = ""  # JSON of the defaults that a new cluster gets; empty for an existing cluster
    operator_namespace: str = ""  # empty if the operator does not run in a Pod
    now: float = 0.0  # Unix seconds
    draining_seconds: float = 0.0  # how long the next removal has been waiting for members to drain
    rollout_blockers: tuple[str, ...] = ()  # the other clusters that keep this one from starting a rolling update
    children_differ: bool = False  # whether this reconcile has to write a child object
    refused: str = ""  # why Kubernetes rejected the desired Pod template in a dry run
    access: ObservedAuth | None = None  # None if the tokens cannot be read from a leader
    archiver: ObservedArchiver | None = None  # None if the cluster has no archive

    def with_members(self, observations: tuple[MemberObservation, ...], barrier: Barrier | None) -> ObservedState:
        return replace(self, observations=observations, barrier=barrier)

    def endpoint(self, pod: Pod) -> Endpoint:
        """Returns the endpoint of the member in this Pod."""
        if pod.tls_stage is TlsStage.PLAIN:
            return Endpoint(pod.ip, self.token, timing=self.timing)
        host = names.host(self.cluster.name, self.cluster.namespace, pod.name)
        return Endpoint(pod.ip, self.token, host, self.authorities, self.signer, self.timing)

    @property
    def timing(self) -> Timing:
        """The longest timing settings of any Pod. They differ from the spec until a rolling update has finished."""
        return slowest_timing(pod.timing for pod in self.pods)

    def urls(self, pod: str, scheme: str) -> tuple[str, str]:
        """Returns the peer URL and the client URL of the member in this Pod."""
        where = self.cluster.name, self.cluster.namespace, pod, scheme
        return names.peer_url(*where), names.client_url(*where)

    @property
    def authority(self) -> KeyPair | None:
        """The CA that the operator created for this cluster."""
        pair = read_key_pair(self.children.get(f"Secret/{names.ca_secret(self.cluster.name)}"))
        return pair if pair is not None and can_issue(pair) else None

    @property
    def signer(self) -> KeyPair | None:
        """The operator's CA, or None if that CA did not issue the members' current certificate.

        If a different CA issued that certificate, the members would reject a client certificate from the operator's CA.
        """
        own, secret = self.authority, self.certificate or {"metadata": {}}
        signed_by = secret["metadata"].get("annotations", {}).get(names.SIGNED_BY_ANNOTATION)
        return own if own is not None and certificate_infos(own.certificate)[0].id == signed_by else None

    @property
    def certificate(self) -> Manifest | None:
        """The Secret with the members' shared certificate and their trusted CAs."""
        return self.children.get(f"Secret/{names.certificate_secret(self.cluster.name)}")

    @property
    def authorities(self) -> str:
        """The PEM certificates of the CAs that may have signed the members' certificate, or an empty string."""
        data = (self.certificate or {}).get("data") or {}
        return base64.b64decode(data.get("ca.crt") or "").decode("ascii", "replace") or self.surviving_cas

    @property
    def certified(self) -> bool:
        """Whether the CAs of the members' certificate are known."""
        return bool(self.authorities)

    def member_at(self, ordinal: int) -> MemberObservation | None:
        return next((observation for observation in self.observations if observation.pod.ordinal == ordinal), None)

    def volume(self, ordinal: int) -> Volume | None:
        return next((volume for volume in self.volumes if volume.ordinal == ordinal), None)

    def never_held_data(self, volume: Volume) -> bool:
        """Returns True if this volume has never held data. The caller has checked that the volume's member is Idle."""
        observation = self.member_at(volume.ordinal)
        storage = observation.status.storage if observation is not None and observation.status is not None else None
        return storage is not None and storage.quarantines_known and not (storage.quarantines or volume.member)

    @property
    def live_replicas(self) -> int | None:
        return None if self.statefulset is None else int(self.statefulset["spec"]["replicas"])

    def ordinal(self, node_id: str) -> int | None:
        return names.ordinal_of_member(self.cluster.name, node_id)


def voters_of(configuration: ConfigurationModel) -> frozenset[str]:
    return frozenset(member.id for member in configuration.voters)
