"""Reaches the limits of tokens, users and roles, with authentication enabled."""

import asyncio
import base64
import itertools
import time
from collections.abc import Iterable
from functools import partial
from typing import Any

import bcrypt
import httpx
import pytest
from tests.chaos.limits.clients import codes, start_calls, statuses
from tests.chaos.limits.limited_cluster import MIB, LimitedCluster, limited_cluster
from tests.support import raw_http2
from tests.support.waiting import async_wait_until

from oarlock.api.rpc import Code
from oarlock.etcd_messages import authpb
from oarlock.etcd_messages import etcdserverpb as pb

AUTH = "/etcdserverpb.Auth"
INITIAL_TOKENS = 2  # those of the administrator and of the quiet client
NO_PASSWORD = authpb.UserAddOptions(no_password=True)


class Administrator:
    """Calls the cluster's `member` with an administrator's token."""

    def __init__(self, cluster: LimitedCluster, token: str) -> None:
        self.cluster, self.token = cluster, token

    async def call(self, method: str, **fields: Any) -> raw_http2.Response:
        grpc, request = await self.cluster.grpc(), raw_http2.message(encoded(method, fields))
        return await grpc.complete(f"{AUTH}/{method}", request, token=self.token)

    async def change(self, method: str, requests: Iterable[dict[str, Any]], concurrency: int = 50) -> None:
        grpc, messages = await self.cluster.grpc(), (encoded(method, fields) for fields in requests)
        while batch := list(itertools.islice(messages, concurrency)):
            calls = await start_calls(grpc, f"{AUTH}/{method}", batch, token=self.token)
            assert await codes(grpc, calls) == {Code.OK: len(batch)}, {call.text for call in calls}

    async def rejection(self, method: str, **fields: Any) -> str:
        response = await self.call(method, **fields)
        assert response.code in (Code.INVALID_ARGUMENT, Code.FAILED_PRECONDITION)
        return response.text

    async def request(self, method: str, path: str, token: str = "", **options: Any) -> httpx.Response:
        url, headers = self.cluster.member.client_url + path, {"Authorization": f"Bearer {token or self.token}"}
        return await self.cluster.http.request(method, url, headers=headers, timeout=60, **options)

    async def issue(self, **token: Any) -> httpx.Response:
        return await self.request("POST", "/v1/tokens", json=token)

    async def log_in(self, name: str, password: str) -> str:
        grpc, request = await self.cluster.grpc("127.0.0.3"), pb.AuthenticateRequest(name=name, password=password)
        response = await grpc.complete(f"{AUTH}/Authenticate", raw_http2.message(request.SerializeToString()))
        assert response.code is Code.OK, response.text
        return pb.AuthenticateResponse.FromString(bytes(response.body[5:])).token


def encoded(method: str, fields: dict[str, Any]) -> bytes:
    return getattr(pb, f"Auth{method}Request")(**fields).SerializeToString()


def prefix_grant(role: str, prefix: bytes) -> dict[str, Any]:
    return {"name": role, "perm": authpb.Permission(permType=2, key=prefix + b"/", range_end=prefix + b"0")}


async def enable_authentication(cluster: LimitedCluster) -> Administrator:
    admin_url = f"{cluster.member.peer_url}/admin"
    quiet = {"name": "quiet", "read": ["~quiet"], "write": ["~quiet"]}
    cluster.authenticate_quiet_client((await cluster.http.post(f"{admin_url}/tokens", json=quiet)).json()["token"])
    await cluster.quiet_round()
    started_at = time.monotonic()
    token = (await cluster.http.post(f"{admin_url}/access", json={"enabled": True})).json()["token"]
    await cluster.quiet_round()
    cluster.elections.append((started_at, time.monotonic()))  # The switch also ends the calls that are in progress.
    return Administrator(cluster, token)


async def have_same_state(cluster: LimitedCluster, *names: str) -> bool:
    """The quiet client keeps writing, so the members are only sometimes at the same index."""
    return len({status["state_hash"] for status in await asyncio.gather(*map(cluster.status, names))}) == 1


