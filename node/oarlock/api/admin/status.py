"""Converts a member's status from the runtime's immutable values to the wire models. No function changes any state."""

from __future__ import annotations

from oarlock.peers.tokens import ClusterTokens
from oarlock.raft.types import Member, NodeId, PlacedConfiguration
from oarlock.runtime.admin.freeze import FreezeResult
from oarlock.runtime.node import Node
from oarlock.runtime.settings import NodeSettings
from oarlock.runtime.status import NodeStatus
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
    FrozenResponse,
    MemberModel,
    PeerModel,
    QuarantineModel,
    ReplayModel,
    Role,
    SnapshotModel,
    State,
    StatusResponse,
    StorageModel,
)
from oarlock.wire.client_models import ClientStatusResponse, ClusterMember, ClusterResponse
from oarlock.wire.token import token_id


def member_status(node: Node) -> StatusResponse:
    """Returns the response of `GET /admin/status`."""
    drain = Drain(node.drain.stage)
    return status_response(node.status(), node.settings, node.tokens, node.credentials, _activity_model(node), drain)


def status_response(
    status: NodeStatus,
    settings: NodeSettings,
    tokens: ClusterTokens,
    credentials: Credentials | None,
    activity: ActivityModel | None = None,
    drain: Drain = Drain.NONE,
) -> StatusResponse:
    """Returns the full status for the admin API. `settings` contains the URLs that this member advertises."""
    storage = status.storage
    return StatusResponse(
        state=State(status.state),
        reason=status.reason,
        cluster_id=status.cluster_id,
        node_id=status.node_id,
        name=status.name,
        incarnation=status.incarnation,
        peer_url=settings.peer_url,
        client_url=settings.client_url,
        version=__version__,
        cluster_version=status.cluster_version,
        role=Role(status.role.replace("_", "-")),
        term=status.term,
        leader=status.leader or None,
        leader_contact_age_seconds=status.leader_contact_age_seconds,
        commit_index=status.commit_index,
        applied_index=status.applied_index,
        last_index=status.last_index,
        last_term=status.last_term,
        configuration=_latest_configuration_model(status),
        state_hash=status.state_hash,
        revision=status.revision,
        revision_options=True,
        checks_promotion=True,
        peers={
            peer: PeerModel(
                match_index=progress.match_index,
                contact_age_seconds=progress.contact_age_seconds,
                progress=progress.progress,
                diverged=progress.diverged,
            )
            for peer, progress in status.peers.items()
        },
        replay=_replay_model(status),
        storage=StorageModel(
            healthy=storage.healthy,
            free_bytes=storage.free_bytes,
            wal_bytes=storage.wal_bytes,
            cut_bytes=storage.cut_bytes,
            low_on_space=storage.low_on_space,
            failure=storage.failure,
            quarantines=[_quarantine_model(quarantine) for quarantine in storage.quarantines],
            quarantines_known=storage.quarantines_known,
            integrity=storage.integrity,
            repair_alarm=storage.repair_alarm,
        ),
        snapshot=_snapshot_model(status),
        retains_snapshots=status.retains_snapshots,
        taking_snapshot=status.taking_snapshot,
        state_bytes=status.state_bytes,
        pod_uid=status.pod_uid,
        volume_uid=status.volume_uid,
        failed_timers=status.failed_timers,
        class_version=status.class_version,
        class_version_failure=status.class_version_failure,
        held_cluster_version=status.held_cluster_version,
        member_class_version=status.member_class_version,
        held_class_version=status.held_class_version,
        restricted_tables=list(status.restricted_tables),
        pending_class_version=status.pending_class_version,
        access_rights=status.access_rights,
        frozen_by=status.frozen_by,
        recovered_from=status.recovered_from,
        scope=status.scope,
        copied_from=status.copied_from,
        duplicates=list(status.duplicates),
        tokens=[token_id(token) for token in tokens.known],
        certificate=_certificate_model(credentials),
        client_authorities=_client_ca_ids(credentials),
        token_ca=credentials.client_ca.token_authorities.decode() if credentials and credentials.client_ca else "",
        activity=activity,
        drain=drain,
    )


def _activity_model(node: Node) -> ActivityModel | None:
    if node.driver is None:
        return None
    history, latency = node.driver.history, node.metrics.commit_latency
    lost_at = history.leader_lost_at
    return ActivityModel(
        commands_committed=latency.count,
        commit_seconds=latency.total,
        last_event=history.last_id,
        leaderless_seconds=node.host.monotonic() - lost_at if lost_at is not None else None,
    )


def events_response(node: Node) -> EventsResponse:
    """Returns the response of `GET /admin/events`."""
    now = node.host.monotonic()
    return EventsResponse(
        events=[
            EventModel(
                id=event.id,
                kind=event.kind,
                age_seconds=now - event.at,
                term=event.term,
                index=event.index,
                leader=event.leader or None,
                voters=list(event.change.voters),
                learners=list(event.change.learners),
                removed=list(event.change.removed),
            )
            for event in (node.driver.history.events() if node.driver is not None else ())
        ]
    )


def client_status_response(status: NodeStatus) -> ClientStatusResponse:
    """Returns the status for clients, which contains no information about disks or peers."""
    return ClientStatusResponse(
        state_bytes=status.state_bytes,
        state=State(status.state),
        reason=status.reason,
        cluster_id=status.cluster_id,
        node_id=status.node_id,
        version=__version__,
        cluster_version=status.cluster_version,
        role=Role(status.role.replace("_", "-")),
        term=status.term,
        leader=status.leader or None,
        leader_contact_age_seconds=status.leader_contact_age_seconds,
        commit_index=status.commit_index,
        applied_index=status.applied_index,
        revision=status.revision,
    )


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
        leader=status.leader or None,
        term=status.term,
        members=members,
    )


def _quarantine_model(quarantine: Quarantine) -> QuarantineModel:
    reason = quarantine.reason
    if reason is None:
        return QuarantineModel(name=quarantine.name, size_bytes=quarantine.size_bytes)
    return QuarantineModel(
        name=quarantine.name,
        size_bytes=quarantine.size_bytes,
        why=reason.why,
        detail=reason.detail,
        node_id=reason.node_id,
        expendable=reason.expendable,
    )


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
        voters=[_member_model(m) for m in configuration.voters],
        learners=[_member_model(m) for m in configuration.learners],
        outgoing=[_member_model(m) for m in configuration.outgoing],
        tombstones=list(configuration.tombstones),
        min_voters=configuration.min_voters,
    )


def _member_model(member: Member) -> MemberModel:
    return MemberModel(id=member.id, peer_url=member.peer_url, client_url=member.client_url, promote=member.promote)


def _replay_model(status: NodeStatus) -> ReplayModel | None:
    if status.replay_target is None:
        return None
    return ReplayModel(applied_index=status.applied_index, target_index=status.replay_target)


def _snapshot_model(status: NodeStatus) -> SnapshotModel | None:
    meta = status.snapshot
    if meta is None:  # Report a failure of the first snapshot too, because the log cannot shrink without a snapshot.
        detail = status.snapshot_failure
        return SnapshotModel(index=0, term=0, size_bytes=0, digest="", failure=detail) if detail else None
    return SnapshotModel(
        index=meta.index,
        term=meta.term,
        size_bytes=meta.size_bytes,
        digest=meta.digest,
        failure=status.snapshot_failure,
    )
