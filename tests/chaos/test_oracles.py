"""Checks that every checker of the chaos tests can fail, and that the fault injectors have an effect."""

import contextlib
import json
import pathlib
import socket
import subprocess
import sys
import threading

import pytest
from tests.chaos import oracles
from tests.chaos.clocks import MovableClock
from tests.chaos.commands import CommandFailed, run
from tests.chaos.disks import Disk
from tests.chaos.namespaces import DROP, RESET, Network, between, deaf, mute, packets, ring, ruleset, some
from tests.chaos.oracles import NotObserved, Observation
from tests.chaos.scenario import ChaosCluster, ChaosMember, Trial
from tests.support.load.generator import Load
from tests.support.load.history_checker import ABSENT, Outcome, Read, Seen, Write
from tests.support.load.linearizability import Decision

from oarlock.raft.types import Entry, EntryKind, HardState
from oarlock.storage.filesystem import RealFiles
from oarlock.storage.frame import Frame
from oarlock.storage.wal import Wal


def test_fault_without_any_observation_fails_the_check() -> None:
    with pytest.raises(NotObserved, match="nothing was observed"):
        Observation("cut").check()


@pytest.mark.parametrize("evidence", [0, "", False, None, []])
def test_fault_without_evidence_of_an_effect_fails_the_check(evidence: object) -> None:
    with pytest.raises(NotObserved, match="packets lost"):
        Observation("cut").saw("packets lost", evidence)


def test_fault_measured_below_its_threshold_fails_the_check() -> None:
    seen = Observation("slow disk")
    with pytest.raises(NotObserved, match=r"0\.001"):
        seen.measured("seconds a write", 0.001, 0.05)
    seen.measured("seconds a write", 0.2, 0.05)
    seen.check()


def read(key: str, begin: float, end: float, number: int) -> Read:
    return Read("a", key, begin, end, Seen(number, number, number))


def test_history_with_too_few_operations_fails_the_check() -> None:
    with pytest.raises(AssertionError, match="199 operations"):
        oracles.check_enough_operations([read("k", 0, 1, 1)] * 199)
    oracles.check_enough_operations([read("k", 0, 1, 1)] * 200)


@pytest.mark.parametrize(
    ("outcome", "counts"),
    [
        (Outcome.ACKNOWLEDGED, True),
        (Outcome.PRECONDITION, True),
        (Outcome.REFUSED, False),
        (Outcome.UNKNOWN, False),
    ],
)
def test_only_operations_with_a_definite_outcome_count_toward_the_minimum(outcome: Outcome, counts: bool) -> None:
    history = [*[read("k", 0, 1, 1)] * 199, Write(0, "k", 1, ABSENT, 0, 1, outcome)]
    with contextlib.nullcontext() if counts else pytest.raises(AssertionError, match="199 operations"):
        oracles.check_enough_operations(history)


def statuses(**states: tuple[int, str]) -> dict[str, dict[str, object]]:
    other = {"state": "Participating", "role": "follower", "term": 1}
    return {name: {**other, "applied_index": at, "state_hash": state} for name, (at, state) in states.items()}


@pytest.mark.parametrize(
    ("found", "complaint"),
    [
        (statuses(a=(7, "x"), b=(7, "x"), c=(7, "x")), ""),
        (statuses(a=(7, "x"), b=(7, "x"), c=(7, "x"), guest=(3, "y")), ""),
        (
            statuses(a=(7, "x"), b=(7, "x"), c=(7, "z")),
            "different or missing hashes at index 7: {'a': 'x', 'b': 'x', 'c': 'z'}",
        ),
        (
            statuses(a=(7, ""), b=(7, ""), c=(7, "")),
            "different or missing hashes at index 7: {'a': '', 'b': '', 'c': ''}",
        ),
        (statuses(a=(7, "x"), c=(7, "x")), "no status response from b"),
        (statuses(a=(7, "x")), "no status response from b, c"),
        (statuses(), "no status response from a, b, c"),
        (
            statuses(a=(7, "x"), b=(8, "y"), c=(7, "x")),
            "nothing to compare at the applied indexes {'a': 7, 'b': 8, 'c': 7}",
        ),
    ],
)
def test_differing_or_uncompared_states_are_reported(found: dict[str, dict[str, object]], complaint: str) -> None:
    """States that differ, and states that were not compared."""
    assert oracles.unequal_states(found, "abc") == ([complaint] if complaint else [])


