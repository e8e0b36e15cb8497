"""Runs one process of a counter with an embedded Oarlock member, which uvicorn serves.

With the additional argument `leader` or `follower`, one member of that role measures its `Committed` events instead.
"""

import asyncio
import random
import sys
import time

import httpx
import uvicorn
import uvloop
from benchmarks.harness.sample_machine import Counter
from benchmarks.machines.counter_process import Increments, arguments, next_load, reply

from oarlock import Member
from oarlock.cluster.versions import EXECUTES_SINCE
from oarlock.embedded.events import Committed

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


async def await_events(member: Member[Counter], seconds: float) -> tuple[float, float, float]:
    """Measures the time from the start of an occasional command until the next `Committed` event."""
    increments, events = Increments(seconds), (event async for event in member.events() if type(event) is Committed)
    await anext(events)
    while True:
        committed = asyncio.ensure_future(anext(events))
        await asyncio.sleep(random.uniform(0.02, 0.035))
        if committed.done():  # The member has committed an entry of its own.
            continue
        sent_at = time.perf_counter()
        total, _ = await asyncio.gather(member.do(Counter.add, 1), committed)
        if not increments.add(total, sent_at):
            return increments.figure()


async def main() -> None:
    directory, port, ports = arguments()
    urls = {one: f"http://127.0.0.1:{one}" for one in ports}
    member = Member(
        Counter, name=f"m{port}", data_dir=directory, url=urls[port], token=TOKEN, join=[*urls.values()], bootstrap=True
    )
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
            role = sys.argv[4:]
            chosen = min(peer.id for peer in member.members if peer.leader == (role != ["follower"]))
            if chosen != member.id:
                reply(None)
            else:
                reply(await (await_events(member, request[0]) if role else load(member, *request)))
    server.should_exit = True
    await serving


if __name__ == "__main__":
    uvloop.run(main())
