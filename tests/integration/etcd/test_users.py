"""Tests users, roles and passwords with real members (safety rule 36, replicated permissions)."""

import base64
import contextlib
import json
from collections.abc import Iterator
from pathlib import Path

import bcrypt
import httpx
import pytest
from tests.integration.cli.support import Shell
from tests.integration.support.shared_cluster import SharedCluster, shared_cluster
from tests.support.etcd_client import EtcdClient, status_of
from tests.support.etcd_users import (
    DENIED,
    INVALID_TOKEN,
    PASSWORD,
    WRONG_PASSWORD,
    add_user,
    enable_with_root,
    log_in,
)
from tests.support.waiting import wait_until


@contextlib.contextmanager
def with_root(root: Path, *names: str) -> Iterator[tuple[SharedCluster, EtcdClient]]:
    with shared_cluster(root, *names, options=["--allow-auth-setup"]) as shared, EtcdClient(shared.urls[-1]) as admin:
        enable_with_root(admin)
        yield shared, admin
        assert shared.cluster.complaints() == []


@pytest.fixture(scope="module")
def single(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[SharedCluster, EtcdClient]]:
    with with_root(tmp_path_factory.mktemp("users"), "a") as running:
        yield running


def test_clients_cannot_set_up_or_disable_authentication_by_default(tmp_path: Path) -> None:
    with shared_cluster(tmp_path, "a") as shared, EtcdClient(shared.urls[0]) as client:
        for method, fields in (("UserAdd", {"name": "root"}), ("AuthEnable", {}), ("UserList", {})):
            code, message = status_of(client.call, method, **fields)
            assert (code, "oarlock auth enable" in message, "--allow-auth-setup" in message) == (DENIED[0], True, True)
        log_in(client, "admin", Shell(tmp_path, shared.by_role())("auth", "enable"))
        enable_with_root(client)
        assert client.call("UserList").users == ["admin", "root"]
        assert "oarlock auth disable" in status_of(client.call, "AuthDisable")[1]


@pytest.mark.long
def test_a_session_token_works_everywhere_until_the_password_changes(tmp_path: Path) -> None:
    with with_root(tmp_path, "a", "b") as (shared, admin):
        token, members = log_in(admin, "root"), list(shared.cluster.members.values())
        assert status_of(log_in, admin, "root", token) == WRONG_PASSWORD
        for member in members:
            member.kill()
        shared.cluster.token_file.write_text("a-different-cluster-token")
        shared.cluster.http.headers["authorization"] = "Bearer a-different-cluster-token"
        for member in members:
            member.start()
        shared.runner.run(shared.cluster.ready("a", "b", seconds=90))
        with EtcdClient(shared.urls[0], token) as first, EtcdClient(shared.urls[1], token) as second:
            for client in (first, second):
                client.call("Put", key=b"k")
                assert log_in(client, "root") == token
            first.call("UserChangePassword", name="root", password="a new password")
            for client in (second, first):
                assert status_of(client.call, "Authenticate", name="root", password=PASSWORD) == WRONG_PASSWORD
                assert status_of(client.call, "Put", key=b"k") == INVALID_TOKEN
                assert log_in(client, "root", "a new password") != token
    logs = b"".join(member.log.read_bytes() for member in members)
    assert (b"change_password" in logs, b"$2a$" in logs) == (True, False)
    files = [path for member in members for path in member.directory.glob("*/*") if path.is_file()]
    stored = b"".join(map(start_of, files))
    assert b"$2a$10$" in stored
    assert [secret for secret in (PASSWORD, "a new password", token[5:]) if secret.encode() in logs + stored] == []


