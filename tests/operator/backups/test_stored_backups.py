"""The owner of a stored backup: only the owner changes it, and any order can look it up."""

import json
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from tests.operator.backups.store_support import DESTINATION, PROD, Members, order

from oarlock_operator.backups.job_protocol import MANIFEST, NOT_OWNER, BackupManifest, BackupOwner, JobOrder, JobOutcome
from oarlock_operator.backups.worker import stored_backups
from oarlock_operator.backups.worker.run_backup import AttemptFailed, take_backup
from oarlock_operator.backups.worker.stores import open_store
from oarlock_operator.state.observed import Endpoint

STAGING = BackupOwner(namespace="staging", cluster="demo", backup="nightly")


async def run(root: Path, wanted: JobOrder) -> Any:
    kept = open_store(DESTINATION, wanted.directory, {}, str(root))
    if wanted.action == "take":
        endpoints = [Endpoint(ip, "token") for ip in "abc"]
        return await take_backup(wanted, endpoints, Members(), kept, lambda: datetime.now(UTC), lambda *_: None)  # type: ignore[arg-type]
    return await (stored_backups.find_backup if wanted.action == "find" else stored_backups.delete_backup)(wanted, kept)


def files(root: Path) -> dict[Path, bytes]:
    return {one: one.read_bytes() for one in root.rglob("*") if one.is_file()}


def as_earlier_release(directory: Path) -> None:
    """Release c3a9aec wrote no owner into the manifest, and no tag into the snapshot's name."""
    written = json.loads((directory / MANIFEST).read_text())
    (directory / written["file"]).rename(directory / "0123456789abcdef.snapshot")
    del written["owner"]
    (directory / MANIFEST).write_text(json.dumps(written | {"file": "0123456789abcdef.snapshot"}))


@pytest.mark.long
@pytest.mark.parametrize("action", ["take", "delete"])
@pytest.mark.parametrize("state", ["complete", "earlier release", "no manifest yet"])
async def test_only_the_owner_changes_a_directory(tmp_path: Path, action: str, state: str) -> None:
    assert (await run(tmp_path, order("take", PROD))).owner == PROD
    if state == "earlier release":
        as_earlier_release(tmp_path / "demo/1")
    elif state == "no manifest yet":
        (tmp_path / "demo/1" / MANIFEST).unlink()
    before = files(tmp_path)
    with pytest.raises(AttemptFailed) as failed:
        await run(tmp_path, order(action, STAGING))
    assert failed.value.reason == NOT_OWNER
    assert files(tmp_path) == before
    await run(tmp_path, order("delete", PROD, uid="re-created"))
    assert files(tmp_path) == {}


async def test_a_re_created_owner_gets_its_backup_and_never_replaces_it(tmp_path: Path) -> None:
    first: BackupManifest = await run(tmp_path, order("take", PROD))
    assert await run(tmp_path, order("take", PROD, uid="re-created")) == first
    (tmp_path / "demo/1" / first.file).write_bytes(b"damaged")
    before = files(tmp_path)
    with pytest.raises(AttemptFailed):
        await run(tmp_path, order("take", PROD, uid="re-created"))
    assert files(tmp_path) == before


async def test_find_by_directory_reads_any_owners_backup(tmp_path: Path) -> None:
    assert await run(tmp_path, order("find", PROD)) == JobOutcome(location="pvc://backups/demo/1", not_found=True)
    taken = await run(tmp_path, order("take", PROD))
    found = await run(tmp_path, order("find", STAGING))
    assert found == JobOutcome(location="pvc://backups/demo/1", directory="demo/1", taken=taken)
    (tmp_path / "demo/1" / taken.file).unlink()
    with pytest.raises(AttemptFailed, match="missing or truncated"):
        await run(tmp_path, order("find", PROD))


@pytest.mark.long
async def test_find_returns_the_newest_backup_of_an_owner(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(stored_backups, "CONCURRENT_READS", 2)
    other = PROD.model_copy(update={"backup": "manual"})
    for number, owner in enumerate([PROD, PROD, other, STAGING, PROD]):
        await run(tmp_path, order("take", owner, f"demo/{number}"))
    as_earlier_release(tmp_path / "demo/1")
    (tmp_path / "demo/4" / MANIFEST).unlink()
    found = await run(tmp_path, order("find", PROD, ""))
    assert (found.directory, found.location, found.taken.owned_by) == ("demo/1", "pvc://backups/demo/1", PROD)
    assert (await run(tmp_path, order("find", BackupOwner(namespace="prod", cluster="demo"), ""))).directory == "demo/2"
    assert (await run(tmp_path, order("find", BackupOwner(namespace="test", cluster="demo"), ""))).not_found
