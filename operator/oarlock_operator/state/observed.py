"""What one pass knows: the cluster object, its children, and what each member says. Frozen values, no effects."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from dataclasses import dataclass, field, replace
from typing import Any

from oarlock.ca import KeyPair, key_matches, signs
from oarlock.tls import certificate_infos
from oarlock.wire.admin_models import ConfigurationModel, StatusResponse

from .. import names
from ..api.spec import Spec
from ..api.status import Status
from .tls_stage import TlsStage
from .users import ObservedAuth

Manifest = dict[str, Any]


@dataclass(frozen=True, slots=True)
class Cluster:
    """A RaftCluster object as the API server gave it."""

    name: str
    namespace: str
    uid: str
    generation: int
    resource_version: str
    spec: Spec
    status: Status
    deleting: bool = False  # nothing is done for it any more
    ending: bool = False  # it is deleted once its last backup exists; until then it is managed as before
    finalizers: tuple[str, ...] = ()
    raw_status: Manifest = field(default_factory=dict)
    annotations: Mapping[str, str] = field(default_factory=dict)

    def with_spec(self, **changes: Any) -> Cluster:
        return replace(self, spec=self.spec.model_copy(update=changes))

    @property
    def scope(self) -> str:
        return f"{self.namespace}/{self.name}"

    @property
    def given_up(self) -> frozenset[str]:
        """Node ids of members whose disks a person says are lost."""
        return frozenset(filter(None, map(str.strip, self.annotations.get(names.REPLACE_ANNOTATION, "").split(","))))

    @property
    def paused(self) -> bool:
        return self.annotations.get(names.PAUSED_ANNOTATION, "").strip().lower() in ("true", "yes", "on", "1")


def pair_of(secret: Manifest | None) -> KeyPair | None:
    """Certificate and key in a Secret; None where one is missing, or they do not belong together."""
    try:
        pair = KeyPair(
            *(base64.b64decode((secret or {}).get("data", {}).get(key) or "") for key in ("tls.crt", "tls.key"))
        )
    except ValueError:
        return None
    return pair if key_matches(pair) else None


@dataclass(frozen=True, slots=True)
class Endpoint:
    """How a member's port 2380 is reached, and with what."""

    ip: str
    token: str = field(repr=False)
    host: str = ""  # whose certificate it must show; empty: it speaks plain HTTP
    authorities: str = ""  # who may have signed that; PEM
    signer: KeyPair | None = field(
        default=None, repr=False
    )  # the operator's own authority, which signs what the operator shows; None: it shows nothing


@dataclass(frozen=True, slots=True)
class Crash:
    """The last end of a container, by itself: no Node took it down, and nobody evicted its pod."""

    restarts: int
    at: float  # Unix seconds, the kubelet's clock
    why: str  # as in "exit code 137 (OOMKilled)"


@dataclass(frozen=True, slots=True)
class Pod:
    name: str
    uid: str
    ordinal: int
    ip: str
    ready: bool
    terminating: bool
    revision: str = ""
    why: str = ""  # why it does not run, as Kubernetes says it
    node: str = ""  # that it was scheduled to
    waiting: str = ""  # the error for which its container waits: ImagePullBackOff, CrashLoopBackOff
    created: float = 0.0  # Unix seconds, the API server's clock
    resource_version: str = ""
    labels: Mapping[str, str] = field(default_factory=dict)
    ready_since: float = 0.0  # Unix seconds; of use while it is Ready
    crash: Crash | None = None
    tls_stage: TlsStage = TlsStage.PLAIN
    scope: str = ""  # of the cluster that its template was rendered for
    initializing: bool = False  # An init container has not finished. A backup tool may be filling the volume.

    @property
    def started(self) -> bool:
        """Has its container what it was to mount? It gets its address after that."""
        return bool(self.ip) and not self.terminating


@dataclass(frozen=True, slots=True)
class Volume:
    """A PersistentVolumeClaim `data-<cluster>-<ordinal>`."""

    name: str
    ordinal: int
    uid: str
    cluster_uid: str  # of the RaftCluster it was made for
    terminating: bool = False
    manifest: Manifest = field(default_factory=dict)

    @property
    def disk(self) -> str:
        """Name of its PersistentVolume; empty until it is bound."""
        return str(self.manifest.get("spec", {}).get("volumeName", ""))

    @property
    def owners(self) -> list[Manifest]:
        return list(self.manifest.get("metadata", {}).get("ownerReferences", []))

    @property
    def pending(self) -> bool:
        """Is there no disk for it yet?"""
        return bool(self.manifest.get("status", {}).get("phase") == "Pending")

    @property
    def finalizers(self) -> list[str]:
        return list(self.manifest.get("metadata", {}).get("finalizers", []))

    @property
    def member(self) -> str:
        """Node id of the member whose disk it holds, as was noted on it; empty before."""
        return self._annotation(names.MEMBER_ANNOTATION)

    @property
    def temporary(self) -> bool:
        """Was it made for a further member, and goes with it?"""
        return self._annotation(names.TEMPORARY_ANNOTATION) == "true"

    @property
    def node(self) -> str:
        """Node that the scheduler chose for its first pod; empty where the volume was there before."""
        return self._annotation("volume.kubernetes.io/selected-node")

    def _annotation(self, key: str) -> str:
        return str(self.manifest.get("metadata", {}).get("annotations", {}).get(key, ""))


@dataclass(frozen=True, slots=True)
class KubeNode:
    """A Node of Kubernetes. `out_of_service`: a person's word that it is off and stays off."""

    name: str
    out_of_service: bool = False


