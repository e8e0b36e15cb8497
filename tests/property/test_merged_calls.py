"""Checks the rules for merging and retrying, with random calls, cancellations and faults on a virtual clock."""

import asyncio
import random
import secrets
import time

import httpx
import pytest
from tests.unit.client.simulated_store import TIMEOUT, SimulatedStore, failed
from tests.unit.client.support import is_idle, problem
from tests.unit.client.support import run as run

from oarlock.client import BulkError, Error
from oarlock.client.batches import MAX_BYTES, BatchSupport, Outcome
from oarlock.client.calls import Calls
from oarlock.client.lanes import MAX_MERGED_CALLS, MAX_RUNNING, Lane
from oarlock.client.operations import Call
from oarlock.client.turns import TURN_SECONDS, Turn, Turns

FAULTS = ("refused", "request lost", "response lost", "silence", "late copy", "no leader", "timeout", "slow")


class Scenario:
    def __init__(self, seed):
        self.rng = rng = random.Random(seed)
        self.store = store = SimulatedStore(rng.choice([0.001, 0.05]))
        self.fault_rate, self.rejection_rate = rng.choice([0, 0.2, 0.6, 0.95]), rng.choice([0, 0, 0.1, 0.9])
        self.faults = rng.sample(FAULTS, rng.randint(1, 4))
        store.network, store.reject = self.network, self.reject
        store.release, store.max_bytes = rng.choice(["current"] * 4 + ["held", "0.7.0"]), rng.choice([200, 1 << 20])
        self.outcomes, self.errors = {}, []

    def reject(self, key):
        if self.rng.random() < self.rejection_rate and key != "shared":
            return self.rng.choice([failed(403, "forbidden"), failed(429, "too_many_leases")])
        return None

    async def network(self, request, serve):
        fault = self.rng.choice(self.faults) if self.rng.random() < self.fault_rate else ""
        if fault == "refused":
            raise httpx.ConnectError(fault)
        if fault == "no leader":
            return problem(503, "no_leader")
        if fault == "late copy":
            asyncio.get_running_loop().call_later(self.rng.uniform(0, 3 * TIMEOUT), serve)
        if fault in ("request lost", "late copy"):
            raise httpx.ReadError(fault)
        response = await self.store.deliver(request, serve)
        await asyncio.sleep({"silence": 1000, "slow": 3}.get(fault, 0))
        if fault == "response lost":
            raise httpx.ReadError(fault)
        return problem(504, "timeout", "unknown") if fault == "timeout" else response

    async def write(self, key):
        self.outcomes[key] = "unknown"
        try:
            await self.store.client.put(key, "v")
            self.outcomes[key] = "applied"
        except Error as error:
            self.outcomes[key] = error.outcome
            self.errors.append(error)

    async def write_many(self, key):
        keys = [f"{key}/{number}" for number in range(5)]
        self.outcomes |= dict.fromkeys(keys, "unknown")
        try:
            await self.store.client.put_many(dict.fromkeys(keys, "v"))
            failures = {}
        except BulkError as error:
            failures = error.failures
        self.outcomes |= {key: failures[key].outcome if key in failures else "applied" for key in keys}

    async def read(self, _):
        self.store.values["shared"] += 1  # This is the write of a different client.
        before = self.store.values["shared"]
        try:
            assert before <= int((await self.store.client.get("shared")).text) <= self.store.values["shared"]
        except Error as error:
            self.errors.append(error)
            assert error.outcome == "not_applied"  # noqa: PT017

    async def run(self):
        rng, loop, tasks = self.rng, asyncio.get_running_loop(), []
        loop.call_later(rng.uniform(0, 5), setattr, self.store, "release", "current")
        for burst in range(6):
            for number in range(rng.choice([1, 2, 12])):
                call = rng.choices([self.write, self.read, self.write_many], [6, 3, 1])[0]
                tasks.append(asyncio.create_task(call(f"{burst}.{number}")))
                if rng.random() < 0.2:
                    loop.call_later(rng.choice([0, 0.0005, 0.02, 2]), tasks[-1].cancel)
            await asyncio.sleep(rng.choice([0, 0.0007, 0.01, 3]))
        _, pending = await asyncio.wait(tasks, timeout=6 * TIMEOUT)  # The bulk calls may send each key alone.
        assert not pending
        for task in tasks:
            assert task.cancelled() or task.result() is None
        await asyncio.sleep(0.001)
        assert is_idle(self.store.client)
        await asyncio.sleep(3 * TIMEOUT)


