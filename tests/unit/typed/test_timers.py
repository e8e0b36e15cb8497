"""Tests timers, periodic commands, waiting commands and live queries on a `LocalMember`."""

import pytest

from oarlock import Machine, MachineError, NotYet, Rejected, Table, Value, command, query
from oarlock.testing import LocalMember
from oarlock.typed import timers


class Seats(Machine):
    holds: Table[str, str]
    released: Value[list[tuple[str, float]]] = Value([])

    @command
    def hold(self, seat: str, who: str, seconds: float = 30, fail: bool = False) -> None:
        self.holds[seat] = who
        self.context.after(seconds, Seats.release, seat, key=f"hold/{seat}")
        if fail:
            raise Rejected("no")

    @command
    def take(self, seat: str, who: str) -> float:
        if seat in self.holds:
            raise NotYet
        self.holds[seat] = who
        return self.context.time

    @command
    def buy(self, seat: str, fail: bool = False) -> bool:
        canceled = self.context.cancel(f"hold/{seat}")
        if fail:
            raise Rejected("no")
        return canceled

    @command
    def release(self, seat: str) -> None:
        del self.holds[seat]
        self.released.get().append((seat, self.context.time))
        if seat == "broken":
            raise ValueError(seat)
        if seat == "again" and len(self.released.get()) < 3:
            self.hold(seat, "nobody", 10)

    @command
    def schedule(self, seconds: float, seat: str | int) -> None:
        self.context.after(seconds, Seats.release, seat=seat)

    @query
    def holder(self, seat: str) -> str | None:
        return self.holds.get(seat)

    @query
    def history(self) -> list[tuple[str, float]]:
        return self.released.get()

    @query
    def schedule_in_query(self) -> None:
        self.context.after(1, Seats.release, "a")


@pytest.fixture
def seats():
    with LocalMember(Seats) as member:
        yield member


def test_a_timer_fires_once_at_its_time(seats):
    seats.do(Seats.hold, "a", "ann")
    seats.advance(29.999)
    assert seats.query(Seats.history) == []
    seats.advance(1000)
    assert seats.query(Seats.history) == [("a", 30.0)]


def test_timers_fire_in_the_order_of_their_times_and_then_of_their_creation(seats):
    for seat, seconds in (("c", 5), ("b", 3), ("a", 5)):
        seats.do(Seats.hold, seat, "ann", seconds)
    seats.advance(5)
    assert seats.query(Seats.history) == [("b", 3.0), ("c", 5.0), ("a", 5.0)]


def test_a_timer_with_the_same_key_replaces_the_pending_timer(seats):
    seats.do(Seats.hold, "a", "ann", 10)
    seats.do(Seats.hold, "a", "bob", 20)
    seats.advance(100)
    assert seats.query(Seats.history) == [("a", 20.0)]


def test_the_command_of_a_timer_can_reuse_its_key(seats):
    seats.do(Seats.hold, "again", "ann", 10)
    seats.advance(100)
    assert seats.query(Seats.history) == [("again", 10.0), ("again", 20.0), ("again", 30.0)]
    assert seats.do(Seats.buy, "again") is False


def test_timers_are_created_and_canceled_only_by_a_command_that_succeeds(seats):
    with pytest.raises(Rejected):
        seats.do(Seats.hold, "never", "ann", fail=True)
    for seat in ("kept", "bought"):
        seats.do(Seats.hold, seat, "ann")
    with pytest.raises(Rejected):
        seats.do(Seats.buy, "kept", fail=True)
    assert [seats.do(Seats.buy, "bought"), seats.do(Seats.buy, "bought")] == [True, False]
    seats.advance(60)
    assert seats.query(Seats.history) == [("kept", 30.0)]


def test_a_failing_timer_changes_nothing_and_does_not_delay_others(seats):
    seats.do(Seats.hold, "broken", "ann", 1)
    seats.do(Seats.hold, "a", "ann", 2)
    with pytest.raises(MachineError, match="the timer for release raised ValueError"):
        seats.advance(10)
    seats.advance(10)
    assert (seats.query(Seats.history), seats.query(Seats.holder, "broken")) == ([("a", 2.0)], "ann")
    assert seats._machine.runtime.times["release"].timer_failures == 1


