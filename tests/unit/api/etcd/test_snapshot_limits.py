"""Checks the limits of the Snapshot method on a member in this process."""

import asyncio
from pathlib import Path

import pytest
from tests.support.in_process_member import running_member

from oarlock.api.limits import Limits
from oarlock.api.rpc import Code
from oarlock.runtime.errors import RequestError

PATH = "/v3/maintenance/snapshot"


@pytest.mark.slow
async def test_call_is_rejected_without_space_for_a_snapshot(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async with running_member(tmp_path / "data") as member:
        await member.client.put("/v1/kv/a", content=bytes(1_000_000))
        with monkeypatch.context() as patched:
            patched.setattr(type(member.node.host.files), "free_bytes", lambda *_: 900_000)
            error = (await member.client.post(PATH, json={})).json()["error"]
        assert error["code"] == Code.RESOURCE_EXHAUSTED
        assert "only 900000 bytes are free; free up disk space" in error["message"]
        assert (await member.client.post(PATH, json={})).text.startswith('{"result"')


async def test_call_ends_at_the_time_limit_of_a_download(tmp_path: Path) -> None:
    limits = Limits(snapshot_seconds=0, snapshot_bytes_per_second=1 << 60)
    async with running_member(tmp_path / "data", limits=limits) as member:
        for _ in range(2):  # The second call shows that the first call has made way.
            error = (await member.client.post(PATH, json={})).json()["error"]
            assert (error["code"], "the snapshot took more than" in error["message"]) == (Code.ABORTED, True)


async def test_older_snapshot_is_not_served_in_place_of_a_damaged_snapshot(tmp_path: Path) -> None:
    async with running_member(tmp_path / "data") as member:
        node = member.node
        await node.take_snapshot()
        await member.client.put("/v1/kv/a", content=b"1")
        newest, snapshots = await node.take_snapshot(), node.active_driver().data.snapshots
        snapshots.file_for(newest.digest).write_bytes(b"damaged")
        snapshots.reverify(newest)
        await asyncio.sleep(0)  # The verification has started, but it has no result yet.
        with pytest.raises(RequestError, match="replacing a damaged snapshot"):
            async with node.newest_snapshot(fresh=True):
                pass
