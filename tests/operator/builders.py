"""Builds inputs for the planner. `world()` returns a healthy three-member cluster, which its arguments modify."""

from collections.abc import Iterable, Mapping
from typing import Any

from oarlock.wire import admin_models
from oarlock.wire.admin_models import ConfigurationModel, MemberModel, Role, State, StatusResponse
from oarlock_operator import names
from oarlock_operator.api.spec import Spec
from oarlock_operator.api.status import BootstrapStatus, Status
from oarlock_operator.resources import statefulset
from oarlock_operator.state.observed import Barrier, Cluster, MemberObservation, ObservedState, Pod, Volume

NAME, NAMESPACE, UID, CLUSTER_ID = "demo", "default", "uid-of-the-cluster", "demo-uid+nonce"
REVISION, NOW = "demo-revision", 1_000_000.0


def node_id(ordinal: int, incarnation: int = 1) -> str:
    return f"{NAME}-{ordinal}-{incarnation:016x}"


def member(ordinal: int, incarnation: int = 1, *, promote: bool = False) -> MemberModel:
    pod = names.pod(NAME, ordinal)
    return MemberModel(
        id=node_id(ordinal, incarnation),
        peer_url=names.peer_url(NAME, NAMESPACE, pod),
        client_url=names.client_url(NAME, NAMESPACE, pod),
        promote=promote,
    )


def configuration(
    voters: Iterable[int], *, id: str = "1.10", committed: bool = True, **parts: Any
) -> ConfigurationModel:
    return ConfigurationModel(id=id, committed=committed, voters=[member(v) for v in voters], **parts)


def member_status(
    ordinal: int, config: ConfigurationModel | None, leader: int | None, **changes: Any
) -> StatusResponse:
    """Returns the status of a healthy member, which is Idle if it has no configuration."""
    ids = {m.id for m in (*config.voters, *config.learners)} if config else set()
    body: dict[str, Any] = {
        "state": State.PARTICIPATING if config else State.IDLE,
        "cluster_id": CLUSTER_ID if config else None,
        "node_id": node_id(ordinal),
        "name": names.pod(NAME, ordinal),
        "incarnation": f"{1:016x}",
        "version": "0.7.0",
        "cluster_version": 5,
        "role": Role.LEADER if leader == ordinal else Role.FOLLOWER,
        "term": 1,
        "leader": node_id(leader) if leader is not None else None,
        "leader_contact_age_seconds": 0.1,
        "commit_index": 100,
        "applied_index": 100,
        "last_index": 100,
        "last_term": 1,
        "configuration": config,
        "state_hash": "",
        "peers": {
            id_: admin_models.PeerModel(match_index=100, contact_age_seconds=0.1, progress="replicate") for id_ in ids
        },
        "storage": admin_models.StorageModel(healthy=True, free_bytes=1, wal_bytes=1, cut_bytes=0, low_on_space=False),
        "pod_uid": f"pod-{ordinal}",
        "volume_uid": f"volume-{ordinal}",
    }
    return StatusResponse(**{**body, **changes})


def pod(ordinal: int, **changes: Any) -> Pod:
    body = {"name": names.pod(NAME, ordinal), "uid": f"pod-{ordinal}", "ordinal": ordinal, "ip": f"10.0.0.{ordinal}"}
    return Pod(**{**body, "ready": True, "terminating": False, **changes})


def volume(ordinal: int, **changes: Any) -> Volume:
    meta: dict[str, Any] = {"name": names.claim(NAME, ordinal), "uid": f"volume-{ordinal}", "resourceVersion": "1"}
    annotations = {names.MEMBER_ANNOTATION: node_id(ordinal), names.SECURITY_ANNOTATION: "{}", **names.UNPRUNED}
    manifest = {"metadata": {**meta, "annotations": annotations}}
    body = {"name": names.claim(NAME, ordinal), "ordinal": ordinal, "uid": f"volume-{ordinal}", "cluster_uid": UID}
    return Volume(**{**body, "manifest": manifest, **changes})


def world(
    *,
    spec: int = 3,
    live: int | None = None,
    config: ConfigurationModel | None = None,
    leader: int | None = 0,
    barrier: bool = True,
    statuses: Mapping[int, StatusResponse | None] | None = None,
    idle: Iterable[int] = (),
    volumes: Iterable[Volume] | None = None,
    is_bootstrapped: bool = True,
    storage: Mapping[str, Any] | None = None,
    image: str | None = None,
    live_image: str | None = None,
    pods: Mapping[int, Mapping[str, Any]] | None = None,
    gone: Iterable[int] = (),
    status: Mapping[str, Any] | None = None,
    now: float = NOW,
) -> ObservedState:
    """Builds an observed state.

    `idle` adds Pods that are not members, `pods` modifies Pods, and `gone` omits them. `statuses` overrides the
    members' responses, where None means no response. `live_image` is the StatefulSet's image if it differs from the
    spec's. `status` has the intents that the operator recorded.
    """
    config = config or configuration(range(spec))
    ordinals = sorted(
        o for m in (*config.voters, *config.learners) if (o := names.ordinal_of_member(NAME, m.id)) is not None
    )
    reported: dict[int, StatusResponse | None] = {o: member_status(o, config, leader) for o in ordinals}
    reported |= {o: member_status(o, None, None) for o in idle}
    reported |= statuses or {}
    bootstrap_status = BootstrapStatus(
        seed="demo-0", node_id=node_id(0), cluster_id=CLUSTER_ID if is_bootstrapped else ""
    )
    live = live if live is not None else max(reported) + 1
    changed = {
        o: pod(o, **{"revision": REVISION, **(pods or {}).get(o, {})}) for o in sorted(reported) if o not in gone
    }
    cluster = Cluster(
        name=NAME,
        namespace=NAMESPACE,
        uid=UID,
        generation=1,
        resource_version="7",
        spec=Spec.model_validate({"replicas": spec, "storage": storage or {}, "image": image}),
        status=Status(bootstrap=bootstrap_status if is_bootstrapped else None, **(status or {})),
    )
    template = statefulset.build_template(cluster.with_spec(image=live_image or image), "")
    sts = {
        "kind": "StatefulSet",
        "metadata": {"generation": 1, "annotations": {names.TEMPLATE_ANNOTATION: template.hash}},
        "spec": {"replicas": live, "template": template.body},
        "status": {"observedGeneration": 1, "updateRevision": REVISION},
    }
    return ObservedState(
        cluster=cluster,
        statefulset=sts,
        pods=tuple(changed.values()),
        volumes=tuple(volumes) if volumes is not None else tuple(volume(o) for o in sorted(reported)),
        observations=tuple(
            MemberObservation(one, reported[o], "" if reported[o] else one.why or "connection refused")
            for o, one in changed.items()
        ),
        barrier=Barrier(node_id(leader), 1) if barrier and leader is not None else None,
        token="token",
        now=now,
    )
