"""The admin contract between a member and its operator (port 2380, `/admin/*`), as models.

Unknown fields in a request are refused (a misspelt field must not be ignored), and so is `true` for a number; unknown
fields in an answer are ignored (an older operator must read a newer member).
"""

from __future__ import annotations

from enum import StrEnum
from typing import Annotated

from pydantic import BaseModel, ConfigDict, Field

from oarlock.cluster_scope import may_follow


class State(StrEnum):
    """What a member is, from outside. The operator's gates count only `Participating`."""

    IDLE = "Idle"  # an empty directory: waits to be bootstrapped or added
    REPLAYING = "Replaying"  # reading its snapshot and log
    PARTICIPATING = "Participating"  # a voter, identity sound, applied within 10,000 entries of the known commit
    LAGGING = "Lagging"  # further behind, or a learner that is not caught up
    ISOLATED = "Isolated"  # a voter without contact to a leader for two election time-outs
    REMOVED = "Removed"  # its id is tombstoned
    STALE = "Stale"  # the directory belongs to another cluster
    CORRUPT = "Corrupt"  # log or snapshot damaged beyond a torn tail, or its state contradicted: replace this member
    OUTDATED = "Outdated"  # its log holds what only a newer version understands: run that version
    COPIED = "Copied"  # its data belongs to another scope: it contacts nobody until its cluster is detached
    FROZEN = "Frozen"  # for the recovery of a lost quorum: it neither votes nor serves
    DRAINING = "Draining"  # stopping: leadership is handed over, no new writes


class Role(StrEnum):
    FOLLOWER = "follower"
    PRE_CANDIDATE = "pre-candidate"
    CANDIDATE = "candidate"
    LEADER = "leader"


class _Request(BaseModel):
    model_config = ConfigDict(extra="forbid", frozen=True, strict=True)


class _Answer(BaseModel):
    model_config = ConfigDict(extra="ignore", frozen=True)


NODE_ID = r"^[a-z0-9]([-a-z0-9.]*[a-z0-9])?-[0-9a-f]{16}$"
"""A member's name, a dash, and its incarnation."""

NodeId = Annotated[str, Field(pattern=NODE_ID, max_length=128)]
Url = Annotated[str, Field(pattern=r"^https?://[^/?#\s]+(/[A-Za-z0-9._~-]+)*$", max_length=512)]


class MemberModel(_Request):
    id: NodeId
    peer_url: Url
    client_url: Url
    promote: bool = False


class BackupResponse(_Answer):
    """To `PUT /admin/backups/DIGEST`, whose body is a backup: the member has it, for one `restore`."""

    digest: str
    size_bytes: int


class RestoreModel(_Request):
    """`digest`: SHA-256, in hexadecimal, of a backup that this member has received. `prefix`: only keys that begin with
    it. `keep_tokens`: those of clients go on; otherwise none is good any more, and access rights stay on."""

    digest: Annotated[str, Field(pattern=r"^[0-9a-f]{64}$")]
    prefix: Annotated[str, Field(max_length=1536)] = ""
    keep_tokens: bool = False


class BootstrapRequest(_Request):
    """`restore`: the cluster begins with a backup. Members of 0.1 refuse the field."""

    request_id: Annotated[str, Field(min_length=1, max_length=128)]
    cluster_id: Annotated[str, Field(pattern=r"^[A-Za-z0-9][-A-Za-z0-9_.:/]*$", max_length=128)]
    min_voters: Annotated[int, Field(ge=1, le=9)] = 1
    restore: RestoreModel | None = None


class RestoredModel(_Answer):
    """What the new cluster holds. `content_hash` is that of the backup, for the same prefix: `oarlock snapshot inspect`
    shows it."""

    revision: int
    keys: int
    content_hash: str


class BootstrapResponse(_Answer):
    cluster_id: str  # effective: the requested id, a plus sign and the nonce minted here
    node_id: str
    restored: RestoredModel | None = None


class ConfigurationRequest(_Request):
    """The whole desired set. `if_config` is the `id` of the latest configuration, as `/admin/status` gives it."""

    voters: Annotated[list[MemberModel], Field(min_length=1, max_length=9)]
    learners: Annotated[list[MemberModel], Field(max_length=9)] = []
    if_config: Annotated[str, Field(max_length=64)]


class ConfigurationResponse(_Answer):
    id: str  # of the final configuration, committed


class TransferRequest(_Request):
    target: NodeId


class TransferResponse(_Answer):
    leader: str
    term: int


class BarrierResponse(_Answer):
    index: int
    term: int


class SnapshotResponse(_Answer):
    index: int
    term: int
    size_bytes: int
    digest: str


class ResetRequest(_Request):
    request_id: Annotated[str, Field(min_length=1, max_length=128)]
    node_id: NodeId
    recovered_as: Annotated[str, Field(max_length=256)] | None = None  # of a frozen member's cluster: its new id


class RecoverRequest(BootstrapRequest):
    """`request_id`: of the freeze."""


