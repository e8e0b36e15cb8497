"""What a member says of itself. Frozen values; the API translates them to the wire."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from oarlock.raft.core import Core
from oarlock.raft.state import Role
from oarlock.raft.types import NodeId, PlacedConfiguration, SnapshotMeta
from oarlock.runtime.driver import Driver
from oarlock.runtime.node_state import NodeState, Participation
from oarlock.runtime.startup.log_summary import LogSummary
from oarlock.storage.quarantine import Quarantine

State = Literal[
    "Idle",
    "Replaying",
    "Participating",
    "Lagging",
    "Isolated",
    "Removed",
    "Stale",
    "Corrupt",
    "Outdated",
    "Copied",
    "Frozen",
    "Draining",
]

LAG_ENTRIES = 10_000  # further behind the known commit than this, a voter is Lagging


@dataclass(frozen=True, slots=True)
class PeerReplicationStatus:
    match_index: int
    contact_age_seconds: float | None
    progress: str
    diverged: bool  # its state is not the leader's at the same index (rule 26)


@dataclass(frozen=True, slots=True)
class StorageStatus:
    healthy: bool
    free_bytes: int
    wal_bytes: int
    cut_bytes: int
    low_on_space: bool
    failure: str | None
    quarantines: tuple[Quarantine, ...]
    quarantines_known: bool  # False until this process has looked for them


@dataclass(frozen=True, slots=True)
class NodeStatus:
    state: State
    reason: str
    ready: bool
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
    replay_target: int | None  # while Replaying
    storage: StorageStatus
    snapshot: SnapshotMeta | None
    snapshot_failure: str | None
    pod_uid: str | None
    volume_uid: str | None
    access_rights: bool
    frozen_by: str | None  # the request that holds the latch
    recovered_from: str | None  # the lost cluster whose data this one began with, if this member was its first
    scope: str | None = None
    copied_from: str | None = None
    duplicates: tuple[NodeId, ...] = ()


def status_of(node: NodeState) -> NodeStatus:
    """Everything of one instant. Cheap enough for a call a second; probes use `is_ready`."""
    identity = node.directory.identity
    driver, held = node.driver, node.participation.log_summary
    core = driver.core if driver is not None else None
    log = core if core is not None else held
    state, reason = state_of(node)
    now = node.host.monotonic()
    failure = _storage_failure(node.participation, driver)
    placed, committed = _latest_configuration(core, held)
    part = driver.core if driver is not None and not driver.halted else None  # None: it takes part in nothing
    environment = driver.environment if driver is not None else None
    snapshots = driver.snapshots if driver is not None else None
    return NodeStatus(
        state=state,
        reason=reason,
        ready=is_ready(node),
        cluster_id=identity.cluster_id,
        node_id=identity.node_id,
        name=identity.name,
        incarnation=identity.node_id.rpartition("-")[2],
        cluster_version=environment.cluster_version if environment is not None else 0,
        class_version=environment.class_version if environment is not None else 0,
        role=str(part.role) if part is not None else "follower",  # a person would believe what it thought last
        term=log.term if log is not None else 0,
        leader=part.leader or None if part is not None else None,
        leader_contact_age_seconds=contact_age(node, now),
        commit_index=log.commit_index if log is not None else 0,
        applied_index=environment.applied.index if environment is not None else 0,
        last_index=log.last_index if log is not None else 0,
        last_term=log.last_term if log is not None else 0,
        placed=placed,
        configuration_committed=committed,
        state_hash=environment.state_hash if environment is not None else "",
        revision=node.revision,
        peers=_peers(driver, now) if driver is not None and part is not None and part.role is Role.LEADER else {},
        replay_target=driver.replay_target if state == "Replaying" and driver is not None else None,
        storage=StorageStatus(
            healthy=failure is None,
            free_bytes=max(0, node.disk.free_bytes),
            wal_bytes=node.disk.wal_bytes,
            cut_bytes=driver.cut_bytes if driver is not None else 0,
            low_on_space=driver is not None and driver.replica.reports.low_on_space,
            failure=failure,
            quarantines=node.disk.quarantines,
            quarantines_known=node.disk.quarantines_known,
        ),
        snapshot=snapshots.newest if snapshots is not None else None,
        snapshot_failure=snapshots.failure if snapshots is not None else None,
        pod_uid=(node.settings.pod_uid if node.participation.copied_from else None)
        or identity.pod_uid,  # a copy does not store it
        volume_uid=identity.volume_uid,
        access_rights=node.auth.state.on and 0 < node.auth.state.switched_at <= identity.access_at,
        frozen_by=identity.frozen.request_id if identity.frozen is not None else None,
        recovered_from=identity.succession.old_cluster_id if identity.succession is not None else None,
        scope=node.settings.effective_scope or None,
        copied_from=node.participation.copied_from,
        duplicates=node.transport.duplicates.recent if node.participation.copied_from is None else (),
    )


def _latest_configuration(core: Core | None, held: LogSummary | None) -> tuple[PlacedConfiguration | None, bool]:
    """And whether it is committed."""
    if core is not None:
        return (core.placed if core.placed.index else None), core.committed_placed.id == core.placed.id
    if held is None or not held.configurations:
        return None, False
    return held.configurations[-1], held.configurations[-1].index == held.committed_index


def _storage_failure(participation: Participation, driver: Driver | None) -> str | None:
    if participation.log_summary is not None:
        return participation.log_summary.failure
    if participation.disabled is not None and participation.disabled.state != "Frozen":
        return participation.disabled.why
    return "the disk is full" if driver is not None and driver.disk_full else None


def _peers(driver: Driver, now: float) -> dict[NodeId, PeerReplicationStatus]:
    differing = driver.replica.reports.finding.differing
    return {
        peer: PeerReplicationStatus(
            match_index=p.match,
            contact_age_seconds=now - p.contact_at if p.contact_at is not None else None,
            progress=str(p.state),
            diverged=peer in differing,
        )
        for peer, p in driver.core.peers.items()
    }


def state_of(node: NodeState) -> tuple[State, str]:
    """The member's state, and a sentence where it is not Participating."""
    if node.participation.disabled is not None and not (
        node.participation.removed and node.participation.disabled.state == "Outdated"
    ):
        return node.participation.disabled.state, node.participation.disabled.why
    if node.participation.removed:
        return "Removed", "this member's id was removed from the cluster; it never returns under it"
    if node.stopping:
        return "Draining", "this member is stopping"
    if node.participation.stale is not None:
        return "Stale", node.participation.stale
    driver = node.driver
    if driver is None:
        return "Replaying", node.machine.hold or "reading the snapshot and the log"
    if node.cluster_id is None:
        return "Idle", "waits to be bootstrapped or to be added to a cluster"
    core = driver.core
    applied = driver.environment.applied.index
    if applied < driver.replay_target:
        return "Replaying", f"applied {applied} of {driver.replay_target} entries that were committed before the start"
    if driver.applying_blocked:
        return "Lagging", f"a committed entry cannot be applied yet: {driver.applying_blocked}"
    if core.awaited_snapshot is not None:
        return "Lagging", f"the log does not reach back: fetching the snapshot at {core.awaited_snapshot.index}"
    configuration = core.placed.configuration
    if not any(m.id == core.node_id for m in (*configuration.voters, *configuration.outgoing)):
        return "Lagging", "not a voter (yet): it catches up as a learner"
    if core.role is not Role.LEADER:
        age = contact_age(node, node.host.monotonic())
        if age is None or age > 2 * node.settings.election_timeout_seconds:
            return "Isolated", "no contact with a leader for two election time-outs"
        if core.known_commit is None:
            return "Lagging", "the leader has not said yet how far the cluster is"
    known = max(core.commit_index, core.known_commit or 0)
    if known - applied > LAG_ENTRIES:
        return "Lagging", f"{known - applied} committed entries are not applied yet"
    return "Participating", ""


def is_ready(node: NodeState) -> bool:
    """May clients be sent here? A voter that participates, or is Isolated and says so (stale reads, honest 503s);
    never before the cluster has had `min_voters`, and not while a committed entry waits for disk."""
    driver = node.driver
    if driver is None or driver.applying_blocked or driver.core.committed_placed.configuration.min_voters:
        return False
    if node.machine.class_version and not driver.environment.class_version:
        return False  # no command is taken before the first version is in force
    return state_of(node)[0] in ("Participating", "Isolated")


def contact_age(node: NodeState, now: float) -> float | None:
    """Seconds since a leader was heard; a leader hears itself. Before the first time a member's start counts, for two
    election time-outs; then None."""
    driver = node.driver
    if driver is None or driver.halted:
        return None
    if driver.core.role is Role.LEADER:
        return 0.0
    if driver.core.leader_contact_at is not None:
        return now - driver.core.leader_contact_at
    since_start = now - driver.since
    return None if since_start > 2 * node.settings.election_timeout_seconds else since_start
