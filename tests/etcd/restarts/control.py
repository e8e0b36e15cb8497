"""Runs the Go workloads through graceful restarts of a real three-member etcd, and prints what they noticed.

    python -m tests.etcd.restarts.control [RESTARTS]

The result shows whether a violation is specific to Oarlock. The history is not compacted, which is etcd's default.
"""

import asyncio
import contextlib
import sys
import tempfile
from pathlib import Path

import httpx
from tests.etcd import real_etcd
from tests.etcd.applications import processes
from tests.etcd.restarts import workloads
from tests.etcd.restarts.workloads import GO, GO_REQUIRE_LEADER, Settings
from tests.support.process_cluster import free_ports


async def is_leader(url: str) -> bool:
    async with httpx.AsyncClient(trust_env=False) as http:
        status = (await http.post(f"{url}/v3/maintenance/status", json={})).raise_for_status().json()
    return bool(status.get("leader") == status["header"]["member_id"])


async def restart_members(root: Path, restarts: int) -> None:
    urls, peers = ([f"http://127.0.0.1:{port}" for port in free_ports(3)] for _ in range(2))
    initial_cluster = ",".join(f"{index}={peer}" for index, peer in enumerate(peers))
    with contextlib.ExitStack() as stack:

        def start(index: int) -> processes.Application:
            flags = [f"--name={index}", f"--data-dir={root}/{index}", f"--initial-cluster={initial_cluster}"]
            flags += [f"--listen-client-urls={urls[index]}", f"--advertise-client-urls={urls[index]}"]
            flags += [f"--listen-peer-urls={peers[index]}", f"--initial-advertise-peer-urls={peers[index]}"]
            return stack.enter_context(processes.running([*real_etcd.command(), *flags], root / str(index)))

        async def wait_until_healthy() -> None:
            await processes.until("etcd is healthy", lambda: asyncio.to_thread(all, map(real_etcd.is_healthy, urls)))

        members = [start(index) for index in range(3)]
        await wait_until_healthy()
        async with workloads.running(Settings(urls), (GO, GO_REQUIRE_LEADER)) as clients:
            for number in range(restarts):
                index = number % 3
                role = "the leader" if await is_leader(urls[index]) else "a follower"
                clients.note(f"restart {number + 1}: SIGTERM to member {index}, {role}")
                members[index].process.terminate()
                await members[index].exit_code()
                members[index] = start(index)
                await wait_until_healthy()
                await clients.progress()
            await clients.finish()


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as directory:
        asyncio.run(restart_members(Path(directory), int(sys.argv[1]) if sys.argv[1:] else 20))
