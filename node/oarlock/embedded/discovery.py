"""Finds the cluster of an embedded member, and joins or bootstraps it.

A member with an empty data directory joins any cluster that it finds at the URLs in its `join` list. Two members must
not each bootstrap a cluster, so a member bootstraps in only two cases:

* Its list is empty.
* It is first in the list, and every other member has reported that it does not belong to a cluster.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Sequence
from threading import Event

import httpx

from oarlock.admin.client import AdminClient, http_client
from oarlock.admin.membership_edits import adding, member_of, moving
from oarlock.errors import CallError
from oarlock.event_logging import log
from oarlock.runtime.node import Node
from oarlock.wire.admin_models import State, StatusResponse

PAUSE_SECONDS = 0.5  # the first pause between attempts to find a cluster
MAX_PAUSE_SECONDS = 3.0  # The pause grows to this value, because the other members may be absent for days.
CHANGE_SECONDS = 30.0
JOIN_SECONDS = 3.0  # the limit for one attempt; attempts are repeated until the member stops


class Stopped(Exception):
    """The member is stopping, so the admin call in progress is abandoned."""


def admin_of(urls: Sequence[str], client: httpx.Client, over: Event | None = None) -> AdminClient:
    """Returns an admin client. Its calls block, so run them in a thread. They end soon after `over` is set."""

    def check_stopped() -> None:
        if over is not None and over.is_set():
            raise Stopped

    seconds = CHANGE_SECONDS if over is None else JOIN_SECONDS
    return AdminClient(
        urls, client, seconds, on_pause=check_stopped, on_waiting=lambda why: log.info("leader_awaited", why=why)
    )


def administer(urls: Sequence[str], token: str, call: Callable[[AdminClient], object]) -> None:
    """Runs `call` with an admin client. This function blocks until `call` returns, so run it in a thread."""
    with http_client(token, CHANGE_SECONDS) as client:
        call(admin_of(urls, client))


async def join(node: Node, urls: Sequence[str], token: str, over: Event) -> None:
    """Returns when this member belongs to a cluster, or when `over` is set."""
    client = await asyncio.to_thread(http_client, token, JOIN_SECONDS)  # Loading the CA certificates is slow.
    with client:
        await _join(node, urls, client, over)


async def _join(node: Node, urls: Sequence[str], client: httpx.Client, over: Event) -> None:
    url = node.settings.peer_url
    others = [other for other in urls if other != url]
    pause, said = PAUSE_SECONDS, ""
    while not over.is_set():
        try:
            if await _step(node, url, others, client, over, first=not urls or urls[0] == url):
                return
        except CallError as error:
            if str(error) != said:
                said = str(error)
                log.warning("join_delayed", why=said)
        except Stopped:
            return
        await asyncio.sleep(pause)
        pause = min(pause * 1.2, MAX_PAUSE_SECONDS)


async def _step(node: Node, url: str, others: Sequence[str], client: httpx.Client, over: Event, *, first: bool) -> bool:
    mine = await asyncio.to_thread(admin_of([url], client, over).try_status, url)
    if mine is None or mine.state is State.REPLAYING:
        return False  # The port is not open yet, or the member is replaying its log.
    if mine.state is not State.IDLE:
        return await _stay(mine, client, over)
    admin = admin_of(others, client, over)
    found = await asyncio.gather(*(asyncio.to_thread(admin.status, other) for other in others), return_exceptions=True)
    there = [one for one in found if isinstance(one, StatusResponse)]
    if any(one.cluster_id is not None for one in there):
        await asyncio.to_thread(admin.change, adding([member_of(mine, promote=True)]))
        return True
    if first and len(there) == len(others):
        await node.bootstrap(secrets.token_hex(8), node.machine.name.lower(), 1)
        return True
    refused = next((one for one in found if isinstance(one, CallError)), None)
    if refused is not None:
        raise refused
    return False


async def _stay(mine: StatusResponse, client: httpx.Client, over: Event) -> bool:
    """Handles a member that already has a cluster. If the member's URL has changed, updates the configuration."""
    configuration = mine.configuration
    if configuration is None or mine.state not in (State.PARTICIPATING, State.LAGGING, State.ISOLATED):
        return mine.state is not State.ISOLATED
    known = next((m for m in (*configuration.voters, *configuration.learners) if m.id == mine.node_id), None)
    if known is not None and known.peer_url != mine.peer_url:
        urls = [m.peer_url for m in configuration.voters if m.id != mine.node_id] + [mine.peer_url]
        await asyncio.to_thread(admin_of(urls, client, over).change, moving(member_of(mine, promote=False)))
    return True
