"""Tests paging through an index, and reading an index after changes in place."""

from __future__ import annotations

import random
from dataclasses import dataclass
from itertools import islice
from urllib.parse import quote

import pytest

from oarlock import Index, Machine, MachineError, Page, Rejected, Table, command, query
from oarlock.testing import LocalMember
from oarlock.typed import indexes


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


def test_the_checks_of_a_large_batch_grow_linearly(monkeypatch):
    monkeypatch.setattr(indexes, "MAX_ROW_CHECKS", 100)
    calls = []

    def body(state):
        return [take(state) for _ in range(500)], len(list(state.index.matching("running")))

    assert run(body, 500, lambda job: calls.append(1) or job.state) == [list(range(500)), 500]
    assert len(calls) < 50 * 500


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
