"""Changes a user's credentials under open streams and waiting calls, in a real etcd and in Oarlock.

Each change must have the same effects on both, except for those that docs/reference/etcd.md lists.
"""

from collections.abc import Callable, Iterator
from typing import Any

import grpc
import pytest
from tests.etcd.real_etcd import running
from tests.integration.support.shared_cluster import shared_cluster
from tests.support.etcd_client import EtcdClient, Stream
from tests.support.etcd_users import DENIED, INVALID_TOKEN, PASSWORD, add_user, enable_with_root, log_in
from tests.support.waiting import wait_until

Server = tuple[str, EtcdClient]  # the URL for users, and a client of root
Change = Callable[[EtcdClient, str], object]

OK = "OK"
ENDED = ("UNAVAILABLE", "oarlock: the token's permissions changed while the request was in progress; retry the request")
OLD_REVISION = ("INVALID_ARGUMENT", "etcdserver: revision of auth store is old")
STREAMS = ("watch", "another watcher", "keepalive")


def add_permissions(root: EtcdClient, name: str) -> None:
    for number in range(10):  # This exceeds the former numbers that a token remembers.
        root.call("RoleGrantPermission", name=name, perm={"key": b"added/%d" % number})


def add_role(root: EtcdClient, name: str) -> None:
    root.call("UserGrantRole", user=name, role="root")


def change_another_user(root: EtcdClient, name: str) -> None:
    add_user(root, f"{name}-2", ("READ", b"other", b""))


def remove_unused_permission(root: EtcdClient, name: str) -> None:
    root.call("RoleRevokePermission", role=name, key=b"unused")


def remove_role(root: EtcdClient, name: str) -> None:
    root.call("UserRevokeRole", name=name, role=name)


def set_same_password(root: EtcdClient, name: str) -> None:
    root.call("UserChangePassword", name=name, password=PASSWORD)


def delete_user(root: EtcdClient, name: str) -> None:
    root.call("UserDelete", name=name)


DIFFERENCES: dict[Change, dict[str, Any]] = {
    add_permissions: {},
    add_role: {},
    change_another_user: {},
    remove_unused_permission: dict.fromkeys(STREAMS, ENDED),
    remove_role: dict.fromkeys(STREAMS, ENDED) | dict.fromkeys(("observe", "lock", "campaign"), DENIED),
    set_same_password: dict.fromkeys((*STREAMS, "observe"), ENDED) | dict.fromkeys(("lock", "campaign"), OLD_REVISION),
    delete_user: dict.fromkeys(("watch", "another watcher", "observe", "lock", "campaign"), INVALID_TOKEN),
}
"""The effects in which Oarlock differs from etcd. If a waiter fails in etcd, its status has the code `Unknown`."""


@pytest.fixture(scope="module")
def servers(tmp_path_factory: pytest.TempPathFactory) -> Iterator[tuple[Server, Server]]:
    directory = tmp_path_factory.mktemp("credentials")
    with (
        running(directory / "etcd", "--bcrypt-cost=4") as etcd,
        shared_cluster(directory, "a", "b", options=["--allow-auth-setup"]) as shared,
        EtcdClient(etcd.url) as etcd_root,
        EtcdClient(shared.by_role()[0].client_url) as oarlock_root,
    ):
        enable_with_root(etcd_root)
        enable_with_root(oarlock_root)
        yield (etcd.url, etcd_root), (shared.by_role()[1].client_url, oarlock_root)
        assert shared.cluster.complaints() == []


def outcome(function: Callable[[], Any]) -> Any:
    """Returns OK, the status of a failed call, or the fields of a rejected watcher."""
    try:
        response = function()
    except grpc.RpcError as error:
        return error.code().name, error.details()
    assert response is not None, "the stream has ended without an error"
    return (response.created, response.watch_id, response.cancel_reason) if getattr(response, "canceled", 0) else OK


def exchange(stream: Stream, **request: Any) -> Any:
    stream.send(**request)
    return outcome(stream.receive)


def effects(server: Server, change: Change) -> dict[str, Any]:
    (url, root), name = server, change.__name__
    key, lock, election = (f"{name}/{suffix}".encode() for suffix in ("key", "lock", "election"))
    add_user(root, name, ("READWRITE", f"{name}/".encode(), f"{name}0".encode()), ("READ", b"unused", b""))
    root_lease = root.call("LeaseGrant", TTL=600).ID
    held = root.call("Lock", name=lock, lease=root_lease).key
    leader = root.call("Campaign", name=election, lease=root_lease).leader
    with EtcdClient(url) as client:
        log_in(client, name)
        lease = client.call("LeaseGrant", TTL=600).ID
        watch, keepalive, observe = map(client.stream, ("Watch", "LeaseKeepAlive", "Observe"))
        observe.send(name=election)
        observe.end_requests()
        started = exchange(watch, create_request={"key": key}), exchange(keepalive, ID=lease), outcome(observe.receive)
        assert started == (OK, OK, OK)
        waiters = client.start("Lock", name=lock, lease=lease), client.start("Campaign", name=election, lease=lease)
        wait_until(lambda: root.call("Range", key=f"{name}/".encode(), range_end=f"{name}0".encode()).count == 4)

        change(root, name)
        seen = {"keepalive": exchange(keepalive, ID=lease)}  # This member may not have applied the change yet.
        root.call("Put", key=key)
        seen["watch"] = outcome(watch.receive)
        seen["another watcher"] = exchange(watch, create_request={"key": key})
        root.call("Proclaim", leader=leader, value=b"new")
        seen["observe"] = outcome(observe.receive)
        root.call("Unlock", key=held)
        root.call("Resign", leader=leader)
        seen["lock"], seen["campaign"] = (outcome(waiter.result) for waiter in waiters)
        reopened = client.stream("Watch")
        seen["new stream"] = [exchange(reopened, create_request={"key": key}) for _ in range(2)]
        return seen


@pytest.mark.parametrize("change", DIFFERENCES, ids=lambda change: change.__name__)
def test_a_change_affects_streams_and_waiting_calls_as_in_etcd(servers: tuple[Server, Server], change: Change) -> None:
    etcd, oarlock = (effects(server, change) for server in servers)
    assert {name: effect for name, effect in oarlock.items() if effect != etcd[name]} == DIFFERENCES[change]


@pytest.mark.parametrize("token", [None, "unknown.1"])
def test_a_watcher_without_valid_credentials_is_rejected_as_in_etcd(servers: tuple[Server, Server], token: str) -> None:
    seen = []
    for url, _ in servers:
        with EtcdClient(url, token) as client:
            watch = client.stream("Watch")
            seen.append([exchange(watch, create_request={"key": b"k"}) for _ in range(2)])
    assert seen[0] == seen[1]
    assert seen[1][1][:2] == (True, -1)
