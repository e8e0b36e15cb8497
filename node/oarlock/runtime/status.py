"""Computes the status that a member reports about itself.

The results are immutable values. The API layer copies their attributes to the wire models' fields of the same name.
"""

from dataclasses import dataclass, field

from oarlock.cluster.problems import SLOW_SYNC_SECONDS
from oarlock.cluster.remedies import CORRUPT_MEMBER, DISK_IS_FULL
from oarlock.cluster.versions import OLDEST_SERVED_VERSION
from oarlock.peers.incoming import PeerError
from oarlock.raft.core import Core
from oarlock.raft.state import Role
from oarlock.raft.types import NodeId, PlacedConfiguration, SnapshotMeta
from oarlock.runtime.driver import Driver
from oarlock.runtime.health.impairment import REASONS, Impairment
from oarlock.runtime.lifecycle.owner import Lifecycle
from oarlock.runtime.lifecycle.participation import LAG_ENTRIES, Participation, State
from oarlock.runtime.startup.log_summary import LogSummary
from oarlock.storage.identity import KnownCluster
from oarlock.storage.quarantine import Quarantine

_READY_STATES = ("Participating", "Isolated")


@dataclass(frozen=True, slots=True)
class PeerReplicationStatus:
    match_index: int
    contact_age_seconds: float | None
    progress: str
    diverged: bool  # The peer's state differs from the leader's at the same index. See rule 26 (state hash comparison).
    impaired: bool
    tracked_seconds: float


@dataclass(frozen=True, slots=True)
class StorageStatus:
    healthy: bool
    free_bytes: int
    wal_bytes: int
    cut_bytes: int
    low_on_space: bool
    failure: str | None
    quarantines: tuple[Quarantine, ...]
    quarantines_known: bool  # False until `quarantines` is known to be complete
    integrity: str = "intact"  # See `Integrity.condition`.
    repair_alarm: str | None = None  # how a repair has changed results, until an administrator clears the alarm


@dataclass(frozen=True, slots=True)
class Facts:
    """The causes behind the member's state. `FactsModel` in `oarlock.wire.admin_models` describes the fields."""

    can_vote: bool
    can_store: bool
    is_isolated: bool
    disk: str


@dataclass(frozen=True, slots=True)
class NodeStatus:
    state: State
    reason: str
    ready: bool
    facts: Facts
    cluster_id: str | None
    node_id: NodeId
    name: str
    incarnation: str
    cluster_version: int
    class_version: int
    role: str
    term: int
    leader: NodeId | None
    leader_contact_age_seconds: float | None
    commit_index: int
    applied_index: int
    last_index: int
    last_term: int
    placed: PlacedConfiguration | None
    configuration_committed: bool
    state_hash: str
    revision: int
    peers: dict[NodeId, PeerReplicationStatus]
    replay_target: int | None  # set only in the state Replaying
    storage: StorageStatus
    snapshot: SnapshotMeta | None
    snapshot_failure: str | None
    retains_snapshots: bool
    taking_snapshot: bool
    state_bytes: int
    pod_uid: str | None
    volume_uid: str | None
    access_rights: bool
    auth_opted_out: bool
    frozen_by: str | None  # the ID of the request that holds the freeze
    recovered_from: str | None  # the previous cluster ID, if this member was the survivor of a quorum recovery
    scope: str | None = None
    copied_from: str | None = None
    duplicates: tuple[NodeId, ...] = ()
    durable_index: int | None = None
    class_version_failure: str | None = None
    pending_class_version: int = 0
    failed_timers: int = 0
    held_cluster_version: int = 0
    member_class_version: int = 0
    held_class_version: int = 0
    restricted_tables: tuple[str, ...] = ()
    failing_periodic_commands: tuple[str, ...] = ()
    known_cluster: KnownCluster | None = None
    unknown_variables: dict[str, str] = field(default_factory=dict)
    memory_limit_bytes: int | None = None
    failed: bool = False
    impairment: str | None = None
    sync_seconds: float = 0.0
    cpu_throttled_ratio: float = 0.0
    commit_stall_seconds: float = 0.0
    clock_skew_seconds: dict[NodeId, int] = field(default_factory=dict)
    peer_errors: dict[NodeId, PeerError] | None = None


