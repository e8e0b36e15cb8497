"""Real members on an interpreter that has the system calls of macOS instead of those of Linux (see `tests/macos`)."""

import asyncio
import re
import shutil
import socket
import subprocess
import time
from functools import partial
from pathlib import Path

import httpx
import pytest
from tests import macos
from tests.support.clean_stops import has_stopped_cleanly
from tests.support.process_cluster import PROGRAM, ProcessCluster, cluster, free_ports
from tests.support.waiting import wait_until

ROOT = Path(__file__).parents[3]
NAMES = ("m1", "m2", "m3")
PATIENCE_SECONDS = 120
STORAGE_TESTS = (
    "storage",
    "machine/test_environment.py",
    "runtime/startup/test_crash_recovery.py",
    "cli/backup/test_snapshots.py",
)


@pytest.fixture
def drive(tmp_path: Path) -> Path:
    (tmp_path / "drive").mkdir()
    return tmp_path / "drive"


until = partial(wait_until, seconds=PATIENCE_SECONDS)


async def put(members: ProcessCluster, keys: range) -> None:
    url = members.members[await members.leader()].client_url
    for key in keys:
        response = await members.http.put(f"{url}/v1/kv/{key}", content=f"value {key}")
        assert response.status_code == 201, response.text


async def restart_and_check(members: ProcessCluster, keys: range) -> None:
    for member in members.members.values():
        member.start()
    await members.participating(*NAMES)
    await members.ready(*NAMES)
    for member in members.members.values():
        values = [(await members.http.get(f"{member.client_url}/v1/kv/{key}")).text for key in keys]
        assert values == [f"value {key}" for key in keys]


@pytest.mark.long
async def test_cluster_keeps_its_data_through_kill_and_power_loss(tmp_path: Path, drive: Path) -> None:
    async with cluster(tmp_path, *NAMES, python=macos.python(drive)) as members:
        await put(members, range(10))
        for member in members.members.values():
            await members.http.get(f"{member.client_url}/v1/kv/9")  # The member has applied all ten writes after this.
            snapshot = await members.http.get(f"{member.peer_url}/admin/snapshot")
            assert snapshot.status_code == 200, snapshot.text
            assert int(snapshot.headers["oarlock-snapshot-revision"]) >= 10
        await put(members, range(10, 20))
        for member in members.members.values():
            member.kill()
        await restart_and_check(members, range(20))

        await put(members, range(20, 30))
        assert members.members["m1"].stop() == 0  # After a clean stop, the next start trusts the LMDB file.
        for member in members.members.values():
            member.kill()
        for member in members.members.values():
            inode, snapshots = member.directory.stat().st_ino, list(member.directory.glob("snapshots/*/state.mdb"))
            shutil.rmtree(member.directory)
            macos.after_power_loss(drive, inode, member.directory)
            assert snapshots
            assert all(path.stat().st_size for path in snapshots)
        assert has_stopped_cleanly(members.members["m1"].directory)
        await restart_and_check(members, range(30))
        assert members.complaints() == []
        events = {line["event"] for member in members.members.values() for line in member.log_lines()}
        assert not events & {"snapshot_damaged", "connections_reduced"}


async def test_write_is_not_acknowledged_before_full_sync_returns(tmp_path: Path, drive: Path) -> None:
    async with cluster(tmp_path, "m1", python=macos.python(drive), options=["--request-timeout-ms=60000"]) as members:
        member = members.members["m1"]
        (drive / "hold").write_text("the held value")
        request = members.http.put(f"{member.client_url}/v1/kv/key", content="the held value", timeout=60)
        write = asyncio.create_task(request)
        await asyncio.to_thread(until, (drive / "held").exists, "F_FULLFSYNC of the log")
        for _ in range(5):  # The member's event loop runs, so an early response would have been sent by now.
            await members.status("m1")
        assert not write.done()
        (drive / "hold").unlink()
        assert (await write).status_code == 201


@pytest.mark.long
def test_storage_unit_tests_pass(tmp_path: Path) -> None:
    files = [f"tests/unit/{name}" for name in STORAGE_TESTS]
    command = [*macos.python(), "-m", "pytest", "-q", "-p", "no:cacheprovider", f"--basetemp={tmp_path}", *files]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout[-8000:] + done.stderr
    assert re.search(r"^\d{3,} passed(, \d+ warnings?)? in ", done.stdout, re.M), done.stdout[-2000:]


@pytest.mark.long
async def test_leader_contact_age_does_not_mix_clocks(tmp_path: Path) -> None:
    """A member that has not found a leader since its start reports the time since its start."""
    options = ["--election-timeout-ms=300"]
    async with cluster(tmp_path, "m1", "m2", python=macos.python(), options=options) as members:
        for member in members.members.values():
            member.kill()
        started_at, member = time.monotonic(), members.members["m1"]
        member.start()
        while (await members.answering("m1"))["leader_contact_age_seconds"] is not None:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
        metrics = (await members.http.get(f"{member.ops_url}/metrics")).text
        (age,) = re.findall(r"^oarlock\w*_leader_contact_age_seconds (.*)", metrics, re.M)
        assert 0 < float(age) < time.monotonic() - started_at


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.long
def test_dev_serves_and_its_members_stop_when_it_is_killed(tmp_path: Path) -> None:
    (port,), log = free_ports(1), tmp_path / "log"
    command = [*macos.python(), *PROGRAM, "dev", "--members=2", f"--dir={tmp_path / 'dev'}", f"--port={port}"]
    with log.open("wb") as out:
        dev = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=out, stderr=out)
    try:
        until(lambda: " leads the cluster" in log.read_text() or dev.poll() is not None, "a leader")
        assert dev.poll() is None, log.read_text()
        response = httpx.put(f"http://127.0.0.1:{port + 10}/v1/kv/key", content=b"value", timeout=30, trust_env=False)
        assert response.status_code == 201
    finally:
        dev.kill()
        dev.wait()
    until(lambda: not is_listening(port) and not is_listening(port + 10), "the members to stop")
    # A member closes its client port before it syncs its state.
    until(lambda: all(has_stopped_cleanly(tmp_path / "dev" / name) for name in ("m1", "m2")), "two clean stops")