@pytest.mark.limit("Name of a token, a user or a role", "Permissions of a token", "Password", "Roles")
async def test_longest_names_and_passwords_and_1000_roles() -> None:
    password, longest = "p" * 72, "é" * 64
    costly_hash = await asyncio.to_thread(bcrypt.hashpw, password.encode(), bcrypt.gensalt(14))
    async with limited_cluster() as cluster, cluster.phase("names, passwords and 1,000 roles"):
        admin = await enable_authentication(cluster)
        lists = {kind: [f"{kind}/{n}".ljust(256, "k") for n in range(32)] for kind in ("read", "write", "lock")}
        lists["call"] = [str(number).ljust(128, "c") for number in range(256)]
        token = (await admin.issue(name="0._-".ljust(128, "t"), **lists)).json()["token"]
        for fields, limit in (
            *(({"name": "t", kind: [*items, "x"]}, f"at most {len(items)} items") for kind, items in lists.items()),
            ({"name": "t" * 129}, "at most 128 characters"),
            *(({"name": name}, "[A-Za-z0-9._-]") for name in ("-t", "t/t")),
        ):
            rejected = await admin.issue(**fields)
            assert (rejected.status_code, limit in rejected.json()["detail"]) == (400, True), rejected.text

        roles = [longest, *(str(number).ljust(128, "r") for number in range(999))]
        assert "128 bytes" in await admin.rejection("RoleAdd", name=longest + "r")
        await admin.change("RoleAdd", ({"name": role} for role in roles))
        assert "1000 roles" in await admin.rejection("RoleAdd", name="next")

        assert "128 bytes" in await admin.rejection("UserAdd", name=longest + "u", options=NO_PASSWORD)
        assert "72 bytes" in await admin.rejection("UserAdd", name="next", password=password + "p")
        too_costly = base64.b64encode(costly_hash.replace(b"$14$", b"$15$"))
        assert "cost of 4 to 14" in await admin.rejection("UserAdd", name="next", hashedPassword=too_costly)
        users = [
            {"name": longest, "password": password},
            {"name": "u", "hashedPassword": base64.b64encode(costly_hash)},
        ]
        await admin.change("UserAdd", users)
        await admin.change("RoleGrantPermission", [prefix_grant(longest, b"app")])
        await admin.change("UserGrantRole", ({"user": user["name"], "role": longest} for user in users))

        await cluster.kill_leader()
        assert (await admin.request("PUT", f"/v1/kv/{lists['write'][-1]}", token)).status_code == 201
        for number, user in enumerate((longest, "u")):
            session = await admin.log_in(user, password)
            assert (await admin.request("PUT", f"/v1/kv/app/{number}", session)).status_code == 201
        assert "1000 roles" in await admin.rejection("RoleAdd", name="next")