def status_of(lifecycle: Lifecycle) -> NodeStatus:
    """Returns the complete status at one instant.

    This is cheap enough to call once a second. Probes use `is_ready` instead.
    """
    parts = lifecycle.parts
    identity = parts.directory.identity
    driver, summary = lifecycle.driver, lifecycle.participation.log_summary
    core = driver.core if driver is not None else None
    log = core if core is not None else summary
    state, reason = state_of(lifecycle)
    now = parts.host.monotonic()
    failure = _storage_failure(lifecycle.participation, driver)
    placed, committed = _latest_configuration(core, summary)
    # None if the member does not participate
    active_core = driver.core if driver is not None and not driver.halted else None
    environment = driver.environment if driver is not None else None
    snapshots = driver.data.snapshots if driver is not None else None
    classes = driver.execution.class_versions if driver is not None and driver.execution is not None else None
    return NodeStatus(
        state=state,
        reason=reason,
        ready=is_ready(lifecycle),
        facts=_facts(lifecycle, failure),
        cluster_id=identity.cluster_id,
        node_id=identity.node_id,
        name=identity.name,
        incarnation=identity.node_id.rpartition("-")[2],
        cluster_version=environment.cluster_version if environment is not None else 0,
        class_version=environment.class_version if environment is not None else 0,
        failed_timers=environment.failed_timers if environment is not None else 0,
        # A halted member's last role would be misleading.
        role=str(active_core.role) if active_core is not None else "follower",
        term=log.term if log is not None else 0,
        leader=active_core.leader or None if active_core is not None else None,
        leader_contact_age_seconds=contact_age(lifecycle, now),
        commit_index=log.commit_index if log is not None else 0,
        applied_index=environment.applied.index if environment is not None else 0,
        last_index=log.last_index if log is not None else 0,
        last_term=log.last_term if log is not None else 0,
        durable_index=core.durable_index if core is not None else None,
        placed=placed,
        configuration_committed=committed,
        state_hash=environment.state_hash if environment is not None else "",
        revision=environment.revision if environment is not None else 0,
        peers=_peers(driver, now)
        if driver is not None and active_core is not None and active_core.role is Role.LEADER
        else {},
        replay_target=driver.replay_target if state == "Replaying" and driver is not None else None,
        storage=StorageStatus(
            healthy=failure is None,
            free_bytes=max(0, parts.disk.free_bytes),
            wal_bytes=parts.disk.wal_bytes,
            cut_bytes=driver.cut_bytes if driver is not None else 0,
            low_on_space=driver is not None and driver.replica.reports.low_on_space,
            failure=failure,
            quarantines=parts.disk.quarantines,
            quarantines_known=parts.disk.quarantines_known,
            integrity=driver.state.integrity.condition if driver is not None else "intact",
            repair_alarm=parts.directory.repair.alarm or None,
        ),
        snapshot=snapshots.newest or snapshots.inventory.expired if snapshots is not None else None,
        retains_snapshots=snapshots is None or snapshots.retains,
        taking_snapshot=snapshots is not None and snapshots.is_taking,
        state_bytes=snapshots.state_bytes if snapshots is not None else 0,
        snapshot_failure=snapshots.failure if snapshots is not None else None,
        pod_uid=(parts.settings.pod_uid if lifecycle.participation.copied_from else None)
        or identity.pod_uid,  # A copy does not write its Pod UID to the identity file, so the setting is used.
        volume_uid=identity.volume_uid,
        access_rights=lifecycle.auth.state.on and 0 < lifecycle.auth.state.switched_at <= identity.access_at,
        auth_opted_out=lifecycle.auth.state.is_opted_out,
        frozen_by=identity.frozen.request_id if identity.frozen is not None else None,
        recovered_from=identity.succession.old_cluster_id if identity.succession is not None else None,
        scope=parts.settings.effective_scope or None,
        copied_from=lifecycle.participation.copied_from,
        known_cluster=parts.bootstrap_guard.known_cluster,
        impairment=running.impairment.cause if (running := lifecycle.running_driver) is not None else None,
        failed=lifecycle.participation.failure is not None,
        sync_seconds=running.slowness.sync_seconds if running is not None else 0.0,
        cpu_throttled_ratio=running.slowness.cpu_throttled_ratio if running is not None else 0.0,
        commit_stall_seconds=running.slowness.commit_stall_seconds(running.core) if running is not None else 0.0,
        clock_skew_seconds=running.replica.reports.clocks.skew_seconds(now) if running is not None else {},
        peer_errors=lifecycle.transport.lasting_errors()
        if running is not None and running.slowness.running_seconds >= lifecycle.transport.options.lasting_seconds
        else None,
        unknown_variables=dict(parts.settings.unknown_variables),
        memory_limit_bytes=parts.settings.memory_limit_bytes,
        duplicates=lifecycle.transport.duplicates.recent if lifecycle.participation.copied_from is None else (),
        held_cluster_version=parts.machine.version if driver is not None and driver.replica.version.holders else 0,
        member_class_version=parts.machine.class_version,
        held_class_version=parts.machine.class_version if classes is not None and classes.holders else 0,
        restricted_tables=classes.restricted_tables() if classes is not None else (),
        failing_periodic_commands=parts.machine.failing_periodic_commands(environment.applied.time_ms)
        if environment is not None
        else (),
        pending_class_version=classes.pending if classes is not None else 0,
        class_version_failure=(classes.failure or None) if classes is not None else None,
    )


