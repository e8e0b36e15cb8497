"""Converts a member's status from the runtime's immutable values to the wire models. No function changes any state.

A field of a wire model gets the value of the runtime's attribute with the same name. This module therefore names only
the fields that have a different source or form.
"""

import math
from collections.abc import Sequence

from pydantic import BaseModel

from oarlock.cluster.shared_limits import LimitUsage
from oarlock.cluster.token import token_id
from oarlock.raft.types import NodeId, PlacedConfiguration
from oarlock.runtime.admin.freeze import FreezeResult
from oarlock.runtime.event_history import Event
from oarlock.runtime.node import Node
from oarlock.runtime.status import NodeStatus
from oarlock.service.limit_usage import measure_limits
from oarlock.storage.quarantine import Quarantine
from oarlock.tls import Credentials, certificate_infos
from oarlock.version import __version__
from oarlock.wire.admin_models import (
    ActivityModel,
    CertificateModel,
    ConfigurationModel,
    Drain,
    EventModel,
    EventsResponse,
    FactsModel,
    FrozenResponse,
    KnownClusterModel,
    LimitUsageModel,
    MemberModel,
    PeerErrorModel,
    PeerModel,
    QuarantineModel,
    ReplayModel,
    Role,
    SampleModel,
    SamplesResponse,
    SnapshotModel,
    StatusResponse,
    StorageModel,
)
from oarlock.wire.client_models import ClientStatusResponse, ClusterMember, ClusterResponse


def _convert[Model: BaseModel](model: type[Model], source: object, /, **given: object) -> Model:
    """Takes each field that is not `given` from `source`. A missing attribute is an error, and never gets a default."""
    return model(**{name: getattr(source, name) for name in model.model_fields if name not in given}, **given)


def measured_status(node: Node) -> StatusResponse:
    """Returns the response of `GET /admin/status`."""
    return member_status(node, measure_limits(node))


def member_status(node: Node, limits: Sequence[LimitUsage] = ()) -> StatusResponse:
    """Without `limits`, the status is cheap enough for the copy that an idle member keeps for its stand-in."""
    status, credentials = node.status(), node.credentials
    quarantines = [_quarantine_model(quarantine) for quarantine in status.storage.quarantines]
    return _convert(
        StatusResponse,
        status,
        peer_url=node.settings.peer_url,
        client_url=node.settings.client_url,
        version=__version__,
        role=_role(status),
        configuration=_latest_configuration_model(status),
        peers={peer: _convert(PeerModel, progress) for peer, progress in status.peers.items()},
        peer_errors=None
        if status.peer_errors is None
        else {peer: _convert(PeerErrorModel, error) for peer, error in status.peer_errors.items()},
        facts=_convert(FactsModel, status.facts, loop_blocked_seconds=None),
        replay=_replay_model(status),
        storage=_convert(StorageModel, status.storage, quarantines=quarantines),
        snapshot=_snapshot_model(status),
        tokens=[token_id(token) for token in node.tokens.known],
        certificate=_certificate_model(credentials),
        client_authorities=_client_ca_ids(credentials),
        token_ca=credentials.client_ca.token_authorities.decode() if credentials and credentials.client_ca else "",
        activity=_activity_model(node),
        drain=Drain(node.drain.reported_stage),
        drain_owners=node.drain.owners,
        limits=[_convert(LimitUsageModel, usage) for usage in limits],
        revision_options=True,
        checks_promotion=True,
        transfer_reasons=True,
        known_cluster=_convert(KnownClusterModel, status.known_cluster) if status.known_cluster else None,
    )


def _role(status: NodeStatus) -> Role:
    return Role(status.role.replace("_", "-"))


def _activity_model(node: Node) -> ActivityModel | None:
    if node.driver is None:
        return None
    history, latency = node.driver.context.history, node.metrics.commit_latency
    lost_at = history.leader_lost_at
    return ActivityModel(
        commands_committed=latency.count,
        commit_seconds=latency.total,
        last_event=history.last_id,
        leaderless_seconds=node.host.monotonic() - lost_at if lost_at is not None else None,
        leader_loss=_event_model(history.last_loss, node.host.monotonic()) if history.last_loss else None,
    )


def events_response(node: Node) -> EventsResponse:
    """Returns the response of `GET /admin/events`."""
    now = node.host.monotonic()
    events = node.driver.context.history.events() if node.driver is not None else []
    return EventsResponse(events=[_event_model(event, now) for event in events])