@pytest.mark.limit("Logins that wait for their password check on one member")
async def test_4096_waiting_logins() -> None:
    """Each login has a wrong password. A check takes about 60 ms, so the queue stays almost full during the test."""
    async with limited_cluster() as cluster, cluster.phase("4,096 logins wait on a follower"):
        admin = await enable_authentication(cluster)
        await admin.change("UserAdd", [{"name": "user", "password": "correct"}])
        grpc = await cluster.grpc(member=(follower := cluster.followers[0]))
        logins = (pb.AuthenticateRequest(name=f"u{n}", password="wrong").SerializeToString() for n in range(4400))
        calls = await start_calls(grpc, f"{AUTH}/Authenticate", logins)
        async with asyncio.timeout(5):
            await grpc.until(lambda: any(call.code is Code.UNAVAILABLE for call in calls))
        await cluster.kill_leader()
        await grpc.synchronize()
        rejected = [call for call in calls if call.code is Code.UNAVAILABLE]
        assert len(calls) - len(rejected) >= 4096
        assert all("4,096" in call.text for call in rejected)
        assert {call.code for call in calls} == {None, Code.INVALID_ARGUMENT, Code.UNAVAILABLE}
        assert await cluster.metric("oarlock_grpc_streams", follower) > 3500
        leader, cluster.member = cluster.member, follower
        await asyncio.wait_for(admin.log_in("user", "correct"), 5)
        cluster.member = leader


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.limit(
    "Tokens and users together",
    "Permissions of a role, and of all roles of one user",
    "Key or range end of a role's permission",
    "Permissions of all tokens, users and roles together",
)
async def test_10000_users_with_different_combinations_of_large_roles() -> None:
    """Each user has the role with 1,022 of the longest permissions, and a different pair of roles with one each."""
    users = [f"user-{number}".ljust(128, "u") for number in range(10_000 - INITIAL_TOKENS)]
    small_roles, prefixes = [f"small-{n}" for n in range(142)], [b"%04d" % n + b"k" * 2043 for n in range(1021)]
    async with limited_cluster() as cluster:
        admin = await enable_authentication(cluster)
        async with cluster.phase("a role gets its permissions"):
            await admin.change("RoleAdd", ({"name": role} for role in ("large", *small_roles)))
            await admin.change("RoleGrantPermission", (prefix_grant(role, role.encode()) for role in small_roles))
            await admin.change("RoleGrantPermission", (prefix_grant("large", prefix) for prefix in prefixes), 8)
            assert "2048 bytes" in await admin.rejection("RoleGrantPermission", **prefix_grant("large", b"k" * 2048))
        async with cluster.phase("other roles get most of 32 MiB"):
            # The large role has 4.2 MiB, the users will have 3.1 MiB, and each of these permissions has 4,296 bytes.
            fill = (prefix_grant(f"fill-{number % 200}", b"%04d" % number + b"k" * 2043) for number in range(7000))
            await admin.change("RoleAdd", ({"name": f"fill-{number}"} for number in range(200)))
            await admin.change("RoleGrantPermission", itertools.islice(fill, 6000))
        async with cluster.phase("10,000 users get their roles"):
            pairs = itertools.combinations(small_roles, 2)
            for start in range(0, len(users), 500):  # The cost of a change grows with the number of users.
                group = users[start : start + 500]
                logins = ({"password": "secret"} if user == users[0] else {"options": NO_PASSWORD} for user in group)
                await admin.change("UserAdd", ({"name": user, **next(logins)} for user in group))
                grants = ({"user": user, "role": role} for user in group for role in ("large", *next(pairs)))
                await admin.change("UserGrantRole", grants)
            assert "10000 users" in await admin.rejection("UserAdd", name="next", options=NO_PASSWORD)
        async with cluster.phase("the role of 10,000 users changes"):
            await admin.change("RoleGrantPermission", [prefix_grant("large", b"last")])
            assert "1024 permissions" in await admin.rejection("RoleGrantPermission", **prefix_grant("large", b"next"))
            assert "1024 permissions" in await admin.rejection("UserGrantRole", user=users[0], role=small_roles[-1])
        async with cluster.phase("other roles fill the rest of 32 MiB"):
            while (response := await admin.call("RoleGrantPermission", **next(fill))).code is Code.OK:
                pass
            assert "32 MiB" in response.text
            assert await cluster.metric('oarlock_shared_limit_used{limit="permission_bytes"}') > 32 * MIB - 4296
        async with cluster.phase("the leader is killed, and starts again"):
            killed = cluster.member
            await cluster.kill_leader()
            killed.start()
            await cluster.ready(killed.name, seconds=200)  # It applies the slow commands again.
            session = await admin.log_in(users[0], "secret")
            for key, status in (("last/key", 201), (f"{small_roles[1]}/key", 201), (f"{small_roles[2]}/key", 403)):
                assert (await admin.request("PUT", f"/v1/kv/{key}", session)).status_code == status
            assert len((await admin.request("GET", "/v1/permissions", session)).json()["write"]) == 1024
            assert "32 MiB" in await admin.rejection("RoleGrantPermission", **next(fill))
            await async_wait_until(partial(have_same_state, cluster, killed.name, cluster.member.name), seconds=60)


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.limit("Tokens and users together", "Permissions of all tokens, users and roles together")
async def test_10000_tokens_fill_32_mib_and_expire_together() -> None:
    """JSON escapes the bytes of the prefixes, so that the list of the tokens has more than 150 MiB."""
    count, prefixes = 10_000 - INITIAL_TOKENS, ["\1" * 1018] * 3
    async with limited_cluster() as cluster:
        admin, expires_at = await enable_authentication(cluster), time.monotonic() + 120
        headers = f"Authorization: Bearer {admin.token}", "Content-Type: application/json"
        async with cluster.phase("10,000 tokens are issued"):
            connections = [await cluster.connect() for _ in range(50)]
            for start in range(0, count, 50):
                for number, connection in zip(range(start, count), connections, strict=False):
                    token = {"name": f"t{number}", "write": prefixes, "ttl_seconds": expires_at - time.monotonic()}
                    connection.send("POST /v1/tokens", token, *headers)
                assert (await statuses(connections[: count - start])).keys() == {201}
        async with cluster.phase("the leader is killed"):
            await cluster.kill_leader()
            for fields, limit in (({}, "10,000 tokens"), ({"read": ["k" * 1536] * 32}, "32 MiB")):
                problem = (await admin.issue(name="next", **fields)).json()
                assert (problem["code"], limit in problem["detail"]) == ("too_many_tokens", True)
        async with cluster.phase("10,000 tokens are listed on both ports"):
            peer_list = cluster.http.get(f"{cluster.member.peer_url}/admin/tokens", timeout=60)
            for listed in await asyncio.gather(peer_list, admin.request("GET", "/v1/tokens")):
                assert (len(listed.content) > 150 * MIB, len(listed.json()["tokens"])) == (True, 10_000)
        await asyncio.sleep(expires_at + 5 - time.monotonic())
        async with cluster.phase("10,000 expired tokens are deleted"):
            assert (await admin.issue(name="next")).status_code == 201
            listed = await admin.request("GET", "/v1/tokens")
            assert [token["name"] for token in listed.json()["tokens"]] == ["admin", "next", "quiet"]