def test_a_pending_timer_is_part_of_the_state_digest(seats):
    before = seats._environment._committed.head.digest[:16]
    seats.do(Seats.schedule, 5, "a")
    assert seats._environment._committed.head.digest[:16] != before


@pytest.mark.parametrize(("seconds", "seat", "why"), [(1, 5, "seat"), (1e300, "a", "at most 1,000 years")])
def test_an_invalid_timer_fails_the_command_that_creates_it(seats, seconds, seat, why):
    with pytest.raises(MachineError) as failed:
        seats.do(Seats.schedule, seconds, seat)
    assert why in str(failed.value.__cause__)


def test_the_client_is_told_the_limit_of_a_delay(seats):
    with pytest.raises(MachineError, match="at most 1,000 years"):
        seats.do(Seats.schedule, 1e300, "a")


def test_a_query_cannot_start_a_timer(seats):
    with pytest.raises(TypeError, match="only a command"):
        seats.query(Seats.schedule_in_query)


def test_the_number_of_pending_timers_is_limited(seats, monkeypatch):
    monkeypatch.setattr(timers, "MAX_TIMERS", 2)
    for seat in "aba":  # Replacing a timer is possible at the limit.
        seats.do(Seats.hold, seat, "ann")
    with pytest.raises(Rejected) as rejected:
        seats.do(Seats.hold, "c", "ann")
    assert rejected.value.code == "too_many_timers"


def test_more_timers_than_fit_in_one_round_all_fire():
    class Many(Machine):
        fired: Table[int, int]

        @command
        def start(self) -> None:
            for number in range(700):
                self.context.after(1, self.fire, number)

        @command
        def fire(self, number: int) -> None:
            self.fired[number] = self.fired.get(number, 0) + 1

    with LocalMember(Many) as member:
        member.do(Many.start)
        member.advance(1)
        with member.read() as state:
            assert dict(state.fired.items()) == dict.fromkeys(range(700), 1)


class Janitor(Machine):
    runs: Value[list[float]] = Value([])

    @command(every=60)
    def tidy(self) -> None:
        self.runs.get().append(self.context.time)


def test_a_periodic_command_runs_at_its_interval_and_once_for_missed_runs():
    with LocalMember(Janitor) as member:
        member.advance(130)
        member._time_ms += 1_000_000  # No leader fires timers during this time.
        member.advance(61)
        with member.read() as state:
            assert state.runs.get() == [60, 120, 1130, 1190]


def test_failed_periodic_run_is_reported_until_the_next_run():
    class Flaky(Machine):
        @command(every=60)
        def tidy(self) -> None:
            if self.context.time == 60:
                raise ValueError("broken")

    with LocalMember(Flaky) as member:
        failing = member._machine.failing_periodic_commands
        with pytest.raises(MachineError, match="tidy"):
            member.advance(61)
        assert (failing(119_000), failing(126_000)) == (("tidy",), ()), "another leader may have run it since"
        member.advance(61)
        assert failing(120_000) == ()


def test_a_periodic_command_cannot_require_arguments():
    with pytest.raises(TypeError, match=r"Wrong\.tidy: .* give a default to limit"):

        class Wrong(Machine):
            @command(every=1)
            def tidy(self, limit: int) -> None: ...


def test_a_waiting_command_succeeds_when_a_timer_has_changed_the_state(seats):
    seats.do(Seats.hold, "a", "ann", 7.3)
    with pytest.raises(NotYet):
        seats.do(Seats.take, "a", "bob")
    with pytest.raises(NotYet):
        seats.waiting(5).do(Seats.take, "a", "bob")
    assert seats.waiting(30).do(Seats.take, "a", "bob") == 7.3


def test_a_live_query_yields_only_new_results(seats):
    watch = seats.watch_query(Seats.holder, "a")
    assert list(watch) == [None]
    seats.do(Seats.hold, "b", "bob")
    assert list(watch) == []
    seats.do(Seats.hold, "a", "ann")
    assert list(watch) == ["ann"]
    seats.advance(30)
    assert list(watch) == [None]
