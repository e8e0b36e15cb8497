"""Tests paging through an index, and reading an index after changes in place."""

import random
from dataclasses import dataclass
from itertools import islice
from urllib.parse import quote

import pytest
from structlog.testing import capture_logs

from oarlock import Index, Machine, MachineError, Page, Rejected, Table, command, query
from oarlock.codec import Codec
from oarlock.testing import LocalMember
from oarlock.typed.indexes import index as indexes
from oarlock.typed.indexes.index_key_types import key_type


@dataclass
class Job:
    state: str | None = "ready"
    rank: int = 1


def run(body, count=5, key=lambda job: job.state):
    """Runs `body` as a command on `count` stored jobs, checks the stored index, and returns the result."""

    class Jobs(Machine):
        jobs: Table[int, Job]
        index = Index("jobs", key)

        @command
        def fill(self) -> None:
            self.jobs.update({number: Job() for number in range(count)})

        @command
        def work(self):
            return body(self)

    with LocalMember(Jobs) as member:
        member.do(Jobs.fill)
        result = member.do(Jobs.work)
        with member.read() as state:
            assert list(state.index) == in_order(state.jobs, key)
    return result


def in_order(jobs, key):
    return [number for _, number in sorted((key(job), n) for n, job in jobs.items() if key(job) is not None)]


def take(state):
    number, job = next(state.index.matching("ready"))
    job.state = "running"
    return number


@pytest.mark.parametrize("seed", range(5))
def test_an_index_reflects_assignments_and_changes_through_old_references(seed):
    def body(state):
        rng, held = random.Random(seed), dict(state.jobs.items())
        for _ in range(200):
            number, value, action = rng.randrange(30), rng.choice(["ready", "done", None]), rng.random()
            if action < 0.2 or number not in held:
                state.jobs[number] = held[number] = Job(value)
            elif action < 0.3:
                del state.jobs[number], held[number]
            else:
                held[number].state = value
            expected = in_order(held, lambda job: job.state)
            if rng.random() < 0.4:
                assert len(state.index) == len(expected)
            if rng.random() < 0.2:
                assert list(state.index) == expected

    run(body, 30)


def test_an_iteration_skips_a_row_that_has_stopped_matching():
    def body(state):
        rows = state.index.matching("ready")
        next(rows)
        state.jobs[2].state = "done"
        return [number for number, _ in rows]

    assert run(body) == [1, 3, 4]


def test_a_loop_that_moves_rows_forward_in_place_visits_each_row_once():
    def body(state):
        visited = []
        for number, job in islice(state.index.items(), 20):
            job.rank += 10
            assert job.rank in state.index
            visited.append(number)
        return visited

    assert run(body, key=lambda job: job.rank) == [0, 1, 2, 3, 4]


def test_an_index_function_must_accept_only_the_final_value_of_a_row():
    def body(state, final_rank):
        state.jobs[3].rank = 0
        state.index.first()
        state.jobs[3].rank = final_rank
        return state.index.first()[0]

    assert run(lambda state: body(state, 2), key=lambda job: 1 / job.rank) == 3
    with pytest.raises(MachineError, match="ZeroDivisionError"):
        run(lambda state: body(state, 0), key=lambda job: 1 / job.rank)


@pytest.mark.slow
def test_the_checks_of_a_large_batch_grow_linearly(monkeypatch):
    monkeypatch.setattr(indexes, "MAX_ROW_CHECKS", 100)
    calls = []

    def body(state):
        return [take(state) for _ in range(500)], len(list(state.index.matching("running")))

    assert run(body, 500, lambda job: calls.append(1) or job.state) == [list(range(500)), 500]
    assert len(calls) < 50 * 500


def after_the_limit(monkeypatch, body):
    """Runs `body` with a reference to job 0, which the reads of the index no longer check."""
    monkeypatch.setattr(indexes, "MAX_ROW_CHECKS", 1)

    def work(state):
        held = list(state.jobs.values())
        assert not any("absent" in state.index for _ in range(3))
        return body(state, held[0])

    return run(work, 50)


@pytest.mark.parametrize(
    ("value", "read"),
    [
        ("done", lambda state: "done" in state.index),
        ("done", lambda state: state.index["done"]),
        ("done", lambda state: ["done" in state.index, state.jobs[0].rank, "done" in state.index]),
        ("done", lambda state: state.index.first()[0]),
        (None, lambda state: len(state.index)),
    ],
)
def test_a_command_fails_if_a_partial_read_has_missed_a_change(monkeypatch, value, read):
    with pytest.raises(MachineError, match="may have missed a row"):
        after_the_limit(monkeypatch, lambda state, job: setattr(job, "state", value) or read(state))


