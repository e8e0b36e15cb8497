"""Checks the behavior that depends on the retry policy and the mutex of etcd's Go client."""

import asyncio
import re
import subprocess
from functools import partial
from pathlib import Path

import httpx
import pytest
from tests.chaos.namespaces import between
from tests.etcd.robustness import programs
from tests.etcd.robustness.isolated_cluster import NAMES, PATIENCE_SECONDS, isolated_cluster
from tests.support.etcd_client import EtcdClient
from tests.support.etcd_users import PASSWORD
from tests.support.process_cluster import cluster as loopback_cluster
from tests.support.waiting import async_wait_until

# Bare TCP acknowledgments still pass, so that the cut does not stall the follower's own messages.
WITH_PAYLOAD = "meta length > 80"

# These errors show that a call was served. Every other method succeeds.
EXPECTED_ERRORS = {
    "AuthDisable": "clients may not disable authentication",
    "Compact": "future revision",
    "Leader": "election: no leader",
    "Proclaim": "election: not leader",
    **dict.fromkeys(("LeaseRevoke", "LeaseKeepAlive"), "lease not found"),
    **dict.fromkeys(("UserGet", "UserDelete", "UserChangePassword"), "user name not found"),
    **dict.fromkeys(("UserGrantRole", "UserRevokeRole"), "user name not found"),
    **dict.fromkeys(("RoleGet", "RoleDelete", "RoleGrantPermission", "RoleRevokePermission"), "role name not found"),
}
LOCAL_METHODS = {"Authenticate", "SerializableRange", "Watch", "Alarm"}  # A member serves these without a leader.

pytestmark = pytest.mark.timeout(900)


eventually = partial(async_wait_until, seconds=PATIENCE_SECONDS)


@pytest.mark.parametrize(
    ("command", "request_timeout_ms"),
    [("put", 20_000), ("txn", 1_500)],
    ids=["the connection breaks first", "the request times out first"],
)
async def test_a_write_whose_forward_breaks_is_applied_once(
    tmp_path: Path, command: str, request_timeout_ms: int
) -> None:
    """The leader receives and applies a forwarded write, but the follower never receives the result.

    The client has no other endpoint, and its deadline outlasts the fault. If the status permitted a retry, the client
    would repeat the write, and the key would reach version 2.
    """
    programs.build()
    options = ("--election-timeout-ms", "3000", "--request-timeout-ms", str(request_timeout_ms))
    async with isolated_cluster(tmp_path, *options) as (cluster, network), httpx.AsyncClient(trust_env=False) as http:
        leader = await cluster.leader()
        follower = next(name for name in NAMES if name != leader)

        async def version() -> int:
            url = f"{cluster.members[leader].client_url}/v1/kv/once"
            response = await http.get(url, headers={"Accept": "application/json"})
            return 0 if response.status_code == 404 else int(response.raise_for_status().json()["version"])

        async def has_lost_the_leader() -> bool:
            return not (await cluster.status(follower))["leader"]

        async def has_failed_the_call() -> bool:
            """Until then, the follower would still accept a result that TCP retransmits after the fault."""
            metrics = (await http.get(f"{cluster.members[follower].ops_url}/metrics")).text
            return re.search(r'oarlock_etcd_calls_total\{code="(?!OK)\w+",method="[^"]*KV/', metrics) is not None

        async with programs.running("client", cluster.members[follower].client_url) as client:
            assert await client.ask("put connected") == "OK"
            network.cut([(leader, follower)], which=WITH_PAYLOAD)
            client.send(f"{command} once")
            await eventually(version)
            await eventually(has_lost_the_leader)
            await eventually(has_failed_the_call)
            network.heal()
            result = await client.receive()
            await cluster.ready(follower, seconds=PATIENCE_SECONDS)
        assert (result, await version()) == ("Unavailable: etcdserver: request timed out", 1)


