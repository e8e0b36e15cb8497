"""Tests the notes that `oarlock cluster bootstrap --from` prints for an etcd snapshot, and the remedies they name."""

from pathlib import Path

from tests.integration.cli.support import Shell, running
from tests.support.etcd_snapshot_files import etcd_snapshot, put
from tests.support.process_cluster import OPEN_BOOTSTRAP
from tests.unit.cli.support import AUTH_ON, user

from oarlock.etcd_snapshot import layout


def notes_of(shell: Shell, *arguments: str) -> str:
    code, notes = shell.fails(*arguments)
    assert code == 0, notes
    return notes


def test_restore_of_an_exported_file_explains_the_revision_and_the_missing_tokens(tmp_path: Path) -> None:
    file = tmp_path / "etcd.snapshot"
    file.write_bytes(etcd_snapshot([put(7, b"a", b"1")], oarlock=[(layout.PERMISSIONS, layout.PERMISSIONS_ON)]))
    with running(tmp_path, 1) as members:
        shell = Shell(tmp_path, members)
        notes = notes_of(shell, *OPEN_BOOTSTRAP, "--from", str(file), "--keep-tokens")
        assert "--keep-tokens has no effect" in notes
        assert "the revision jumped from 7" in notes
        assert "or run `oarlock auth disable`" in notes
        assert "etcd's users" not in notes
        assert "rejects every client without a certificate" in notes_of(shell, "auth", "disable")
        assert shell("get", "a") == "1"


def test_planned_move_mentions_only_the_users_of_etcd(tmp_path: Path) -> None:
    file = tmp_path / "etcd.snapshot"
    file.write_bytes(etcd_snapshot([put(7, b"a")], auth=AUTH_ON, authUsers=[user(b"root", "root")]))
    with running(tmp_path, 1) as members:
        notes = notes_of(Shell(tmp_path, members), *OPEN_BOOTSTRAP, "--from", str(file), "--keep-revision")
    assert "roles and passwords instead, restore with --keep-tokens" in notes
    assert [text for text in ("no effect", "jumped", "exported") if text in notes] == []