def test_partial_reads_that_are_correct_are_only_logged(monkeypatch):
    def body(state, job):
        state.jobs[1].state = "done"
        job.state = "done"
        state.jobs[0] = job
        return [number for number, _ in state.index.matching("done")]

    with capture_logs() as events:
        assert after_the_limit(monkeypatch, body) == [0, 1]
    assert "index_checks_limited" in [event["event"] for event in events]
    assert after_the_limit(monkeypatch, lambda state, job: setattr(job, "state", "other") or len(state.index)) == 50


def annotated(job) -> tuple[str, int]:
    return str(job.state), abs(job.rank)


@pytest.mark.parametrize(
    ("key", "prefix"),
    [
        (lambda job: (job.state, -job.rank), "ready"),
        (lambda job: (job.state, job.rank), ("ready", "1")),
        (lambda job: (job.rank, len(job.state)) if job.state == "ready" else None, ("1",)),
        (lambda job: job.state, ("ready",)),
        (annotated, (1,)),
    ],
)
def test_an_index_prefix_of_the_wrong_type_raises_type_error(key, prefix):
    with pytest.raises(MachineError) as failed:
        run(lambda state: state.index.first(prefix=prefix), 0, key)
    assert "cannot start with a prefix" in str(failed.value.__cause__)


@pytest.mark.parametrize(
    ("key", "prefix"),
    [
        (lambda job: (job.state, job.rank), (None, 1.0)),
        (lambda job: (job.state if job.rank else job.rank, 1), (0,)),
        (lambda job: (job.rank,) if job.rank else "none", "n"),
        (lambda job: (job.state or 0,), (0,)),
        (lambda job: (str(job.rank), job.state.count("a")), ("2", 1)),
        (lambda job: (job.state,) * 2, ("a", "a")),
    ],
)
def test_an_index_prefix_that_could_select_rows_is_accepted(key, prefix):
    assert run(lambda state: state.index.first(prefix=prefix), 1, key) is None


def test_a_string_method_keeps_the_type_of_an_index_key():
    assert key_type(lambda text: text.strip(" ").lower(), Codec(str, "texts").root) is str


class Tickets(Machine):
    tickets: Table[str, str]
    by_state = Index("tickets", lambda state: state)
    other = Index("tickets", lambda state: state)

    @command
    def replace(self, tickets: dict[str, str]) -> None:
        self.tickets.clear()
        self.tickets.update(tickets)

    @query
    def open(self, after: str | None = None, limit: int = 2, reverse: bool = False) -> Page[str, str]:
        return self.by_state.page(matching="open", after=after, limit=limit, reverse=reverse)


OPEN = ["a", "a\0", "b", "c"]


@pytest.fixture
def tickets():
    with LocalMember(Tickets) as member:
        member.do(Tickets.replace, dict.fromkeys(OPEN, "open") | {"w": "done", "x": "done", "y": "opened"})
        yield member


@pytest.mark.parametrize("reverse", [False, True])
@pytest.mark.parametrize("limit", [1, 2, 3, 4, 1 << 70])
def test_pages_return_each_row_with_an_equal_index_key_once(tickets, limit, reverse):
    pages = [tickets.query(Tickets.open, None, limit, reverse)]
    while (cursor := pages[-1].cursor) and len(pages) < 10:
        assert quote(cursor, safe="") == cursor
        pages.append(tickets.query(Tickets.open, cursor, limit, reverse))
    keys = sorted(OPEN, reverse=reverse)
    assert [[key for key, _ in page.items] for page in pages] == [keys[n : n + limit] for n in range(0, 4, limit)]


def test_a_cursor_outlives_its_row(tickets):
    cursor = tickets.query(Tickets.open).cursor
    tickets.do(Tickets.replace, dict.fromkeys(["A", "aa"], "open"))
    assert tickets.query(Tickets.open, cursor) == Page([("aa", "open")], None)


def test_a_cursor_cannot_widen_the_range_of_a_query(tickets):
    with tickets.read() as state:
        cursor = state.by_state.page(limit=1).cursor
    assert tickets.query(Tickets.open, cursor) == tickets.query(Tickets.open)


def test_an_invalid_cursor_or_limit_is_rejected(tickets):
    with tickets.read() as state:
        own, foreign = state.by_state.page(limit=1).cursor, state.other.page(limit=1).cursor
    for cursor, limit in [(foreign, 1), (own[:-1], 1), ("", 1), ("é", 1), ("A" * 5000, 1), (None, 0)]:
        with pytest.raises(Rejected) as rejected:
            tickets.query(Tickets.open, cursor, limit)
        assert rejected.value.code == "invalid_page"
