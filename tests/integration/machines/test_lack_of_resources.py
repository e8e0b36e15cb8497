"""A lack of resources fails one call of a custom state machine with a retryable error, and never halts its member."""

import asyncio
import threading
from collections.abc import AsyncIterator
from pathlib import Path
from typing import NoReturn
from unittest.mock import patch

import httpx
import lmdb
import pytest
from tests.support.in_process_member import RunningMember, running_member, until
from tests.support.mounted_member import mounted_member
from tests.support.reader_slots import no_reader_slots

from oarlock import Machine, NotYet, Value, command, query
from oarlock.client import uuid7
from oarlock.errors import Error
from oarlock.service.live.evaluator import Evaluator
from oarlock.typed import TypedMachine
from oarlock.typed.execution.executor import TypedExecutor

OVERLOADED = (429, "overloaded", True, "not_applied")
UNAVAILABLE_BYTES = 1 << 60
sizes = [0]


class Counter(Machine):
    total: Value[int] = Value(0)

    @command
    def add(self) -> int:
        self.total.set(self.total.get() + 1)
        return self.total.get()

    @command
    def allocate(self) -> int:
        self.total.set(self.total.get() + 100)
        return len(bytes(sizes[0]))

    @command
    def take(self) -> None:
        if not self.total.get():
            raise NotYet

    @query
    def get(self) -> int:
        return self.total.get() + len(bytes(sizes[0]))


def fail(*_: object) -> NoReturn:
    raise MemoryError


def problem_of(response: httpx.Response) -> tuple[int, str, bool, str]:
    problem = response.json()
    return response.status_code, problem["code"], problem["retryable"], problem["outcome"]


async def run(member: RunningMember, name: str, query: str = "", **headers: str) -> httpx.Response:
    return await member.client.post(f"/v1/commands/{name}{query}", json={}, headers=headers)


async def total(member: RunningMember) -> httpx.Response:
    return await member.client.post("/v1/queries/get", json={})


@pytest.fixture
async def member(tmp_path: Path) -> AsyncIterator[RunningMember]:
    async with running_member(tmp_path, machine=TypedMachine(Counter)) as running:
        yield running


async def test_call_that_runs_out_of_memory_fails_alone_and_can_be_retried(member: RunningMember) -> None:
    key = {"idempotency-key": uuid7()}
    with patch(f"{__name__}.sizes", [UNAVAILABLE_BYTES]):
        before, failed, after = await asyncio.gather(
            run(member, "add"), run(member, "allocate", **key), run(member, "add")
        )
        assert problem_of(failed) == problem_of(await total(member)) == OVERLOADED
    assert (before.json()["result"], after.json()["result"]) == (1, 2)
    assert (await run(member, "allocate", **key)).is_success
    assert (await total(member)).json()["result"] == 102


async def test_calls_fail_while_there_is_no_reader_slot(member: RunningMember) -> None:
    assert (await run(member, "add")).is_success
    await asyncio.sleep(0.05)
    with no_reader_slots(member.node.environment):
        for _ in range(2):
            assert problem_of(await run(member, "add")) == problem_of(await total(member)) == OVERLOADED
    assert (await run(member, "add")).json()["result"] == 2


async def test_command_fails_if_its_thread_cannot_start(member: RunningMember) -> None:
    member.node.driver.execution._thread.close()
    with patch.object(threading.Thread, "start", side_effect=RuntimeError("can't start new thread")):
        assert problem_of(await run(member, "add")) == OVERLOADED
    assert (await run(member, "add")).json()["result"] == 1


@pytest.mark.parametrize(("error", "code"), [(MemoryError, "overloaded"), (ValueError, "internal")])
async def test_failed_round_rejects_its_commands(member: RunningMember, error: type[Exception], code: str) -> None:
    with patch.object(TypedExecutor, "run", side_effect=error):
        assert problem_of(await run(member, "add"))[1::2] == (code, "not_applied")
    assert (await run(member, "add")).json()["result"] == 1


async def test_executed_command_is_logged_once_there_is_memory(member: RunningMember) -> None:
    with patch("oarlock.runtime.custom.commands.pipeline.encode_batch", side_effect=MemoryError) as encode:
        adding = asyncio.create_task(run(member, "add"))
        await until(member.node, lambda: encode.call_count > 1)
    assert (await adding).json()["result"] == 1


async def test_waiting_command_is_retried_if_the_leader_cannot_examine_it(member: RunningMember) -> None:
    waiting = asyncio.create_task(run(member, "take", "?wait_seconds=100"))
    await until(member.node, lambda: member.node.driver.execution._pipeline.executor.waits)
    with patch.object(TypedExecutor, "wakes", fail):
        assert (await run(member, "add")).is_success
        assert (await asyncio.wait_for(waiting, 10)).is_success


async def test_failure_of_lmdb_in_a_round_halts_the_member(member: RunningMember) -> None:
    with patch.object(member.node.driver, "_halt_on_error") as halt:
        with patch.object(TypedExecutor, "run", side_effect=lmdb.PanicError):
            adding = asyncio.create_task(run(member, "add"))
            await until(member.node, lambda: halt.called)
        member.node.driver.halt()
    assert not (await adding).is_success


async def test_embedded_member_reports_a_lack_of_resources(tmp_path: Path) -> None:
    async with mounted_member(tmp_path, Counter) as (member, _):
        await member.do(Counter.add)

        async def read() -> None:
            async with member.read():
                pass

        with no_reader_slots(member._runner.running_node().environment):
            for call in (read(), member.query(Counter.get)):
                with pytest.raises(Error) as raised:
                    await call
                assert (raised.value.code, raised.value.retryable) == ("overloaded", True)

        results = aiter(member.watch_query(Counter.get))
        assert await anext(results) == 1
        with patch.object(Evaluator, "applied", fail):  # The live query must not keep its outdated result.
            await member.do(Counter.add)
        assert await asyncio.wait_for(anext(results), 10) == 2
        await results.aclose()
