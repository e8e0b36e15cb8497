"""Bootstraps a cluster from a stored backup, or from a backup that it extracts from an archive.

It downloads the snapshot and runs `oarlock cluster bootstrap --from`. That command validates the file, sends it to the
seed member, and compares the restored data with the backup. The seed member is the first member of the new cluster.
Before it runs the command, the Job checks that the file matches the manifest and that the seed member has the expected
node ID. If there is no manifest, the file is verified with its embedded checksums.
"""

import hashlib
import json
import tempfile
from pathlib import Path

from oarlock.object_store.interface import BackupStore, StoreError
from oarlock.wire.admin_models import BootstrapResponse

from ... import names
from ...admin_client import MemberClient, url_of
from ...state.observed import Endpoint
from ..job_protocol import SECRETS, JobOrder, RestoreResult
from .archives import extract
from .commands import run_oarlock
from .stored_backups import AttemptFailed, find_manifest


async def restore(
    order: JobOrder, seed: Endpoint, members: MemberClient, store: BackupStore, secrets: str = SECRETS
) -> RestoreResult:
    """Restores the backup on the seed member. Raises AttemptFailed, MemberError or StoreError."""
    beginning = order.beginning
    assert beginning is not None
    status = await members.status(seed)
    if status.node_id != beginning.node_id:
        raise AttemptFailed(
            "SeedChanged",
            f"{seed.ip} is not the member that was chosen for the restore: it has a different data directory, with "
            f"the node ID {status.node_id}",
        )
    with tempfile.TemporaryDirectory() as directory:
        file = Path(directory) / "backup.snapshot"
        name, point = "", None
        if order.target is not None:
            point = await extract(order.destination, order.target, file)
        else:
            name = await (_fetch_file(store, beginning.file, file) if beginning.file else _fetch_backup(store, file))
        command = ["cluster", "bootstrap", "--from", file, "--peer", url_of(seed, names.PEER_PORT)]
        command += ["--token-file", f"{secrets}/token", "--request-id", beginning.request_id]
        command += ["--cluster-id", beginning.cluster_id, "--min-voters", beginning.min_voters]
        command += [] if beginning.authentication else ["--no-auth"]
        command += [] if seed.host else ["--plaintext"]
        command += ["--prefix", beginning.key_prefix] if beginning.key_prefix else []
        command += ["--keep-tokens"] if beginning.keep_tokens else []
        command += ["--keep-revision"] if beginning.keep_revision else []
        command += ["--bump-revision", beginning.bump_revision] if beginning.bump_revision else []
        minimum = max(beginning.min_revision, 0 if beginning.keep_revision else order.known_revision)
        command += ["--min-revision", minimum] if minimum else []
        trusted = {"OARLOCK_CA_FILE": f"{secrets}/ca.crt"} if seed.host else {}
        try:
            stdout = await run_oarlock(command, trusted)
        except AttemptFailed as error:
            message = str(error).replace(str(file), f"{store.location.rstrip('/')}/{name}")
            raise AttemptFailed(error.reason, message) from None
    response = BootstrapResponse.model_validate(json.loads(stdout))
    if response.restored is None:
        raise AttemptFailed("Refused", f"{response.node_id} bootstrapped a cluster without the backup")
    return RestoreResult.model_validate(response.restored.model_dump() | {"point": point})


async def _fetch_backup(store: BackupStore, target: Path) -> str:
    """Downloads the snapshot that the manifest describes, and returns its name."""
    backup_manifest = await find_manifest(store)
    if backup_manifest is None:
        raise AttemptFailed(
            "NoBackup",
            f"{store.location} contains no valid manifest.json: specify the directory of a single backup, or name an "
            "etcd snapshot in spec.bootstrap.restore.file",
        )
    if await _download(store, backup_manifest.file, backup_manifest.size_bytes, target) != (
        backup_manifest.size_bytes,
        backup_manifest.sha256,
    ):
        raise AttemptFailed(
            "Damaged", f"{store.location}/{backup_manifest.file} does not match its manifest: use a different backup"
        )
    return backup_manifest.file


async def _fetch_file(store: BackupStore, name: str, target: Path) -> str:
    """Downloads a snapshot that has no manifest, and returns its name."""
    size = await store.size(name)
    if size is None:
        raise AttemptFailed("NoBackup", f"{store.location} contains no file {name}: check spec.bootstrap.restore.file")
    await _download(store, name, size, target)
    return name


async def _download(store: BackupStore, name: str, expected_bytes: int, target: Path) -> tuple[int, str]:
    """Copies an object to `target`, and returns its size and its SHA-256."""
    digest, size = hashlib.sha256(), 0
    try:
        with target.open("wb") as out:
            async for part in store.read(name, expected_bytes):
                out.write(part)
                digest.update(part)
                size += len(part)
    except OSError as error:
        raise StoreError(
            f"the backup cannot be written to the temporary directory of the Job's Pod: {error.strerror}; "
            "provide more space with spec.job.scratch"
        ) from error
    return size, digest.hexdigest()
