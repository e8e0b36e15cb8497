"""Defines the request and response bodies of the admin API (`/admin/*` on the peer port, 2380).

The member validates requests strictly. It rejects unknown fields, so that a misspelled field is not silently ignored.
It also does not accept `true` as a number. Unknown fields in responses are ignored, so that an older operator can read
the responses of a newer member.
"""

from enum import StrEnum
from typing import Annotated, Literal, Self

from pydantic import BaseModel, ConfigDict, Field, model_validator

from oarlock.cluster.revision_jump import DEFAULT_JUMP, MAX_REVISION, RevisionJump
from oarlock.cluster.scope import may_follow


class State(StrEnum):
    """The externally visible state of a member. The operator's safety checks count only `Participating` members."""

    IDLE = "Idle"  # The data directory is empty. The member is waiting to be bootstrapped or added to a cluster.
    REPLAYING = "Replaying"  # The member is reading its snapshot and log.
    # The member is a voter with a valid identity, and its applied index is within 10,000 of the known commit index.
    PARTICIPATING = "Participating"
    LAGGING = "Lagging"  # The member is more than 10,000 entries behind, or is a learner that has not caught up.
    ISOLATED = "Isolated"  # The member is a voter that has had no contact with a leader for two election timeouts.
    REMOVED = "Removed"  # The member's node ID has a tombstone.
    STALE = "Stale"  # The data directory belongs to a different cluster.
    # The log or a snapshot has damage other than a torn tail, or the state has diverged.
    CORRUPT = "Corrupt"
    OUTDATED = "Outdated"  # The log contains data that only a newer version can read. The member must be upgraded.
    # The data was copied from a different installation of the cluster (a different scope). The member contacts no peers
    # until a quorum recovery turns the copy into an independent cluster.
    COPIED = "Copied"
    FROZEN = "Frozen"  # The member is frozen for a quorum recovery. It does not vote or serve requests.
    DRAINING = "Draining"  # The member is shutting down. It transfers leadership and sends its clients away.


class Drain(StrEnum):
    """How far a member has progressed in moving its clients to other members. It still participates in Raft."""

    NONE = "none"
    ANNOUNCED = "announced"  # The readiness probe fails, but the member still serves all clients.
    DRAINING = "draining"  # The member is sending its clients away, and refuses new gRPC connections.
    DRAINED = "drained"  # The calls of those clients have ended.


class Role(StrEnum):
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


def name_of(node_id: str) -> str:
    return node_id.rpartition("-")[0] or node_id


class _Request(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True, strict=True)


class _Response(BaseModel):
    model_config = ConfigDict(extra="ignore", frozen=True)


MAX_VOTERS = 9

NODE_ID = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?-[0-9a-f]{16}$"
"""The pattern of a node ID, which consists of the member's name, a dash, and a random suffix (the incarnation)."""

NodeId = Annotated[str, Field(pattern=NODE_ID, max_length=128)]
Url = Annotated[str, Field(pattern=r"^https?://[^/?#\s]+(/[A-Za-z0-9._~-]+)*$", max_length=512)]


class MemberModel(_Request):
    id: NodeId
    peer_url: Url
    client_url: Url
    promote: bool = False


class BackupResponse(_Response):
    """The response to `PUT /admin/backups/DIGEST`. The uploaded backup can be used for one restore."""

    digest: str
    size_bytes: int


class _JumpRequest(_Request):
    """The options of a revision jump."""

    bump_revision: Annotated[int, Field(ge=1, le=MAX_REVISION)] | None = None
    min_revision: Annotated[int, Field(ge=1, le=MAX_REVISION)] | None = None

    @property
    def jump(self) -> RevisionJump:
        return RevisionJump(self.bump_revision or 0, self.min_revision or 0)


class RestoreModel(_JumpRequest):
    """The backup from which a new cluster is restored.

    `digest` is the hexadecimal SHA-256 of a backup that was uploaded to this member. If `prefix` is set, only keys with
    that prefix are restored. If `keep_tokens` is true, the client tokens in the backup remain valid. Otherwise all of
    those tokens are invalidated. If authentication was enabled in the backup, it stays enabled. By default, a restore
    raises the revision by a large amount and compacts the history. If `keep_revision` is true, the cluster continues at
    the backup's revision, and the history stays readable. `bump_revision` sets the size of the jump. The jump starts
    from `min_revision` if the backup's revision is lower.
    """

    digest: Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
    prefix: Annotated[str, Field(max_length=1536)] = ""
    keep_tokens: bool = False
    keep_revision: bool = False

    @model_validator(mode="after")
    def _check_jump(self) -> Self:
        if self.keep_revision and self.jump != DEFAULT_JUMP:
            raise ValueError("keep_revision cannot be combined with bump_revision or min_revision")
        return self


