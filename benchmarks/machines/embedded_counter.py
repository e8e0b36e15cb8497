"""Runs one process of a counter with an embedded Oarlock member, which uvicorn serves."""

from __future__ import annotations

import asyncio
import time

import httpx
import uvicorn
import uvloop
from benchmarks.harness.sample_machine import Counter
from benchmarks.machines.counter_process import Increments, arguments, next_load, reply

from oarlock import Member
from oarlock.cluster.versions import EXECUTES_SINCE

TOKEN = "the-cluster-token-of-the-counter-benchmark"


async def load(member: Member[Counter], seconds: float, outstanding: int) -> tuple[float, float, float]:
    increments = Increments(seconds)

    async def caller() -> None:
        while True:
            sent_at = time.perf_counter()
            if not increments.add(await member.do(Counter.add, 1), sent_at):
                return

    await asyncio.gather(*[caller() for _ in range(outstanding)])
    return increments.figure()


async def main() -> None:
    directory, port, ports = arguments()
    urls = {one: f"http://127.0.0.1:{one}" for one in ports}
    member = Member(Counter, name=f"m{port}", data_dir=directory, url=urls[port], token=TOKEN, join=[*urls.values()])
    server = uvicorn.Server(
        uvicorn.Config(member.asgi, port=port, interface="asgi3", lifespan="off", log_level="error")
    )
    async with member.lifespan():
        serving = asyncio.create_task(server.serve())
        await member.ready()
        async with httpx.AsyncClient(headers={"authorization": f"Bearer {TOKEN}"}, trust_env=False) as http:
            while True:
                version = (await http.get(f"{urls[port]}/admin/status")).raise_for_status().json()["cluster_version"]
                if version >= EXECUTES_SINCE and sum(peer.voter for peer in member.members) == len(ports):
                    break
                await asyncio.sleep(0.1)
        reply("ready")
        while request := await asyncio.to_thread(next_load):
            is_leader = any(peer.leader and peer.id == member.id for peer in member.members)
            reply(await load(member, *request) if is_leader else None)
    server.should_exit = True
    await serving


if __name__ == "__main__":
    uvloop.run(main())
