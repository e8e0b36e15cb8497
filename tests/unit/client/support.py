"""Drives the client's retry logic with injected time and responses."""

import asyncio
import random
import secrets
import time

import httpx
import pytest

from oarlock.client.retries import AttemptResult, AttemptStep

URLS = [f"http://m{number}" for number in range(1, 6)]


class World:
    """Performs steps on a virtual clock. `respond(request)` returns a delay, and a response or an httpx error."""

    def __init__(self):
        self.now, self.requests = 1000.0, []

    def run(self, steps, respond):
        reply, attempts, call = None, [], None
        while True:
            try:
                step = steps.send(reply)
            except StopIteration as done:
                return done.value
            attempts, call = attempts if step.call is call else [], step.call
            if isinstance(step, AttemptStep):
                self.requests.append((self.now, step))
                delay, result = respond(step)
                if self.now + delay > step.deadline:
                    delay, result = max(0, step.deadline - self.now), httpx.ReadTimeout("timed out")
                elif isinstance(result, httpx.Response):
                    result.request = httpx.Request(step.method, step.url)
                attempts.append((self.now + delay, self.now, AttemptResult(step, result)))
                attempts.sort(key=lambda attempt: attempt[0])
            if attempts and attempts[0][0] <= self.now + step.seconds:
                self.now, self.last_sent_at, reply = attempts.pop(0)
            else:
                self.now, reply = self.now + step.seconds, None


@pytest.fixture
def world(monkeypatch):
    world = World()
    monkeypatch.setattr(secrets, "randbelow", random.Random(0).randrange)
    monkeypatch.setattr(time, "monotonic", lambda: world.now)
    monkeypatch.setattr(time, "time_ns", lambda: int(world.now * 1e9))
    return world


@pytest.fixture
def run(monkeypatch):
    """Runs a coroutine on an event loop that advances the clock instead of sleeping."""
    now, loop = [1000.0], asyncio.SelectorEventLoop()

    def select(seconds):
        assert seconds is not None, "all tasks wait forever"
        now[0] += seconds
        return []

    def run(coroutine):
        with monkeypatch.context() as patch, asyncio.Runner(loop_factory=lambda: loop) as runner:
            patch.setattr(loop._selector, "select", select)
            patch.setattr(time, "monotonic", lambda: now[0])
            patch.setattr(time, "time_ns", lambda: int(now[0] * 1e9))
            return runner.run(coroutine)

    return run


def is_idle(client):
    """Returns True if an `AsyncClient` has neither queued calls nor running requests."""
    lanes = [lane for one in client._lanes_by_loop.values() for lane in (one._reads, one._writes, one._others)]
    return not any(lane.first() or lane._flights for lane in lanes)


def ok(body=None, status=200, leader="m1"):
    return httpx.Response(
        status, json=body or {"revision": 1}, headers={"oarlock-member": "x", "oarlock-leader": leader}
    )


def problem(status, code, outcome="not_applied"):
    return httpx.Response(status, json={"code": code, "outcome": outcome, "detail": code})


SILENT = (float("inf"), None)
REFUSED = (0.001, httpx.ConnectError("refused"))
