"""Tests what the commands print for an etcd snapshot, and that they leave no temporary files."""

from __future__ import annotations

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
from tests.support.etcd_snapshot_files import Entry, etcd_snapshot, lease, put
from tests.support.process_cluster import OARLOCK
from tests.unit.cli.support import AUTH_ON, run, user
from tests.unit.machine.support import OLD
from typer.testing import CliRunner

from oarlock.cli.app import build_app
from oarlock.cli.backup_file import open_backup
from oarlock.cli.output import FAILED, USAGE
from oarlock.etcd_messages import authpb, etcdserverpb, snapshotpb
from oarlock.etcd_snapshot import layout, users


@pytest.fixture(autouse=True)
def temporary(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Path]:
    directory = tmp_path / "temporary"
    directory.mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(directory))
    yield directory
    assert list(directory.iterdir()) == []


def role(name: bytes, *permissions: tuple[str, bytes, bytes]) -> Entry:
    granted = [authpb.Permission(permType=kind, key=key, range_end=end) for kind, key, end in permissions]
    return name, authpb.Role(name=name, keyPermission=granted).SerializeToString()


def test_inspect_describes_an_etcd_snapshot() -> None:
    changes = [put(2, b"a", lease=1), put(5, b"b", lease=2)]
    snapshot = etcd_snapshot(changes, lease=[lease(1, 60)], cluster=[(b"clusterVersion", b"3.5.0")])
    result = run("snapshot", "inspect", "-", stdin=snapshot)
    expected = {"format": "etcd", "etcd_version": "3.5.0", "revision": 5, "keys": 2, "leases": 1, "orphaned_keys": 1}
    expected |= {"size_bytes": len(snapshot), "access_rights": False, "token_commands": []}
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


def test_a_role_name_need_not_be_utf_8() -> None:
    users = [(b"web", snapshotpb.User(roles=[b"\xff"]).SerializeToString())]
    snapshot = etcd_snapshot([], auth=AUTH_ON, authUsers=users, authRoles=[role(b"\xff", ("READ", b"a", b"b"))])
    commands = json.loads(run("snapshot", "inspect", "-", stdin=snapshot).stdout)["token_commands"]
    assert commands == ["oarlock token create web --read a"]


def test_a_user_called_admin_does_not_collide_with_the_first_token() -> None:
    snapshot = etcd_snapshot([], auth=AUTH_ON, authUsers=[user(b"Zoe", "root"), user(b"admin", "root")])
    first, *others = json.loads(run("snapshot", "inspect", "-", stdin=snapshot).stdout)["token_commands"]
    assert first.endswith("oarlock auth enable --name NAME")
    assert others == ["oarlock token create Zoe --admin", "oarlock token create admin --admin"]


@pytest.mark.parametrize(("count", "start"), [(32, "oarlock token create"), (33, "# A token can have at most 32")])
def test_a_command_with_too_many_prefixes_becomes_a_comment(count: int, start: str) -> None:
    many = role(b"many", *(("READWRITE", b"%d/" % number, b"%d0" % number) for number in range(count)))
    snapshot = etcd_snapshot([], auth=AUTH_ON, authUsers=[user(b"web", "many")], authRoles=[many])
    (line,) = json.loads(run("snapshot", "inspect", "-", stdin=snapshot).stdout)["token_commands"]
    assert (line.startswith(start), line.count("/ --write")) == (True, count)


def test_token_commands_never_grant_more_than_etcd_did() -> None:
    roles = [role(b"all", ("READ", b"\0", b"\0")), role(b"app", ("READWRITE", b"it's/", b"it's0"))]
    roles += [role(b"odd", ("WRITE", b"one", b""), ("READ", b"a", b"\0"), ("READ", b"\n", b"\x0b"))]
    accounts = [user(b"root", "root"), user(b"web", "app", "all", "gone"), user(b"odd", "odd")]
    accounts += [user(b"peer", "all", options={"no_password": True}), user(b"x\n$(y)", "root")]
    snapshot = etcd_snapshot([], auth=AUTH_ON, authUsers=accounts, authRoles=roles)
    printed = CliRunner().invoke(build_app(), ["snapshot", "inspect", "-"], input=snapshot).stdout
    assert printed.partition("\n\n")[2].splitlines()[1:] == [
        "# Choose a prefix for the user 'odd', who also had --write for the key 'one'.",
        r"# Choose a prefix for the user 'odd', who also had --read for the keys from 'a' to '\x00'.",
        r"# Choose a prefix for the user 'odd', who also had --read for the keys from '\n' to '\x0b'.",
        "# The user 'odd' has no permission for a prefix.",
        "oarlock token create peer --read '' --certificate",
        "oarlock token create root --admin",
        """oarlock token create web --read 'it'"'"'s/' --write 'it'"'"'s/' --read ''""",
        r"# 'x\n$(y)' is not a valid token name. Choose one: oarlock token create NAME --admin",
    ]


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


def test_the_list_of_token_commands_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(users, "MAX_BYTES", 200)
    snapshot = etcd_snapshot([], auth=AUTH_ON, authUsers=[user(b"u%d" % n, "root") for n in range(10)])
    *commands, last = json.loads(run("snapshot", "inspect", "-", stdin=snapshot).stdout)["token_commands"]
    assert (len(commands), "users are omitted" in last) == (4, True)


def test_keys_beyond_the_limits_are_listed_before_the_error() -> None:
    result = run("snapshot", "inspect", "-", stdin=etcd_snapshot([put(2, b"a" * 2000), put(3, b"b" * 2000)]))
    first, second, error = result.stderr.splitlines()
    assert (result.exit_code, result.stdout, json.loads(error)["code"]) == (FAILED, "", "bad_backup")
    assert (first[:12], second[:12]) == ("the key 'aaa", "the key 'bbb")


def test_keep_revision_requires_a_file(tmp_path: Path) -> None:
    result = run("cluster", "bootstrap", "--keep-revision", "--token-file", str(tmp_path / "token"))
    assert (result.exit_code, "applies only to a restore" in result.stderr) == (USAGE, True)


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
