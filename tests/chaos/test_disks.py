"""Runs real members on disks that lose power, fail, hang, slow down and fill up."""

import asyncio
import contextlib
import pathlib
import time
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from typing import Any

import httpx
import pytest
from tests.chaos.disks import Disk, can_throttle, disks
from tests.chaos.oracles import Observation
from tests.chaos.scenario import ELECTION_SECONDS, ChaosMember, Trial, trial
from tests.chaos.syscalls import injected
from tests.integration.runtime.support import MB, settings, store
from tests.support.load.flood import Writer
from tests.support.settings import override

from oarlock.kv.retention import RETAIN_MS

THREE = ("a", "b", "c")
FLOODED_BYTES_PER_SECOND = 10 << 20  # At this rate, one write of 64 MiB would take six election timeouts.
FLOOD_SECONDS = 6.0
FLOODERS = 100  # With 1 MiB each, the writers exceed what a member admits concurrently.
# This is ten times the in-flight limit, because the log, two replication windows, the state and buffers hold copies.
MAX_HELD_BYTES = 640 << 20
TWO_TIMEOUTS = 2 * 2 * ELECTION_SECONDS  # Each election timeout is shorter than 2 * ELECTION_SECONDS.
DISK_ERRORS = ("Input/output error", "member_failed")  # logged if a write to the log or the store fails


async def wait_for_exit(member: ChaosMember, seconds: float = 15) -> int:
    """Waits for the member to exit, and returns its exit code."""
    assert member.process is not None
    return await asyncio.to_thread(member.process.wait, seconds)


def power_returns(disk: Disk, member: ChaosMember) -> None:
    disk.unmount()
    disk.mount()
    member.start()


@pytest.mark.long
@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_cluster_survives_a_power_loss_of_one_member(tmp_path: pathlib.Path, role: str) -> None:
    with disks(tmp_path, *THREE) as on:
        async with trial(tmp_path, *THREE, disks=on.values()) as t:
            leader = await t.leader()
            t.expected_errors += DISK_ERRORS
            victim = leader if role == "leader" else t.others(leader)[0]
            async with t.fault(f"power loss of the {role}") as seen:
                on[victim].lose_power()
                seen.saw("a write gets EIO", on[victim].refuses_writes())
                seen.saw("the member exits with an error", await wait_for_exit(t.member(victim)) != 0)
                await t.leader(other_than=victim)
                await t.acknowledged()
                power_returns(on[victim], t.member(victim))
                await t.wait_until_healthy()


async def test_cluster_survives_a_simultaneous_power_loss_of_all_members(tmp_path: pathlib.Path) -> None:
    with disks(tmp_path, *THREE) as on:
        async with trial(tmp_path, *THREE, disks=on.values()) as t, t.fault("power loss of all at once") as seen:
            t.expected_errors += DISK_ERRORS
            for name in THREE:
                on[name].lose_power()
            for name in THREE:
                t.member(name).kill()
            for name in THREE:
                seen.saw(f"a write to {name} gets EIO", on[name].refuses_writes())
                power_returns(on[name], t.member(name))
            await t.wait_until_healthy()


@pytest.mark.parametrize("role", ["leader", pytest.param("follower", marks=pytest.mark.long)])
async def test_member_exits_after_a_failed_log_sync(tmp_path: pathlib.Path, role: str) -> None:
    """A failed log write is never retried, because the kernel may have dropped the data.

    See rule 5 (disk failures and full disks).
    """
    async with trial(tmp_path, *THREE) as t:
        leader = await t.leader()
        t.expected_errors += DISK_ERRORS
        bad = leader if role == "leader" else t.others(leader)[0]
        async with t.fault(f"EIO from the log's disk on the {role}") as seen:
            async with injected(t.member(bad).pid, tmp_path, "error=EIO:when=1") as injection:
                seen.saw("strace", await injection.first_call())
                seen.saw("the member exits with an error", await wait_for_exit(t.member(bad)) != 0)
            await t.leader(other_than=bad)
            await t.acknowledged()
            t.member(bad).start()
            await t.wait_until_healthy()


