"""The clients of the end-to-end tests work with real members, and the anonymous client notices an open member."""

import asyncio
from dataclasses import replace
from pathlib import Path

import httpx
import pytest
from tests.e2e.access import Access
from tests.e2e.anonymous_client import AnonymousClient
from tests.support.client_certificates import new_ca
from tests.support.load.generator import Load
from tests.support.process_cluster import ProcessCluster
from tests.support.waiting import async_wait_until

from oarlock.client import AsyncClient

HOST, ADDRESS = "three.default.svc", "127.0.0.1"


async def try_anonymously(access: Access) -> AnonymousClient:
    client = AnonymousClient(0.01, access.port)
    trying = asyncio.create_task(client.keep_trying("a", ADDRESS))
    await async_wait_until(lambda: client.outcomes.total() > 100, "the client has tried")
    trying.cancel()
    return client


async def test_clients_verify_the_name_of_the_service_and_send_the_token(tmp_path: Path) -> None:
    files = new_ca(tmp_path / "ca").issue("member", [HOST, ADDRESS])
    options = "--tls-cert", files.certificate, "--tls-key", files.key, "--tls-ca", files.authority
    cluster = ProcessCluster(tmp_path, map(str, options), ca_file=files.authority)
    try:
        await cluster.begin("a")
        member = cluster.members["a"]
        access = Access(HOST, ADDRESS, files.authority.read_text(), port=member.ports[0])
        with pytest.raises(AssertionError, match="an anonymous client was served"):
            (await try_anonymously(access)).check()

        response = await cluster.http.post(f"{member.peer_url}/admin/access", json={"enabled": True})
        access = access.with_token(response.raise_for_status().json()["token"])
        anonymous = await try_anonymously(access)
        anonymous.check()
        assert anonymous.was_rejected_by("a")

        assert access.request("PUT", "/v1/kv/key", content="value").status_code == 201
        assert access.with_token("").request("GET", f"{access.service}/v1/kv/key").status_code == 401
        with pytest.raises(httpx.ConnectError, match="mismatch"):
            replace(access, host="other.default.svc").request("GET", "/v1/kv/key")
        with access.etcd(access.service) as etcd:
            assert etcd.call("Range", key=b"key").kvs[0].value == b"value"
        with access.resolved() as url:
            async with AsyncClient(url, token=access.token, ca_file=access.write_ca(tmp_path)) as client:
                assert await client.put("key", "other")

        load = Load([access.service], credentials=access.with_token("").credentials())
        async with load.running():
            await async_wait_until(lambda: load.read_failures["401"], "the load is rejected")
            load.credentials = access.credentials()
            await async_wait_until(lambda: len(load.acknowledged) > 50, "the load uses the token")
        load.check_history(await load.final_reads()).check()
    finally:
        await cluster.close()
