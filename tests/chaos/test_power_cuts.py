"""Cuts the power of real file systems at each step of the procedures that change where a member's state is stored.

See safety rules 18 (snapshot installation), 46 (checkpoints), 47 (snapshot policy), 51 (damage never spreads) and
52 (defragmentation). The members retain no snapshots, so they depend on their checkpoints.
"""

import asyncio
import contextlib
import json
import mmap
import random
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path

import pytest
from tests.chaos.bit_flips import damage_value
from tests.chaos.disks import disks
from tests.chaos.scenario import ChaosMember, Trial, trial
from tests.support.process_cluster import pause
from tests.support.waiting import async_wait_until

THREE = ("a", "b", "c")
VICTIM = "c"
SECONDS = 60
LAUNCHER = Path(__file__).with_name("stopping_member.py")
TUNING = {"checkpoint_seconds": 0.5, "segment_bytes": 256 << 10, "trailing_bytes": 1 << 10}
DAMAGE_EVENTS = {"state_damaged", "checkpoint_not_used", "snapshot_damaged", "log_damaged"}

# {old} stands for the name of the state file before the procedure.
RECORD = ("write .*/checkpoint-.", "sync .*/checkpoint-.") * 2
REPLACEMENT = (r"sync .*/(?!{old})state-\d+.mdb", "sync_directory .*/state", *RECORD, "unlink_gradually .*/{old}")
PUBLICATION = ("sync .*/snapshots/.*/state.mdb", "rename .*/snapshots/.*", "sync_directory .*/snapshots")
DELETION = (r"rename .*/snapshots/\d.*", "sync_directory .*/snapshots", "unlink_gradually .*/state.mdb", "rmdir .*")

Arm = Callable[[], object]
Procedure = Callable[[Trial, Arm], Awaitable[None]]


def state_files(member: ChaosMember) -> list[Path]:
    return list((member.directory / "state").glob("state-*.mdb"))


async def stopped(member: ChaosMember) -> None:
    await async_wait_until(lambda: set(member.thread_states()) == {"T"}, f"{member.name} has stopped", seconds=SECONDS)


async def send(t: Trial, method: str, url: str) -> None:
    """Keeps a request open until the victim has stopped. A member drops a request whose client has already left."""
    async with asyncio.TaskGroup() as group:
        request = group.create_task(t.cluster.http.request(method, url, timeout=None))
        await stopped(t.member(VICTIM))
        request.cancel()


async def checkpoint(t: Trial, arm: Arm) -> None:
    arm()


async def defragmentation(t: Trial, arm: Arm) -> None:
    arm()
    await send(t, "POST", f"{t.member(VICTIM).peer_url}/admin/defragment")


async def last_snapshot_deletion(t: Trial, arm: Arm) -> None:
    arm()
    await send(t, "POST", f"{t.member(VICTIM).peer_url}/admin/snapshot")


async def installation(t: Trial, arm: Arm) -> None:
    t.member(VICTIM).kill()
    await t.acknowledged(100, SECONDS)
    for name in t.others(VICTIM):
        (await t.cluster.http.post(f"{t.member(name).peer_url}/admin/snapshot", timeout=SECONDS)).raise_for_status()
    arm()
    t.member(VICTIM).start()


async def repair(t: Trial, arm: Arm) -> None:
    url = await damage_value(t.member(VICTIM), t.cluster.http)
    arm()
    await send(t, "GET", url)


STEPS: dict[Procedure, tuple[str, ...]] = {
    checkpoint: ("sync .*/{old}", *RECORD),
    installation: (*PUBLICATION, "write_durably .*.wal", *REPLACEMENT),
    defragmentation: REPLACEMENT,
    repair: REPLACEMENT,
    last_snapshot_deletion: DELETION,
}