async def wait_for_new_leader(t: Trial, old: str) -> float:
    """Waits for a new leader, and returns the monotonic time. It skips the old leader, whose status could hang."""
    async with asyncio.timeout(20):
        while True:
            found = await t.cluster.statuses(*t.others(old))
            if any(status["role"] == "leader" for status in found.values()):
                return time.monotonic()
            await asyncio.sleep(0.02)


async def test_leader_whose_disk_hangs_steps_down(tmp_path: pathlib.Path) -> None:
    """Another member becomes the leader within two election timeouts.

    The old leader applies entries on the same disk, so its event loop hangs and its heartbeats stop immediately. It
    steps down when it resumes and receives the new term.
    """
    with disks(tmp_path, *THREE) as on:
        async with trial(tmp_path, *THREE, disks=on.values()) as t:
            old = await t.leader()
            term = (await t.cluster.status(old))["term"]
            async with t.fault("the leader's disk hangs") as seen:
                started_at = time.monotonic()
                await asyncio.to_thread(on[old].freeze)
                took = await wait_for_new_leader(t, old) - started_at
                seen.saw("D in the states of its threads", t.member(old).thread_states().count("D"))
                await t.acknowledged()
                on[old].thaw()
                await t.cluster.until("the old leader follows", lambda found: follows(found.get(old), term))
                await t.wait_until_healthy()
            assert took < TWO_TIMEOUTS, (
                f"replacing the leader {old} took {took:.1f} s, expected less than {TWO_TIMEOUTS} s"
            )


def follows(status: Mapping[str, Any] | None, term: int) -> bool:
    """Returns whether the member is a follower in a term after `term`."""
    return status is not None and status["role"] == "follower" and status["term"] > term


async def test_leader_whose_log_hangs_transfers_its_leadership(tmp_path: pathlib.Path) -> None:
    """The leader's heartbeats would prevent an election, so it must start one itself."""
    async with trial(tmp_path, *THREE) as t:
        old = await t.leader()
        term = (await t.cluster.status(old))["term"]
        async with t.fault("the leader's log hangs") as seen:
            async with injected(t.member(old).pid, tmp_path, "delay_enter=3000000") as injection:
                started_at = time.monotonic()
                took = await wait_for_new_leader(t, old) - started_at
                seen.saw("strace", await injection.first_call())
                await t.acknowledged()
            await t.wait_until_healthy()
        assert took < TWO_TIMEOUTS, f"replacing the leader {old} took {took:.1f} s, expected less than {TWO_TIMEOUTS} s"
        lines = [line for line in t.member(old).log_lines() if line.get("term") == term]
        assert [line["reason"] for line in lines if line["event"] == "leadership_transfer_started"] == ["disk_hung"]


@pytest.mark.long
async def test_slow_follower_disk_does_not_affect_clients(tmp_path: pathlib.Path) -> None:
    """The other two members form a quorum, so clients do not wait for the slow disk."""
    with disks(tmp_path, *THREE) as on:
        async with trial(tmp_path, *THREE, disks=on.values()) as t:
            leader = await t.leader()
            slow = t.others(leader)[0]
            async with t.fault("a slow disk under a follower") as seen, slowed(t, on[slow], seen):
                seen.measured("seconds per write", await write_seconds(t, slow), 0.05)
                await t.acknowledged(300)
            await t.wait_until_healthy()
            assert await t.leader() == leader
            assert t.load.disturbances[0].gap_seconds < ELECTION_SECONDS, t.load.disturbances


@pytest.mark.long
async def test_slow_leader_disk_causes_no_election(tmp_path: pathlib.Path) -> None:
    """A slow disk does not count as hung, and heartbeats do not wait for it."""
    with disks(tmp_path, *THREE) as on:
        async with trial(tmp_path, *THREE, disks=on.values()) as t:
            leader = await t.leader()
            async with t.fault("a slow disk under the leader") as seen, slowed(t, on[leader], seen):
                seen.measured("seconds per write", await write_seconds(t, leader), 0.05)
                await t.acknowledged(100)
            await t.wait_until_healthy()
            assert await t.leader() == leader


