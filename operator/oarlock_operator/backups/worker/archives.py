"""Reads an archive with `oarlock archive`, for a restore or for its rehearsal."""

import asyncio
import tempfile
from pathlib import Path

from oarlock.wire.archive_models import ArchiveListing, Extracted

from ...api.archive import RestoreTarget
from ...api.destination import Destination
from ..job_protocol import CLAIM, IDENTITY, STORE_SECRET, Rehearsal, build_ca_variables, format_archive_url
from .commands import run_oarlock
from .stored_backups import AttemptFailed

IDENTITY_ADVICE = "a Secret with the private key with --identity-secret, or in target.identitySecretName"


async def extract(destination: Destination, target: RestoreTarget, file: Path) -> Extracted:
    """Writes the state at the target to a verified backup file. Raises AttemptFailed."""
    if target.identity_secret_name and not await asyncio.to_thread(Path(IDENTITY, "identity").exists):
        message = f"the Secret {target.identity_secret_name} does not exist, or has no key `identity`"
        raise AttemptFailed("NotRestorable", message)
    values = {"time": target.time, "revision": target.revision, "timeline": target.timeline}
    options = [f"--{name}={value}" for name, value in values.items() if value is not None]
    options += ["--latest"] if target.latest else []
    options += [f"--identity={IDENTITY}/identity"] if target.identity_secret_name else []
    return Extracted.model_validate_json(await _run("extract", destination, str(file), *options))


async def rehearse(destination: Destination, target: RestoreTarget | None) -> Rehearsal:
    """Extracts the target, if there is one, into a temporary file, and lists the archive. Raises AttemptFailed."""
    with tempfile.TemporaryDirectory() as directory:
        point = await extract(destination, target, Path(directory, "backup")) if target is not None else None
    return Rehearsal(point=point, listing=ArchiveListing.model_validate_json(await _run("list", destination)))


async def _run(command: str, destination: Destination, *arguments: str) -> bytes:
    try:
        url = format_archive_url(destination, CLAIM)
        return await run_oarlock(["archive", command, url, *arguments], _trust(destination))
    except AttemptFailed as error:
        message = str(error).replace("TMPDIR", "the scratch space (spec.job.scratch)")
        message = message.replace("the file with the private key with --identity", IDENTITY_ADVICE)
        raise AttemptFailed("NotRestorable", message) from None


def _trust(destination: Destination) -> dict[str, str]:
    return build_ca_variables(destination) if Path(STORE_SECRET, "ca.crt").exists() else {}
