"""Writers and a recording watch client for the unit tests of the store service."""

import asyncio
from collections.abc import Callable
from dataclasses import replace
from itertools import count
from typing import Any

import msgspec
from tests.support.in_process_member import RunningMember

from oarlock.api.kv.watch_stream import WatchStream
from oarlock.runtime.node import Node
from oarlock.service.auth import CLUSTER, Caller
from oarlock.service.context import RequestContext
from oarlock.service.watch.hub import WatchHub
from oarlock.service.watch.watchers import Watcher, WatchRequest


async def stays_connected() -> None:
    await asyncio.Event().wait()


def use_short_steps(node: Node) -> None:
    """Replaces the scheduler's clock, so that each loop iteration runs one step with two units of work."""
    node.scheduler.clock = count(0.0, 0.0006).__next__


async def put(store, key, value=b"v", *options, context=None):
    context = context or RequestContext()
    return await store.consensus.run(context, store.keys.prepare_put(context, key, value, *options))


class Client:
    """The client's end of a stream. It takes everything, unless it is paused."""

    def __init__(self) -> None:
        self.paused, self.ended = False, ""
        self.data = b""
        self.on_drained: Callable[[], None] = lambda: None

    def begin(self, headers: Any) -> None:
        assert not self.data

    def write(self, data: bytes) -> None:
        self.data += data

    def end(self, *, complete: bool = True) -> None:
        self.ended = "whole" if complete else "broken"

    def resume(self) -> None:
        self.paused = False
        self.on_drained()

    @property
    def messages(self) -> list[Any]:
        return [msgspec.json.decode(line) for line in self.data.splitlines()]

    @property
    def revisions(self) -> list[int]:
        """Of changes."""
        return [message["revision"] for message in self.messages if "events" in message]


def subscribe(
    hub: WatchHub,
    client: Client,
    request: WatchRequest,
    *,
    ndjson: bool = True,
    previous: bool = False,
    caller: Caller = CLUSTER,
) -> Watcher:
    stream = WatchStream(client, list, ndjson=ndjson)
    stream.with_previous = previous
    return hub.watch(RequestContext(caller), replace(request, needs_previous=previous), stream)


async def watch(
    member: RunningMember, hub: WatchHub, key: bytes = b"", begin: int | None = None, **options: Any
) -> tuple[Client, Watcher]:
    client, stream = Client(), {name: options.pop(name) for name in ("ndjson", "previous", "caller") if name in options}
    request = WatchRequest(key, start_revision=begin, **{"prefix": True, **options})
    return client, subscribe(hub, client, request, **stream)


async def write(member: RunningMember, *payloads: bytes) -> int:
    for payload in payloads:
        result = await member.node.propose(payload)
    await settled()
    return result.revision


async def settled() -> None:
    for _ in range(500):
        await asyncio.sleep(0)
