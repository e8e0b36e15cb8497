"""Interrupts a storage procedure at one of its file operations, while a client keeps writing.

A run is deterministic up to the interruption, so a run without one lists the operations of all other runs. After the
interruption, every member must have every acknowledged write in a state file that passes a full verification. No member
may report damage, because a repair would otherwise hide the loss.
"""

import asyncio
import os
import re
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Literal, NamedTuple

from tests.simulation.infrastructure.process import Process
from tests.simulation.scripted import Call, ScriptedCluster, running_cluster
from tests.support.disk.fake_filesystem import Crash, healthy
from tests.support.settings import override

from oarlock.kv import get
from oarlock.machine.integrity.verify import Check, run_check
from oarlock.runtime.driver import Driver
from oarlock.runtime.settings import RetainSnapshots

Fault = Literal["one member", "all members", "kill, then one member", "kill, then all members"]
FAULTS: tuple[Fault, ...] = ("one member", "kill, then all members", "all members", "kill, then one member")
SETTINGS = {
    "election_timeout_seconds": 0.5,
    "heartbeat_seconds": 0.15,
    "checkpoint_seconds": 3600.0,
    "snapshot_entries": 100_000,
    "snapshot_wal_bytes": 1 << 30,
    "segment_bytes": 32 << 10,
    "temporary_snapshot_seconds": 0.5,
}
READS = ("open", "read", "lock")
RECOVERY_OPERATIONS = 28  # about as many as a start has
DAMAGE = ("log: state_damaged", "log: checkpoint_not_used")
NEVER = (
    "log: snapshot_damaged",
    "log: log_damaged",
    "log: member_disabled",
    "log: states_differ",
    "log: member_failed",
)
FRAGILE = b"the value in which a bit flips"


def driver(member: Process) -> Driver:
    assert member.node is not None
    return member.node.active_driver()


class Interruption:
    """A disk hook that lists a member's file operations, and stops the member at the one with the number `at`.

    Routine appends to the log do not count, because the log's own tests cover them.
    """

    def __init__(self, member: Process, at: int | None, on_operation: Callable[[], None] = lambda: None) -> None:
        self._member, self._at, self._on_operation = member, at, on_operation
        self.operations: list[str] = []
        self.has_struck = False
        member.disk.fail = self

    def __call__(self, operation: str, path: Path) -> None:
        if self.has_struck:
            raise Crash
        log = self._member.log
        is_append = path.suffix == ".wal" and operation in ("write", "sync")
        if operation in READS or (is_append and log is not None and log.is_routine):
            return
        self.has_struck = len(self.operations) == self._at
        name = re.sub(r"[0-9a-f-]{8,}", "N", os.path.relpath(path, self._member.disk.root))
        self.operations.append(f"{operation} {name}")
        if self.has_struck:
            raise Crash
        self._on_operation()


class Run:
    def __init__(self, cluster: ScriptedCluster) -> None:
        self.cluster, self.leader, self.member = cluster, cluster.leader, cluster.followers[0]
        self._writes: dict[str, tuple[bytes, Call]] = {}
        self._last: Call | None = None

    def send_write(self, value: bytes = b"") -> Call:
        key = f"key-{len(self._writes)}"
        value = value or key.encode() * (1, 60, 1000)[len(self._writes) % 3]
        self._last = self.cluster.send(self.leader, "PUT", f"/v1/kv/{key}", value)
        self._writes[key] = value, self._last
        return self._last

    def keep_writing(self) -> None:
        if self._last is None or self._last.finished_at is not None:
            self.send_write()

    def write(self, count: int, value: bytes = b"") -> None:
        """Commits each write to the state files separately, so that LMDB reuses every page that is not pinned."""
        for _ in range(count):
            assert self.cluster.finish(self.send_write(value)).status == 201
            self.flush()

    def flush(self) -> None:
        for member in self.cluster.members:
            if member.state is not None:
                member.loop.call_soon(driver(member).state.applier.run)
                member.loop.call_soon(lambda member=member: member.state.flush())

    def settle(self) -> None:
        """Waits until all members have applied the same leader's whole log."""

        def is_settled() -> bool:
            if not all(one.node and one.node.ready and not driver(one).state.integrity.damaged for one in members):
                return False
            cores = [driver(one).core for one in members]
            positions = {(core.leader, core.term, core.last_index) for core in cores}
            return len(positions) == 1 and all(
                (core.last_term, core.last_index) == (core.term, core.applied_index) and core.leader for core in cores
            )

        members = self.cluster.members
        self.cluster.until(is_settled, 60)
        self.leader = self.cluster.leader

    def snapshot(self, *members: Process) -> None:
        for member in members:
            self.cluster.on(member, lambda node: node.take_snapshot())
            self.cluster.on(member, lambda node: node.active_driver().state.checkpoints.take())

    def interrupt(self, fault: Fault, at: int) -> str:
        """Returns the operation of the recovery at which the power was cut, if there was one."""
        cluster, member, during = self.cluster, self.member, ""
        victims = cluster.members if fault.endswith("all members") else [member]
        member.disk.fail = healthy
        if fault.startswith("kill"):
            member.kill()
            second = Interruption(member, cluster.rng.randrange(RECOVERY_OPERATIONS))
            member.start()
            cluster.until(lambda: second.has_struck or member.state is not None)
            member.disk.fail, during = healthy, second.operations[-1]
        for victim in victims:
            victim.disk.page_outcomes = ("garbage",) if at % 3 else None
            victim.kill(power=True)
        for victim in victims:
            victim.start()
        return during

    def check(self) -> None:
        self.settle()
        # A power cut can make the member forget damage that it had just found. This read finds it again.
        read = self.cluster.call(self.member, "GET", "/v1/kv/key-0")
        assert read.response.body == FRAGILE or read.json["code"] == "state_damaged"
        self.settle()
        self.write(1)
        self.settle()
        hashes = set()
        for member in self.cluster.members:
            state = driver(member).environment
            with state.reader() as trees:
                for key, (value, call) in self._writes.items():
                    item = get(trees, key.encode())
                    assert item.value == value if item else call.status != 201, f"{member.name} has lost {key}"
            state.flush()
            path = state.path
            member.kill()
            verdict = run_check(Check(os.fsencode(path)), state.machine)
            assert verdict.kind == "intact", f"{member.name}: {verdict.why}"
            hashes.add(verdict.state_hash)
        assert len(hashes) == 1