def test_a_failed_login_is_logged_without_secrets(single: tuple[SharedCluster, EtcdClient]) -> None:
    shared, admin = single
    name, log = 'check"out %s', shared.cluster.members["a"].log
    admin.call("UserAdd", name=name, password=PASSWORD)
    for attempted in ("misplaced-secret", name):
        assert status_of(admin.call, "Authenticate", name=attempted, password="outdated-secret") == WRONG_PASSWORD

    def logged() -> set[tuple[str | None, str]]:
        events = [json.loads(line) for line in log.read_text().splitlines() if "login_failed" in line]
        return {(event["user"], event["source"]) for event in events}

    wait_until(lambda: logged() >= {(None, "127.0.0.1"), (name, "127.0.0.1")}, logged, ignore=(ValueError,))
    assert "-secret" not in log.read_text()


def start_of(path: Path) -> bytes:
    """The files are preallocated, and this test writes far less than a mebibyte."""
    with path.open("rb") as file:
        return file.read(1 << 20)


def test_a_permission_for_one_key_does_not_cover_it_as_a_prefix(single: tuple[SharedCluster, EtcdClient]) -> None:
    shared, admin = single
    add_user(
        admin,
        "narrow",
        ("READWRITE", b"one", b""),
        ("READWRITE", b"one/", b""),
        ("WRITE", b"drop/", b"drop0"),
        ("READWRITE", b"job/", b"job0"),
    )
    lease = admin.call("LeaseGrant", TTL=600).ID
    for name in (b"one", b"drop/lock", b"job"):
        admin.call("Lock", name=name, lease=lease)
    with EtcdClient(shared.urls[0]) as client:
        headers = {"authorization": f"Bearer {log_in(client, 'narrow')}"}
        assert status_of(client.call, "LeaseLeases") == DENIED
        assert status_of(client.call, "LeaseRevoke", ID=lease) == DENIED
        assert status_of(client.call, "LeaseTimeToLive", ID=lease, keys=True) == DENIED
    expected = {"PUT kv/one": 201, "GET kv/one": 200, "GET locks/job": 200, "GET browse?prefix=job/": 200}
    denied = [f"GET {route}?prefix=one/" for route in ("kv", "browse", "usage", "watch", "deleted")]
    denied += ["DELETE kv?prefix=one/", "GET locks/one", "GET locks/drop%2Flock", "GET tokens"]
    denied += [f"{method} leases/{lease:x}" for method in ("GET", "DELETE")]
    for request, status in (expected | dict.fromkeys(denied, 403)).items():
        method, path = request.split()
        with shared.http.stream(method, f"{shared.urls[0]}/v1/{path}", headers=headers) as response:
            assert response.status_code == status, request
    listed = shared.http.get(f"{shared.urls[0]}/v1/locks", headers=headers).json()["locks"]
    assert [lock["lock"] for lock in listed] == ["job"]
    problem = shared.http.get(f"{shared.urls[0]}/v1/kv?prefix=one/", headers=headers).json()
    assert "etcdctl role grant-permission" in problem["detail"]


def test_a_watch_ends_when_its_role_is_revoked(single: tuple[SharedCluster, EtcdClient]) -> None:
    shared, admin = single
    add_user(admin, "watcher", ("READ", b"watched", b""))
    with EtcdClient(shared.urls[0]) as client:
        log_in(client, "watcher")
        watch = client.stream("Watch")
        watch.send(create_request={"key": b"watched"})
        assert not watch.receive().canceled
        admin.call("UserRevokeRole", name="watcher", role="watcher")
        admin.call("Put", key=b"watched")
        assert status_of(watch.receive)[0] == "UNAVAILABLE"


def test_a_lock_waiter_learns_that_its_user_has_changed(single: tuple[SharedCluster, EtcdClient]) -> None:
    shared, admin = single
    add_user(admin, "waiter", ("READWRITE", b"queue/", b"queue0"))
    held = admin.call("Lock", name=b"queue", lease=admin.call("LeaseGrant", TTL=600).ID)
    with EtcdClient(shared.urls[0]) as client:
        log_in(client, "waiter")
        lease = client.call("LeaseGrant", TTL=600).ID
        waiting = client.start("Lock", name=b"queue", lease=lease)
        wait_until(lambda: admin.call("Range", key=b"queue/", range_end=b"queue0").count == 2)
        admin.call("UserChangePassword", name="waiter", password=PASSWORD)
        admin.call("Unlock", key=held.key)
        assert status_of(waiting.result) == ("INVALID_ARGUMENT", "etcdserver: revision of auth store is old")
        assert admin.call("Range", key=b"queue/", range_end=b"queue0").count == 0
        log_in(client, "waiter")
        assert client.call("Lock", name=b"queue", lease=lease).key