def write_back_some_pages(member: ChaosMember, rng: random.Random) -> None:
    """Without this, the power cut would discard all recent pages, including any that overwrote the checkpoint."""
    for path in state_files(member):
        with path.open("r+b") as file, contextlib.suppress(ValueError), mmap.mmap(file.fileno(), 0) as pages:
            offsets = range(0, len(pages) - 4 * mmap.PAGESIZE, 4 * mmap.PAGESIZE)
            for offset in rng.sample(offsets, min(100, len(offsets) // 2)):
                pages.flush(offset, 4 * mmap.PAGESIZE)


async def caught_up(t: Trial) -> None:
    index = (await t.cluster.status(await t.leader()))["commit_index"]

    def have_applied(found: dict[str, dict[str, int]]) -> bool:
        return all(name in found and found[name]["applied_index"] >= index for name in THREE)

    await t.cluster.until("all members have caught up", have_applied, SECONDS)


async def recovered(t: Trial) -> None:
    """Waits until the interrupted procedure has finished. The read finds any damage that the member has forgotten."""
    member = t.member(VICTIM)
    await t.wait_until_healthy()
    async with asyncio.timeout(SECONDS):
        while (response := await t.cluster.http.get(f"{member.client_url}/v1/kv/fragile")).is_server_error:  # noqa: ASYNC110
            await asyncio.sleep(0.05)
    assert response.content.isascii(), "a client has received the flipped bit"
    await t.acknowledged(seconds=SECONDS)
    await caught_up(t)
    await async_wait_until(lambda: len(state_files(member)) == 1, "the previous state file is deleted", seconds=SECONDS)


async def cut_power(t: Trial, procedure: Procedure, step: int, names: Sequence[str]) -> bool:
    """Cuts the power before the step with that number. Returns whether the disks did stop."""
    (old,) = state_files(t.member(VICTIM))
    draft = t.cluster.root / "draft"
    draft.write_text("\n".join(STEPS[procedure][: step + 1]).format(old=old.name))
    await procedure(t, lambda: draft.rename(draft.with_name(f"trigger-{VICTIM}")))
    await stopped(t.member(VICTIM))
    for name in names:
        pause(t.member(name))
    for name in names:
        await stopped(t.member(name))
        if step % 2 == 0:  # This also commits the file system's journal, which the odd steps lose.
            write_back_some_pages(t.member(name), random.Random(step))
        t.cluster.disks[name].lose_power()
        t.member(name).kill()
    has_struck = all(t.cluster.disks[name].refuses_writes() for name in names)
    for name in names:
        t.cluster.disks[name].unmount()
        t.cluster.disks[name].mount()
        t.member(name).start()
    await recovered(t)
    return has_struck


@contextlib.asynccontextmanager
async def without_snapshots(root: Path, kind: str, procedure: Procedure) -> AsyncIterator[Trial]:
    def wrapper(name: str) -> tuple[str, ...]:
        lifetime = SECONDS if procedure is installation and name != VICTIM else 1
        tuning = json.dumps({**TUNING, "temporary_snapshot_seconds": lifetime})
        return sys.executable, "-P", str(LAUNCHER), str(root / f"trigger-{name}"), tuning

    wrappers, options = {name: wrapper(name) for name in THREE}, ("--retain-snapshots", "never", "--log-tail-mib", "0")
    with disks(root, *THREE, kind=kind, mebibytes=512) as on:
        async with trial(root, *THREE, disks=on.values(), wrappers=wrappers, options=options) as t:
            await t.cluster.until(
                "no member retains snapshots",
                lambda found: [status["retains_snapshots"] for status in found.values()] == [False] * 3,
                SECONDS,
            )
            yield t
            for name in THREE:  # A snapshot verifies every record.
                url = f"{t.member(name).peer_url}/admin/snapshot"
                (await t.cluster.http.post(url, timeout=SECONDS)).raise_for_status()
        for name in t.others(VICTIM) if procedure is repair else THREE:
            assert not [line for line in t.member(name).log_lines() if line["event"] in DAMAGE_EVENTS]


async def test_power_cut_of_all_members_between_the_records_of_a_defragmentation(tmp_path: Path) -> None:
    async with without_snapshots(tmp_path, "ext4", defragmentation) as t, t.fault("power cut of all members") as seen:
        seen.saw("writes get EIO", await cut_power(t, defragmentation, 4, THREE))


@pytest.mark.long
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("kind", "names"), [("ext4", THREE), ("xfs", (VICTIM,))], ids=["ext4-all", "xfs-one"])
@pytest.mark.parametrize("procedure", STEPS)
async def test_power_cut_at_every_step(tmp_path: Path, procedure: Procedure, kind: str, names: Sequence[str]) -> None:
    async with without_snapshots(tmp_path, kind, procedure) as t, t.fault(f"power cuts: {procedure.__name__}") as seen:
        for step in range(len(STEPS[procedure])):
            seen.saw(f"EIO at step {step}", await cut_power(t, procedure, step, names))