def _facts(lifecycle: Lifecycle, failure: str | None) -> Facts:
    state, driver = _state_without_impairment(lifecycle)[0], lifecycle.driver
    lacks_means = driver is not None and (driver.replica.reports.low_on_space or bool(driver.state.integrity.damaged))
    return Facts(
        can_vote=state in (*_READY_STATES, "Lagging") and lifecycle.participation.failure is None,
        can_store=failure is None and not (state == "Lagging" and lacks_means),
        is_isolated=state == "Isolated",
        disk=_disk(lifecycle.running_driver, failure),
    )


def _disk(running: Driver | None, failure: str | None) -> str:
    if running is None:
        return "ok" if failure is None else "unknown"
    if failure is not None:
        return "failed" if _lost_files(running) else "full" if running.data.log_tail.disk_full else "unknown"
    if running.impairment.cause is Impairment.DISK_HUNG:
        return "hung"
    is_slow = running.impairment.cause is Impairment.DISK_SLOW or running.slowness.sync_seconds > SLOW_SYNC_SECONDS
    return "slow" if is_slow else "ok"


def _latest_configuration(core: Core | None, summary: LogSummary | None) -> tuple[PlacedConfiguration | None, bool]:
    """Returns the latest configuration, and whether it is committed."""
    if core is not None:
        return (core.placed if core.placed.index else None), core.committed_placed.id == core.placed.id
    if summary is None or not summary.configurations:
        return None, False
    return summary.configurations[-1], summary.configurations[-1].index == summary.committed_index


def _storage_failure(participation: Participation, driver: Driver | None) -> str | None:
    if participation.failure is not None:
        return participation.failure
    if participation.log_summary is not None:
        return participation.log_summary.failure
    if participation.disabled is not None and participation.disabled.state != "Frozen":
        return participation.disabled.why
    if driver is None:
        return None
    return _lost_files(driver) or (DISK_IS_FULL if driver.data.log_tail.disk_full else None)


def _lost_files(driver: Driver) -> str | None:
    if driver.state.is_lost:
        return "the state file was deleted or replaced, and the member has not written a new one yet; do not kill it"
    if driver.data.log_tail.loss.includes_directory:
        return f"the log was deleted, so this member will restart as Corrupt; do not kill it, but {CORRUPT_MEMBER}"
    if driver.data.log_tail.loss.names:
        return f"a file of the log was deleted; do not kill the member, and if this persists, {CORRUPT_MEMBER}"
    return None


def _peers(driver: Driver, now: float) -> dict[NodeId, PeerReplicationStatus]:
    differing = driver.replica.reports.finding.differing
    return {
        peer: PeerReplicationStatus(
            match_index=p.match,
            contact_age_seconds=now - p.contact_at if p.contact_at is not None else None,
            progress=str(p.state),
            diverged=peer in differing,
            impaired=p.is_impaired,
            tracked_seconds=now - p.created_at,
        )
        for peer, p in driver.core.peers.items()
    }


