"""Compares the timers of a custom state machine with a sorted list.

Commands start, replace and cancel timers, and may fail at any point. The command of a timer does the same, and often
uses the timer's own key. Delays and keys come from small sets, so that timers collide and fire in the same round.
"""

import random
from collections import Counter
from contextlib import nullcontext
from typing import Any, NamedTuple

import pytest

from oarlock import Machine, MachineError, Rejected, Value, command
from oarlock.testing import LocalMember
from oarlock.typed import timers
from oarlock.typed.rows.source import FAILED_TIMERS, scan

KEYS = ("", "a", "a\0", "b")
MAX_TIMERS = 4

Step = list[Any]
"""One of ["arm", key, seconds, name, steps], ["cancel", key] and ["reject"]. An unkeyed timer has the key None."""
Run = tuple[int, float, list[bool]]
"""The name and the time of a successful command, and the result of each of its cancellations."""


class Alarms(Machine):
    runs: Value[list[Run]] = Value([])

    @command
    def run(self, name: int, steps: list[Step]) -> None:
        canceled = []
        for step in steps:
            match step:
                case ["arm", key, seconds, *arguments]:
                    self.context.after(seconds, Alarms.run, *arguments, key=key)
                case ["cancel", key]:
                    canceled.append(self.context.cancel(key))
                case _:
                    raise Rejected("the steps end with a rejection")
        self.runs.set([*self.runs.get(), (name, self.context.time, canceled)])


class Timer(NamedTuple):
    due: int
    key: str | None
    name: int
    steps: list[Step]
    rearmed: bool  # whether a timer with the same key started this timer


class Model:
    def __init__(self) -> None:
        self.now = 0
        self.pending: list[Timer] = []
        self.failed: list[Timer] = []  # the timers whose commands exceeded MAX_TIMERS
        self.runs: list[Run] = []
        self.coverage: Counter[str] = Counter()

    def run(self, name: int, steps: list[Step], own_key: str | None = None) -> bool:
        """Runs a command. Returns False, and changes nothing, if the command is rejected."""
        pending, failed, canceled, cases = self.pending, self.failed, [], []
        for kind, *arguments in steps:
            if kind == "reject":
                return False
            key = arguments[0]
            is_own = key is not None and key == own_key
            removed = [timer for timer in pending + failed if key is not None and timer.key == key]
            pending = [timer for timer in pending if timer not in removed]
            cases += ["superseded failure" for timer in removed if timer in failed]
            failed = [timer for timer in failed if timer not in removed]
            cases += [f"{kind} own key"] * is_own + [f"{kind} rearmed timer" for timer in removed if timer.rearmed]
            if kind == "cancel":
                canceled.append(bool(removed))
            elif len(pending + failed) == MAX_TIMERS:
                self.coverage["limit"] += 1
                return False
            else:
                pending.append(Timer(self.now + arguments[1], key, *arguments[2:], is_own))
        self.pending = sorted(pending, key=lambda timer: timer.due)  # Timers with equal times keep their order.
        self.failed = failed
        self.runs.append((name, self.now, canceled))
        self.coverage.update(cases)
        return True

    def advance(self, seconds: int) -> bool:
        """Fires the timers that become due. Returns False if any of their commands is rejected."""
        end, succeeded = self.now + seconds, True
        while self.pending and self.pending[0].due <= end:
            timer = self.pending.pop(0)
            self.now = timer.due
            limits = self.coverage["limit"]
            succeeded &= self.run(timer.name, timer.steps, timer.key)
            if self.coverage["limit"] > limits:
                self.failed.append(timer)
        self.now = end
        self.coverage["failed timer"] += not succeeded
        return succeeded


def random_steps(rng: random.Random, depth: int, own_key: str | None = None) -> list[Step]:
    steps: list[Step] = []
    for kind in rng.choices(("arm", "cancel", "reject"), (12, 6, 1), k=rng.randint(1, 3) if depth else 0):
        key = own_key if rng.random() < 0.4 else rng.choice(KEYS)
        if kind == "arm":
            steps.append([kind, key, rng.randrange(4), rng.getrandbits(32), random_steps(rng, depth - 1, key)])
        else:
            steps.append([kind, rng.choice(KEYS) if key is None else key] if kind == "cancel" else [kind])
    return steps


def assert_same_state(member: LocalMember[Alarms], model: Model) -> None:
    with member.read() as state:
        assert state.runs.get() == model.runs
        rows = state._rows.source
        stored = {row: timers.decode_timer(data) for row, data in scan(rows, timers.TIMERS)}
        assert [timers.due_ms_of(row) for row in stored] == [timer.due * 1000 for timer in model.pending]
        failed = {row: timers.decode_failed_timer(data).timer for row, data in scan(rows, FAILED_TIMERS)}
        assert [timer.key for timer in failed.values()] == [timer.key for timer in model.failed]
        stored |= failed
        rows_by_key = {timer.key_row: row for row, timer in stored.items() if timer.key_row}
        assert dict(scan(rows, timers.TIMER_KEYS)) == rows_by_key


def test_timers_match_a_sorted_list(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(timers, "MAX_TIMERS", MAX_TIMERS)
    coverage: Counter[str] = Counter()
    for seed in range(20):
        rng, model = random.Random(seed), Model()
        with LocalMember(Alarms) as member:
            for name in range(30):
                if rng.random() < 0.5:
                    steps = random_steps(rng, depth=3)
                    with nullcontext() if model.run(name, steps) else pytest.raises(Rejected):
                        member.do(Alarms.run, name, steps)
                else:
                    seconds = rng.randrange(4)
                    with nullcontext() if model.advance(seconds) else pytest.raises(MachineError):
                        member.advance(seconds)
                    if rng.random() < 0.1:
                        member.upgrade(Alarms)  # This reopens the state in a new term.
                if model.failed and rng.random() < 0.15:
                    assert member.failed_timers.retry_all() == len(model.failed)
                    retried = [timer._replace(due=model.now) for timer in model.failed]
                    model.pending, model.failed = sorted(model.pending + retried, key=lambda timer: timer.due), []
                    coverage["retry"] += 1
                assert_same_state(member, model)
        coverage += model.coverage
    assert min(coverage["retry"], coverage["superseded failure"]) >= 1, coverage
    for case in ("arm own key", "cancel own key", "arm rearmed timer", "cancel rearmed timer", "limit", "failed timer"):
        assert coverage[case] >= 5, coverage
