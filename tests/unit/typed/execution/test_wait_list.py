"""Tests which waiting commands the leader wakes after a change."""

import asyncio

import pytest

from oarlock.machine.execution import ALL_TICKETS, NEVER_MS, Ticket
from oarlock.runtime.custom.commands.tickets import MAX_RESUBMITTED, MAX_WOKEN, Tickets
from oarlock.typed.execution import wait_list
from oarlock.typed.execution.wait_list import CLOCK_MS, RETURN_MS, SWEEP_MS, Waiter, WaitList
from oarlock.typed.rows.reads import SMALL_READ_SET_BYTES, SPAN_BYTES, RecordingRows, size_of_spans

A, B = b"t\0a", b"t\0b"


class World:
    def __init__(self) -> None:
        self.rows: dict[bytes, bytes] = {}
        self.waits, self.max_read_bytes = WaitList(), 1 << 20

    def wait(self, order, *keys, member="m", key="", timed=False, until_ms=NEVER_MS, after_ms=0):
        recording = RecordingRows(self.rows)
        for one in keys:
            recording.get(one)
        waiter = Waiter(order, Ticket(member, order), until_ms, key, recording.reads(), timed, after_ms)
        self.waits.add(waiter, 0, self.max_read_bytes)

    def write(self, key, value):
        self.rows.pop(key) if value is None else self.rows.update({key: value})
        self.waits.changed([key], ())

    def woken(self, time_ms=0):
        return [ticket.number for ticket in self.waits.wakes(self.rows, time_ms)]


@pytest.fixture
def world():
    """Returns three waiters for the row A, which were not registered in the order of their age."""
    world = World()
    for order, member in ((2, "m"), (1, "other"), (3, "m")):
        world.wait(order, A, member=member, key=f"key-{order}")
    return world


@pytest.mark.parametrize("suffix", [b"", b"\xff" * 1500], ids=["short", "long"])
def test_waiters_beyond_the_memory_for_reads_miss_no_change(suffix):
    world, keys = World(), [b"t\0%c" % number + suffix for number in range(0, 20, 2)]
    world.max_read_bytes = size_of_spans((key, key + b"\0") for key in keys)
    for key in (*keys, b"t\0\x11"):
        for order in (1, 2):
            world.wait(order, *keys)
        assert world.waits._read_bytes <= world.max_read_bytes + SMALL_READ_SET_BYTES + 2 * SPAN_BYTES
        world.write(key, b"changed")
        woken = world.woken()
        world.waits.remove(Ticket("m", 1))  # The first waiter has run, so the second one is next.
        assert woken + world.woken() == ([1, 2] if key in keys else [2])
        world.waits.remove(Ticket("m", ALL_TICKETS))
    assert world.waits._read_bytes == 0


def test_waiters_are_woken_in_order_at_the_time_that_they_asked_for():
    world = World()
    for order, after_ms in ((3, 20), (2, 20), (1, 4000)):
        world.wait(order, A, timed=True, after_ms=after_ms)
    for after_ms in range(10_000, 11_000):
        world.wait(4, B, after_ms=after_ms)
    assert len(world.waits._alarms) < 10
    assert (world.waits.wake_ms(), world.woken(19), world.woken(20)) == (20, [], [2])
    world.waits.remove(Ticket("m", 2))
    assert (world.woken(21), world.woken(3999), world.woken(4000)) == ([3], [], [1])
    world.write(B, b"1")
    assert world.woken(4001) == [4]


def test_change_wakes_only_the_oldest_waiter_that_read_the_row(world):
    world.write(B, b"1")
    assert world.woken() == []
    world.write(A, b"1")
    assert world.woken() == [1]
    world.write(A, b"2")
    assert world.woken() == []


@pytest.mark.parametrize(("left", "expected"), [(None, []), (b"2", [2])])
def test_next_waiter_is_woken_unless_the_first_has_restored_the_row(world, left, expected):
    world.write(A, b"1")
    assert world.woken() == [1]
    world.waits.remove(Ticket("other", 1))
    world.write(A, left)
    assert world.woken() == expected


def test_next_waiter_is_woken_if_the_first_does_not_return(world):
    world.write(A, b"1")
    assert world.woken() == [1]
    assert world.waits.wake_ms() == RETURN_MS
    assert (world.woken(RETURN_MS - 1), world.woken(RETURN_MS)) == ([], [2])


def test_waiters_of_a_disconnected_member_do_not_delay_others(world):
    world.write(A, b"1")
    assert world.woken() == [1]
    world.waits.remove(Ticket("other", ALL_TICKETS))
    assert world.woken() == [2]


def test_waiter_is_woken_when_its_idempotency_key_gets_a_result(world):
    world.waits.changed([], ["key-3", "unrelated"])
    assert world.woken() == [3]


def test_all_waiters_are_woken_oldest_first(world):
    world.waits.wake_all()
    assert world.woken() == [1, 2, 3]
    assert world.waits.wake_ms() == NEVER_MS


def test_only_a_waiter_that_read_the_time_is_woken_by_the_clock(world):
    world.wait(4, B, timed=True)
    assert (world.woken(CLOCK_MS - 1), world.woken(CLOCK_MS)) == ([], [4])


def test_expired_waiter_is_forgotten(world):
    world.wait(4, B, until_ms=10)
    assert world.woken(SWEEP_MS) == []
    assert len(world.waits) == 3


def test_number_of_waiters_is_limited(world, monkeypatch):
    monkeypatch.setattr(wait_list, "MAX_WAITERS", 3)
    world.wait(4, B)
    assert len(world.waits) == 3


@pytest.mark.parametrize("by_change", [True, False])
def test_many_waiters_are_woken_in_several_calls(by_change):
    world, numbers = World(), list(range(1, wait_list.MAX_EXAMINED + 2))
    for number in numbers:
        world.wait(number, A + b"%d" % number)
        if by_change:
            world.write(A + b"%d" % number, b"1")
    if not by_change:
        world.waits.wake_all()
    assert (world.woken(), world.waits.wake_ms(), world.woken()) == (numbers[:-1], 0, numbers[-1:])


async def test_a_member_resubmits_many_commands_over_several_iterations():
    tickets = Tickets(asyncio.get_running_loop(), 1, lambda number: None)
    wakeups = [tickets.renew(tickets.open()) for _ in range(2 * MAX_WOKEN + 1)]
    tickets.wake_all()
    tickets.wake_all()
    assert sum(wakeup.done() for wakeup in wakeups) == MAX_WOKEN
    await asyncio.wait_for(asyncio.gather(*wakeups), 10)


async def test_a_member_resubmits_a_further_command_only_when_an_attempt_has_ended():
    tickets = Tickets(asyncio.get_running_loop(), 1, lambda number: None)
    numbers = [tickets.open() for _ in range(MAX_RESUBMITTED + 3)]
    *_, first, second, third = wakeups = [tickets.renew(number) for number in numbers]

    async def further_turns():
        for _ in numbers:
            await asyncio.sleep(0)
        return [first.done(), second.done(), third.done()]

    tickets.wake_all()
    assert (await further_turns(), all(wakeup.done() for wakeup in wakeups[:-3])) == ([False, False, False], True)
    tickets.renew(numbers[0])
    tickets.park(numbers[0])
    assert await further_turns() == [True, False, False]
    tickets.close(numbers[1], known_to_leader=False)
    assert await further_turns() == [True, True, False]
    tickets.wake_rest()
    assert await further_turns() == [True, True, True]
