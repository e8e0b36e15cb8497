"""Sends the same random permission changes and requests to a real etcd and to Oarlock, and compares the verdicts.

The requests avoid the differences that docs/reference/etcd.md lists for users: no two grants start at the
same key, only root attaches keys to leases, and every watched range has an end.
"""

import random
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import grpc
import pytest
from tests.etcd.real_etcd import running
from tests.integration.support.shared_cluster import shared_cluster
from tests.support.etcd_client import EtcdClient
from tests.support.etcd_users import DENIED, enable_with_root

STEPS = 1200
USERS, ROLES, PASSWORDS, LEASES = ("ann", "bob.é"), ("r1", "r2", "r3"), ("one", "twö"), (1, 2)
KEYS = (b"\0", b"a", b"a\0", b"a/", b"a/x", b"a0", b"b", b"c", b"\xff")
Request = tuple[str, str, dict[str, Any]]  # the user, the method and the fields


class Server:
    def __init__(self, client: EtcdClient) -> None:
        self._client, self._tokens = client, {"root": enable_with_root(client)}

    def verdict(self, user: str, method: str, fields: dict[str, Any]) -> tuple[str, Any]:
        self._client.metadata = (("token", self._tokens[user]),) if user in self._tokens else ()
        try:
            response = self._client.call(method, **fields)
        except grpc.RpcError as error:
            return error.code().name, error.details()
        if method == "Authenticate":
            self._tokens[fields["name"]] = response.token
        content = [list(getattr(response, name, ())) for name in ("users", "roles", "perm", "kvs", "prev_kvs")]
        return "OK", (content, sorted(getattr(response, "keys", ())))

    def may_watch(self, user: str, keys: dict[str, Any]) -> bool:
        self._client.metadata = (("token", self._tokens[user]),)
        watch = self._client.stream("Watch")
        watch.send(create_request=keys)
        response = watch.receive()
        watch.cancel()
        return not response.canceled


def key_range(rng: random.Random, key: bytes = b"") -> dict[str, bytes]:
    key = key or rng.choice(KEYS)
    return {"key": key, "range_end": rng.choice([b"", b"", b"\0", *[end for end in KEYS if end > key][:3]])}


def management(rng: random.Random, grants: list[dict[str, bytes]]) -> tuple[str, dict[str, Any]]:
    user, role = rng.choice([*USERS * 8, ""]), rng.choice([*ROLES * 8, "root", ""])
    choices = [
        (2, "RoleAdd", {"name": role}),
        (0.4, "RoleDelete", {"role": role}),
        (8, "RoleGrantPermission", {"name": role, "perm": {"permType": rng.randrange(3), **rng.choice(grants)}}),
        (5, "RoleRevokePermission", {"role": role, **rng.choice(grants)}),
        (4, "UserGrantRole", {"user": user, "role": role}),
        (2, "UserRevokeRole", {"name": rng.choice([user, user, "root"]), "role": rng.choice([role, "root"])}),
        (2, "UserGet", {"name": user}),
        (2, "RoleGet", {"role": role}),
        (1, rng.choice(["UserList", "RoleList", "AuthEnable"]), {}),
    ]
    return rng.choices(choices, [choice[0] for choice in choices])[0][1:]


def data_request(rng: random.Random) -> tuple[str, dict[str, Any]]:
    put = {"key": rng.choice(KEYS), "prev_kv": rng.random() < 0.3}
    deletion = {**key_range(rng), "prev_kv": rng.random() < 0.3}
    step = rng.choice([{"request_put": put}, {"request_range": key_range(rng)}, {"request_delete_range": deletion}])
    branch = {rng.choice(["success", "failure"]): [rng.choice([step, {"request_txn": {"failure": [step]}}])]}
    return rng.choice(
        [
            ("Put", put),
            ("Range", key_range(rng)),
            ("DeleteRange", deletion),
            ("Txn", {"compare": [key_range(rng)] * rng.randrange(2), **branch}),
            ("LeaseGrant", {"ID": rng.choice(LEASES), "TTL": 3600}),
            ("LeaseRevoke", {"ID": rng.choice(LEASES)}),
            ("LeaseTimeToLive", {"ID": rng.choice(LEASES), "keys": True}),
        ]
    )


def new_password(rng: random.Random, user: str) -> Iterator[Request]:
    account = {"name": user, "password": rng.choice(PASSWORDS)}
    yield "root", *rng.choice([("UserDelete", {"name": user}), ("UserChangePassword", account)])
    yield "root", "UserAdd", account
    yield user, "Range", key_range(rng)
    for password in PASSWORDS:
        yield "", "Authenticate", {"name": user, "password": password}


def requests(rng: random.Random) -> Iterator[Request]:
    grants = [*(key_range(rng, key) for key in KEYS), {"key": b"z", "range_end": b"y"}, {"key": b""}]
    for user in USERS:
        yield from new_password(rng, user)
    for step in range(1, STEPS):
        user, choice = rng.choice(USERS), rng.random()
        if step % 300 == 0:
            yield from new_password(rng, user)
        elif choice < 0.3:
            yield rng.choice(["root", "root", "root", user]), *management(rng, grants)
        elif choice < 0.45:
            yield "root", "Put", {"key": rng.choice(KEYS), "lease": rng.choice(LEASES)}
        else:
            yield user, *data_request(rng)


@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 10))])
def test_random_permission_changes_and_requests_get_the_same_verdicts(seed: int, tmp_path: Path) -> None:
    with (
        running(tmp_path / "etcd", "--bcrypt-cost=4", "--auth-token-ttl=3600") as server,
        shared_cluster(tmp_path, "a", "b", options=["--allow-auth-setup"]) as shared,
        EtcdClient(server.url) as etcd_client,
        EtcdClient(shared.by_role()[1 - seed % 2].client_url) as oarlock_client,  # Even seeds use the follower.
    ):
        etcd, oarlock, seen = Server(etcd_client), Server(oarlock_client), set()
        for step, request in enumerate(requests(random.Random(seed))):
            (user, method, fields), expected = request, etcd.verdict(*request)
            assert oarlock.verdict(*request) == expected, (step, request)
            if method == "Range" and fields["range_end"] != b"\0" and expected[0] in ("OK", DENIED[0]):
                assert oarlock.may_watch(user, fields) == etcd.may_watch(user, fields), (step, request)
            if user != "root":
                seen.add((method, expected[0]))
        methods = ("Put", "Range", "DeleteRange", "Txn", "LeaseRevoke", "LeaseTimeToLive")
        assert {(method, code) for method in methods for code in ("OK", DENIED[0])} <= seen
        assert shared.cluster.complaints() == []