class RecoverResponse(BootstrapResponse):
    quarantine: str  # where the data of the lost cluster is kept


class ResetResponse(_Answer):
    node_id: str  # the new one
    quarantine: str


class FreezeRequest(_Request):
    """Of a recovery, or of an attempt to end one. The latest holds the latch; only that one unfreezes and recovers."""

    request_id: Annotated[str, Field(min_length=1, max_length=128)]
    cluster_id: Annotated[str, Field(min_length=1, max_length=256)]  # effective; a member of another one is left alone
    survivor: NodeId | None = None  # whose data shall go on: noted if the same request has frozen this member before


class UnfreezeRequest(_Request):
    request_id: Annotated[str, Field(min_length=1, max_length=128)]


class NotesRequest(_Request):
    """What the operator tells a member about itself at admission; the member records and reports it."""

    pod_uid: str | None = None
    volume_uid: str | None = None


class ConfigurationModel(_Answer):
    id: str
    committed: bool
    voters: list[MemberModel] = []
    learners: list[MemberModel] = []
    outgoing: list[MemberModel] = []
    tombstones: list[str] = []
    min_voters: int = 0


class FrozenResponse(_Answer):
    """What a frozen member holds. `oarlock.wire.recovery_decision` judges it."""

    node_id: str
    cluster_id: str
    before: bool  # the same request held the latch before it was sent now
    survivor: str | None = None  # whose data was chosen to go on, by this request or an earlier one
    last_term: int
    last_index: int
    configurations: list[ConfigurationModel]  # that may be in force, as far as this member knows
    failure: str | None = None  # why its log cannot be read
    outdated: bool = False  # a newer version can read it


class PeerModel(_Answer):
    """How the leader sees a peer."""

    match_index: int
    contact_age_seconds: float | None  # since its last message; None before the first
    progress: str  # probe | replicate | snapshot
    diverged: bool = False  # it applied the same log to another state than the leader


class QuarantineModel(_Answer):
    """Data that a reset has set aside, in the member's data directory."""

    name: str
    size_bytes: int
    why: str | None = None  # removed | corrupt | stale | not-a-member; None: nobody noted it
    detail: str = ""
    node_id: str | None = None  # whose data it was
    expendable: bool = False  # the member deletes it itself before the disk is full; other data is left to a person


class StorageModel(_Answer):
    healthy: bool
    free_bytes: int
    wal_bytes: int
    cut_bytes: int  # dropped from a torn tail at the last start
    low_on_space: bool
    failure: str | None = None
    quarantines: list[QuarantineModel] = []  # oldest first
    quarantines_known: bool = False  # whether the member has looked for them; older versions never say so


class SnapshotModel(_Answer):
    """The last local snapshot, and why the last try failed, if it did. Index 0: there is none yet."""

    index: int
    term: int
    size_bytes: int
    digest: str
    failure: str | None = None


class ReplayModel(_Answer):
    applied_index: int
    target_index: int


class CertificateModel(_Answer):
    """That it shows now, and whose it trusts. Ids are the first 16 hexadecimal digits of a certificate's SHA-256."""

    id: str
    expires_at: str  # RFC 3339
    authorities: list[str]
    problems: list[str] = []  # why clients or other members may reject the certificate


class StatusResponse(_Answer):
    state: State
    reason: str = ""  # a sentence where the state is not Participating
    cluster_id: str | None  # effective; None when Idle
    node_id: str
    name: str
    incarnation: str
    peer_url: str = ""  # as this member advertises them: what to write into a configuration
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
    configuration: ConfigurationModel | None
    state_hash: str
    revision: int = 0
    peers: dict[str, PeerModel] = {}
    replay: ReplayModel | None = None
    storage: StorageModel
    snapshot: SnapshotModel | None = None
    pod_uid: str | None = None
    volume_uid: str | None = None
    class_version: int = 0  # of a user's state machine: the one in force; 0 for the store
    access_rights: bool = False  # clients need a token here, and will after a restart
    certificate: CertificateModel | None = None  # None: it speaks plain HTTP, or is older
    frozen_by: str | None = None  # the request that froze this member
    recovered_from: str | None = None  # effective id of the lost cluster that its own began from, if it did so here
    tokens: list[str] = []  # `token_id` of the one that it sends, then of others that it accepts
    scope: str | None = None  # the member's own; NAMESPACE/NAME under the operator. None: it has none, or is older
    copied_from: str | None = None  # the scope of its data, if that differs; also set while Frozen or Corrupt
    duplicates: list[str] = []  # node ids of second processes, or of members of other scopes, rejected recently

    def peer_urls(self) -> list[tuple[str, str]]:
        """Returns the node ids and peer URLs in its configuration that a tool may contact (rule 38)."""
        known = self.configuration
        members = (*known.voters, *known.learners, *known.outgoing) if known is not None else ()
        return [(m.id, m.peer_url) for m in members if may_follow(self.peer_url, m.peer_url)]
