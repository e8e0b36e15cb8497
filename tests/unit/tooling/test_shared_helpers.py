"""The shared wait and metric helpers fail when they should, and report why."""

import asyncio

import pytest
from tests.support.metrics import metric
from tests.support.waiting import async_wait_until, wait_until


def test_wait_returns_the_first_true_result_or_reports_the_last_result() -> None:
    assert wait_until([7, None, 0].pop, interval=0) == 7
    with pytest.raises(TimeoutError, match=r"last result: \[\]\)\. the log"):
        wait_until(list, lambda: "the log", seconds=0)


def test_wait_ignores_only_the_given_exceptions() -> None:
    with pytest.raises(TimeoutError, match="last result: IndexError"):
        wait_until([].pop, seconds=0, ignore=(IndexError,))
    with pytest.raises(IndexError):
        wait_until([].pop, ignore=(KeyError,))


async def test_async_wait_awaits_results_and_interrupts_a_condition_that_hangs() -> None:
    results = [7, 0]
    assert await async_wait_until(lambda: asyncio.sleep(0, results.pop()), interval=0) == 7
    with pytest.raises(TimeoutError, match=r"last result: \[\]"):
        await async_wait_until(list, seconds=0)
    with pytest.raises(TimeoutError, match="the event"):
        await async_wait_until(asyncio.Event().wait, "the event", seconds=0)


async def test_async_wait_passes_on_a_timeout_of_the_condition() -> None:
    with pytest.raises(TimeoutError, match="inner"):
        await async_wait_until(lambda: wait_until(list, "inner", seconds=0))


def test_metric_matches_complete_names_and_prefixes_of_labels() -> None:
    text = '# HELP calls Calls\ncalls{code="a b"} 1.0\ncalls{code="c"} 2.0\ncalls_open 4.0\n'
    assert [metric(text, series) for series in ("calls", 'calls{code="a', "calls_open")] == [3, 1, 4]
    assert metric(text, "call", required=False) == 0
    with pytest.raises(AssertionError, match="call is not exported"):
        metric(text, "call")
