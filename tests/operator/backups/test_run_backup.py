"""How a backup is taken, over members that only speak: what may not be one never looks like one."""

import pathlib
import tempfile
from collections.abc import AsyncIterator
from typing import Any

import pytest
from tests.operator.backups.store_support import DESTINATION, Members, taken
from tests.support.backup_files import damaged_backup, intact_backup, newer_backup

from oarlock.object_store.folder import Folder
from oarlock.object_store.interface import BackupStore
from oarlock.wire.admin_models import StatusResponse
from oarlock_operator import names
from oarlock_operator.admin_client import MemberError
from oarlock_operator.backups import __main__ as program
from oarlock_operator.backups.job_protocol import (
    EPHEMERAL_VARIABLE,
    MANIFEST,
    ORDER_VARIABLE,
    SCRATCH_VARIABLE,
    BootstrapParameters,
    JobOrder,
    JobOutcome,
    MemberAddress,
)
from oarlock_operator.backups.worker import verification
from oarlock_operator.backups.worker.run_backup import AttemptFailed
from oarlock_operator.backups.worker.run_restore import restore
from oarlock_operator.backups.worker.stores import open_store
from oarlock_operator.state.observed import Endpoint


async def test_backup_is_taken_from_a_follower(tmp_path: pathlib.Path) -> None:
    kept = open_store(DESTINATION, "d", {}, str(tmp_path))
    one = await taken(Members(), kept)
    assert one.source == "b"
    assert await kept.names() == sorted([one.file, MANIFEST])
    assert (tmp_path / "d" / one.file).read_bytes() == intact_backup()
    assert not one.unchecked


@pytest.mark.parametrize(
    ("wrong", "reason"),
    [({"differs": True}, "StatesDiffer"), ({"leads": False}, "NoLeader"), ({"index": 6}, "Outdated")],
)
async def test_backup_stores_nothing_if_its_preconditions_fail(
    tmp_path: pathlib.Path, wrong: dict[str, Any], reason: str
) -> None:
    members, kept = Members(), open_store(DESTINATION, "d", {}, str(tmp_path))
    for name, value in wrong.items():
        setattr(members, name, value)
    with pytest.raises(AttemptFailed) as failed:
        await taken(members, kept)
    assert failed.value.reason == reason
    assert await kept.names() == []


async def test_snapshot_that_the_storage_corrupts_gets_no_manifest(tmp_path: pathlib.Path) -> None:
    class Spoils(Folder):
        async def write(self, name: str, chunks: AsyncIterator[bytes], size: int) -> None:
            await super().write(name, chunks, size)
            if name != MANIFEST:
                file = tmp_path / name
                file.write_bytes(b"X" + file.read_bytes()[1:])

    with pytest.raises(AttemptFailed, match="does not match the data that was written"):
        await taken(Members(), Spoils(tmp_path, "here"))
    assert not (tmp_path / MANIFEST).exists()