class _NewClusterRequest(_Request):
    request_id: Annotated[str, Field(min_length=1, max_length=128)]
    cluster_id: Annotated[str, Field(pattern=r"^[A-Za-z0-9][-A-Za-z0-9_.:/]*$", max_length=128)]
    min_voters: Annotated[int, Field(ge=1, le=MAX_VOTERS)] = 1
    restore: RestoreModel | None = None


class BootstrapRequest(_NewClusterRequest):
    """A request to create a new cluster.

    If `restore` is set, the cluster starts with the data of a backup.

    A member whose status has `known_cluster` creates an empty cluster only if `force_empty` is true.

    If `authentication` is true, the cluster requires a client token from the start. `POST /admin/access` then issues
    the administrator's token. If it is false, the cluster records that its owner has opted out. A restore never
    disables the authentication of its backup. Omit the field for a member of release 0.7.0, which rejects it.
    """

    force_empty: bool | None = None
    authentication: bool | None = None


class RestoredModel(_Response):
    """The revision, the number of keys and the content hash with which a restored cluster started.

    `content_hash` equals the hash that `oarlock snapshot inspect` shows when given the same backup and prefix.
    """

    revision: int
    keys: int
    content_hash: str


class BootstrapResponse(_Response):
    cluster_id: str  # The effective cluster ID: the requested ID, a plus sign, and a nonce that the member generated.
    node_id: str
    restored: RestoredModel | None = None


class ConfigurationRequest(_Request):
    """The complete desired membership. `if_config` must be the `id` of the latest configuration in `/admin/status`."""

    voters: Annotated[list[MemberModel], Field(min_length=1, max_length=MAX_VOTERS)]
    learners: Annotated[list[MemberModel], Field(max_length=9)] = []
    if_config: Annotated[str, Field(max_length=64)]


class ConfigurationResponse(_Response):
    id: str  # The ID of the final configuration, which is committed.


class DrainRequest(_Request):
    node_id: str  # The request is rejected if the member has a different node ID.
    delay_seconds: Annotated[float, Field(ge=0, le=600)] = 0  # The time for load balancers to notice the failing probe.
    ttl_seconds: Annotated[float, Field(ge=0, le=3600)] = 60  # The drain ends unless it is renewed within this time.
    owner: Literal["admin", "health"] | None = None


class DrainResponse(_Response):
    drain: Drain


class TransferRequest(_Request):
    target: NodeId
    reason: Annotated[str, Field(pattern=r"^[a-z][a-z0-9_]{0,31}$")] | None = None  # The leader only records it.


class TransferResponse(_Response):
    leader: str
    term: int


class BarrierResponse(_Response):
    index: int
    term: int


class SnapshotResponse(_Response):
    index: int
    term: int
    size_bytes: int
    digest: str


class DefragmentResponse(_Response):
    node_id: str
    before_bytes: int
    after_bytes: int


class ClearAlarmResponse(_Response):
    node_id: str
    cleared: bool  # False if the member had no alarm.


class ResetRequest(_Request):
    request_id: Annotated[str, Field(min_length=1, max_length=128)]
    node_id: NodeId
    # For a frozen member, the ID of the new cluster that the quorum recovery created.
    recovered_as: Annotated[str, Field(max_length=256)] | None = None


class RecoverRequest(_NewClusterRequest, _JumpRequest):
    """A request to create a new cluster from a frozen member's data. `request_id` must match the freeze request."""


class RecoverResponse(BootstrapResponse):
    quarantine: str  # The directory that keeps the data of the old cluster.


class ResetResponse(_Response):
    node_id: str  # The new node ID.
    quarantine: str


class FreezeRequest(_Request):
    """A request to freeze a member. Freezing is the first step of a quorum recovery, and also of cancelling one.

    Each freeze request replaces the previous one. Only the `request_id` of the most recent freeze request can be used
    to unfreeze or recover the member.
    """

    request_id: Annotated[str, Field(min_length=1, max_length=128)]
    # The effective cluster ID. A member of a different cluster is not frozen.
    cluster_id: Annotated[str, Field(min_length=1, max_length=256)]
    # The member whose data was chosen for the new cluster. The choice is recorded only if this request already owns the
    # freeze.
    survivor: NodeId | None = None


