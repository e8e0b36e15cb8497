"""The process of a force-deleted Pod may run again after its replacement. See rule 61 (requested replacements)."""

import asyncio

import httpx
import pytest
from tests.integration.support.copied_directories import keys_of
from tests.support.process_cluster import MemberProcess, cluster, pause, resume
from tests.support.waiting import async_wait_until


@pytest.mark.slow
@pytest.mark.parametrize("is_leader", [True, False], ids=["leader", "follower"])
async def test_old_process_serves_nothing_and_disturbs_nobody(tmp_path, is_leader):
    async with cluster(tmp_path, "a", "b", "c") as running:
        leader = await running.leader()
        name = leader if is_leader else min(running.members.keys() - {leader})
        (await running.http.put(f"{running.members[leader].client_url}/v1/kv/key", content="old")).raise_for_status()
        old = running.members.pop(name)
        try:
            pause(old)
            await running.reconfigure(*running.members)
            (tmp_path / "new volume").mkdir()
            new = running.members[name] = MemberProcess(name, tmp_path / "new volume", running.token_file)
            new.start()
            await running.reconfigure(*running.members)
            await running.ready(name)
            (await running.http.put(f"{new.client_url}/v1/kv/key", content="new")).raise_for_status()
            before = await running.status(await running.leader())

            calls = [  # They arrive before the old process can learn of its removal.
                asyncio.create_task(running.http.get(f"{old.client_url}/v1/kv/key")),
                asyncio.create_task(running.http.put(f"{old.client_url}/v1/kv/late", content="value")),
            ]
            await asyncio.sleep(0.2)
            resume(old)
            read, write = await asyncio.gather(*calls)
            assert not read.is_success or read.text == "new"
            assert not write.is_success or "late" in await keys_of(running, name)

            async def is_removed():
                return (await running.http.get(f"{old.peer_url}/admin/status")).json()["state"] == "Removed"

            await async_wait_until(is_removed, "the old process learns of its removal")
            assert (
                await running.http.get(f"{old.ops_url}/healthz/ready")
            ).status_code == httpx.codes.SERVICE_UNAVAILABLE
            for status in (await running.statuses()).values():
                assert (status["state"], status["term"], status["duplicates"]) == ("Participating", before["term"], [])
                assert status["configuration"] == before["configuration"]
            assert running.complaints() == []
        finally:
            old.kill()
