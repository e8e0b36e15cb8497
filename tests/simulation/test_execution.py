"""Checks safety rules 40 (execution on the leader) and 41 (timers and waiting commands) under random faults."""

from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager

import msgspec
import pytest
from tests.simulation.checks.execution import CAPACITY, PAGES, Attempt, History, Link, Operation, PendingTimer, Rows
from tests.simulation.infrastructure.scheduler import Violated, World
from tests.simulation.scenario import opened, run_scenario
from tests.simulation.scenarios.execution import ChainScenario

from oarlock.raft.types import EntryKind

EVENTS = 8_000
SEEDS = range(16)
RESERVE_SEEDS = range(16, 100)  # These run only while a coverage point has not been reached.
POINTS = (
    *(f"execution: {kind} took effect" for kind in ("put", "take", "fill", "arm", "disarm", "ring", "migrate")),
    *("execution: a conflict was requeued", "execution: a leader change discarded parts"),
    *("execution: a command was executed again", "execution: a timer was executed again"),
    *("execution: a round finished late", "execution: a round outlived its term"),
    *("execution: a command with a key was logged unexecuted", "client: retried under its key"),
    *("client: a waiting command succeeded", "client: not_yet", "client: full", "client: unauthenticated"),
    *("client: command_timeout", "log: timer_failed", "log: snapshot_installed"),
)


@pytest.fixture(scope="module")
def reached() -> Counter[str]:
    """The coverage points of the runs in this module so far."""
    return Counter()


@pytest.mark.ci_cases("0", "1", "2", "3")
@pytest.mark.parametrize("seed", SEEDS)
def test_nondeterministic_commands_form_one_serial_history(seed: int, reached: Counter[str]) -> None:
    scenario = run_scenario(seed, EVENTS, kind=ChainScenario)
    assert scenario.clients.acknowledged
    reached += scenario.world.reached


@pytest.mark.long
@pytest.mark.timeout(600)
def test_every_coverage_point_is_reached(reached: Counter[str]) -> None:
    missing = set(POINTS) - set(reached)
    for seed in RESERVE_SEEDS:
        if missing:
            missing -= set(run_scenario(seed, EVENTS, kind=ChainScenario).world.reached)
    assert not missing


def test_a_seed_determines_the_run() -> None:
    first, second = (run_scenario(2, 3_000, kind=ChainScenario).world for _ in range(2))
    assert first.reached["execution: a round finished late"]
    assert (first.fingerprint, first.events) == (second.fingerprint, second.events)


# -- the oracles
# --------------------------------------------------------------------------------------------------------


@contextmanager
def reported_by(oracle: str) -> Iterator[None]:
    with pytest.raises(Violated, match=rf"^\[{oracle}\]"):
        yield


def history_of(*steps: tuple[str, str, int, object]) -> History:
    """Returns a history in which the steps have taken effect as the links "1", "2" and so on."""
    history, head = History(World(0)), ""
    for number, step in enumerate(steps, 1):
        history.executed(Link(str(number), head, *step))
        head = str(number)
    history.position(head)
    return history


PUT, TAKE = ("put", "p", 0, 1), ("take", "t", 0, "p")
ARM, RING = ("arm", "a", 1000, ("key", 500)), ("ring", "a", 1500, "key")


@pytest.mark.parametrize(
    ("oracle", "steps"),
    [
        ("doubled", (PUT, TAKE, PUT)),
        ("doubled", (ARM, RING, RING)),
        ("serial", (TAKE,)),
        ("serial", (("put", "first", 0, 0), PUT, TAKE)),
        ("serial", [("put", f"p{number}", 0, 1) for number in range(CAPACITY + 1)]),
        ("timer", (ARM, ("ring", "a", 1499, "key"))),
        ("timer", (ARM, ("disarm", "d", 1000, "key"), RING)),
        ("timer", (ARM, ("arm", "b", 1000, ("key", 500)), RING)),
    ],
)
def test_oracle_detects_an_impossible_execution(oracle: str, steps: list) -> None:
    history_of(*steps[:-1])
    with reported_by(oracle):
        history_of(*steps)


def test_oracle_detects_two_executions_with_the_same_predecessor() -> None:
    history = history_of(PUT, TAKE)
    history.executed(Link("other", "1", "fill", "f", 0))
    with reported_by("serial"):
        history.position("other")


def test_oracle_detects_a_partly_visible_change() -> None:
    history = history_of(("fill", "f", 0, None))
    history.check_rows("m0", Rows("1", (), ("1",) * PAGES))
    for rows in (Rows("1", (), ("1",) * (PAGES - 1)), Rows("", (), ("1",))):
        with reported_by("atomic"):
            history.check_rows("m0", rows)


@pytest.mark.parametrize(
    ("oracle", "kind", "mark", "attempt"),
    [
        ("outcome", "take", "t", Attempt(2, 3, "not_applied")),
        ("outcome", "take", "t", Attempt(2, 3, "not_yet", "2")),
        ("acknowledged", "take", "t", Attempt(2, 3, "ok", "lost")),
        ("acknowledged", "take", "other", Attempt(2, 3, "ok", "2")),
        ("acknowledged", "take", "other", Attempt(2, 3, "not_yet", "1")),
        ("acknowledged", "put", "other", Attempt(2, 3, "rejected", "1")),
        ("linearizable", "take", "other", Attempt(2, 3, "not_yet", "")),
        ("linearizable", "look", "other", Attempt(2, 3, "ok", "", Rows())),
        ("linearizable", "take", "t", Attempt(-2, -1, "ok", "2")),
    ],
)
def test_oracle_detects_a_wrong_response(oracle: str, kind: str, mark: str, attempt: Attempt) -> None:
    history, put = history_of(PUT, TAKE), Operation("put", "p", attempts=[Attempt(0, 1, "ok", "1")])
    history.check_responses([put, Operation("take", "t", attempts=[Attempt(2, 3, "ok", "2")])])
    with reported_by(oracle):
        history.check_responses([put, Operation(kind, mark, attempts=[attempt])])


@pytest.fixture
def finished() -> Iterator[ChainScenario]:
    with opened(0, kind=ChainScenario) as scenario:
        assert isinstance(scenario, ChainScenario)
        scenario.faults.enabled = []
        scenario.run(1_000)
        yield scenario


def test_oracle_detects_a_timer_that_never_fires(finished: ChainScenario) -> None:
    finished.history.states[-1].timers["lost"] = PendingTimer("lost", 0)
    with reported_by("timer"):
        finished.check_progress()


def test_oracle_detects_a_command_that_makes_no_progress(finished: ChainScenario) -> None:
    for process in finished.processes:
        process.command_delay = lambda: 60.0
    with reported_by("liveness"):
        finished.check_progress()


def test_oracle_detects_a_member_that_lacks_the_last_change(finished: ChainScenario) -> None:
    history = finished.history
    history.executed(Link("last", history.states[-1].rows.head, "fill", "last", 0))
    history.position("last")
    with reported_by("state"):
        finished._compare_states()


def test_oracle_detects_a_new_leader_whose_time_jumps(finished: ChainScenario) -> None:
    oracles = finished.oracles
    last = oracles.witness.entries[oracles.ledger.index, oracles.witness.committed[oracles.ledger.index]][0]
    later = msgspec.structs.replace(last, kind=EntryKind.COMMANDS, term=last.term + 1, time_ms=last.time_ms + 5_000)
    oracles.appended[later.index, later.term] = oracles.appended[last.index, last.term]
    with reported_by("cluster time"):
        oracles._check_cluster_time(later)