class UnfreezeRequest(_Request):
    request_id: Annotated[str, Field(min_length=1, max_length=128)]


class NotesRequest(_Request):
    """The UIDs of a member's Pod and PVC. The operator sends them before the member joins.

    The member stores the UIDs, and includes them in its status.
    """

    pod_uid: str | None = None
    volume_uid: str | None = None


class ConfigurationModel(_Response):
    id: str
    committed: bool
    voters: list[MemberModel] = []
    learners: list[MemberModel] = []
    outgoing: list[MemberModel] = []
    tombstones: list[str] = []
    min_voters: int = 0

    @property
    def halves(self) -> tuple[list[MemberModel], ...]:
        """The new voters, and in a joint configuration also the old voters. A quorum needs a majority of each half."""
        return tuple(filter(None, (self.voters, self.outgoing)))

    @property
    def all_voters(self) -> tuple[MemberModel, ...]:
        """The new voters, and then the remaining old voters. A majority of this tuple is not a joint quorum."""
        return self._with_outgoing(tuple(self.voters))

    @property
    def members(self) -> tuple[MemberModel, ...]:
        """The new voters, the learners, and then the remaining old voters. Each appears once, with its newest URLs."""
        return self._with_outgoing((*self.voters, *self.learners))

    @property
    def voter_ids(self) -> tuple[str, ...]:
        """The IDs of `all_voters`, which include the old voters."""
        return tuple([member.id for member in self.all_voters])

    @property
    def member_ids(self) -> tuple[str, ...]:
        return tuple([member.id for member in self.members])

    @property
    def member_records(self) -> tuple[MemberModel, ...]:
        """Like `members`, but with duplicates, because `outgoing` can have the previous URLs of a member."""
        return (*self.voters, *self.learners, *self.outgoing)

    @property
    def leaving_voters(self) -> tuple[MemberModel, ...]:
        """The old voters that a joint configuration removes or demotes."""
        return self.all_voters[len(self.voters) :]

    def _with_outgoing(self, members: tuple[MemberModel, ...]) -> tuple[MemberModel, ...]:
        ids = {member.id for member in members}
        return (*members, *(member for member in self.outgoing if member.id not in ids))


class FrozenResponse(_Response):
    """A summary of a frozen member's log. A quorum recovery compares the summaries to choose whose data to use."""

    node_id: str
    cluster_id: str
    before: bool  # Whether this request already owned the freeze before this call.
    survivor: str | None = None  # The member whose data was chosen, by this request or an earlier request.
    last_term: int
    last_index: int
    configurations: list[ConfigurationModel]  # The configurations that may be active, as far as this member knows.
    failure: str | None = None  # The reason why the log cannot be read.
    outdated: bool = False  # Whether the log is unreadable only because it requires a newer version.
    revision_options: bool = False  # See `StatusResponse`.


class PeerModel(_Response):
    """The leader's view of a peer."""

    match_index: int
    contact_age_seconds: float | None  # The time since the peer's last message, or None before its first message.
    progress: str  # probe | replicate | snapshot
    diverged: bool = False  # Whether the peer's state differs from the leader's after applying the same log.
    impaired: bool = False  # Whether the peer reports an impairment.
    # The time since this leadership or the peer's membership began, whichever is later.
    tracked_seconds: float = 0.0


class PeerErrorModel(_Response):
    """The reason why a member cannot connect to a peer."""

    cause: str  # lookup_failed | rejected | unreachable
    message: str = ""


class LimitUsageModel(_Response):
    """The usage of a limit that all clients share. `oarlock.cluster.shared_limits` describes the names."""

    name: str
    used: int
    limit: int


class QuarantineModel(_Response):
    """Old data that a reset or a quorum recovery moved into quarantine in the member's data directory."""

    name: str
    size_bytes: int
    why: str | None = None  # removed | corrupt | stale | not-a-member | recovered, or None if no reason was recorded.
    detail: str = ""
    node_id: str | None = None  # The node ID that the data belonged to.
    # If true, the member deletes the quarantine before the disk fills up. Otherwise an administrator must delete it.
    expendable: bool = False


class StorageModel(_Response):
    healthy: bool
    free_bytes: int
    wal_bytes: int
    cut_bytes: int  # The size of the torn tail that was dropped at the last start.
    low_on_space: bool
    failure: str | None = None
    quarantines: list[QuarantineModel] = []  # Oldest first.
    quarantines_known: bool = False  # Whether the member has scanned for quarantines.
    integrity: str = (
        "intact"  # `repairing` if the state is being replaced, or `damaged` if no intact copy is available.
    )
    repair_alarm: str | None = None  # How a repair has changed results. It stays until `POST /admin/clear-alarm`.


