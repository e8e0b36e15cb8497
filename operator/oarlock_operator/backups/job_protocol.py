"""Defines the operator's instructions for a Job (`JobOrder`), the Job's result, and the manifest of a backup.

The writer and the reader may be of different versions, so unknown fields are ignored.
"""

import hashlib
from typing import Any, Literal
from urllib.parse import urlencode

from pydantic import BaseModel, ConfigDict

from oarlock.wire.archive_models import ArchiveListing, Extracted

from ..api.archive import RestoreTarget
from ..api.destination import Destination

ORDER_VARIABLE = "OARLOCK_BACKUP"
NAMESPACE_VARIABLE = "OARLOCK_POD_NAMESPACE"
SCRATCH_VARIABLE = "OARLOCK_SCRATCH_BYTES"  # the configured size of the temporary directory, if any
EPHEMERAL_VARIABLE = "OARLOCK_EPHEMERAL_BYTES"  # the storage limit, if that directory is on the Node's disk
SECRETS = "/run/oarlock"  # contains the cluster token and CA certificate
CLAIM = "/backups"  # the mount path of the PVC
STORE_SECRET = "/run/s3"  # contains the private CA of the store, also for Azure
IDENTITY = "/run/identity"  # contains the private keys of an encrypted archive
ROOT_CA = "kube-root-ca.crt"  # Kubernetes keeps this ConfigMap in every namespace.
MANIFEST = "manifest.json"
NOT_OWNER = "NotOwner"  # the failure reason if `take` or `delete` found another owner's backup and changed nothing


def format_location(destination: Destination, directory: str = "") -> str:
    """Returns the s3://, azure:// or pvc:// URL of `destination`, with `directory` appended if it is not empty."""
    root = path = ""
    if destination.s3 is not None:
        root, path = f"s3://{destination.s3.bucket}", destination.s3.prefix
    elif (azure := destination.azure) is not None:
        root, path = f"azure://{azure.account}/{azure.container}", azure.prefix
    elif destination.persistent_volume_claim is not None:
        root, path = f"pvc://{destination.persistent_volume_claim.claim_name}", destination.persistent_volume_claim.path
    return "/".join(filter(None, (root, path.strip("/"), directory)))


def format_archive_url(destination: Destination, claim: str = CLAIM) -> str:
    """Returns the location as `oarlock archive` takes it, in a Pod that has mounted the PVC at `claim`."""
    if (azure := destination.azure) is not None:
        return format_location(destination) + (f"?endpoint={azure.endpoint}" if azure.endpoint else "")
    if (s3 := destination.s3) is None:
        assert destination.persistent_volume_claim is not None
        return f"{claim}/{destination.persistent_volume_claim.path}".rstrip("/")
    options = {
        "endpoint": s3.endpoint,
        "region": s3.region,
        "checksums": None if s3.checksums else "false",
        "virtual_hosted_style": "true" if s3.virtual_hosted_style else None,
    }
    query = urlencode({name: value for name, value in options.items() if value}, safe=":/")
    return f"{format_location(destination)}?{query}"


def build_ca_variables(destination: Destination) -> dict[str, str]:
    """Returns the variables with which `oarlock archive` trusts the store's private CA."""
    return {"AZURE_CA_BUNDLE" if destination.azure is not None else "AWS_CA_BUNDLE": f"{STORE_SECRET}/ca.crt"}


def identify_kubernetes(root_ca: str) -> str:
    """Returns the identity of the Kubernetes cluster that has this CA bundle."""
    return hashlib.sha256(root_ca.encode()).hexdigest()[:16] if root_ca else ""


class _Value(BaseModel):
    model_config = ConfigDict(extra="ignore", frozen=True)


class MemberAddress(_Value):
    """The address of a member. `tls` is True if its peer port (2380) uses TLS."""

    host: str
    tls: bool = False


class BootstrapParameters(_Value):
    """The parameters of the request that bootstraps a cluster from a backup. The request is idempotent."""

    node_id: str  # the seed member's node ID, so that a different data directory is never modified
    request_id: str
    cluster_id: str
    min_voters: int
    key_prefix: str = ""
    keep_tokens: bool = False
    keep_revision: bool = False
    bump_revision: int = 0
    min_revision: int = 0
    file: str = ""  # the name of a snapshot that has no manifest, such as one of etcd
    authentication: bool = False  # whether the cluster requires a token from the start, even if the backup does not


class RestoreResult(_Value):
    """The result of a restore, as the new cluster's first member reports it.

    The key count and the content hash match those of the backup.
    """

    revision: int
    keys: int
    content_hash: str
    point: Extracted | None = None  # the point that was reached, if the source is an archive


