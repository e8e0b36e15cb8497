"""Release 0.3.0 and this version take turns on one data directory (rules 21, 34 and 46)."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest
from tests.support.process_cluster import cluster
from tests.support.releases import V0_3_0, python

from oarlock.storage.checkpoint_record import read_checkpoint
from oarlock.storage.filesystem import RealFiles


@pytest.mark.slow
async def test_upgrades_rollbacks_and_crashes_lose_no_writes(tmp_path: Path) -> None:
    old, new = python(V0_3_0, tmp_path / "released"), ["env", "OARLOCK_HOLD_CLUSTER_VERSION=true", sys.executable]
    steps = [
        ("stop", new, "reused"),
        ("stop", old, "rebuilt"),
        ("kill", new, "rebuilt"),
        ("power loss", old, "rebuilt"),
        ("stop", new, "reused"),
        ("power loss", new, "reused"),
    ]
    async with cluster(tmp_path, "a", python=old) as running:
        member, keys = running.members["a"], []
        for number, (ending, program, expected) in enumerate(steps):
            for key in (f"key-{number}-{n}" for n in range(10)):
                (await running.http.put(f"{member.client_url}/v1/kv/{key}", content=key * 800)).raise_for_status()
                keys.append(key)
            if number == 1:
                (await running.http.post(f"{member.peer_url}/admin/snapshot")).raise_for_status()
            if ending == "stop":
                assert member.stop() == 0
            else:
                member.kill()
            record = read_checkpoint(member.directory / "state", RealFiles())
            assert (record is not None) == (member.python == new), "the release must leave no stale record"
            if record is not None and ending == "power loss":
                with (member.directory / "state" / record.file).open("r+b") as file:
                    file.write(b"\xff" * 8192)
                    file.truncate(record.file_bytes)
            member.python = program
            member.start()
            await running.ready("a")
            starts = [line["state"] for line in member.log_lines() if line["event"] == "member_recovered"]
            assert starts[-1] == expected, steps[number]
            for key in keys:
                assert (await running.http.get(f"{member.client_url}/v1/kv/{key}")).text == key * 800
        assert running.complaints() == []
