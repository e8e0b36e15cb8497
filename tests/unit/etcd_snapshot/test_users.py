"""Tests the import of etcd's users and roles, and its limits."""

from pathlib import Path

import pytest
from tests.support.etcd_snapshot_files import Entry, etcd_snapshot, put
from tests.unit.cli.support import AUTH_ON, run, user

from oarlock.cli.backup.backup_file import open_backup
from oarlock.cli.output import CommandError
from oarlock.etcd_messages import authpb
from oarlock.etcd_snapshot import users
from oarlock.machine.auth.key_sets import KeySet
from oarlock.machine.auth.roles import MAX_GRANTS, MAX_ROLES
from oarlock.machine.integrity.verify import StateReport

HASH = b"$2a$10$" + b"e" * 53


def role(name: bytes, *ranges: tuple[bytes, bytes]) -> Entry:
    granted = [authpb.Permission(key=key, range_end=end) for key, end in ranges]
    return name, authpb.Role(name=name, keyPermission=granted).SerializeToString()


def imported(directory: Path, *, with_users: bool = True, **buckets: list[Entry]) -> StateReport:
    file = directory / "etcd.snapshot"
    file.write_bytes(etcd_snapshot([put(2, b"a")], auth=AUTH_ON, **buckets))
    with open_backup(str(file), with_users=with_users) as backup:
        return backup.report


def test_an_import_never_grants_more_than_etcd_did(tmp_path: Path) -> None:
    buckets = {
        "authUsers": [user(b"web", "app", "gone", password=HASH)],
        "authRoles": [role(b"app", (b"", b"\0"), (b"one", b""), (b"z", b"a"))],
    }
    report = imported(tmp_path, **buckets)
    web = report.access.tokens["web"]
    assert (report.position.cluster_version, web.roles, web.password_hash) == (5, ("app",), HASH)
    assert (web.rights.readable, web.rights.writable) == ((KeySet((), (b"one",), ()),), ())
    assert not users.is_enabled_in_export(report.access)
    plain = imported(tmp_path, with_users=False, **buckets)
    assert (plain.position.cluster_version, plain.access.on, plain.access.tokens, plain.access.roles) == (
        5,
        True,
        {},
        {},
    )


@pytest.mark.slow
@pytest.mark.parametrize(
    ("reason", "accounts", "roles"),
    [
        ("bytes of UTF-8", [], [role(b"\xff")]),
        ("bytes of UTF-8", [user(b"u" * 129)], []),
        ("no bcrypt hash", [user(b"u", password=HASH.replace(b"10", b"31"))], []),
        ("more than 1000 roles", [], [role(b"%04d" % number) for number in range(MAX_ROLES + 1)]),
        ("more than 20000 bytes", [user(b"u", "r" * 20_000)], []),
        ("all users and roles", [], [role(name, *[(b"k", b"")] * 600) for name in (b"r", b"s", b"t")]),
        ("a key of more than", [], [role(b"r", (b"k" * 2049, b""))]),
        ("the role 'r' has more", [], [role(b"r", *[(b"k", b"")] * (MAX_GRANTS + 1))]),
        ("the roles of the user", [user(b"u", "r", "s")], [role(name, *[(b"k", b"")] * 600) for name in (b"r", b"s")]),
    ],
)
def test_users_beyond_a_limit_fail_only_an_import_with_users(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, reason: str, accounts: list[Entry], roles: list[Entry]
) -> None:
    monkeypatch.setattr(users, "MAX_BYTES", 20_000)
    monkeypatch.setattr(users, "MAX_PERMISSION_BYTES", 300_000)
    with pytest.raises(CommandError, match=reason):
        imported(tmp_path, authUsers=accounts, authRoles=roles)
    result = run("snapshot", "inspect", str(tmp_path / "etcd.snapshot"))
    assert (result.exit_code, reason in result.stderr) == (0, True)