async def test_failed_job_writes_its_reason_to_the_termination_message(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Kubernetes keeps the last words of a pod; the operator reads nothing else."""
    monkeypatch.setattr(program, "TERMINATION_LOG", str(tmp_path / "last-words"))
    monkeypatch.setattr(program, "SECRETS", str(tmp_path))
    monkeypatch.setattr(names, "PROGRESS_PORT", 0)
    wanted = JobOrder(
        action="take", backup="default/one", uid="u", cluster="demo", destination=DESTINATION, directory="d"
    )
    wanted = wanted.model_copy(update={"members": (MemberAddress(host="127.0.0.1"),)})
    monkeypatch.setenv(ORDER_VARIABLE, wanted.model_dump_json(exclude_defaults=True))
    monkeypatch.setattr(program, "MemberClient", lambda http: Silent())
    assert await program.main() == 1
    outcome = JobOutcome.model_validate_json((tmp_path / "last-words").read_text())
    assert (outcome.location, outcome.reason) == ("pvc://backups/d", "NoMember")
    assert "127.0.0.1: nobody is there" in outcome.message


class Silent:
    async def status(self, endpoint: Endpoint) -> StatusResponse:
        raise MemberError("nobody is there")

    async def close(self) -> None:
        pass


async def test_restore_rejects_an_invalid_backup_file_with_a_message(tmp_path: pathlib.Path) -> None:
    """By the command that a person would type; no member hears of it."""
    kept = open_store(DESTINATION, "d", {}, str(tmp_path))
    await kept.create("text", b"state" * 1000)
    (tmp_path / "token").write_text("a-token-that-is-long-enough")
    beginning = BootstrapParameters(node_id="a", request_id="r", cluster_id="c", min_voters=1, file="text")
    wanted = JobOrder(action="restore", cluster="demo", destination=DESTINATION, beginning=beginning)
    with pytest.raises(AttemptFailed, match=r"^[^{]*the file is not an Oarlock snapshot"):
        await restore(wanted, Endpoint("a", "token"), Members(), kept, str(tmp_path))  # type: ignore[arg-type]
    with pytest.raises(AttemptFailed, match="a different data directory"):
        await restore(wanted, Endpoint("b", "token"), Members(), kept, str(tmp_path))  # type: ignore[arg-type]


async def test_restore_accepts_only_the_file_that_the_manifest_describes(tmp_path: pathlib.Path) -> None:
    folder = open_store(DESTINATION, "d", {}, str(tmp_path))
    manifest = await taken(Members(), folder)
    (tmp_path / "d" / manifest.file).write_bytes(bytes(manifest.size_bytes))
    beginning = BootstrapParameters(node_id="127.0.0.1", request_id="r", cluster_id="c", min_voters=1)
    order = JobOrder(action="restore", cluster="demo", destination=DESTINATION, beginning=beginning)
    with pytest.raises(AttemptFailed, match="does not match its manifest"):
        await restore(order, Endpoint("127.0.0.1", "token"), Members(), folder, str(tmp_path))  # type: ignore[arg-type]


async def test_member_with_a_damaged_snapshot_is_skipped(tmp_path: pathlib.Path) -> None:
    members, kept = Members(), open_store(DESTINATION, "d", {}, str(tmp_path))
    members.snapshots["b"] = damaged_backup()
    one = await taken(members, kept)
    assert (one.source, one.damaged_sources, one.unchecked) == ("c", ("b",), "")
    assert await kept.names() == sorted([one.file, MANIFEST])


async def test_backup_fails_if_no_snapshot_can_be_restored(tmp_path: pathlib.Path) -> None:
    members, kept = Members(), open_store(DESTINATION, "d", {}, str(tmp_path))
    members.snapshots = dict.fromkeys("abc", damaged_backup())
    with pytest.raises(AttemptFailed, match="does not match its digest") as failed:
        await taken(members, Remote(kept))
    assert (failed.value.reason, await kept.names()) == ("NotRestorable", [])


class Remote:
    """Hides that a store is a directory, so that its files must be copied like those of a bucket."""

    def __init__(self, folder: BackupStore) -> None:
        self._folder = folder

    def __getattr__(self, name: str) -> Any:
        return getattr(self._folder, name)


@pytest.mark.parametrize(
    "obstacle", ["format 9", "exit code 3", "cannot be used", SCRATCH_VARIABLE, EPHEMERAL_VARIABLE]
)
async def test_backup_that_cannot_be_checked_is_kept(
    tmp_path: pathlib.Path, monkeypatch: pytest.MonkeyPatch, obstacle: str
) -> None:
    members, kept = Members(), open_store(DESTINATION, "d", {}, str(tmp_path))
    if obstacle == "format 9":
        members.snapshots["b"] = newer_backup()
    elif obstacle == "exit code 3":
        (tmp_path / "failing_checker.py").write_text("raise SystemExit(3)")
        monkeypatch.syspath_prepend(tmp_path)
        monkeypatch.setattr(verification, "CHECKER", "failing_checker")
    elif obstacle == "cannot be used":
        monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "missing"))
    else:
        monkeypatch.setenv(obstacle, "1000")
        obstacle = "too little scratch space"
    one = await taken(members, Remote(kept))
    assert obstacle in one.unchecked
    assert (tmp_path / "d" / one.file).read_bytes() == members.snapshots["b"]
    assert await taken(members, kept) == one, "a repeated Job must report the same status"


async def test_member_that_cannot_take_a_snapshot_is_skipped(tmp_path: pathlib.Path) -> None:
    members = Members()
    del members.snapshots["b"]
    one = await taken(members, open_store(DESTINATION, "d", {}, str(tmp_path)))
    assert (one.source, one.damaged_sources) == ("c", ())
