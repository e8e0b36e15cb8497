"""Keeps a cluster at the limit of a single request while its leader is killed."""

import asyncio
from collections.abc import Awaitable, Callable

from tests.chaos.limits.limited_cluster import LimitedCluster


async def kill_leader_during(cluster: LimitedCluster, send: Callable[[], Awaitable[object]]) -> None:
    """Repeats `send` until there is a new leader. It must use a follower, and its requests may fail meanwhile."""
    killing = asyncio.create_task(cluster.kill_leader())
    try:
        while not killing.done():
            await send()
            await asyncio.sleep(0.02)
        await killing
    finally:
        killing.cancel()
