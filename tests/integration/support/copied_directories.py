"""Copies the directories of real members, and writes to a cluster meanwhile."""

import asyncio
import contextlib
import hashlib
import itertools
import pathlib
import shutil
from collections.abc import AsyncIterator
from functools import partial

import httpx
from tests.support.metrics import metric
from tests.support.process_cluster import MemberProcess, ProcessCluster, pause, resume
from tests.support.waiting import async_wait_until


async def copy_directory(member: MemberProcess, to: pathlib.Path) -> None:
    """Copies the directory of a running member at one instant, as a volume snapshot does."""
    pause(member)
    try:
        await asyncio.sleep(0.05)  # Its threads stop soon after the signal is sent.
        await asyncio.to_thread(shutil.copytree, member.directory, to)
    finally:
        resume(member)


def digests(directory: pathlib.Path) -> dict[pathlib.Path, str]:
    """Covers every file that a member keeps between two starts."""
    files = [path for path in directory.rglob("*") if path.is_file() and path.name not in ("LOCK", "clean-stop")]
    return {path: hashlib.sha256(path.read_bytes()).hexdigest() for path in files}


async def fetch_metric(running: ProcessCluster, name: str, series: str) -> float:
    """Returns the sum of the member's matching samples, or 0 if there are none."""
    return metric((await running.http.get(f"{running.members[name].ops_url}/metrics")).text, series, required=False)


async def keys_of(running: ProcessCluster, name: str) -> set[str]:
    """Lists all keys linearizably through one member, and waits for a leader if there is none."""
    keys: list[str] = []
    async with asyncio.timeout(60):
        while True:
            after = {"after": keys[-1]} if keys else {}
            response = await running.http.get(f"{running.members[name].client_url}/v1/kv", params=after)
            if response.status_code in (503, 504):
                await asyncio.sleep(0.1)
            elif page := response.raise_for_status().json()["items"]:
                keys += [item["key"] for item in page]
            else:
                return set(keys)


class Writes:
    """One client per member, each of which writes new keys."""

    def __init__(self) -> None:
        self.acknowledged: set[str] = set()

    async def more(self, count: int = 30) -> None:
        """Waits until that many further writes were acknowledged."""
        target = len(self.acknowledged) + count
        await eventually(lambda: len(self.acknowledged) >= target)


@contextlib.asynccontextmanager
async def writing(running: ProcessCluster) -> AsyncIterator[Writes]:
    writes, stop = Writes(), asyncio.Event()

    async def write(member: MemberProcess) -> None:
        for number in itertools.count():
            if stop.is_set():
                return
            key = f"original/{member.name}/{number}"
            with contextlib.suppress(httpx.TransportError):
                if (await running.http.put(f"{member.client_url}/v1/kv/{key}", content=b"1")).is_success:
                    writes.acknowledged.add(key)
            await asyncio.sleep(0.02)

    tasks = [asyncio.create_task(write(member)) for member in running.members.values()]
    try:
        yield writes
    finally:
        stop.set()
        await asyncio.gather(*tasks)


eventually = partial(async_wait_until, seconds=60)


def events(member: MemberProcess, name: str) -> list[dict[str, object]]:
    return [line for line in member.log_lines() if line.get("event") == name]
