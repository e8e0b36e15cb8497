"""Bootstraps a cluster from a stored backup.

It downloads the snapshot and runs `oarlock cluster bootstrap --from`. That command validates the file, sends it to the
seed member, and compares the restored data with the backup. The seed member is changed only if the file matches its
manifest and the member has the expected node ID.
"""

from __future__ import annotations

import asyncio
import hashlib
import json
import os
import sys
import tempfile
from pathlib import Path

from oarlock.wire.admin_models import BootstrapResponse

from ... import names
from ...admin_client import MemberClient, url_of
from ...state.observed import Endpoint
from ..job_protocol import SECRETS, JobOrder, RestoreResult
from .stored_backups import AttemptFailed, manifest
from .stores import BackupStore, StoreError

PROGRAM = (sys.executable, "-c", "from oarlock.cli import main; main()")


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
    taken = await manifest(store)
    if taken is None:
        raise AttemptFailed(
            "NoBackup", f"{store.location} contains no valid manifest.json: specify the directory of a single backup"
        )
    with tempfile.TemporaryDirectory() as directory:
        file, digest, size = Path(directory) / "backup.snapshot", hashlib.sha256(), 0
        try:
            with file.open("wb") as out:
                async for part in store.read(taken.file, taken.size_bytes):
                    out.write(part)
                    digest.update(part)
                    size += len(part)
        except OSError as error:
            raise StoreError(
                f"the backup cannot be written to the temporary directory of the Job's Pod: {error.strerror}"
            ) from error
        if (size, digest.hexdigest()) != (taken.size_bytes, taken.sha256):
            raise AttemptFailed(
                "Damaged", f"{store.location}/{taken.file} does not match its manifest: use a different backup"
            )
        command = [
            *PROGRAM,
            "cluster",
            "bootstrap",
            "--from",
            file,
            "--peer",
            url_of(seed, names.PEER_PORT),
        ]
        command += ["--token-file", f"{secrets}/token", "--request-id", beginning.request_id, "--output", "json"]
        command += ["--cluster-id", beginning.cluster_id, "--min-voters", beginning.min_voters]
        command += ["--prefix", beginning.key_prefix] if beginning.key_prefix else []
        command += ["--keep-tokens"] if beginning.keep_tokens else []
        trusted = {"OARLOCK_CA_FILE": f"{secrets}/ca.crt"} if seed.host else {}
        process = await asyncio.create_subprocess_exec(
            *map(str, command),
            stdout=asyncio.subprocess.PIPE,
            stderr=asyncio.subprocess.PIPE,
            env={**os.environ, **trusted},
        )
        try:
            told, said = await process.communicate()
        finally:
            if process.returncode is None:
                process.kill()
    if process.returncode:
        raise AttemptFailed("Refused", _why(said).replace(str(file), f"{store.location}/{taken.file}"))
    answer = BootstrapResponse.model_validate(json.loads(told))
    if answer.restored is None:
        raise AttemptFailed("Refused", f"{answer.node_id} bootstrapped a cluster without the backup")
    return RestoreResult.model_validate(answer.restored.model_dump())


def _why(said: bytes) -> str:
    """Returns the error in the last line of stderr. That line is JSON unless the program crashed."""
    last = (said.decode(errors="replace").strip().splitlines() or ["no reason given"])[-1]
    try:
        return str(json.loads(last)["detail"])
    except (ValueError, LookupError, TypeError):
        return last
