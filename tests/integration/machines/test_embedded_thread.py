"""Tests `Member.in_thread`, which embeds a member in a synchronous program."""

import asyncio
import gc
import itertools
import logging
import socket
import sys
import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import httpx
import pytest
from examples.counter import Counter
from tests.integration.support.threaded_members import (
    PATIENCE_SECONDS,
    Tally,
    cluster,
    configured,
    local_urls,
    paused,
    started,
    until,
)
from tests.support.process_cluster import free_ports

from oarlock import Error, MachineError, Rejected
from oarlock.embedded import ThreadedMember, member_thread, thread_view


@pytest.fixture
def member(tmp_path: Path) -> Iterator[ThreadedMember[Tally]]:
    with cluster(tmp_path, 1) as (only,):
        yield only


@pytest.mark.long
def test_three_members_serve_many_threads_and_change_their_membership(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(thread_view, "VIEW_SECONDS", PATIENCE_SECONDS)
    with started(tmp_path, local_urls(3, "/raft")) as members:
        for one in members:
            one.ready(PATIENCE_SECONDS)

        def work(number: int) -> int:
            total = members[number % 3].do(Tally.add, 1)
            assert members[(number + 1) % 3].query(Tally.current) >= total
            with members[(number + 2) % 3].read() as tally:
                assert sum(tally.rows.values()) == tally.current() >= total
            return total

        with ThreadPoolExecutor(12) as pool:
            assert sorted(pool.map(work, range(60))) == list(range(1, 61))
        assert [one.once("k").do(Tally.add, 1) for one in members] == [61, 61, 61]
        assert members[1].snapshot() > 0
        target = next(peer.id for peer in members[0].members if not peer.leader)
        members[0].transfer(target)
        until(lambda: any(peer.leader and peer.id == target for peer in members[0].members))
        leaving = next(one for one in members if one.id != target)
        leaving.leave()
        staying = next(one for one in members if one.id == target)
        assert {peer.id for peer in staying.members} == {one.id for one in members if one is not leaving}


def test_parameters_of_commands_and_queries_may_have_any_name(member: ThreadedMember[Tally]) -> None:
    named = {"key": "a", "command": "b", "query": "c", "arguments": "d", "named": "e"}
    assert member.do(Tally.echo, **named) == member.once("k").do(Tally.echo, **named) == "abcde"
    assert member.query(Tally.joined, key="a", query="b", command="c", stale="d") == "abcd"


def test_query_reports_rejections_failures_and_wrong_calls(member: ThreadedMember[Tally]) -> None:
    with pytest.raises(Rejected, match="negative"):
        member.query(Tally.share, -1)
    with pytest.raises(MachineError) as failed:
        member.query(Tally.share, 0)
    assert isinstance(failed.value.__cause__, ZeroDivisionError)
    with pytest.raises(TypeError, match="is not a @query of Tally"):
        member.query(Tally.add, 1)
    with pytest.raises(TypeError, match="int"):
        member.query(Tally.share, "two")


def test_read_block_sees_one_state_while_commands_are_applied(
    member: ThreadedMember[Tally], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(thread_view, "VIEW_SECONDS", PATIENCE_SECONDS)
    member.do(Tally.add, 1)
    with member.read() as tally:
        assert member.do(Tally.add, 1) == 2
        assert (tally.current(), dict(tally.rows.items())) == (1, {0: 1})
    with pytest.raises(RuntimeError, match="only inside"):
        tally.current()


def test_slow_read_block_loses_its_transaction(member: ThreadedMember[Tally], monkeypatch: pytest.MonkeyPatch) -> None:
    """Safety rule 25 (short read transactions) also holds for a block in another thread."""
    monkeypatch.setattr(thread_view, "VIEW_SECONDS", 0.2)
    with member.read() as tally, pytest.raises(Error, match="move slow work out") as closed:
        until(tally.current)
    assert (closed.value.code, closed.value.retryable) == ("view_closed", True)


def test_ended_read_blocks_hold_no_reader_slot(member: ThreadedMember[Tally]) -> None:
    views = []
    for _ in range(300):
        with member.read(stale=True) as view:
            views.append(view)


def test_open_read_blocks_cannot_use_up_the_reader_slots(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as (member,), ExitStack() as views:
        for _ in range(thread_view.MAX_VIEWS):
            views.enter_context(member.read(stale=True))
        member._views._timeout = 0.1
        with pytest.raises(Error, match="keep these blocks short"):
            views.enter_context(member.read(stale=True))
        assert member.do(Tally.add, 1) == 1
        views.close()
        with member.read() as tally:
            assert tally.current() == 1


def test_stop_ends_the_calls_and_read_blocks_of_other_threads(
    member: ThreadedMember[Tally], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(thread_view, "VIEW_SECONDS", 10 * PATIENCE_SECONDS)
    for _ in range(20):
        member.do(Tally.add, 1)
    busy = threading.Barrier(7)

    def scan() -> None:
        with member.read() as tally:
            busy.wait()
            while True:
                assert sum(tally.rows.values()) >= 20

    def write() -> None:
        busy.wait()
        while True:
            member.do(Tally.add, 1)

    with ThreadPoolExecutor(6) as pool:
        running = [pool.submit(work) for work in (scan, scan, scan, write, write, write)]
        busy.wait(PATIENCE_SECONDS)
        member.stop()
        errors = [one.exception(PATIENCE_SECONDS) for one in running]
    assert all(isinstance(error, Error) for error in errors), errors
    assert [error.code for error in errors[:3]] == ["view_closed"] * 3
    assert not [thread for thread in threading.enumerate() if thread.name == "oarlock-member"]
    with pytest.raises(Error, match="has stopped"):
        member.query(Tally.current)


def test_caller_times_out_if_the_event_loop_is_blocked(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with cluster(tmp_path, 1) as (member,), paused(member):
        monkeypatch.setattr(member_thread, "LATE_SECONDS", 0.0)
        member._runner.timeout = 0.2
        with pytest.raises(Error, match="did not respond") as late:
            member.do(Tally.add, 1)
    assert (late.value.code, late.value.outcome) == ("timeout", "unknown")


def test_ctrl_c_at_any_point_of_a_call_reaches_the_caller_and_leaves_nothing_behind(
    member: ThreadedMember[Tally], recwarn: pytest.WarningsRecorder
) -> None:
    """Python handles a signal when a function starts, and when a C function other than `__enter__` returns."""

    def is_interrupted_at(point: int) -> bool:
        points = itertools.count()

        def interrupt(frame: object, event: str, argument: object) -> None:
            is_entering = event == "c_return" and argument.__name__ == "__enter__"
            if event in ("call", "c_return") and not is_entering and next(points) == point:
                raise KeyboardInterrupt

        gc.disable()  # A collection would run the finalizers of unrelated objects in this thread.
        try:
            sys.setprofile(interrupt)
            member.do(Tally.echo, "a")
        except KeyboardInterrupt:
            return True
        finally:
            sys.setprofile(None)
            gc.enable()
        assert next(points) <= point, "the KeyboardInterrupt was lost"
        return False

    point = 0
    while is_interrupted_at(point):
        point += 1
        assert member.do(Tally.add, 1) == point
    assert point > 10
    assert [str(one.message) for one in recwarn if "MemberThread" in str(one.message)] == []


def test_call_that_times_out_is_canceled_on_the_event_loop(
    member: ThreadedMember[Tally], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(member_thread, "LATE_SECONDS", 0.0)
    with pytest.raises(Error, match="did not respond"):
        member._thread.run(asyncio.Event().wait, seconds=0.01)
    assert member.query(Tally.current) == 0  # The event loop has now received the earlier call.
    until(lambda: not member._thread._calls)


def test_start_reports_a_port_in_use_and_can_be_repeated(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    member = configured(tmp_path, [f"http://127.0.0.1:{port}"]).in_thread()
    with pytest.raises(Error, match="call `start`"):
        member.do(Tally.add, 1)
    with socket.create_server(("127.0.0.1", port)), pytest.raises(Error, match=f"127.0.0.1:{port}") as busy:
        member.start()
    assert busy.value.code == "cannot_listen"
    with member:
        assert member.do(Tally.add, 1) == 1
    with pytest.raises(Error, match="already been started"):
        member.start()


@pytest.mark.parametrize(
    ("variable", "remedy"),
    [("UNRELATED", "--workers 1"), ("WERKZEUG_RUN_MAIN", "is_running_from_reloader"), ("RUN_MAIN", "wsgi.py")],
)
def test_second_member_on_a_data_directory_gets_the_matching_remedy(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, variable: str, remedy: str
) -> None:
    monkeypatch.setenv(variable, "true")
    with configured(tmp_path, local_urls(1)).in_thread(), pytest.raises(Error, match=remedy) as busy:
        configured(tmp_path, local_urls(1)).in_thread().start()
    assert busy.value.code == "data_directory"


def test_member_listens_on_ipv6_and_only_under_its_path(tmp_path: Path) -> None:
    (port,) = free_ports(1)
    try:
        socket.create_server(("::1", port), family=socket.AF_INET6).close()
    except OSError:
        pytest.skip("this host has no IPv6 loopback address")
    with configured(tmp_path, [f"http://[::1]:{port}/a/b"]).in_thread(listen=f"[::1]:{port}") as member:
        assert member.do(Tally.add, 1) == 1
        response = httpx.get(f"http://[::1]:{port}/admin/status", trust_env=False)
    assert response.status_code == 404
    assert f"use the URL http://[::1]:{port}/a/b" in response.json()["detail"]


@pytest.mark.parametrize(
    ("url", "listen", "message"),
    [
        *[("http://127.0.0.1:1", bad, "HOST:PORT") for bad in ("2380", "::1:2380", "h:0", "h:70000", "http://h:1", 1)],
        ("http://127.0.0.1/raft", None, "http://host:port"),
        ("https://127.0.0.1:1", None, "plain HTTP"),
    ],
)
def test_invalid_address_is_rejected(tmp_path: Path, url: str, listen: str | None, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        configured(tmp_path, [url]).in_thread(listen)


def test_member_does_not_disable_the_access_log_of_the_program(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    access = logging.getLogger("uvicorn.access")
    monkeypatch.setattr(access, "handlers", [logging.NullHandler()])
    with configured(tmp_path, local_urls(1)).in_thread():
        assert len(access.handlers) == 1


def test_ready_raises_if_the_member_is_disabled(tmp_path: Path) -> None:
    urls = local_urls(1)
    with configured(tmp_path, urls).in_thread() as first:
        first.do(Tally.add, 1)
    with (
        configured(tmp_path, urls, machine=Counter).in_thread() as second,
        pytest.raises(Error, match="Tally") as error,
    ):
        second.ready(PATIENCE_SECONDS)
    assert error.value.code == "outdated"


def test_ready_raises_if_the_token_is_rejected(tmp_path: Path) -> None:
    urls = local_urls(2)
    with (
        configured(tmp_path, urls, 0).in_thread(),
        configured(tmp_path, urls, 1, token="another", timeout=0.2).in_thread() as second,
        pytest.raises(Error, match="rejected the token") as error,
    ):
        second.ready(PATIENCE_SECONDS)
    assert error.value.code == "join_failed"


def test_ready_waits_for_absent_members_until_its_timeout_or_the_stop(tmp_path: Path) -> None:
    with configured(tmp_path, local_urls(2), timeout=0.1).in_thread() as member, ThreadPoolExecutor(1) as pool:
        waiting = pool.submit(member.ready)
        with pytest.raises(Error, match="not ready after 1 s"):
            member.ready(1)
        member.stop()
        with pytest.raises(Error, match="has stopped"):
            waiting.result(PATIENCE_SECONDS)


def test_skip_reaches_the_state_machine(tmp_path: Path) -> None:
    with cluster(tmp_path, 1, skip=[2]) as (member,):
        assert member._runner.machine.runtime.skip == {2}
        assert [member.do(Tally.add, 1) for _ in range(2)] == [1, 2]  # Only replayed calls are skipped.
    for wrong in (2, "2", [0]):
        with pytest.raises(ValueError, match="positive integers"):
            configured(tmp_path, local_urls(1), skip=wrong)
