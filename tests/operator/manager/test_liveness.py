"""Which states of watches and background tasks make the operator restart."""

import asyncio
import itertools

import pytest
from tests.operator.manager.support import LoopHarness

from oarlock_operator.manager.liveness import REJECTED_SECONDS, SILENT_SECONDS, WatchHealth, supervise
from oarlock_operator.manager.watches import Backoffs
from oarlock_operator.settings import MustRestart


@pytest.mark.parametrize(
    ("statuses", "dead", "rejected"),
    [
        ((200, 200, 200), False, False),
        ((200, 403, 0), True, True),
        ((200, 401, 401), True, True),
        ((200, 403, 200), False, False),
        ((200, 200, 403), False, True),
        ((200, 0, 0, 500, 429), False, False),
        ((403, 403, 403), False, True),
    ],
)
def test_only_a_lasting_rejection_of_a_watch_that_worked_is_fatal(
    statuses: tuple[int, ...], dead: bool, rejected: bool
) -> None:
    now = 0.0
    watches = WatchHealth(lambda: now)
    watches.expect(["pods"])
    for status in statuses:
        now += REJECTED_SECONDS + 1
        watches.record("pods", status)
    assert bool(watches.dead()) == dead
    now += REJECTED_SECONDS + 1
    assert bool(watches.rejected(["pods"])) == rejected


def test_a_watch_that_is_never_requested_again_is_dead() -> None:
    now = 0.0
    watches = WatchHealth(lambda: now)
    watches.expect(["pods", "raftusers"])
    now += SILENT_SECONDS + 1
    watches.record("pods", 200)
    assert watches.dead() == "the watch of raftusers has stopped"


@pytest.mark.parametrize("how", ["returns", "raises", "is cancelled"])
async def test_a_background_task_that_ends_restarts_the_operator(how: str) -> None:
    async def background() -> None:
        if how != "returns":
            raise RuntimeError("a bug") if how == "raises" else asyncio.CancelledError

    main = asyncio.create_task(asyncio.sleep(600))
    with pytest.raises(MustRestart, match="the task 'pulse'"):
        await supervise(main, [asyncio.create_task(background(), name="pulse")])
    main.cancel()


async def test_a_loop_whose_task_was_cancelled_is_stale_immediately() -> None:
    harness = LoopHarness(60.0)
    harness.loops.cluster_seen("ns", "a", "uid-1", 1)
    await harness.made[0].passed(1)
    (task,) = [one for one in asyncio.all_tasks() if one.get_name() == "cluster ns/a"]
    task.cancel()
    await asyncio.wait([task])
    assert harness.loops.stale() == ["ns/a"]


def test_a_deleted_namespace_fails_no_probe_while_another_namespace_works() -> None:
    now = 0.0
    watches = WatchHealth(lambda: now, ["a", "b"])
    watches.expect(["pods"])
    for namespace, status in (("a", 200), ("b", 200), ("b", 403), ("a", 403)):
        assert (watches.dead(), watches.rejected(["pods"])) == ("", "")
        watches.record("pods", status, namespace)
        now += REJECTED_SECONDS + 1
    assert "status 403" in watches.dead()


def test_a_rejected_watch_can_be_retried_for_days() -> None:
    assert max(itertools.islice(Backoffs(), 10_000)) <= 30
