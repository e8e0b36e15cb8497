"""Delays the syncs of real members beside a member of the previous release (safety rules 57 and 58)."""

import asyncio
import contextlib

from tests.chaos.syscalls import injected
from tests.support.process_cluster import cluster
from tests.support.releases import NEWEST, python
from tests.support.waiting import async_wait_until


async def test_slow_and_hung_disks_beside_the_previous_release(tmp_path) -> None:
    async def put(name) -> None:
        response = await running.http.put(f"{running.members[name].client_url}/v1/kv/k", content=b"v", timeout=20)
        assert response.is_success, response.text

    def delayed(name, seconds):
        return injected(running.members[name].process.pid, tmp_path, f"delay_enter={round(seconds * 1e6)}")

    async def reports(impairment, probe_status) -> bool:
        probe = await running.http.get(f"{running.members['b'].ops_url}/healthz/ready")
        return ((await running.status("b"))["impairment"], probe.status_code) == (impairment, probe_status)

    (sources := tmp_path / "released").mkdir()
    released = python(NEWEST, sources)
    async with cluster(tmp_path, "a", "b", "old", options=["--hold-cluster-version"]) as running:
        assert running.members["old"].stop() == 0
        running.members["old"].python = released
        running.members["old"].start()
        await running.participating("old")
        assert await running.leader() == "a"
        term = (await running.status("a"))["term"]
        async with contextlib.AsyncExitStack() as faults:
            for name in running.members:
                await faults.enter_async_context(delayed(name, 1.3))
            for name in running.members:
                await put(name)
                await asyncio.sleep(0.05)  # The next write waits behind the watermark's sync.
            assert await reports(None, 200)
        async with delayed("b", 60):
            await put("old")
            await async_wait_until(lambda: reports("disk_hung", 503), seconds=20, interval=0.2)
            await put("old")
        await async_wait_until(lambda: reports(None, 200), seconds=20, interval=0.2)
        assert (await running.status("a"))["term"] == term
        assert running.complaints() == []