def test_single_member_is_reported_as_nothing_to_compare() -> None:
    assert oracles.unequal_states(statuses(a=(7, "x")), "a") == ["nothing to compare at the applied indexes {'a': 7}"]


async def test_states_are_compared_once_all_members_report_the_same_index(tmp_path: pathlib.Path) -> None:
    """The first comparable statuses are checked, although no member responds afterward."""
    responses = [
        statuses(a=(7, "x"), b=(7, "x")),
        statuses(a=(7, "x"), b=(8, "y"), c=(7, "x")),
        statuses(a=(8, "y"), b=(8, "y"), c=(8, "z")),
    ]

    class ScriptedCluster(ChaosCluster):
        async def statuses(self, *_: str) -> dict[str, dict[str, object]]:
            return responses.pop(0) if responses else {}

    cluster = ScriptedCluster(tmp_path, (), None, {})
    try:
        found = await Trial(cluster, Load(["http://unused"]), ("a", "b", "c")).all_at_one_index()
    finally:
        await cluster.close()
    assert oracles.unequal_states(found, "abc") == [
        "different or missing hashes at index 8: {'a': 'y', 'b': 'y', 'c': 'z'}"
    ]


def report_leaders(
    cluster: ChaosCluster, name: str, *, noop: tuple[int, str] | None, log_event: dict[str, object]
) -> None:
    """Adds a stopped member, with a leader's no-op entry (term, node ID) in its WAL and one event in its log file."""
    member = cluster.members[name] = ChaosMember(name, cluster.root, cluster.token_file)
    member.directory.mkdir()
    if noop is not None:
        term, leader = noop
        wal, _ = Wal.open(member.directory / "wal", RealFiles())
        wal.append([Frame(HardState(term), (Entry(1, term, EntryKind.NOOP, 0, leader.encode()),))])
        wal.close()
    member.log.write_text(json.dumps(log_event) + "\n")


class FinishedLoad(Load):
    """A finished load, with one write that every member has applied."""

    async def final_reads(self, timeout_seconds: float = 0) -> dict[str, dict[str, Seen]]:
        self.history = [Write(0, "k", 1, ABSENT, 0, 1, Outcome.ACKNOWLEDGED, 1, 1), read("k", 2, 3, 1)]
        return {"a": {"k": Seen(1, 1, 1)}}


NOTHING: dict[str, object] = {"event": "member_stopped"}


def leads(term: int, leader: str, itself: bool = True) -> dict[str, object]:
    return {"event": "leader_elected", "term": term, "leader": leader, "leads": itself}


@pytest.mark.parametrize(
    ("one", "other", "verdict"),
    [
        (((2, "a-1"), NOTHING), ((2, "b-1"), NOTHING), "two leaders:  term 2: a-1, b-1"),
        ((None, leads(2, "a-1")), (None, leads(2, "b-1")), "two leaders:  term 2: a-1, b-1"),
        (((2, "a-1"), NOTHING), (None, leads(2, "b-1")), "two leaders:  term 2: a-1, b-1"),
        (((2, "a-1"), leads(2, "a-1")), ((2, "a-1"), leads(3, "b-1")), "no fault was injected"),  # a later check
        (((2, "a-1"), NOTHING), (None, leads(2, "b-1", itself=False)), "no fault was injected"),  # a follower's event
        ((None, NOTHING), (None, leads(2, "b-1", itself=False)), "no log names a leader"),
    ],
)
async def test_two_leaders_in_one_term_fail_the_check(
    tmp_path: pathlib.Path,
    one: tuple[tuple[int, str] | None, dict[str, object]],
    other: tuple[tuple[int, str] | None, dict[str, object]],
    verdict: str,
) -> None:
    """Leaders are found in both WAL entries and log events. The check also fails if it finds no leader at all."""
    cluster = ChaosCluster(tmp_path, (), None, {})
    try:
        for name, (noop, log_event) in (("a", one), ("b", other)):
            report_leaders(cluster, name, noop=noop, log_event=log_event)
        with pytest.raises(AssertionError, match=verdict):
            await Trial(cluster, FinishedLoad(["http://unused"]), ()).check_oracles()
    finally:
        await cluster.close()


