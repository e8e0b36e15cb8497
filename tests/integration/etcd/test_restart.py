"""A restarted member never shows etcd's clients an earlier revision than it did before."""

import asyncio
import contextlib
from pathlib import Path

import httpx
import pytest
from tests.support.etcd_client import EtcdClient, status_of
from tests.support.process_cluster import cluster

from oarlock.storage.log_dump import scan


async def test_a_restarted_member_serves_serializable_reads_only_after_it_has_caught_up(tmp_path: Path) -> None:
    """The member's log ends with an entry whose outcome it does not know, so it may have reported that revision."""
    async with cluster(tmp_path, "a", "b", options=("--request-timeout-ms", "2000")) as members:
        name = await members.leader()
        leader, follower = members.members[name], members.members["b" if name == "a" else "a"]
        with EtcdClient(leader.client_url) as client:
            client.call("Put", key=b"key", value=b"first")
            follower.kill()
            pending = client.start("Put", key=b"key", value=b"second")
            async with asyncio.timeout(20):
                while not has_logged(leader.directory, b"second"):  # noqa: ASYNC110
                    await asyncio.sleep(0.05)
            leader.kill()
            assert pending.exception() is not None
        leader.start()
        await members.answering(name)

        with EtcdClient(leader.client_url) as client:
            assert status_of(client.call, "Range", key=b"key", serializable=True)[0] == "UNAVAILABLE"
            assert "etcdserver: no leader" in client.call("Status").errors
            follower.start()
            await members.ready("a", "b")
            assert client.call("Range", key=b"key", serializable=True).kvs[0].value == b"second"


@pytest.mark.long
async def test_a_write_that_arrives_during_recovery_waits_instead_of_failing(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a", options=("--request-timeout-ms", "60000")) as members:
        member = members.members["a"]
        with EtcdClient(member.client_url) as client:
            for _ in range(40):  # The member listens while it reads this log.
                revision = client.call("Put", key=b"key", value=bytes(1 << 20)).header.revision
        member.kill()
        member.start()
        response = None
        while response is None:
            with contextlib.suppress(httpx.ConnectError):
                response = await members.http.post(
                    f"{member.client_url}/v3/kv/put", json={"key": "YQ=="}, headers={"Authorization": ""}, timeout=60
                )
        assert response.status_code == 200, response.text
        assert int(response.json()["header"]["revision"]) == revision + 1


def has_logged(directory: Path, value: bytes) -> bool:
    return any(value in entry.data for _, _, frame in scan(directory / "wal") for entry in frame.entries)
