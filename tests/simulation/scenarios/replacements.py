"""Stops a state replacement at each of its awaits, and lets a second event happen there.

Afterward, the member must return to service with one intact state file, which has every acknowledged write. Every
request must have received a response. All rounds of a sweep use the same cluster, so a round also reveals what an
earlier round has left behind.
"""

import asyncio
import errno
import re
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any
from unittest.mock import patch

from tests.simulation.scenarios.power_cuts import DAMAGE, FRAGILE, NEVER, READS, SETTINGS, Run, driver
from tests.simulation.scripted import ScriptedCluster, running_cluster
from tests.support.awaits import Stop, every_await
from tests.support.disk.fake_filesystem import healthy

from oarlock.peers.messages import TakeState
from oarlock.runtime.errors import RequestError
from oarlock.runtime.replacement import installation as installing
from oarlock.runtime.replacement.replacer import Replacer
from oarlock.runtime.settings import RetainSnapshots

REACTION_SECONDS = 0.25  # A member notices an event within this time.


class Replacement(Run):
    def __init__(self, cluster: ScriptedCluster) -> None:
        super().__init__(cluster)
        self.requests: list[asyncio.Task[Any]] = []
        self.faults = ExitStack()  # ends the faults of a round
        self.may_exit = self.is_damaged = False

    def write_and_wait(self) -> None:
        self.leader = self.cluster.leader
        self.cluster.finish(self.send_write(b"value"))

    def restart_if_down(self) -> None:
        if not self.member.up:
            assert self.may_exit or not self.member.exit_reason, f"the member has exited: {self.member.exit_reason}"
            self.member.start()

    def problem(self) -> str:
        """Returns why the member has not recovered yet, or an empty string."""
        member = self.member
        self.restart_if_down()
        if any(not request.done() and request.get_loop() is member.loop for request in self.requests):
            return "a request has no response"
        if member.node is None or not member.node.ready or member.node.status().storage.integrity != "intact":
            return "the member is not in service"
        if (files := sorted((member.disk.root / "state").glob("*.mdb"))) != [member.state.path]:
            return f"the member uses {member.state.path.name}, and has the files {[file.name for file in files]}"
        if len({one.state.state_hash for one in self.cluster.members}) > 1:
            return "the states differ"
        return ""

    def recover(self) -> None:
        self.faults.close()
        self.write_and_wait()
        deadline = self.cluster.now + 30
        while problem := self.problem():
            assert self.cluster.now < deadline, problem
            self.cluster.sleep(0.1)
        for request in self.requests:
            if request.done() and not request.cancelled():
                assert isinstance(request.exception(), RequestError | None)
        self.requests.clear()
        allowed = ("log: state_damaged",) * self.is_damaged + ("log: member_failed",) * self.may_exit
        alarms = [point for point in +self.cluster.world.reached if point.startswith(NEVER + DAMAGE)]
        assert not [point for point in alarms if not point.startswith(allowed)], alarms


Event = Callable[[Replacement], None]

# -- events that start a replacement ---------------------------------------------------------------------------------


def defragmentation(run: Replacement) -> None:
    run.requests.append(run.member.loop.create_task(run.member.node.defragment()))


def repair(run: Replacement) -> None:
    """The source is the member's own snapshot if it retains one, and otherwise a peer."""
    member, run.is_damaged = run.member, True
    member.state.flush()
    for found in re.finditer(FRAGILE, member.state.path.read_bytes()):
        member.disk.flip(member.state.path, found.start(), 0)
    run.cluster.send(member, "GET", "/v1/kv/key-0?consistency=stale")


def installation(run: Replacement) -> None:
    """Loses the appends to the member until the leader can only offer a snapshot."""
    transport, target = run.leader.node.transport, run.member.node.node_id
    send = transport.send
    with patch.object(transport, "send", lambda message: message.to == target or send(message)):
        run.write_and_wait()
        meta = run.cluster.on(run.leader, lambda node: node.take_snapshot())
        driver(run.leader).core.compact(meta.index)


