"""Checks live queries and waiting commands for faults that were reported for similar systems.

The docstring of each test names the report.
"""

import time
from concurrent.futures import ThreadPoolExecutor

import pytest
from tests.integration.support.threaded_members import PATIENCE_SECONDS, cluster

from oarlock import Index, Machine, NotYet, Table, command, query


class Scores(Machine):
    scores: Table[str, int]
    by_score = Index("scores", lambda score: score)

    @command
    def put(self, name: str, score: int, seconds: float | None = None) -> None:
        self.scores[name] = score
        if seconds is not None:
            self.context.after(seconds, Scores.remove, name)

    @command
    def remove(self, name: str) -> None:
        del self.scores[name]

    @command
    def claim(self, name: str) -> int:
        if self.scores.get(name, 0) >= 0:
            raise NotYet
        return self.scores.pop(name)

    @query
    def best(self, excluded: str = "") -> list[str]:
        return [name for name, _ in self.by_score.items(reverse=True, limit=1) if name != excluded]


@pytest.fixture
def member(tmp_path, pool):
    with cluster(tmp_path, 1, machine=Scores) as (running,):
        yield running


@pytest.fixture
def pool():
    with ThreadPoolExecutor() as executor:
        yield executor


@pytest.fixture
def following(pool):
    return lambda watch: pool.submit(next, watch).result(PATIENCE_SECONDS)


def test_a_live_query_notices_a_filtered_row_that_displaces_its_result(member, following):
    """https://github.com/rethinkdb/rethinkdb/issues/5325"""
    watch = member.watch_query(Scores.best, "bob")
    assert following(watch) == []
    member.do(Scores.put, "ann", 1)
    assert following(watch) == ["ann"]
    member.do(Scores.put, "bob", 2)
    assert following(watch) == []
    member.do(Scores.remove, "bob")
    assert following(watch) == ["ann"]


def test_a_live_query_notices_a_deletion_by_a_timer(member, following):
    """https://github.com/clockworklabs/SpacetimeDB/pull/4639"""
    member.do(Scores.put, "ann", 1)
    watch = member.watch_query(Scores.best)
    assert following(watch) == ["ann"]
    member.do(Scores.put, "ann", 1, 0.05)
    assert following(watch) == []


def test_waking_a_command_does_not_restart_its_waiting_time(member, pool):
    """https://github.com/redis/redis/pull/13004"""
    waiter = pool.submit(member.waiting(0.5).do, Scores.claim, "ann")
    score, deadline = 0, time.monotonic() + PATIENCE_SECONDS
    while not waiter.done():
        assert time.monotonic() < deadline
        member.do(Scores.put, "ann", score := score + 1)
    assert type(waiter.exception()) is NotYet