class SnapshotModel(_Response):
    """The latest local snapshot. `index` is 0 if there is none yet. `failure` is set if the last attempt failed."""

    index: int
    term: int
    size_bytes: int
    digest: str
    failure: str | None = None


class ReplayModel(_Response):
    applied_index: int
    target_index: int


class CertificateModel(_Response):
    """The certificate that the member currently presents, and the CAs that it trusts.

    Each ID is the first 16 hexadecimal digits of a certificate's SHA-256.
    """

    id: str
    expires_at: str  # RFC 3339
    authorities: list[str]
    problems: list[str] = []  # The reasons why clients or other members may reject the certificate.


class EventModel(_Response):
    """An event that a member has recorded: an election, a membership change, a snapshot or its own start."""

    id: str
    # started | leader_lost | transferred | superseded | elected | membership | snapshot_taken | snapshot_installed
    kind: str
    age_seconds: Annotated[float, Field(allow_inf_nan=False)]
    term: int = 0
    index: int = 0
    leader: str | None = None
    voters: list[str] = []  # The members that became voters.
    learners: list[str] = []  # The members that became learners.
    removed: list[str] = []
    cause: str = ""  # Why `leader` was lost.
    reason: str = ""  # Why this member transferred its leadership.


class ActivityModel(_Response):
    """The member's counters since its start, from which the cluster overview computes rates."""

    commands_committed: int  # The number of commands that this member proposed as the leader and then committed.
    commit_seconds: float  # The total time from proposal to commit of those commands.
    last_event: str  # The ID of the newest event in `GET /admin/events`.
    leaderless_seconds: float | None = None  # None if the member has a leader, or has had none since its start.
    leader_loss: EventModel | None = None  # The newest event that has a cause.


class EventsResponse(_Response):
    events: list[EventModel]  # Oldest first.


class SampleModel(_Response):
    """A member's rates since its previous sample, and its lag. A value is None if the member could not measure it."""

    age_seconds: Annotated[float, Field(allow_inf_nan=False)]
    is_leader: bool
    leaderless: bool  # Whether the member was a voter without a leader.
    writes_per_second: float | None
    commit_latency_ms: float | None  # Only a leader measures this value and `commit_lag`.
    commit_lag: int | None
    apply_lag: int


class SamplesResponse(_Response):
    samples: list[SampleModel]  # Oldest first.


class KnownClusterModel(_Response):
    """An Idle member's evidence that a cluster exists."""

    cluster_id: str
    peer_url: str  # The URL of a member of that cluster.
    lost_node_id: str | None = None  # The Idle member's earlier node ID, if it has lost its data.


class FactsModel(_Response):
    """What a member knows about its own health, whatever its state is."""

    can_vote: bool  # Whether it participates in Raft. A learner does, and votes as soon as it is promoted.
    can_store: bool  # False if its storage has failed, or if a block, damage or a lack of space keeps it behind.
    is_isolated: bool  # Whether it is a voter that has had no contact with a leader for two election timeouts.
    disk: str  # ok | slow | hung | full | failed, or unknown if the member has stopped using its disk.
    # For how long its disk has blocked its event loop, or None. The other fields are then from before the block.
    loop_blocked_seconds: float | None = None