def linked_installation(run: Replacement) -> None:
    run.faults.enter_context(patch.object(installing, "should_link", lambda *_: True))
    installation(run)


def divergence(run: Replacement) -> None:
    """The leader offers its state, as it does to a member with a different state hash."""
    run.write_and_wait()
    meta, core = run.cluster.on(run.leader, lambda node: node.take_snapshot()), driver(run.leader).core
    run.write_and_wait()
    offer = TakeState(core.node_id, run.member.node.node_id, core.term, meta)
    run.leader.loop.call_soon(run.leader.node.transport.send, offer)


# -- other events ----------------------------------------------------------------------------------------------------


def stop(run: Replacement) -> None:
    """A stop cancels a repair or a defragmentation, and waits for an installation."""
    member, checkpoints = run.member, driver(run.member).state.checkpoints
    stopping = member.loop.create_task(member.node.stop())

    def finish() -> None:
        run.cluster.until(lambda: all(task.done() for task in (stopping, *run.requests)))
        stopping.result()
        if record := checkpoints.durable:  # The next start would recover from a missing file, and thus hide the loss.
            assert (member.disk.root / "state" / record.file).exists(), "the recorded state file was deleted"
        member.gone(power=True)

    run.faults.callback(finish)


def power_loss(run: Replacement) -> None:
    run.member.kill(power=True)


def io_error(run: Replacement) -> None:
    """Fails the next write outside the log. The member may exit, by rule 5 (disk failures and full disks)."""
    disk, run.may_exit = run.member.disk, True

    def fail_once(operation: str, path: Path) -> None:
        if operation not in (*READS, "unlink") and path.suffix != ".wal":
            disk.fail = healthy
            raise OSError(errno.EIO, "simulated I/O error")

    run.faults.enter_context(patch.object(disk, "fail", fail_once))


def full_disk(run: Replacement) -> None:
    run.faults.callback(run.cluster.sleep, 1.5)  # The member measures its free space once a second.
    run.faults.enter_context(patch.object(run.member.disk, "capacity_bytes", 0))


def leader_change(run: Replacement) -> None:
    """The member becomes the leader if it is able to, and otherwise the third member does."""
    third = next(one for one in run.cluster.followers if one is not run.member)
    run.cluster.transfer(third if run.is_damaged or driver(run.member).core.awaited_snapshot else run.member)


@contextmanager
def prepared(policy: RetainSnapshots) -> Iterator[Replacement]:
    with running_cluster(1, retain_snapshots=policy, **SETTINGS) as cluster:
        run = Replacement(cluster)
        run.write(1, FRAGILE)
        run.write(3, b"v" * 12_000)  # These fill the first segment.
        run.settle()
        run.snapshot(*cluster.members)
        cluster.sleep(3)
        try:
            yield run
        except AssertionError:
            print(*cluster.world.lines[-80:], sep="\n")
            raise


def run_round(run: Replacement, first: Event, second: Event, stop: Stop) -> None:
    cluster, replace, finished = run.cluster, Replacer.replace, []

    async def watched(replacer: Replacer, source: Any) -> None:
        run.send_write(b"value")  # The new state has to catch up with this write.
        await stop.watch(replace(replacer, source))
        finished.append(source)

    cluster.sleep(REACTION_SECONDS)  # A repair that follows at once would inherit the delays of the previous one.
    run.settle()
    if run.leader is run.member:
        run.member = cluster.followers[0]
    with patch.object(Replacer, "replace", watched):
        first(run)
        cluster.until(lambda: stop.where or finished)
    second(run)
    run.write_and_wait()
    cluster.sleep(REACTION_SECONDS)
    stop.resume()
    cluster.sleep(REACTION_SECONDS)
    run.recover()


def sweep(first: Event, second: Event, policy: RetainSnapshots) -> None:
    with prepared(policy) as run:
        for stop in every_await(at_least=4):
            try:
                run_round(run, first, second, stop)
            except AssertionError as error:
                error.add_note(f"{second.__name__} at {stop.where}")
                raise
        run.interrupt("all members", 1)
        run.check()