# Each procedure prepares and starts its work, and returns a function that reports whether the work has finished.
Finished = Callable[[], object]


def checkpoint(run: Run) -> Finished:
    run.member = run.leader  # Only a leader's state can be ahead of its log.
    task = run.member.loop.create_task(driver(run.member).state.checkpoints.take())
    return lambda: task.done() and run.member.log.idle


def suspension(run: Run) -> Finished:
    """Suspends the checkpoints, writes without a pin, and takes a checkpoint again."""
    member, settings = driver(run.member), driver(run.member).context.settings

    async def suspend_and_resume() -> None:
        member.context.settings = override(settings, busy_bytes=1)
        commits = 0
        while commits < 4:
            run.keep_writing()
            run.flush()
            await asyncio.sleep(0.05)
            commits += member.state.checkpoints.is_suspended
        member.context.settings = settings
        await member.state.checkpoints.take()

    task = run.member.loop.create_task(suspend_and_resume())
    return lambda: task.done() and run.member.log.idle


def installation(run: Run) -> Finished:
    previous = driver(run.member).environment.path
    run.member.kill()
    run.write(3)
    run.snapshot(run.leader)
    run.member.start()
    run.cluster.until(lambda: run.cluster.world.reached["log: snapshot_fetch_started"])
    return lambda: not previous.exists()


def defragmentation(run: Run) -> Finished:
    previous = driver(run.member).environment.path
    run.member.loop.create_task(run.member.node.defragment())
    return lambda: not previous.exists()


def repair(run: Run) -> Finished:
    member, previous = run.member, driver(run.member).environment.path
    for found in re.finditer(FRAGILE, previous.read_bytes()):
        member.disk.flip(previous, found.start(), 0)
    run.cluster.send(member, "GET", "/v1/kv/key-0")
    return lambda: not previous.exists()


def last_snapshot_deletion(run: Run) -> Finished:
    return lambda: relies_on_checkpoint(run.member) and run.member.log.idle


def relies_on_checkpoint(member: Process) -> bool:
    return driver(member).data.snapshots.keep_from() is None and driver(member).data.log_tail.stored_from > 1


class Case(NamedTuple):
    procedure: Callable[[Run], Finished]
    policy: RetainSnapshots

    def __str__(self) -> str:
        return f"{self.procedure.__name__}-{self.policy}"


@contextmanager
def prepared(case: Case) -> Iterator[Run]:
    with running_cluster(1, retain_snapshots=case.policy, **SETTINGS) as cluster:
        run = Run(cluster)
        try:
            run.write(1, FRAGILE)
            run.write(3, b"v" * 12_000)  # These fill the first segment.
            run.settle()
            run.snapshot(*cluster.members)
            if case.policy is RetainSnapshots.NEVER and case.procedure is not last_snapshot_deletion:
                cluster.until(lambda: all(map(relies_on_checkpoint, cluster.members)))
            run.write(5)
            yield run
        except AssertionError:
            print(*cluster.world.lines[-80:], sep="\n")
            raise


def cut_power(case: Case, fault: Fault, at: int | None) -> list[str]:
    """Cuts the power at the operation `at`, or after the last one if `at` is None. Returns the operations so far."""
    with prepared(case) as run:
        world, is_finished = run.cluster.world, case.procedure(run)

        def write_concurrently() -> None:
            run.keep_writing()
            run.flush()

        cut = Interruption(run.member, at, write_concurrently)
        run.cluster.until(lambda: cut.has_struck or is_finished())
        assert cut.has_struck == (at is not None)
        world.rng.seed(f"{fault} {at}")
        world.note("sim", f"{fault}, at operation {at}: {cut.operations[-1]}")
        if during := run.interrupt(fault, at or 0):
            world.note("sim", f"the power was cut during the recovery, at: {during}")
        run.check()
        forbidden = NEVER if case.procedure is repair else NEVER + DAMAGE
        assert not [point for point in +world.reached if point.startswith(forbidden)]
    return cut.operations