@pytest.mark.skipif(not can_throttle(), reason="needs cgroup v1's blkio controller to limit the disk's bandwidth")
async def test_leader_with_a_slow_disk_stays_leader_and_bounds_memory_in_a_write_flood(tmp_path: pathlib.Path) -> None:
    """The followers commit entries long before the leader has written them.

    The leader stays the leader because its disk makes progress, and it limits its backlog. See rules 6 (segment
    deletion) and 33 (bounded resources).
    """
    with disks(tmp_path, *THREE, mebibytes=1024) as on:
        async with trial(tmp_path, *THREE, disks=on.values(), options=["--request-memory-mib=192"]) as t:
            leader = await t.leader()
            before = await t.cluster.status(leader)
            url = httpx.URL(t.member(leader).client_url)
            async with t.fault("a flood of large writes on the leader's slow disk") as seen:
                small = t.member(leader).most_resident_bytes()
                written = await writes(t, leader)
                on[leader].throttle(t.member(leader).pid, bytes_per_second=FLOODED_BYTES_PER_SECOND)
                end = time.monotonic() + FLOOD_SECONDS
                writers = [Writer(f"flood/{n}", 1 << 20) for n in range(FLOODERS)]
                flood = asyncio.gather(*(writer.run(url, end) for writer in writers))
                # The backlog drains at full speed, because a snapshot would delay syncs until the leader resigns.
                await asyncio.wait([flood], timeout=FLOOD_SECONDS + 3)
                seen.measured("seconds per write", mean_seconds(written, await writes(t, leader)), 0.05)
                on[leader].throttle_off()
                await asyncio.wait_for(flood, 60)
                codes = sum((writer.codes for writer in writers), Counter[int]())
                seen.measured("acknowledged writes", codes[200] + codes[201], FLOODERS // 2)
                grown = t.member(leader).most_resident_bytes() - small
                now = await t.cluster.status(leader)
                assert (now["role"], now["term"]) == ("leader", before["term"]), (
                    f"{leader} lost its leadership during the flood; HTTP statuses: {codes}"
                )
                assert grown < MAX_HELD_BYTES, (
                    f"the memory of {leader} grew by {grown >> 20} MiB, expected less than {MAX_HELD_BYTES >> 20} MiB; "
                    f"HTTP statuses: {codes}"
                )
            await t.wait_until_healthy()


@contextlib.asynccontextmanager
async def slowed(t: Trial, disk: Disk, seen: Observation) -> AsyncIterator[None]:
    """Slows the member's writes with blkio if the host has it, or else with strace. Records the method in `seen`."""
    member = t.member(disk.name)
    if can_throttle():
        disk.throttle(member.pid, writes_per_second=10)
        seen.saw("slowed by", "the kernel: blkio, 10 writes a second")
        try:
            yield
        finally:
            disk.throttle_off()
    else:
        async with injected(member.pid, t.cluster.root, "delay_enter=100000") as injection:
            seen.saw("slowed by", f"strace: {await injection.first_call()}")
            yield


async def writes(t: Trial, name: str) -> list[float]:
    """Returns the number of the member's log syncs and their total seconds, from its metrics."""
    return await t.cluster.metrics(name, "oarlock_wal_fsync_seconds_count", "oarlock_wal_fsync_seconds_sum")


def mean_seconds(before: list[float], now: list[float]) -> float:
    return (now[1] - before[1]) / (now[0] - before[0])


async def write_seconds(t: Trial, name: str) -> float:
    """Returns the mean duration of the member's next ten log syncs."""
    before = now = await writes(t, name)
    async with asyncio.timeout(30):
        while now[0] < before[0] + 10:
            await asyncio.sleep(0.1)
            now = await writes(t, name)
    return mean_seconds(before, now)


STILL_FREE = 16 << 20  # less than the free space that a member needs to accept puts


@pytest.mark.parametrize(
    ("kind", "leave_bytes"),
    [
        ("ext4", STILL_FREE),
        pytest.param("xfs", STILL_FREE, marks=pytest.mark.long),
        pytest.param("xfs", 0, marks=pytest.mark.long),
        pytest.param("ext4", 0, marks=pytest.mark.long),
    ],
)
async def test_full_disks_reject_puts_but_allow_reads_and_deletes_until_space_is_freed(
    tmp_path: pathlib.Path, kind: str, leave_bytes: int
) -> None:
    """The disks of a majority fill up. Puts resume automatically when space is available again."""
    with disks(tmp_path, *THREE, kind=kind) as on:
        async with trial(tmp_path, *THREE, disks=on.values()) as t:
            leader = await t.leader()
            full = [leader, t.others(leader)[0]]
            url = t.member(t.others(*full)[0]).client_url
            for n in range(20):
                (await t.cluster.http.put(f"{url}/v1/kv/spare/{n}", content=b"x")).raise_for_status()
            async with t.fault("no space on the disks of a majority") as seen:
                for name in full:
                    await asyncio.to_thread(on[name].fill, leave_bytes)
                most = leave_bytes + (1 << 20)
                seen.saw("the disks are full", all(on[name].free_bytes < most for name in full))
                refused = await put_until(t, url, 507)
                assert refused.json()["outcome"] == "not_applied", refused.text
                seen.saw("507", refused.json()["code"])
                for n in range(20):
                    response = await t.cluster.http.delete(f"{url}/v1/kv/spare/{n}")
                    assert response.status_code in (200, 204), f"{response.text} {describe_ballast(t, full)}"
                    assert (await t.cluster.http.get(f"{url}/v1/kv/spare/{n}")).status_code == 404
                assert (await t.cluster.http.put(f"{url}/v1/kv/spare/x", content=b"x")).status_code == 507
                for name in full:
                    on[name].free()
                await put_until(t, url, 201)
            await t.wait_until_healthy()


@pytest.mark.long
async def test_writes_resume_without_a_restart_when_full_disks_are_expanded(tmp_path: pathlib.Path) -> None:
    """The running members detect and use the additional space."""
    with disks(tmp_path, *THREE, kind="xfs") as on:
        async with trial(tmp_path, *THREE, disks=on.values()) as t:
            url, processes = t.member("a").client_url, [t.member(name).pid for name in THREE]
            async with t.fault("no space on any disk") as seen:
                for name in THREE:
                    await asyncio.to_thread(on[name].fill, 0)
                seen.saw("507", (await put_until(t, url, 507)).json()["code"])
                for name in THREE:
                    await asyncio.to_thread(on[name].grow, 640)
                await put_until(t, url, 201)
            await t.wait_until_healthy()
            assert [t.member(name).pid for name in THREE] == processes


async def test_disk_filled_by_old_revisions_is_freed_automatically(tmp_path: pathlib.Path) -> None:
    """Another writer fills the rest of the disk.

    The member runs in this process, so that the test can advance its clock past the five minutes of history retention.
    """
    with disks(tmp_path, "m", mebibytes=100) as on:
        disk = on["m"]
        small_disk = override(
            settings(disk.mount_point), snapshot_wal_bytes=12 * MB, low_space_bytes=12 * MB, ballast_bytes=2 * MB
        )
        async with store(disk.mount_point, small_disk) as m:
            await m.keep_house()
            for _ in range(2):
                assert await m.fill() > 5
                await asyncio.to_thread(disk.fill)
                assert disk.free_bytes < MB
                await m.keep_house(RETAIN_MS / 1000 + 1)
                for _ in range(5):
                    await m.keep_house()
                disk.free()
                for _ in range(30):
                    await m.keep_house()
                await m.put(b"hot", b"")


def describe_ballast(t: Trial, names: list[str]) -> str:
    """Describes the size of each member's ballast file, for a failure message."""
    ballasts = {name: t.member(name).directory / "ballast" for name in names}
    return ", ".join(
        f"{name}: ballast {path.stat().st_size if path.exists() else 0}" for name, path in ballasts.items()
    )


async def put_until(t: Trial, url: str, status: int, seconds: float = 20) -> httpx.Response:
    """Puts new keys until a response has this status, and returns that response."""
    end, n = time.monotonic() + seconds, 0
    while True:
        n += 1
        response = await t.cluster.http.put(f"{url}/v1/kv/try/{status}/{n}", content=b"x")
        if response.status_code == status:
            return response
        assert time.monotonic() < end, (
            f"no put to {url} returned {status} within {seconds} s; the last response was {response.status_code} "
            f"{response.text}"
        )
        await asyncio.sleep(0.05)