def test_any_name_works_and_is_printed_as_text(single: tuple[SharedCluster, EtcdClient]) -> None:
    (shared, admin), name = single, "zoë: %41?#.\x1b[2J\n"
    add_user(admin, name, ("WRITE", b"named", b""))
    shell = Shell(shared.cluster.root, shared.by_role())
    shell.environment["OARLOCK_CLIENT_TOKEN"] = log_in(admin, "root")
    with EtcdClient(shared.urls[0]) as client:
        log_in(client, name)
        client.call("Put", key=b"named")
        for command in (("token", "list"), ("history", "named")):
            assert r"zoë: %41?#.\x1b[2J\n" in shell(*command)
        listed = json.loads(shell("token", "list", "--json"))["tokens"][-1]
        assert [listed[field] for field in ("name", "user", "roles", "sha256")] == [name, True, [name], ""]
        shell("token", "revoke", name)
        assert status_of(client.call, "Put", key=b"named") == INVALID_TOKEN


def test_passwords_and_hashes_are_validated(single: tuple[SharedCluster, EtcdClient]) -> None:
    (_, admin), valid = single, bcrypt.hashpw(b"given", bcrypt.gensalt(4))
    expensive = base64.b64encode(valid.replace(b"$04$", b"$15$")).decode()
    for fields in ({"password": "p" * 73}, {"hashedPassword": "é"}, {"hashedPassword": expensive}):
        code, message = status_of(admin.call, "UserAdd", name="hashed", **fields)
        assert (code, any(value in message for value in fields.values())) == ("INVALID_ARGUMENT", False)
    admin.call("UserAdd", name="hashed", hashedPassword=base64.b64encode(valid).decode())
    assert admin.call("Authenticate", name="hashed", password="given").token
    admin.call("UserChangePassword", name="hashed")
    for password in ("given", ""):
        assert status_of(admin.call, "Authenticate", name="hashed", password=password) == WRONG_PASSWORD


def test_a_login_with_an_empty_password_is_rejected(single: tuple[SharedCluster, EtcdClient]) -> None:
    shared, admin = single
    admin.call("UserAdd", name="unset")
    with httpx.Client(base_url=shared.urls[0], trust_env=False, timeout=60) as http:
        for password in ("", "\0", "\0" * 72 + "ignored"):
            assert status_of(admin.call, "Authenticate", name="unset", password=password) == WRONG_PASSWORD
            gateway = http.post("/v3/auth/authenticate", json={"name": "unset", "password": password})
            assert (gateway.status_code, gateway.json()["message"]) == (400, WRONG_PASSWORD[1])
        assert http.get("/v1/status", auth=("unset", "")).status_code == 401
    admin.call("UserChangePassword", name="unset", password=PASSWORD)
    assert admin.call("Authenticate", name="unset", password=PASSWORD).token


def test_a_burst_of_identical_logins_is_served(single: tuple[SharedCluster, EtcdClient]) -> None:
    shared, admin = single
    slow_hash = base64.b64encode(bcrypt.hashpw(PASSWORD.encode(), bcrypt.gensalt(12))).decode()
    admin.call("UserAdd", name="fleet", hashedPassword=slow_hash)
    with EtcdClient(shared.urls[0]) as client:
        logins = [client.start("Authenticate", name="fleet", password=PASSWORD) for _ in range(300)]
        assert len({login.result().token for login in logins}) == 1
