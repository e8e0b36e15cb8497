"""Runs the real `oarlock cluster bootstrap` against simulated members, one request at a time.

Each run has a thread, which works only while the test waits for it, so the test chooses the order of all requests.
"""

import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from queue import SimpleQueue
from typing import Any
from unittest.mock import patch

import httpx
from fastapi import FastAPI
from tests.simulation.infrastructure.process import LIMITS, Process
from tests.simulation.scripted import ScriptedCluster, running_cluster

from oarlock.admin_client.client import POLL_SECONDS, AdminClient
from oarlock.api.admin.routes import admin_app
from oarlock.api.counters import HttpCounts
from oarlock.api.limits import Limits
from oarlock.api.peer_port import PeerApp
from oarlock.cli.cluster import command, protection
from oarlock.errors import CallError
from oarlock.runtime.node import Node

TIMEOUT_SECONDS = 15.0
_apps: list[FastAPI] = []


def _shared_admin_app(node: Node, limits: Limits) -> FastAPI:
    """All members use one application in turn, because FastAPI builds it slowly and never frees it."""
    if not _apps:
        _apps.append(admin_app(node, limits))
    _apps[0].state.node = node
    return _apps[0]


class Run(threading.Thread):
    """One command. `waits_for` is its next request, or the seconds of its next pause, or None once it has ended."""

    def __init__(self, cluster: ScriptedCluster, listed: Sequence[int], **options: Any) -> None:
        super().__init__(daemon=True)
        self.cluster, self.options = cluster, {"plaintext": True, "no_auth": True} | options
        self.listed = [cluster.members[number] for number in listed]
        self.error: BaseException | None = None
        self.has_crashed: Callable[[], bool] = lambda: False  # ends the wait for a member's response
        self._paused_seconds = 0.0
        self._asked: SimpleQueue[Any] = SimpleQueue()
        self._replies: SimpleQueue[Any] = SimpleQueue()
        self.start()
        self.waits_for = self._asked.get()

    def run(self) -> None:
        try:
            command.bootstrap(None, Path(), [member.peer_url for member in self.listed], **self.options)
        except BaseException as error:
            self.error = error
        self._asked.put(None)

    def connect(self, urls: Sequence[str]) -> AdminClient:
        admin = AdminClient(urls, httpx.Client(transport=httpx.MockTransport(self._ask)), 10 * TIMEOUT_SECONDS)
        admin.pause = lambda: self._ask(POLL_SECONDS)
        return admin

    def _ask(self, wanted: object) -> Any:
        self._asked.put(wanted)
        if isinstance(reply := self._replies.get(), BaseException):
            raise reply
        return reply

    def reply(self, reply: object) -> None:
        self._replies.put(reply)
        self.waits_for = self._asked.get()
        if self.error is not None and not isinstance(self.error, (CallError, KeyboardInterrupt)):
            raise self.error

    def step(self) -> None:
        if isinstance(self.waits_for, httpx.Request):
            self.reply(self._send(self.waits_for))
        elif self.waits_for is not None:
            self.cluster.world.run(100_000, self.waits_for, self.has_crashed)
            self._paused_seconds += self.waits_for
            self.reply(self._paused_seconds < TIMEOUT_SECONDS)

    def advance(self, changes: float = float("inf")) -> Run:
        """Sends that many changes, and the reads on which the next change is based. By default, runs to the end."""
        while self.waits_for is not None and not self.has_crashed():
            changes -= isinstance(self.waits_for, httpx.Request) and self.waits_for.method != "GET"
            if changes < 0:
                break
            self.step()
        return self

    def interrupt(self) -> None:
        if self.waits_for is not None:
            self.reply(KeyboardInterrupt())

    def _send(self, request: httpx.Request) -> httpx.Response | httpx.HTTPError:
        member = self.cluster.network.processes[request.url.host]
        request.headers["authorization"] = f"Bearer {member.node.settings.token}"

        async def exchange() -> httpx.Response:
            response = await httpx.ASGITransport(PeerApp(member.node, LIMITS, HttpCounts())).handle_async_request(
                request
            )
            return httpx.Response(response.status_code, headers=response.headers, content=await response.aread())

        task = member.loop.create_task(exchange())
        self.cluster.until(lambda: task.done() or self.has_crashed(), 20 * TIMEOUT_SECONDS)
        return httpx.ReadError("the member has crashed") if self.has_crashed() else task.result()


@contextmanager
def idle_members(size: int, seed: int = 1) -> Iterator[ScriptedCluster]:
    with (
        patch.object(command, "connect_admin", lambda urls, *_, **__: threading.current_thread().connect(urls)),
        patch.object(command, "is_on_command_line", lambda *_: True),
        patch.object(protection, "check_token", lambda _: None),
        patch.object(ScriptedCluster, "bootstrap", lambda _: None),
        patch("oarlock.api.admin.routes.admin_app", _shared_admin_app),
        running_cluster(seed, size, pod_uid="") as cluster,
    ):
        start(cluster, *cluster.members)
        yield cluster


def start(cluster: ScriptedCluster, *members: Process) -> None:
    for member in members:
        member.start()
    cluster.until(lambda: all(member.node is not None and member.node.driver is not None for member in members))


def restart_empty(cluster: ScriptedCluster, *members: Process) -> None:
    for member in members:
        member.kill()
        member.swap_disk(None)
    start(cluster, *members)


def writable_clusters(cluster: ScriptedCluster) -> dict[str, set[str]]:
    """Sends a write to each member. Returns the node IDs of the voters of each cluster that acknowledges it."""
    writable: dict[str, set[str]] = {}
    for member in cluster.members:
        if member.up and cluster.call(member, "PUT", "/v1/kv/key", b"value").status in (200, 201):
            voters = member.node.driver.core.placed.configuration.voters
            writable.setdefault(member.node.cluster_id, set()).update(voter.id for voter in voters)
    return writable


def node_ids(members: Sequence[Process]) -> set[str]:
    return {member.node.node_id for member in members}