@pytest.mark.parametrize("seed", range(150))
def test_each_call_gets_a_true_outcome(run, monkeypatch, seed):
    monkeypatch.setattr(secrets, "randbelow", random.Random(seed).randrange)
    scenario = Scenario(seed)
    run(scenario.run())
    allowed = {"applied": {1}, "not_applied": {0}, "unknown": {0, 1}}
    values = scenario.store.values
    assert {key: outcome for key, outcome in scenario.outcomes.items() if values[key] not in allowed[outcome]} == {}
    assert len(set(map(id, scenario.errors))) == len(scenario.errors)
    if not scenario.fault_rate and not scenario.rejection_rate:
        assert scenario.errors == []


@pytest.mark.parametrize("seed", range(20))
def test_a_lane_sends_each_remaining_call_once_in_order_and_within_its_limits(seed):
    rng, lane, now = random.Random(seed), Lane(Calls(["http://m1"], 1e9), BatchSupport()), time.monotonic()
    calls, flights, sent = [], [], []
    for step in range(200):
        for _ in range(rng.choice([0, 1, 3, 3, 300]) if step < 60 else 0):
            calls.append(call := Call(list, bytes(rng.choice([10, 10, 10 + 16_000 * (seed % 2)]))))
            call.waiter = Outcome()
            lane.add(call, now)
            if rng.random() < 0.1:
                call.waiter.set_result("canceled")
        now += rng.choice([0, 0.001, 0.1])
        while flight := lane.take(now):
            flights.append(flight)
            sent += flight.calls
            assert len(flight.calls) <= MAX_MERGED_CALLS
            assert sum(len(call.operation) for call in flight.calls) <= MAX_BYTES
            assert (flight.batch is None) == (len(flight.calls) == 1)
        assert len(flights) <= MAX_RUNNING
        assert flights or lane.first() is None, "an idle lane must not delay a call"
        for _ in range(min(len(flights), rng.choice([0, 0, 1]) if step < 60 else MAX_RUNNING)):
            lane.finish(flights.pop(rng.randrange(len(flights))))
    assert sent == [call for call in calls if not call.waiter.done()]


class SilentTurn(Turn):
    def wake(self):
        pass


@pytest.mark.parametrize("seed", range(20))
def test_turns_exclude_only_shared_keys_and_never_deadlock(seed):
    rng, turns, now = random.Random(seed), Turns(), 0.0
    waiting = {SilentTurn(turns): set(rng.sample("abcdef", rng.randint(1, 3))) for _ in range(30)}
    for turn, keys in waiting.items():
        turns.join(turn, keys, now)
    stuck = set(rng.sample(list(waiting), 3 * (seed % 2)))  # These never leave.
    while waiting.keys() - stuck:
        ready = [turn for turn, keys in waiting.items() if not turns.seconds_to_wait(turn, keys, now)]
        earlier = set()
        for turn, keys in waiting.items():
            assert now > 0 or (turn in ready) == earlier.isdisjoint(keys)
            earlier |= keys
        if leaving := [turn for turn in ready if turn not in stuck]:
            turns.leave(turn := rng.choice(leaving), waiting.pop(turn), now)
        else:
            now += TURN_SECONDS
            assert now <= len(stuck) * TURN_SECONDS
    assert stuck or turns.lines == {}
