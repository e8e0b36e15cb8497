"""Tests the harness that interrupts a procedure at each await."""

import asyncio

import pytest
from tests.support.awaits import every_await


async def step(done: list[str], name: str) -> None:
    await asyncio.sleep(0)
    done.append(name)


async def procedure(done: list[str]) -> None:
    await step(done, "a")
    try:
        for name in "bc":
            await step(done, name)
    except OSError:
        done.append("!")
    await step(done, "d")


@pytest.mark.parametrize(
    ("action", "expected"),
    [("cancel", ["", "a", "abc", "abcd"]), ("fail", ["", "a!d", "abc", "abcd"]), ("resume", ["abcd"] * 4)],
)
async def test_each_await_is_interrupted_once(action: str, expected: list[str]) -> None:
    runs = []
    for stop in every_await():
        done: list[str] = []
        task = asyncio.create_task(stop.watch(procedure(done)))
        for _ in range(10):
            await asyncio.sleep(0)
        assert task.done() != stop.reached.is_set()
        if action == "cancel":
            task.cancel()
        else:
            stop.resume(OSError() if action == "fail" else None)
        stop.resume()  # This must not undo the interruption.
        await asyncio.gather(task, return_exceptions=True)
        runs.append("".join(done))
    assert runs == expected


def test_procedure_that_is_never_watched_is_reported() -> None:
    with pytest.raises(AssertionError, match="only these awaits"):
        list(every_await())
