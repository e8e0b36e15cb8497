"""Tests the forms of a delay in `Context.after`, `Retry` and `NotYet`."""

import math
from datetime import UTC, datetime, timedelta, timezone

import pytest

from oarlock import Machine, MachineError, NotYet, Retry, Value, command
from oarlock.testing import LocalMember

NOON = datetime(2030, 1, 1, 12, tzinfo=UTC)
LATER = (NOON + timedelta(seconds=4.03)).astimezone(timezone(timedelta(hours=-7)))


def member_with(delay):
    class Clock(Machine):
        runs: Value[list[tuple[int, float]]] = Value([])

        @command
        def start(self) -> None:
            self.context.after(delay, self.ring, retry=7)  # This is an argument, because it is not a `Retry`.
            self.context.after(0, self.snooze)

        @command
        def ring(self, retry: int) -> None:
            self.runs.get().append((retry, self.context.time))

        @command
        def snooze(self) -> None:
            if not self.context.time:
                raise NotYet(retry_after=delay)
            self.ring(0)

        @command(every=timedelta(minutes=1))
        def tick(self) -> None:
            self.ring(1)

    return Clock, LocalMember(Clock, wall_time=NOON.timestamp())


@pytest.mark.parametrize(
    ("delay", "seconds"), [(4.03, 4.03), (LATER - NOON, 4.03), (LATER, 4.03), (NOON - timedelta(1), 0)]
)
def test_each_form_of_a_delay_ends_at_its_time(delay, seconds):
    cls, member = member_with(delay)
    with member:
        with pytest.raises(NotYet) as raised:
            member.do(cls.snooze)
        assert raised.value.retry_after == max(seconds, 0.001)
        member.do(cls.start)
        member.advance(60)
        with member.read() as state:
            assert state.runs.get() == [(7, seconds), (0, max(seconds, 0.01)), (1, 60)]


@pytest.mark.parametrize(
    ("delay", "why"),
    [
        (NOON.replace(tzinfo=None), "time zone"),
        (NOON.date(), "not date"),
        (True, "not bool"),
        (math.nan, "not nan"),
        (timedelta.max, "1,000 years"),
    ],
)
def test_an_invalid_delay_fails_the_command(delay, why):
    cls, member = member_with(delay)
    with member:
        for method in (cls.start, cls.snooze):
            with pytest.raises(MachineError) as raised:
                member.do(method)
            assert why in str(raised.value.__cause__)


@pytest.mark.parametrize(
    ("name", "value"), [("attempts", 0), ("attempts", 10**6 + 1), ("delay", 0), ("delay", NOON), ("max_delay", 0.5)]
)
def test_an_invalid_retry_names_the_argument(name, value):
    with pytest.raises((TypeError, ValueError), match=f"`{name}` must be"):
        Retry(**{"attempts": 3, name: value})


class Limiter(Machine):
    """Grants 50 permits per second, with a burst of 5."""

    free_at: Value[float] = Value(0.0)

    @command
    def acquire(self) -> float:
        now = self.context.time
        if (wait := self.free_at.get() - 4 / 50 - now) > 0:
            raise NotYet(retry_after=wait)
        self.free_at.set(max(self.free_at.get(), now) + 1 / 50)
        return now


def test_a_waiting_caller_gets_the_full_rate_of_a_limiter():
    with LocalMember(Limiter) as member:
        times = [member.waiting(10).do(Limiter.acquire) for _ in range(105)]
    assert times[-1] == pytest.approx(2, abs=0.002)
