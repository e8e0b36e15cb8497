"""Release 0.3.0 put commands for etcd's users into the JSON of `snapshot inspect`, and scripts may run them."""

from __future__ import annotations

import json

import pytest
from tests.support.etcd_snapshot_files import Entry, etcd_snapshot
from tests.unit.cli.support import AUTH_ON, run, user

from oarlock.etcd_messages import authpb, snapshotpb
from oarlock.etcd_snapshot import token_commands


def role(name: bytes, *permissions: tuple[str, bytes, bytes]) -> Entry:
    granted = [authpb.Permission(permType=kind, key=key, range_end=end) for kind, key, end in permissions]
    return name, authpb.Role(name=name, keyPermission=granted).SerializeToString()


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
    assert json.loads(run("snapshot", "inspect", "-", stdin=snapshot).stdout)["token_commands"] == [
        "# Choose a prefix for the user 'odd', who also had --write for the key 'one'.",
        r"# Choose a prefix for the user 'odd', who also had --read for the keys from 'a' to '\x00'.",
        r"# Choose a prefix for the user 'odd', who also had --read for the keys from '\n' to '\x0b'.",
        "# The user 'odd' has no permission for a prefix.",
        "oarlock token create peer --read '' --certificate",
        "oarlock token create root --admin",
        """oarlock token create web --read 'it'"'"'s/' --write 'it'"'"'s/' --read ''""",
        r"# 'x\n$(y)' is not a valid token name. Choose one: oarlock token create NAME --admin",
    ]


def test_the_list_of_token_commands_is_limited(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(token_commands, "MAX_BYTES", 200)
    snapshot = etcd_snapshot([], auth=AUTH_ON, authUsers=[user(b"u%d" % n, "root") for n in range(10)])
    *commands, last = json.loads(run("snapshot", "inspect", "-", stdin=snapshot).stdout)["token_commands"]
    assert (len(commands), "users are omitted" in last) == (4, True)