@dataclass(frozen=True, slots=True)
class Surroundings:
    """What was looked up because a member did not answer, or a volume is ending.

    `hosts`: by PersistentVolume that only one Node can use, whatever is left of that Node. Others are not in
    it.
    """

    hosts: Mapping[str, tuple[KubeNode, ...]] = field(default_factory=dict)
    mounts: Mapping[str, tuple[str, ...]] = field(default_factory=dict)  # pods by the claim they name
    warnings: Mapping[str, str] = field(default_factory=dict)  # last Warning Event of the StatefulSet and of claims
    hidden: str = ""  # what could not be seen, and what that means, as a sentence


@dataclass(frozen=True, slots=True)
class MemberObservation:
    """What the member in a pod answered in this pass. `status` is None when it did not, or answered for another."""

    pod: Pod
    status: StatusResponse | None
    why: str = ""


@dataclass(frozen=True, slots=True)
class Barrier:
    """A linearizable no-op that this member answered after the statuses were read."""

    node_id: str
    term: int


@dataclass(frozen=True, slots=True)
class SnapshotAttempt:
    """What came of asking a member for a snapshot in this pass. `failure` is empty when it was taken."""

    node_id: str
    request: str  # the value of the annotation that it answers; empty when `spec.snapshots` wanted it
    index: int = 0
    failure: str = ""


@dataclass(frozen=True, slots=True)
class ObservedState:
    cluster: Cluster
    statefulset: Manifest | None = None
    children: Mapping[str, Manifest] = field(default_factory=dict, repr=False)  # by "Kind/name"; Secrets among them
    pods: tuple[Pod, ...] = ()
    volumes: tuple[Volume, ...] = ()
    seen: tuple[MemberObservation, ...] = ()
    barrier: Barrier | None = None
    given_certificate: Manifest | None = field(default=None, repr=False)  # the Secret that `spec.tls.secretName` names
    token: str = field(default="", repr=False)
    spare_token: str = field(default="", repr=False)  # in the copy of the admin Secret
    around: Surroundings | None = None  # None: nothing made it worth a look
    tried: SnapshotAttempt | None = None  # what was done in this pass
    good_template: Manifest | None = None  # the last good one, read when it is to be written again
    default_image: str = ""  # of members whose spec names none
    new_defaults: str = ""  # JSON of the defaults that a new cluster gets; empty for an existing cluster
    operator_namespace: str = ""  # empty when the operator does not run in a pod
    now: float = 0.0  # Unix seconds
    may_roll: bool = True  # whether one more cluster may begin a rolling update
    refused: str = ""  # why Kubernetes would refuse pods of the wanted template, before anybody is restarted for it
    access: ObservedAuth | None = None  # None: `spec.auth` is absent, or there is nobody to ask

    def with_members(self, seen: tuple[MemberObservation, ...], barrier: Barrier | None) -> ObservedState:
        return replace(self, seen=seen, barrier=barrier)

    def endpoint(self, pod: Pod) -> Endpoint:
        """To the member in this pod."""
        if pod.tls_stage is TlsStage.PLAIN:
            return Endpoint(pod.ip, self.token)
        host = names.host(self.cluster.name, self.cluster.namespace, pod.name)
        return Endpoint(pod.ip, self.token, host, self.authorities, self.signer)

    def urls(self, pod: str, scheme: str) -> tuple[str, str]:
        """Of the member in this pod: for other members, and for clients."""
        where = self.cluster.name, self.cluster.namespace, pod, scheme
        return names.peer_url(*where), names.client_url(*where)

    @property
    def authority(self) -> KeyPair | None:
        """The operator's own, of this cluster."""
        pair = pair_of(self.children.get(f"Secret/{names.ca_secret(self.cluster.name)}"))
        return pair if pair is not None and signs(pair) else None

    @property
    def signer(self) -> KeyPair | None:
        """That authority, if it has signed what members show. Before, and after, they refuse its certificates."""
        own, secret = self.authority, self.certificate or {"metadata": {}}
        signed_by = secret["metadata"].get("annotations", {}).get(names.SIGNED_BY_ANNOTATION)
        return own if own is not None and certificate_infos(own.certificate)[0].id == signed_by else None

    @property
    def certificate(self) -> Manifest | None:
        """The Secret with what all members show, and whom they trust."""
        return self.children.get(f"Secret/{names.certificate_secret(self.cluster.name)}")

    @property
    def authorities(self) -> str:
        """Who may have signed the members' certificate; PEM, empty where there is none."""
        data = (self.certificate or {}).get("data") or {}
        return base64.b64decode(data.get("ca.crt") or "").decode("ascii", "replace")

    @property
    def certified(self) -> bool:
        """Is there a certificate that pods can mount?"""
        return bool(((self.certificate or {}).get("data") or {}).get("ca.crt"))

    def at(self, ordinal: int) -> MemberObservation | None:
        return next((seen for seen in self.seen if seen.pod.ordinal == ordinal), None)

    def volume(self, ordinal: int) -> Volume | None:
        return next((volume for volume in self.volumes if volume.ordinal == ordinal), None)

    @property
    def live_replicas(self) -> int | None:
        return None if self.statefulset is None else int(self.statefulset["spec"]["replicas"])

    def ordinal(self, node_id: str) -> int | None:
        return names.ordinal_of_member(self.cluster.name, node_id)


def voters_of(configuration: ConfigurationModel) -> frozenset[str]:
    return frozenset(member.id for member in configuration.voters)


def quorum(voters: int) -> int:
    """A majority (paper, 5.2)."""
    return voters // 2 + 1