def state_of(lifecycle: Lifecycle) -> tuple[State, str]:
    """Returns the member's state and an explanation, which is normally empty for Participating."""
    state, reason = _state_without_impairment(lifecycle)
    if state in _READY_STATES and lifecycle.driver is not None and (cause := lifecycle.driver.impairment.cause):
        return "Lagging", REASONS[cause]
    return state, reason


def _state_without_impairment(lifecycle: Lifecycle) -> tuple[State, str]:
    parts = lifecycle.parts
    appearance, driver = lifecycle.appearance, lifecycle.driver
    if appearance.state is not None:
        return appearance.state, appearance.reason
    assert driver is not None, "the driver decides only in the stage RUNNING"
    if parts.directory.identity.cluster_id is None:
        return "Idle", parts.bootstrap_guard.explanation or "waiting to be bootstrapped or added to a cluster"
    if driver.state.integrity.is_out_of_service:  # The state Corrupt would make the operator replace this member.
        return "Lagging", driver.state.integrity.explanation
    core = driver.core
    applied = driver.environment.applied.index
    if applied < driver.replay_target:
        progress = f"applied {applied} of {driver.replay_target} entries that were committed before startup"
        return "Replaying", "; ".join(filter(None, (progress, driver.state.applying_blocked)))
    if driver.state.applying_blocked:
        return "Lagging", f"a committed entry cannot be applied yet: {driver.state.applying_blocked}"
    if core.awaited_snapshot is not None:
        return (
            "Lagging",
            f"too far behind the leader's log; fetching the snapshot at index {core.awaited_snapshot.index}",
        )
    if core.node_id not in core.placed.configuration.voter_ids:
        if driver.data.log_tail.disk_full:
            return "Lagging", "not a voter yet, and the disk is full; expand the volume"
        return "Lagging", "not a voter yet; catching up as a learner"
    if core.role is not Role.LEADER:
        age = contact_age(lifecycle, parts.host.monotonic())
        if age is None or age > 2 * parts.settings.election_timeout_seconds:
            return (
                "Isolated",
                lifecycle.transport.release_refusal() or "no contact with a leader for two election timeouts",
            )
        if core.known_commit is None:
            return "Lagging", "the leader has not reported its commit index yet"
    known_commit = max(core.commit_index, core.known_commit or 0)
    if known_commit - applied > LAG_ENTRIES:
        return "Lagging", f"{known_commit - applied} committed entries are not applied yet"
    return "Participating", driver.state.integrity.explanation or _explain_version_waits(driver)


def _explain_version_waits(driver: Driver) -> str:
    version = driver.replica.version
    reasons = [version.explain_wait(), driver.execution.class_versions.explain_wait() if driver.execution else ""]
    if 0 < version.active < OLDEST_SERVED_VERSION and not any(reasons):
        return f"this member accepts no write until its leader has activated cluster version {OLDEST_SERVED_VERSION}"
    return "; ".join(filter(None, reasons))


def is_ready(lifecycle: Lifecycle) -> bool:
    """Returns whether clients may be routed to this member.

    A voter is ready if it is Participating or Isolated. An isolated voter still serves stale reads, and rejects other
    requests with a 503 response that gives the reason. No member is ready until a new cluster has at least `min_voters`
    voters. A member is also not ready while it lacks the disk space to apply a committed entry. An impaired voter
    stays ready unless it cannot serve and the others can.
    """
    driver = lifecycle.running_driver
    if driver is None or driver.state.applying_blocked or driver.core.committed_placed.configuration.min_voters:
        return False
    if lifecycle.parts.machine.class_version and not driver.environment.class_version:
        return False  # No command is accepted before the first version of the state machine class is active.
    return not driver.impairment.steps_aside and _state_without_impairment(lifecycle)[0] in _READY_STATES


def contact_age(lifecycle: Lifecycle, now: float) -> float | None:
    """Returns the seconds since this member last had contact with a leader. The leader itself returns 0.

    A member that has not had any contact yet returns the time since its startup. If it still has had no contact after
    two election timeouts, it returns None.
    """
    driver = lifecycle.driver
    if driver is None or driver.halted:
        return None
    if driver.core.role is Role.LEADER:
        return 0.0
    if driver.core.leader_contact_at is not None:
        return now - driver.core.leader_contact_at
    since_start = now - driver.started_at
    return None if since_start > 2 * lifecycle.parts.settings.election_timeout_seconds else since_start