def test_stale_read_is_reported_as_not_linearizable() -> None:
    """A read returns the first of two sequential writes."""
    first = Write(0, "k", 1, ABSENT, 0, 1, Outcome.ACKNOWLEDGED, 1, 1)
    second = Write(0, "k", 2, Seen(1, 1, 1), 2, 3, Outcome.ACKNOWLEDGED, 2, 2)
    assert oracles.not_linearizable([first, second, read("k", 4, 5, 2)]) == []
    assert oracles.not_linearizable([first, second, read("k", 4, 5, 1)]) == ["k: no"]


def test_undecided_linearizability_check_is_a_failure(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(oracles, "check_load", lambda *_: {"k": Decision.UNKNOWN})
    assert oracles.not_linearizable([]) == ["k: unknown"]


def test_logged_error_that_the_fault_does_not_explain_is_reported() -> None:
    lines = ["a: the log could not be written: Input/output error", "b: Traceback ..."]
    assert oracles.unexpected(lines, ["Input/output error"]) == ["b: Traceback ..."]
    assert oracles.unexpected(lines) == lines


def test_partition_shapes_cut_the_expected_links() -> None:
    assert between("a", "bc") == {("a", "b"), ("b", "a"), ("a", "c"), ("c", "a")}
    assert deaf("a", "abc") == {("b", "a"), ("c", "a")}
    assert mute("a", "abc") == {("a", "b"), ("a", "c")}
    reached = {m: {n for n in "abcde" if (m, n) not in ring("abcde")} for m in "abcde"}
    assert all(len(names) == 3 for names in reached.values()), f"each member must reach a majority: {reached}"
    assert len({frozenset(names) for names in reached.values()}) == 5, f"the majorities must all differ: {reached}"


def test_nftables_rules_are_generated_and_their_counters_are_summed() -> None:
    (text,) = ruleset({"b": ["10.0.0.1"]}, DROP, some(10)).values()
    assert "ip saddr 10.0.0.1 meta l4proto tcp numgen random mod 100 < 10 counter drop" in text
    listed = {"nftables": [{"table": {}}, {"rule": {"expr": [{"counter": {"packets": 3}}, {"drop": None}]}}] * 2}
    assert packets(listed) == 6


def test_failed_command_raises_an_error_with_its_output() -> None:
    with pytest.raises(CommandFailed, match="such"):
        run("ls", "/no/such/file")


@pytest.mark.parametrize(("verdict", "error"), [(DROP, TimeoutError), (RESET, ConnectionError)])
def test_network_cuts_and_heals(verdict: str, error: type[OSError]) -> None:
    with Network("a") as network, socket.socket() as listening:
        listening.bind(("0.0.0.0", 0))
        listening.listen()
        host, port = network.hosts["a"], listening.getsockname()[1]
        dial = f"import socket; socket.create_connection(('10.77.0.1', {port}), timeout=0.5)"

        def dialled() -> str:
            done = subprocess.run([*host.wrapper, sys.executable, "-c", dial], capture_output=True, text=True)
            return done.stderr

        assert dialled() == ""
        listening.accept()[0].close()  # Otherwise, a late ACK would count as a lost packet.
        assert network.lost_packets() == {}
        network.hosts["middle"] = type(host)("10.77.0.1", host.holder)
        network.cut({("middle", "a")}, verdict=verdict)
        assert network.lost("a") == 0
        error_text = dialled()
        assert error.__name__ in error_text or "ConnectionRefused" in error_text or "timed out" in error_text, (
            error_text
        )
        assert network.lost_packets()["a"] > 0
        network.heal()
        assert dialled() == ""
        del network.hosts["middle"]


def test_network_removes_its_interfaces_on_exit() -> None:
    before = run("ip", "-br", "link")
    with Network("a", "b"):
        assert run("ip", "-br", "link") != before
    assert run("ip", "-br", "link") == before


def test_power_loss_drops_unsynced_writes(tmp_path: pathlib.Path) -> None:
    with Disk(tmp_path, "a") as disk:
        assert not disk.refuses_writes()
        with (disk.mount_point / "file").open("wb", buffering=0) as file:
            file.write(b"synced")
            run("sync", disk.mount_point / "file")
            file.write(b" and not")
            disk.lose_power()
            assert disk.refuses_writes()
        disk.unmount()
        disk.mount()
        assert (disk.mount_point / "file").read_bytes() == b"synced"
        assert not disk.refuses_writes()


def test_power_returns_although_another_mount_namespace_has_copied_the_mount(tmp_path: pathlib.Path) -> None:
    container = ["unshare", "--mount", "sh", "-c", "echo started; exec cat"]
    with (
        Disk(tmp_path, "a") as disk,
        subprocess.Popen(container, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other,
    ):
        assert other.stdout.readline() == b"started\n"
        disk.lose_power()
        disk.unmount()
        disk.mount()
        assert not disk.refuses_writes()


def test_frozen_disk_blocks_writes_and_full_disk_fails_them(tmp_path: pathlib.Path) -> None:
    with Disk(tmp_path, "a") as disk:
        written = threading.Thread(target=(disk.mount_point / "file").write_bytes, args=(b"x",))
        disk.freeze()
        written.start()
        written.join(0.3)
        assert written.is_alive(), "a write to a frozen disk did not block"
        disk.thaw()
        written.join(5)
        assert not written.is_alive()
        disk.fill(32 << 20)
        assert 32 << 20 <= disk.free_bytes < 34 << 20
        disk.fill()
        with pytest.raises(OSError, match="No space"):
            (disk.mount_point / "more").write_bytes(bytes(1 << 20))
    assert not disk.mount_point.is_mount()


PROBE = """
import asyncio, sys, threading, time, uvloop
async def main():
    loop, lock = asyncio.get_running_loop(), threading.Lock()
    lock.acquire()
    def waits():
        lock.acquire(timeout=0.2)
    print(loop.time(), time.monotonic(), time.time(), flush=True)
    await loop.run_in_executor(None, sys.stdin.readline)
    await asyncio.wait_for(loop.run_in_executor(None, waits), 5)
    print(loop.time(), time.monotonic(), time.time(), flush=True)
uvloop.run(main())
"""


def test_clocks_move_under_uvloop(tmp_path: pathlib.Path) -> None:
    """The event loop's clock jumps too, and a lock's timeout is not extended by the jump."""
    clock = MovableClock(tmp_path, "a")
    command = [*clock.wrapper, sys.executable, "-c", PROBE]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as probe:
        assert probe.stdin is not None
        assert probe.stdout is not None
        before = [float(word) for word in probe.stdout.readline().split()]
        clock.jump(wall=-3600, monotonic=100)
        probe.stdin.write("\n")
        probe.stdin.flush()
        after = [float(word) for word in probe.stdout.readline().split()]
        assert probe.wait(10) == 0
    moved = [b - a for a, b in zip(before, after, strict=True)]
    assert [round(seconds / 100) for seconds in moved] == [1, 1, -36]
    assert clock.read() == (-3600, 100)
