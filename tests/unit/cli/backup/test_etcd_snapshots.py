"""Tests what the commands print for an etcd snapshot, and that they leave no temporary files."""

import io
import json
import os
import resource
import signal
import subprocess
import tarfile
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest
from tests.support.etcd_snapshot_files import etcd_snapshot, lease, put
from tests.support.process_cluster import OARLOCK, OPEN_BOOTSTRAP
from tests.unit.cli.support import run
from tests.unit.machine.support import OLD
from typer.testing import CliRunner

from oarlock.cli.app import build_app
from oarlock.cli.backup.backup_file import open_backup
from oarlock.cli.output import FAILED, USAGE
from oarlock.etcd_messages import etcdserverpb
from oarlock.etcd_snapshot import layout


@pytest.fixture(autouse=True)
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    directory = tmp_path / "temporary"
    directory.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    yield directory
    assert list(directory.iterdir()) == []


def test_inspect_describes_an_etcd_snapshot() -> None:
    changes = [put(2, b"a", lease=1), put(5, b"b", lease=2)]
    snapshot = etcd_snapshot(changes, lease=[lease(1, 60)], cluster=[(b"clusterVersion", b"3.5.0")])
    result = run("snapshot", "inspect", "-", stdin=snapshot)
    expected = {"format": "etcd", "etcd_version": "3.5.0", "revision": 5, "keys": 2, "leases": 1, "orphaned_keys": 1}
    expected |= {"size_bytes": len(snapshot), "access_rights": False, "users": 0, "roles": 0}
    assert {name: json.loads(result.stdout)[name] for name in expected} == expected
    assert result.stderr == "warning: keys whose lease is missing from the snapshot will never expire (1 found)\n"


def test_an_unsupported_version_of_etcd_causes_a_warning() -> None:
    result = run("snapshot", "inspect", "-", stdin=etcd_snapshot([], cluster=[(b"clusterVersion", b"3.40.0")]))
    assert (result.exit_code, "comes from etcd 3.40.0" in result.stderr) == (0, True)


@pytest.mark.parametrize(("alarm", "warns"), [("NOSPACE", False), ("CORRUPT", True)])
def test_only_a_corruption_alarm_causes_a_warning(alarm: str, warns: bool) -> None:
    raised = etcdserverpb.AlarmMember(memberID=2**64 - 1, alarm=alarm).SerializeToString()
    result = run("snapshot", "inspect", "-", stdin=etcd_snapshot([], alarm=[(raised, b"")]))
    assert (result.exit_code, "warning: etcd had a CORRUPT alarm" in result.stderr) == (0, warns)


def test_a_raised_compaction_revision_causes_a_warning() -> None:
    meta = [(layout.FINISHED_COMPACTION, layout.revision_key(5))]
    snapshot = etcd_snapshot([], meta=meta, cluster=[(b"clusterVersion", b"3.4.0")])
    assert "revision 6 becomes the compaction revision" in run("snapshot", "inspect", "-", stdin=snapshot).stderr


def test_inspect_explains_why_an_exported_file_requires_authentication() -> None:
    snapshot = etcd_snapshot([], oarlock=[(layout.PERMISSIONS, layout.PERMISSIONS_ON)])
    result = CliRunner().invoke(build_app(), ["snapshot", "inspect", "-"], input=snapshot)
    assert (result.exit_code, "exported from an Oarlock cluster" in result.stderr) == (0, True)
    assert CliRunner().invoke(build_app(), ["snapshot", "inspect", "-"], input=etcd_snapshot([])).stderr == ""


def test_the_error_for_an_archive_names_the_file_to_import(tmp_path: Path) -> None:
    snapshot, entry = etcd_snapshot([put(2, b"a")]), tarfile.TarInfo("etcd.snapshot")
    entry.size = len(snapshot)
    with tarfile.open(tmp_path / "backup.tar", "w") as archive:
        archive.addfile(entry, io.BytesIO(snapshot))
    result = run("snapshot", "inspect", str(tmp_path / "backup.tar"))
    assert (result.exit_code, "that `etcdctl snapshot save` wrote, not an archive" in result.stderr) == (FAILED, True)
    assert "not an archive" not in run("snapshot", "inspect", str(OLD)).stderr


def test_keys_beyond_the_limits_are_listed_before_the_error() -> None:
    result = run("snapshot", "inspect", "-", stdin=etcd_snapshot([put(2, b"a" * 2000), put(3, b"b" * 2000)]))
    first, second, error = result.stderr.splitlines()
    assert (result.exit_code, result.stdout, json.loads(error)["code"]) == (FAILED, "", "bad_backup")
    assert (first[:12], second[:12]) == ("the key 'aaa", "the key 'bbb")


def test_keep_revision_requires_a_file(tmp_path: Path) -> None:
    result = run(*OPEN_BOOTSTRAP, "--keep-revision", "--token-file", str(tmp_path / "token"))
    assert (result.exit_code, "applies only to a restore" in result.stderr) == (USAGE, True)


@pytest.mark.slow
def test_a_lack_of_temporary_space_is_reported_with_the_remedy(tmp_path: Path, temporary: Path) -> None:
    (tmp_path / "etcd").write_bytes(etcd_snapshot([put(2, b"a", bytes(1 << 20))]))
    result = subprocess.run(
        [*OARLOCK, "snapshot", "inspect", tmp_path / "etcd"],
        env={**os.environ, "TMPDIR": str(temporary)},
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 19, 1 << 19)),
        capture_output=True,
        text=True,
        check=False,
    )
    assert (result.returncode, "set TMPDIR to a directory with more free space" in result.stderr) == (FAILED, True)


def test_sigterm_deletes_the_converted_file(tmp_path: Path) -> None:
    (tmp_path / "etcd").write_bytes(etcd_snapshot([put(2, b"a")]))
    previous = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    try:
        with pytest.raises(SystemExit), open_backup(str(tmp_path / "etcd")):  # noqa: PT012
            handler = signal.getsignal(signal.SIGTERM)
            assert callable(handler)
            handler(signal.SIGTERM, None)
    finally:
        signal.signal(signal.SIGTERM, previous)


@pytest.mark.slow
def test_inspect_names_the_limits_that_must_be_raised() -> None:
    changes = [put(2, b"%d" % sub, sub=sub) for sub in range(129)] + [put(3, b"k", bytes(10 << 20))]
    result = run("snapshot", "inspect", "-", stdin=etcd_snapshot(changes))
    operations, size = result.stderr.splitlines()
    assert ("129 keys" in operations, "--max-txn-ops" in operations) == (True, True)
    assert ("10485761 bytes" in size, "--max-request-bytes" in size) == (True, True)
    assert json.loads(result.stdout)["cluster_version"] == 5
    assert run("snapshot", "inspect", "-", stdin=etcd_snapshot(changes[:128])).stderr == ""