class BackupOwner(_Value):
    """The RaftBackup that owns a stored backup.

    The RaftBackup's UID is not recorded, so a re-created RaftBackup still counts as the same owner.
    """

    namespace: str
    cluster: str
    backup: str = ""  # the RaftBackup's name; in a `find` order, an empty name matches every backup of the cluster

    def __str__(self) -> str:
        return f"the RaftBackup {self.namespace}/{self.backup} of the cluster {self.cluster}"


def _derive_owner(recorded: BackupOwner | None, backup: str, cluster: str) -> BackupOwner | None:
    """Returns the owner of a stored backup. If `recorded` is None, the owner is derived from `backup`.

    Earlier releases recorded no owner. They recorded only `backup`, which is the RaftBackup's `namespace/name`.
    """
    namespace, _, name = backup.partition("/")
    return recorded or (BackupOwner(namespace=namespace, cluster=cluster, backup=name) if name else None)


class JobOrder(_Value):
    """The instructions for one Job.

    The action `find` looks up the backup in `directory`, regardless of its owner. If `directory` is empty, `find` looks
    up the newest backup of `owner`. The action `list` prints every backup under the destination (see
    listing_format.py). The action `rehearse` prints a `Rehearsal` of an archive. These three actions change nothing,
    and need neither the cluster's members nor its Secrets.
    """

    action: Literal["take", "delete", "restore", "find", "list", "rehearse"]
    backup: str = ""  # namespace/name of the RaftBackup
    uid: str = ""
    cluster: str
    destination: Destination
    directory: str = ""  # this backup's own directory, relative to the destination
    members: tuple[MemberAddress, ...] = ()  # for `restore`, only the seed member
    beginning: BootstrapParameters | None = None
    target: RestoreTarget | None = None  # set if the destination is an archive
    known_revision: int = 0  # for `restore`: the highest revision in a RaftBackup of a cluster with this name
    # Backup tools also restore Jobs. The next two fields guard against such a restored Job. It must not act on the
    # original namespace, and it must not store a new cluster's data as an old backup.
    namespace: str = ""
    cluster_id: str = ""
    kubernetes: str | None = None  # identifies the owner's Kubernetes cluster; it is written into the manifest
    any_namespace: bool = False  # for `find`: if the owner has no backup, accept one of this name from any namespace
    owner: BackupOwner | None = None
    spec: dict[str, Any] | None = None  # written into the manifest; see recorded_spec.py

    @property
    def owned_by(self) -> BackupOwner | None:
        return _derive_owner(self.owner, self.backup, self.cluster)


class BackupManifest(_Value):
    """The manifest of a stored backup. It is written last, so a directory counts as a backup only if it has one."""

    format: int = 1
    backup: str
    uid: str
    cluster: str
    file: str
    size_bytes: int
    sha256: str
    index: int
    term: int
    revision: int = 0  # Members of version 0.1 do not report it.
    cluster_id: str
    version: str
    source: str
    taken_at: str
    kubernetes: str | None = None
    owner: BackupOwner | None = None  # read it through `owned_by`
    spec: dict[str, Any] | None = None  # see recorded_spec.py; earlier releases recorded none
    access_rights: bool | None = None  # whether clients needed a token
    unchecked: str = ""  # why the checks of a restore could not run; earlier releases checked only the checksum
    damaged_sources: tuple[str, ...] = ()  # the members whose snapshots failed those checks

    @property
    def owned_by(self) -> BackupOwner | None:
        return _derive_owner(self.owner, self.backup, self.cluster)


class ArchiveNote(_Value):
    """What an archiver records with its timeline. The fields have the same meaning as in `BackupManifest`."""

    cluster: str
    spec: dict[str, Any] | None = None
    access_rights: bool | None = None


class Rehearsal(_Value):
    """The content of an archive, and the point that a trial extraction reached, if the order had a target."""

    listing: ArchiveListing
    point: Extracted | None = None


class JobOutcome(_Value):
    """The result of a Job, which its Pod writes to the termination message."""

    location: str = ""
    taken: BackupManifest | None = None
    directory: str = ""  # for `find`: the directory in which the backup was found, relative to the destination
    not_found: bool = False  # `find` read the store and found no backup. The Job still succeeds.
    restored: RestoreResult | None = None
    reason: str = ""  # one word that identifies the failure; empty on success
    message: str = ""


class JobProgress(_Value):
    transferred_bytes: int = 0
    size_bytes: int = 0
