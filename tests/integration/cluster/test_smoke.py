"""The three-member cluster of plain `make test`. It makes no assertion about speed, so it passes on a busy host."""

import asyncio
from pathlib import Path

from tests.support.etcd_client import EtcdClient
from tests.support.process_cluster import cluster

from oarlock.client import AsyncClient


async def test_three_members_keep_their_data_when_the_leader_is_killed(tmp_path: Path) -> None:
    async with cluster(tmp_path, "a", "b", "c") as running:
        urls = [member.client_url for member in running.members.values()]
        async with AsyncClient(urls) as client:
            before = await client.put("key/1", "before")
            killed = await running.leader()
            running.members[killed].kill()
            await running.leader(other_than=killed)
            after = await client.put("key/2", "after")
        running.members[killed].start()
        await running.participating(*running.members)

        for url in urls:
            assert (await running.http.get(f"{url}/v1/kv/key/2")).text == "after"
            with EtcdClient(url) as etcd:
                found = await asyncio.to_thread(etcd.call, "Range", key=b"key/", range_end=b"key0")
            assert [(item.value, item.mod_revision) for item in found.kvs] == [(b"before", before), (b"after", after)]
        assert running.complaints() == []
