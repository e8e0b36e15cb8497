"""What the operator tells a backup's Job, and what that answers. The program may be of a later version than the one
that is told: unknown fields are ignored."""

from __future__ import annotations

from typing import Any, Literal

from pydantic import BaseModel, ConfigDict

from ..api.destination import Destination

ORDER_VARIABLE = "OARLOCK_BACKUP"
NAMESPACE_VARIABLE = "OARLOCK_POD_NAMESPACE"
SECRETS = "/run/oarlock"  # the cluster's token, and whom its members trust
CLAIM = "/backups"  # where the claim is mounted
S3_SECRET = "/run/s3"
MANIFEST = "manifest.json"
NOT_OWNER = "NotOwner"  # the reason of a take or delete that found another owner's backup, and changed nothing


def location(destination: Destination, directory: str = "") -> str:
    """Equal for the destination of a backup with its directory, and for a restore that names both."""
    root = path = ""
    if destination.s3 is not None:
        root, path = f"s3://{destination.s3.bucket}", destination.s3.prefix
    elif destination.persistent_volume_claim is not None:
        root, path = f"pvc://{destination.persistent_volume_claim.claim_name}", destination.persistent_volume_claim.path
    return "/".join(filter(None, (root, path.strip("/"), directory)))


class _Value(BaseModel):
    model_config = ConfigDict(extra="ignore", frozen=True)


class MemberAddress(_Value):
    """Of a member. `tls`: port 2380 speaks it."""

    host: str
    tls: bool = False


class BootstrapParameters(_Value):
    """Of a cluster with a backup. The same request gets the same answer."""

    node_id: str  # of the seed: another disk is not to be touched
    request_id: str
    cluster_id: str
    min_voters: int
    key_prefix: str = ""
    keep_tokens: bool = False


class RestoreResult(_Value):
    """As the member that began with it says; its keys and their hash are those of the backup."""

    revision: int
    keys: int
    content_hash: str


class BackupOwner(_Value):
    """The RaftBackup that a stored backup belongs to. It has no uid, so a re-created RaftBackup is the same owner."""

    namespace: str
    cluster: str
    backup: str = ""  # the RaftBackup's name; in an order to find, empty matches every backup of the cluster

    def __str__(self) -> str:
        return f"the RaftBackup {self.namespace}/{self.backup} of the cluster {self.cluster}"


def _owner(recorded: BackupOwner | None, backup: str, cluster: str) -> BackupOwner | None:
    """Earlier releases recorded no owner, but they did record the RaftBackup as `namespace/name`."""
    namespace, _, name = backup.partition("/")
    return recorded or (BackupOwner(namespace=namespace, cluster=cluster, backup=name) if name else None)


class JobOrder(_Value):
    """`find` changes nothing. It looks up the backup in `directory`, whoever owns it, or without a directory the newest
    backup of `owner`. It needs no members, and no Secret of the cluster. Neither does `list`, which prints
    every backup below the destination (listing_format.py)."""

    action: Literal["take", "delete", "restore", "find", "list"]
    backup: str = ""  # namespace/name of the RaftBackup
    uid: str = ""
    cluster: str
    destination: Destination
    directory: str = ""  # of this backup alone, below what the destination names
    members: tuple[MemberAddress, ...] = ()  # to restore: the seed
    beginning: BootstrapParameters | None = None
    # Backup tools restore Jobs too. These two fields keep such a Job from working for the original namespace, and from
    # taking an old backup of a new cluster.
    namespace: str = ""
    cluster_id: str = ""
    kubernetes: str | None = None  # identifies the owner's Kubernetes cluster; it is written into the manifest
    any_namespace: bool = False  # to find: use another namespace's backup of this name if the owner has none
    owner: BackupOwner | None = None
    spec: dict[str, Any] | None = None  # for the manifest: see recorded_spec.py

    @property
    def owned_by(self) -> BackupOwner | None:
        return _owner(self.owner, self.backup, self.cluster)


class BackupManifest(_Value):
    """The manifest of a stored backup. It is written last: without it there is no backup."""

    format: int = 1
    backup: str
    uid: str
    cluster: str
    file: str
    size_bytes: int
    sha256: str
    index: int
    term: int
    revision: int = 0  # members of 0.1 do not tell it
    cluster_id: str
    version: str
    source: str
    taken_at: str
    kubernetes: str | None = None
    owner: BackupOwner | None = None  # read it through `owned_by`
    spec: dict[str, Any] | None = None  # see recorded_spec.py; earlier releases recorded none
    access_rights: bool | None = None  # whether clients needed a token

    @property
    def owned_by(self) -> BackupOwner | None:
        return _owner(self.owner, self.backup, self.cluster)


class JobOutcome(_Value):
    """The last words of a Job's pod."""

    location: str = ""
    taken: BackupManifest | None = None
    directory: str = ""  # of the backup that `find` found, below the destination
    not_found: bool = False  # `find` read the store, and the backup is not there; the Job succeeds
    restored: RestoreResult | None = None
    reason: str = ""  # one word; empty where it did what it was told
    message: str = ""


class JobProgress(_Value):
    transferred_bytes: int = 0
    size_bytes: int = 0