async def test_every_method_is_served_beside_an_isolated_member_and_the_last_survivor_logs_in(tmp_path: Path) -> None:
    program = programs.build()
    async with isolated_cluster(tmp_path) as (cluster, network):
        leader = await cluster.leader()
        isolated, other = (name for name in NAMES if name != leader)
        urls = [cluster.members[name].client_url for name in NAMES]

        async def run(*arguments: str) -> list[str]:
            output = await asyncio.to_thread(subprocess.check_output, [program, *arguments, *urls], text=True)
            return output.splitlines()

        async def call_methods(user: str, password: str) -> list[list[str]]:
            return [line.split(" ", 1) for line in await run("methods", user, password)]

        async def has_no_leader(name: str) -> bool:
            return not (await cluster.status(name))["leader"]

        response = await cluster.http.post(f"{cluster.members[leader].peer_url}/admin/access", json={"enabled": True})
        token = response.raise_for_status().json()["token"]
        with EtcdClient(cluster.members[leader].client_url, token) as admin:
            admin.call("UserAdd", name="root", password=PASSWORD)
            admin.call("UserGrantRole", user="root", role="root")
        tokens_url, headers = f"{cluster.members[leader].client_url}/v1/tokens", {"Authorization": f"Bearer {token}"}
        response = await cluster.http.post(tokens_url, json={"name": "former", "admin": True}, headers=headers)
        revoked = response.raise_for_status().json()["token"]
        with EtcdClient(cluster.members[isolated].client_url, token) as admin:
            assert admin.call("AuthStatus").enabled  # The member has applied both tokens after this read.
        network.cut(between([isolated], [leader, other]))
        (await cluster.http.delete(f"{tokens_url}/former", headers=headers)).raise_for_status()
        await eventually(partial(has_no_leader, isolated))

        # The isolated member has missed the revocation, so it accepts the login. That permits only stale reads.
        with EtcdClient(cluster.members[isolated].client_url) as client:
            assert client.call("Authenticate", name="former", password=revoked).token == revoked
        results = await call_methods("former", revoked)
        served = {name for name, result in results if EXPECTED_ERRORS.get(name, "OK") in result}
        assert served <= LOCAL_METHODS

        # The isolated member knows the token, but not the session that the first login with the password creates.
        for credentials in (("admin", token), ("root", PASSWORD)):
            results = await call_methods(*credentials)
            assert [(name, result) for name, result in results if EXPECTED_ERRORS.get(name, "OK") not in result] == []
            assert {name for name, _ in results} > EXPECTED_ERRORS.keys()
        with EtcdClient(cluster.members[leader].client_url, token) as admin:
            versions = [admin.call("Range", key=key).kvs[0].version for key in (b"Put", b"Txn")]
        assert versions == [2 * len(NAMES)] * 2

        cluster.members[other].kill()
        cluster.members[isolated].kill()
        await eventually(partial(has_no_leader, leader))
        assert await run("login", "admin", token) == ["OK"]
        assert await run("login", "admin", "wrong") != ["OK"]


async def test_the_go_mutex_and_a_native_lock_exclude_each_other(tmp_path: Path) -> None:
    programs.build()
    async with loopback_cluster(tmp_path, "a") as cluster:
        url = cluster.members["a"].client_url
        async with (
            httpx.AsyncClient(base_url=f"{url}/v1", trust_env=False, timeout=PATIENCE_SECONDS) as http,
            programs.running("client", url) as client,
        ):

            async def has_one_waiter() -> bool:
                return len((await http.get("/locks/job")).json()["queue"]) == 1

            first = (await http.post("/locks/job", json={"ttl_seconds": 300})).raise_for_status().json()
            assert await client.ask("trylock job") == "Locked"

            client.send("lock job")
            acquired = asyncio.ensure_future(client.receive())
            await eventually(has_one_waiter)
            assert not acquired.done()
            (await http.delete("/locks/job", headers={"If-Match": f'"{first["token"]}"'})).raise_for_status()
            assert (await acquired).startswith("OK job/")

            rejected = await http.post("/locks/job", json={"ttl_seconds": 300})
            assert (rejected.status_code, rejected.json()["code"]) == (409, "held")
            waiting = asyncio.ensure_future(http.post("/locks/job", json={"ttl_seconds": 300, "wait_seconds": 60}))
            await eventually(has_one_waiter)
            assert not waiting.done()
            assert await client.ask("unlock") == "OK"
            assert (await waiting).raise_for_status().json()["token"] > first["token"]
            assert await client.ask("trylock job") == "Locked"