class StatusResponse(_Response):
    # Later fields have defaults, so that tools can identify and back up a member of any release.
    state: State
    reason: str = ""  # An explanation if the state is not Participating.
    cluster_id: str | None  # The effective cluster ID, or None while the member is Idle.
    node_id: str
    name: str
    incarnation: str
    peer_url: str = ""  # The advertised URLs, which are the values to use in a configuration.
    client_url: str = ""
    version: str
    cluster_version: int
    role: Role
    term: int
    leader: str | None
    leader_contact_age_seconds: float | None
    commit_index: int
    applied_index: int
    last_index: int
    last_term: int
    durable_index: int | None = None  # The last entry that is on this member's disk. It is None up to release 0.7.0.
    configuration: ConfigurationModel | None
    state_hash: str
    revision: int = 0
    peers: dict[str, PeerModel] = {}
    replay: ReplayModel | None = None
    storage: StorageModel
    snapshot: SnapshotModel | None = None
    retains_snapshots: bool = True  # If false, `snapshot` may describe a temporary snapshot that has been deleted.
    taking_snapshot: bool = False
    state_bytes: int = 0  # The size of a snapshot taken now.
    pod_uid: str | None = None
    volume_uid: str | None = None
    failed_timers: int = 0  # The number of timers that wait for an administrator to retry or discard them.
    class_version: int = 0  # The active version of a custom state machine, or 0 for the key-value store.
    # The reason why this member, as the leader, failed to activate its newer version of a custom state machine.
    class_version_failure: str | None = None
    pending_class_version: int = 0  # The version that this member, as the leader, is trying to activate, or else 0.
    held_cluster_version: int = 0  # The newer cluster version that a member holds back, or else 0.
    member_class_version: int = 0  # The version of this member's class.
    held_class_version: int = 0  # `member_class_version` if a member holds back its activation, or else 0.
    # The tables on which this member, as the leader, rejects writes because it cannot maintain an active index.
    restricted_tables: list[str] = []
    failing_periodic_commands: list[str] = []  # The periodic commands whose latest run failed on this member.
    access_rights: bool = False  # Whether this member requires client tokens, and will still do so after a restart.
    auth_opted_out: bool = False  # Whether authentication is disabled because the cluster's owner has requested that.
    certificate: CertificateModel | None = None  # None if the member does not use TLS.
    frozen_by: str | None = None  # The ID of the request that froze this member.
    recovered_from: str | None = None  # The old effective cluster ID, if the cluster was recovered on this member.
    client_authorities: list[str] = []  # The IDs of the client CAs.
    token_ca: str = ""  # The certificates in --tls-token-ca as PEM.
    tokens: list[str] = []  # The `token_id` of each token that the member accepts. The token that it sends is first.
    # The member's scope, which is NAMESPACE/NAME under the operator. None if it has no scope.
    scope: str | None = None
    # The origin of the data, if the data is a copy. This field is also set if the state is Frozen or Corrupt.
    copied_from: str | None = None
    # The node IDs of recently rejected peers. Each was a second process with a member's node ID, or in another scope.
    duplicates: list[str] = []
    activity: ActivityModel | None = None  # None if the member has not read its log.
    # The next three flags are always true. Only the command and the operator of release 0.7 read them.
    revision_options: bool = False
    checks_promotion: bool = False
    transfer_reasons: bool = False
    drain: Drain | None = None  # None while the member's event loop is blocked.
    known_cluster: KnownClusterModel | None = None  # If this is set, `reason` has the remedy.
    unknown_variables: dict[str, str] = {}  # The ignored `OARLOCK_*` variables, each with the nearest valid name.
    memory_limit_bytes: int | None = None  # The memory limit of the member's container or systemd unit at its start.
    failed: bool = False  # An embedded member has had a fatal error. Its state is Lagging, but it does not vote.
    impairment: str | None = None  # disk_slow | disk_hung | not_receiving. An impaired voter is Lagging.
    # admin | health | member, or None like `drain`, which shows only the stage of a drain by `admin`.
    drain_owners: list[str] | None = None
    sync_seconds: float = 0.0  # The typical duration of a log write in the last 25 s, or 0 if there were few writes.
    cpu_throttled_ratio: float = 0.0  # The typical share of that time for which a CPU limit stopped the member.
    # The time for which this leader has committed nothing although entries wait. It is 0 below 15 election timeouts.
    commit_stall_seconds: float = 0.0
    # The peers whose clocks are provably more than 30 s ahead of this leader's (positive) or behind it (negative).
    clock_skew_seconds: dict[str, int] = {}
    # The peers to which connections have failed for ten election timeouts. None if the member itself has not been
    # running for that long.
    peer_errors: dict[str, PeerErrorModel] | None = None
    # Only the leader reports the replicated tables. The list is empty up to release 0.7.0.
    limits: list[LimitUsageModel] = []
    facts: FactsModel | None = None  # Read it with `oarlock.wire.facts.facts_of`, because release 0.7.0 sends None.

    @property
    def has_lost_data(self) -> bool:
        return self.known_cluster is not None and self.known_cluster.lost_node_id is not None

    @property
    def is_embedded(self) -> bool:
        """Whether the member is embedded in a user's application. Such a member has no separate client port."""
        return self.client_url == self.peer_url

    def peer_urls(self) -> list[tuple[str, str]]:
        """Returns the node ID and peer URL of each configured member that a tool may contact.

        A member is omitted if its URL belongs to a different installation (safety rule 38, copy isolation).
        """
        members = self.configuration.member_records if self.configuration is not None else ()
        return [(m.id, m.peer_url) for m in members if may_follow(self.peer_url, m.peer_url)]
