"""Tests that an embedded member retries through a leader change, and applies each command at most once."""

import threading
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from tests.integration.support.threaded_members import PATIENCE_SECONDS, Tally, cluster, paused, until

from oarlock import Error, Rejected
from oarlock.client import uuid7
from oarlock.machine import idempotency


@pytest.mark.long
def test_command_is_applied_once_if_the_leader_stalls_before_it_responds(tmp_path: Path) -> None:
    with cluster(tmp_path, 3) as (leader, follower, other), ThreadPoolExecutor(1) as pool:
        node, stalled, resume = leader._runner.running_node(), threading.Event(), threading.Event()
        revision, send = node.revision, node.transport.send

        def stall_before_the_response(message: object) -> bool:
            if type(message).__name__ == "ForwardReply" and node.revision > revision:
                stalled.set()
                resume.wait()
            return send(message)

        node.transport.send = stall_before_the_response
        try:
            adding = pool.submit(follower.do, Tally.add, 1)
            assert stalled.wait(PATIENCE_SECONDS)
            assert other.query(Tally.current) == 1
            assert adding.result() == 1
        finally:
            resume.set()
        assert leader.query(Tally.current) == 1


@pytest.mark.long
def test_outcome_is_unknown_only_if_an_attempt_was_sent(tmp_path: Path) -> None:
    with cluster(tmp_path, 2) as (leader, follower), ThreadPoolExecutor(1) as pool:
        with paused(leader):
            follower._runner.timeout = 6.0  # This is long enough for the last attempt to find no leader.
            with pytest.raises(Error) as sent:
                follower.do(Tally.add, 1)
            until(lambda: not any(peer.leader for peer in follower.members))
            follower._runner.timeout = 0.5
            with pytest.raises(Error) as unsent:
                follower.do(Tally.add, 10)
            follower._runner.timeout = PATIENCE_SECONDS
            reading = pool.submit(follower.query, Tally.current)
            assert follower.members
            assert not reading.done()
        assert (sent.value.outcome, sent.value.retryable) == ("unknown", False)
        assert (unsent.value.code, unsent.value.outcome) == ("no_leader", "not_applied")
        assert reading.result() in (0, 1)


def test_large_result_is_returned_unless_the_caller_chose_a_key(tmp_path: Path) -> None:
    with cluster(tmp_path, 1) as (member,):
        assert len(member.do(Tally.add_and_return, 100_000)) == 100_000
        with pytest.raises(Rejected) as rejected:
            member.once("k").do(Tally.add_and_return, 100_000)
        assert (rejected.value.code, member.query(Tally.current)) == ("result_too_large", 1)


def test_command_succeeds_while_the_idempotency_table_is_full(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency, "MAX_KEPT_BYTES", 1000)
    with cluster(tmp_path, 1) as (member,):
        member.once("large").do(Tally.add_and_return, 2000)
        assert [member.do(Tally.add, 1) for _ in range(3)] == [2, 3, 4]
        member._runner.timeout = 1.0
        with pytest.raises(Error):
            member.once("another").do(Tally.add, 1)
        member._runner.timeout = PATIENCE_SECONDS
        assert member.query(Tally.current) == 4


def test_automatic_keys_leave_space_for_chosen_keys(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(idempotency, "max_records", lambda _: 8)
    with cluster(tmp_path, 1) as (member,):
        for _ in range(20):
            member.do(Tally.add, 1)
        assert member.once("chosen").do(Tally.add, 1) == 21


def test_command_succeeds_on_a_host_whose_clock_is_behind(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        hour_ago = time.time_ns() - 3600 * 10**9
        patch.setattr(time, "time_ns", lambda: hour_ago)
        old_key = uuid7()
    monkeypatch.setattr("oarlock.embedded.calls.uuid7", lambda: old_key)
    with cluster(tmp_path, 1) as (member,):
        with pytest.raises(Error, match="too old"):  # The caller's own key is never replaced.
            member.once(old_key).do(Tally.add, 1)
        assert member.do(Tally.add, 1) == 1
