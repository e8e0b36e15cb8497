"""Runs `Board` on a member in the test's process, with a hub for live queries and subscribers that record results."""

import json
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

from tests.support.board_machine import Board
from tests.support.in_process_member import RunningMember, running_member, until

from oarlock.service.auth import ANONYMOUS, Caller
from oarlock.service.consensus import Consensus
from oarlock.service.live.hub import LiveQueryHub
from oarlock.service.live.subscriptions import QueryResult, Subscription
from oarlock.service.machines.calls import MachineCalls
from oarlock.typed import TypedMachine


class Recorder:
    """Implements `QuerySubscriber`."""

    subscription: Subscription

    def __init__(self) -> None:
        self.paused = False
        self.results: list[QueryResult] = []
        self.progress: list[int] = []
        self.error: Any = None
        self._resumed: Callable[[], None] = lambda: None

    @property
    def values(self) -> list[Any]:
        return [json.loads(result.data) for result in self.results]

    def resume(self) -> None:
        self.paused = False
        self._resumed()

    def on_resume(self, callback: Callable[[], None]) -> None:
        self._resumed = callback

    def send(self, result: QueryResult) -> bool:
        self.results.append(result)
        return True

    def send_progress(self, revision: int) -> None:
        self.progress.append(revision)

    def fail(self, error: Exception) -> None:
        self.error = error


class LiveBoard:
    def __init__(self, member: RunningMember, machine: TypedMachine) -> None:
        self.member, self.node, self.metrics = member, member.node, member.node.metrics
        self.hub = LiveQueryHub(MachineCalls(Consensus(member.node, 20), machine))

    def watch(self, query: str, /, caller: Caller = ANONYMOUS, heartbeat: float = 0, **arguments: Any) -> Recorder:
        recorder = Recorder()
        recorder.subscription = self.hub.subscribe(caller, Board._queries[query], arguments, recorder, heartbeat)
        return recorder

    async def do(self, command: str, /, **arguments: Any) -> None:
        response = await self.member.client.post(f"/v1/commands/{command}", json=arguments)
        assert response.is_success, response.text

    async def query(self, query: str, /, **arguments: Any) -> Any:
        response = await self.member.client.post(f"/v1/queries/{query}", json=arguments)
        return response.raise_for_status().json()["result"]

    async def settled(self) -> None:
        """Waits until the hub has nothing left to evaluate or send."""
        hub, evaluator = self.hub, self.hub._evaluator
        await until(
            self.node, lambda: not (hub._sending or evaluator._due or evaluator._running or evaluator._throttled)
        )


@asynccontextmanager
async def live_board(directory: Path) -> AsyncIterator[LiveBoard]:
    machine = TypedMachine(Board)
    async with running_member(directory, machine=machine) as member:
        board = LiveBoard(member, machine)
        await until(member.node, lambda: member.node.environment.class_version and board.node.ready)
        await board.do("note", name="started", text="yes")
        yield board
