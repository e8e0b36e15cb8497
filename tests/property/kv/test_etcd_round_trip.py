"""A store that is exported to etcd's format and imported again serves the same data."""

from contextlib import closing
from pathlib import Path

import pytest
from tests.support.models.random_store import content_of, fill
from tests.support.state_machine_driver import Driver

from oarlock.etcd_snapshot.bbolt_reader import SnapshotReader
from oarlock.etcd_snapshot.export import export_chunks, plan_export
from oarlock.etcd_snapshot.importer import import_snapshot
from oarlock.kv import KvMachine
from oarlock.kv.leases.leases import queue_of
from oarlock.machine.auth.tokens import SwitchAuth, encode_change
from oarlock.machine.command import MEMBER, Command
from oarlock.machine.integrity.verify import inspect, opened_state


def exported(backup: Path) -> bytes:
    return b"".join(export_chunks(backup, plan_export(backup)))


@pytest.mark.parametrize("seed", range(30))
def test_export_and_import_keep_the_readable_history(seed: int, tmp_path: Path) -> None:
    backup, file, imported = tmp_path / "backup", tmp_path / "etcd.db", tmp_path / "imported"
    has_permissions = seed % 3 == 0
    with closing(Driver(tmp_path / "state", KvMachine())) as driver:
        fill(driver, seed, steps=10 * seed)
        if has_permissions:
            driver.command(Command(encode_change(SwitchAuth(on=True)), by=MEMBER, of_access=True))
        driver.environment.copy_to(backup)
    file.write_bytes(exported(backup))
    with file.open("rb") as opened:
        import_snapshot(SnapshotReader(opened), imported, b"", lambda _: lambda done, total: None)

    with opened_state(backup, KvMachine()) as (before, _), opened_state(imported, KvMachine()) as (after, _):
        assert content_of(after) == content_of(before)
        assert queue_of(after, b"lock", 99) == queue_of(before, b"lock", 99)
        assert KvMachine().head(after).digest[:16] == KvMachine().head(before).digest[:16]
    assert inspect(imported, KvMachine()).access.on == has_permissions
    assert exported(imported) == file.read_bytes()