def _event_model(event: Event, now: float) -> EventModel:
    return _convert(
        EventModel,
        event,
        age_seconds=now - event.at,
        leader=event.leader or None,
        voters=list(event.change.voters),
        learners=list(event.change.learners),
        removed=list(event.change.removed),
    )


def samples_response(node: Node, after: float = -math.inf) -> SamplesResponse:
    """Returns the response of `GET /admin/samples`. `after` is a time on the member's monotonic clock."""
    now, samples = node.host.monotonic(), node.housekeeping.load_history.samples
    return SamplesResponse(
        samples=[_convert(SampleModel, sample, age_seconds=now - sample.at) for sample in samples if sample.at > after]
    )


def client_status_response(status: NodeStatus) -> ClientStatusResponse:
    """Returns the status for clients, which contains no information about disks or peers."""
    return _convert(ClientStatusResponse, status, version=__version__, role=_role(status))


def cluster_response(status: NodeStatus) -> ClusterResponse:
    entry = status.placed
    members: list[ClusterMember] = []
    if entry is not None:
        configuration = entry.configuration
        # A joint configuration has both outgoing and incoming voters.
        voters = {m.id: m for m in (*configuration.outgoing, *configuration.voters)}
        learners = {m.id: m for m in configuration.learners if m.id not in voters}
        for member in (*voters.values(), *learners.values()):
            members.append(
                ClusterMember(
                    id=member.id,
                    client_url=member.client_url,
                    peer_url=member.peer_url,
                    voter=member.id in voters,
                    leader=member.id == status.leader,
                )
            )
    return ClusterResponse(
        cluster_id=status.cluster_id,
        configuration_id=entry.id if entry is not None else None,
        committed=status.configuration_committed,
        leader=status.leader,
        term=status.term,
        members=members,
    )


def _quarantine_model(quarantine: Quarantine) -> QuarantineModel:
    if quarantine.reason is None:
        return QuarantineModel(name=quarantine.name, size_bytes=quarantine.size_bytes)
    return _convert(QuarantineModel, quarantine.reason, name=quarantine.name, size_bytes=quarantine.size_bytes)


def _client_ca_ids(credentials: Credentials | None) -> list[str]:
    if credentials is None or credentials.client_ca is None or not credentials.client_ca.authorities:
        return []
    return [certificate.id for certificate in certificate_infos(credentials.client_ca.authorities)]


def _certificate_model(credentials: Credentials | None) -> CertificateModel | None:
    if credentials is None:
        return None
    certificate = credentials.certificate
    return CertificateModel(
        id=certificate.id,
        expires_at=certificate.until.isoformat(),
        authorities=list(credentials.authorities),
        problems=list(credentials.problems),
    )


def frozen_response(node_id: NodeId, cluster_id: str | None, frozen: FreezeResult) -> FrozenResponse:
    summary = frozen.log_summary
    return FrozenResponse(
        node_id=node_id,
        cluster_id=cluster_id or "",
        before=frozen.was_frozen,
        survivor=frozen.survivor or None,
        last_term=summary.last_term,
        last_index=summary.last_index,
        configurations=[
            _configuration_model(entry, committed=entry.index == summary.committed_index)
            for entry in summary.configurations
        ],
        failure=summary.failure,
        outdated=summary.outdated,
        revision_options=True,
    )


def _latest_configuration_model(status: NodeStatus) -> ConfigurationModel | None:
    return (
        None if status.placed is None else _configuration_model(status.placed, committed=status.configuration_committed)
    )


def _configuration_model(entry: PlacedConfiguration, *, committed: bool) -> ConfigurationModel:
    configuration = entry.configuration
    return ConfigurationModel(
        id=entry.id,
        committed=committed,
        voters=[_convert(MemberModel, m) for m in configuration.voters],
        learners=[_convert(MemberModel, m) for m in configuration.learners],
        outgoing=[_convert(MemberModel, m) for m in configuration.outgoing],
        tombstones=list(configuration.tombstones),
        min_voters=configuration.min_voters,
    )


def _replay_model(status: NodeStatus) -> ReplayModel | None:
    if status.replay_target is None:
        return None
    return ReplayModel(applied_index=status.applied_index, target_index=status.replay_target)


def _snapshot_model(status: NodeStatus) -> SnapshotModel | None:
    meta = status.snapshot
    if meta is None:  # Report a failure of the first snapshot too, because the log cannot shrink without a snapshot.
        detail = status.snapshot_failure
        return SnapshotModel(index=0, term=0, size_bytes=0, digest="", failure=detail) if detail else None
    return _convert(SnapshotModel, meta, failure=status.snapshot_failure)
