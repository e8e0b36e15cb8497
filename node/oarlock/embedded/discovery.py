"""Finds the cluster of an embedded member, and joins or bootstraps it.

A member with an empty data directory joins any cluster that it finds at the URLs in its `join` list. Two members must
not each bootstrap a cluster, so a member bootstraps in only two cases:

* The `join` list is empty.
* The member is first in the list, and every other member has reported that it does not belong to a cluster.

A member with `bootstrap=False` never bootstraps. It stays Idle until an administrator bootstraps a cluster, either on
this member or on another one.
"""

from __future__ import annotations

import asyncio
import secrets
from collections.abc import Callable, Sequence
from threading import Event

import httpx

from oarlock.admin.client import AdminClient, http_client
from oarlock.admin.membership_edits import add_learners, member_of, update_urls
from oarlock.errors import CallError, WrongEndpoint
from oarlock.event_logging import log
from oarlock.runtime.errors import RequestError
from oarlock.runtime.node import Node
from oarlock.wire.admin_models import State, StatusResponse

PAUSE_SECONDS = 0.5  # the first pause between attempts to find a cluster
MAX_PAUSE_SECONDS = 3.0  # The pause grows to this value, because the other members may be absent for days.
CHANGE_SECONDS = 30.0
JOIN_SECONDS = 3.0  # the limit for one attempt; attempts are repeated until the member stops
_REJECTIONS = ("member_refused", "address_taken", "tombstoned")


class Stopped(Exception):
    """The member is stopping, so the admin call in progress is abandoned."""


def admin_of(urls: Sequence[str], client: httpx.Client, over: Event | None = None) -> AdminClient:
    """Returns an admin client.

    Its calls block, so run them in a thread. The calls end soon after the event `over` is set.
    """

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


class Discovery:
    """Joins one member to the cluster at `urls`. It stops trying when the event `over` is set.

    If the latest attempt failed with an error that only an administrator can fix, `obstacle` describes that error.
    """

    def __init__(self, urls: Sequence[str], over: Event, *, bootstrap: bool) -> None:
        self._urls, self._over, self._bootstrap = urls, over, bootstrap
        self.obstacle = ""

    @property
    def waiting_for(self) -> str:
        """Explains why the member has not joined yet."""
        if self.obstacle:
            return self.obstacle
        if not self._bootstrap:
            return "it has `bootstrap=False`, so it is waiting for `oarlock cluster bootstrap` or an existing cluster"
        return "it is waiting for the other members in its `join` list"

    async def join(self, node: Node) -> bool:
        """Keeps trying to join or bootstrap a cluster, and returns True once the member belongs to one.

        Returns False if the event `over` is set first. Raises CallError if the CA file cannot be used.
        """
        # Loading the CA certificates is slow.
        client = await asyncio.to_thread(http_client, node.settings.token, JOIN_SECONDS)
        pause, logged = PAUSE_SECONDS, ""
        with client:
            while not self._over.is_set():
                try:
                    joined = await self._step(node, client)
                except (CallError, RequestError) as error:
                    self.obstacle = str(error) if _needs_administrator(error) else ""
                    if str(error) != logged:
                        logged = str(error)
                        log.warning("join_delayed", why=logged)
                except Stopped:
                    break
                else:
                    self.obstacle = ""
                    if joined:
                        return True
                await asyncio.sleep(pause)
                pause = min(pause * 1.2, MAX_PAUSE_SECONDS)
        return False

    async def _step(self, node: Node, client: httpx.Client) -> bool:
        url, over = node.settings.peer_url, self._over
        try:
            mine = await asyncio.to_thread(admin_of([url], client, over).status, url)
        except WrongEndpoint as error:
            raise WrongEndpoint(f"this member is not served at its own `url`: {error}") from None
        except CallError:
            return False  # The port is not open yet.
        if mine.node_id != node.node_id:
            raise WrongEndpoint(
                f"a different member, {mine.node_id}, responds at {url}; give each member its own `url`"
            )
        if mine.state is State.REPLAYING:
            return False
        if mine.state is not State.IDLE:
            return await _stay(mine, client, over)
        others = [other for other in self._urls if other != url]
        admin = admin_of(others, client, over)
        found = await asyncio.gather(*(asyncio.to_thread(admin.status, one) for one in others), return_exceptions=True)
        there = [one for one in found if isinstance(one, StatusResponse)]
        if any(one.cluster_id is not None for one in there):
            await asyncio.to_thread(admin.change, add_learners([member_of(mine, promote=True)]))
            return True
        first = not self._urls or self._urls[0] == url
        if self._bootstrap and first and len(there) == len(others):
            await node.bootstrap(secrets.token_hex(8), node.machine.name.lower(), 1)
            return True
        if errors := [one for one in found if isinstance(one, CallError)]:
            raise max(errors, key=_needs_administrator)
        return False


def _needs_administrator(error: Exception) -> bool:
    if isinstance(error, WrongEndpoint):
        return True
    problem = error.problem if isinstance(error, CallError) else {}
    return problem.get("code") in _REJECTIONS and not problem.get("retryable")


async def _stay(mine: StatusResponse, client: httpx.Client, over: Event) -> bool:
    """Updates this member's URL in the cluster's configuration if the URL has changed since the member joined."""
    configuration = mine.configuration
    if configuration is None or mine.state not in (State.PARTICIPATING, State.LAGGING, State.ISOLATED):
        return mine.state is not State.ISOLATED
    known = next((m for m in (*configuration.voters, *configuration.learners) if m.id == mine.node_id), None)
    if known is not None and known.peer_url != mine.peer_url:
        urls = [m.peer_url for m in configuration.voters if m.id != mine.node_id] + [mine.peer_url]
        await asyncio.to_thread(admin_of(urls, client, over).change, update_urls(member_of(mine, promote=False)))
    return True
