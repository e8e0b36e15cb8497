"""Injects faults into processes, disks, the network and clocks. A temporary fault schedules its own end.

Faults destroy the data of at most a minority, until those members have been repaired or replaced. A fault records its
coverage point (`fault: ...`) only if it was really injected.

The name of a fault's method is also its name in `--without`, in kept.json and in tests/README.md.
"""

import random
from collections.abc import Callable, Collection
from contextlib import suppress

from tests.simulation import large_stores
from tests.simulation.admin import Admin
from tests.simulation.checks.damage import Damage
from tests.simulation.infrastructure.disk import Disk
from tests.simulation.infrastructure.network import Connection, Network
from tests.simulation.infrastructure.process import DIVERGENCE_KEY, Process
from tests.simulation.infrastructure.scheduler import Loop, World
from tests.support.disk.fake_filesystem import crash_at, failing, healthy

from oarlock.kv.metadata import KV_RECORDS
from oarlock.machine.errors import StateOutOfSpace
from oarlock.machine.interface import Trees
from oarlock.runtime.errors import RequestError
from oarlock.storage.segment import SEGMENT_HEADER_BYTES

NORMAL_LATENCY = (0.0002, 0.002)  # seconds of latency
BY_THE_MEMBER = ("a write begins", "a message is sent", "a message arrives", "entries are applied")
"""These handovers happen inside the member's own code, which must not continue after its process has died. The kill is
therefore scheduled as a separate event at the same virtual time.
"""
HANDOVERS = (*BY_THE_MEMBER, "a write is done", "in a thread", "a thread is done")


class Faults:
    def __init__(
        self, world: World, network: Network, processes: list[Process], admin: Admin, without: Collection[str]
    ) -> None:
        """`without` names the faults that are disabled even if the seed selects them."""
        rng = world.rng
        self.world, self.network, self.processes, self.admin = world, network, processes, admin
        self.control_loop = Loop(world, "sim")  # Faults have their own loop, which no pause or clock jump affects.
        self.ended = False
        self.damage = Damage(world, processes)
        self._cuts = 0
        self.old_disks: dict[str, list[Disk]] = {}
        faults: list[Callable[[], None]] = [
            *(
                self.kill,
                self.kill_at_handover,
                self.kill_several,
                self.kill_leader,
                self.power_loss,
                self.power_loss_of_all,
                self.clean_stop,
            ),
            *(self.pause, self.partition, self.one_way_cut, self.isolate_leader, self.depose, self.depose),
            *(self.freeze_leader, self.freeze_leader),
            *(self.break_connections, self.break_fetch, self.noisy, self.slow_network, self.slow_disk, self.hung_disk),
            *(self.failing_disk, self.full_disk, self.wipe, self.old_disk, self.flip_log, self.flip_snapshot),
            *(self.clock_jump, self.wall_clock_jump, self.upgrade, self.upgrade, self.go_astray, self.rot),
            *(self.swallow, self.readdress),
        ]
        drawn = [fault for fault in faults if rng.random() < 0.4] or [self.kill]
        if large_stores.is_large(world.seed):
            own = random.Random(f"faults {world.seed}")
            further = (*[self.flip_state] * 4, *[self.defragment] * 2, self.power_loss_in_recovery)
            drawn += [fault for fault in further if own.random() < 0.6]
        self.enabled = [fault for fault in drawn if fault.__name__ not in without]
        self.mean_interval_seconds = rng.choice((0.2, 0.7, 2.0))
        self.control_loop.after(2.0, self.inject)

    @property
    def names(self) -> list[str]:
        return sorted({fault.__name__ for fault in self.enabled})

    def inject(self) -> None:
        """Injects one of the enabled faults, and schedules the next injection."""
        if self.ended or not self.enabled:
            return
        self.world.rng.choice(self.enabled)()
        self.control_loop.after(self.world.rng.expovariate(1 / self.mean_interval_seconds), self.inject)

    def heal(self) -> None:
        self.ended = True
        self.network.heal()
        self.network.latency = NORMAL_LATENCY
        for process in self.processes:
            process.disk.fail, process.disk.capacity_bytes, process.disk.slow = healthy, None, False
            process.disk.unhang()
            if process.loop.paused:
                process.loop.resume()
            if not process.up:
                process.start()

    def _later(self, heal: Callable[[], None], mean: float = 2.0) -> None:
        self.control_loop.after(self.world.rng.expovariate(1 / mean), heal)

    def record_fault(self, what: str) -> None:
        self.world.reach(f"fault: {what}")
        self.world.note("sim", what)

    def _running(self) -> list[Process]:
        return [p for p in self.processes if p.up]

    def _one(self) -> Process | None:
        running = self._running()
        return self.world.rng.choice(running) if running else None

    def _restart_later(self, process: Process, mean: float = 1.5) -> None:
        def restart() -> None:
            if not process.up:
                process.start()

        self._later(restart, mean)

    def kill(self) -> None:
        if process := self._one():
            self.record_fault("kill -9")
            process.kill()
            self._restart_later(process)

    def kill_leader(self) -> None:
        leader = self.admin.leader()
        if leader is not None:
            self.record_fault("the leader killed")
            leader.kill()
            self._restart_later(leader)

    def kill_several(self) -> None:
        self.record_fault("several killed at once")
        for process in self._running():
            if self.world.rng.random() < 0.5:
                process.kill()
                self._restart_later(process)

    def kill_at_handover(self) -> None:
        """Kills a member just as work passes between its event loop and its log, state machine, threads or network."""
        process = self._one()
        if process is None:
            return
        wanted = self.world.rng.choice(HANDOVERS)
        loop, disk, power = process.loop, process.disk, self.world.rng.random() < 0.3

        def inject() -> None:
            if not loop.dead:
                process.kill(power=power)
                self.record_fault(f"killed as {wanted}" if wanted != "in a thread" else "killed in a thread")
                self._restart_later(process)

        def handover(moment: str) -> None:
            if wanted == "in a thread" and moment == "a thread begins":
                disk.fail = crash_at(self.world.rng.randrange(4))
                return
            if moment == wanted or (wanted == "in a thread" and moment.startswith("a thread")):
                loop.handover = lambda _: None
                if wanted == "in a thread":
                    disk.fail = healthy
                if moment in BY_THE_MEMBER:
                    self.control_loop.after(0.0, inject)
                else:
                    inject()

        loop.handover = handover

    def power_loss(self) -> None:
        if process := self._one():
            self.record_fault("power loss")
            process.kill(power=True)
            self._restart_later(process)

    def power_loss_of_all(self) -> None:
        self.record_fault("power loss of all at once")
        for process in self._running():
            process.kill(power=True)
            self._restart_later(process)

    def power_loss_in_recovery(self) -> None:
        """The recovery after `kill -9` reads data that is not durable yet."""
        process = self._one()
        if process is None or process.disk.fail is not healthy:
            return
        process.kill()
        process.start()
        crash = crash_at(self.world.rng.randrange(25))

        def handover(moment: str) -> None:
            process.disk.fail = crash if moment == "a thread begins" else healthy
            if moment == "a thread crashes":
                process.kill(power=True)
                self.record_fault("power loss during a recovery")
                self._restart_later(process)
            elif process.state is not None:
                process.disk.fail, process.loop.handover = healthy, lambda _: None

        process.loop.handover = handover

    def defragment(self) -> None:
        process = self._one()
        if process is None or process.node is None:
            return
        node = process.node

        async def request() -> None:
            with suppress(RequestError):
                await node.defragment()

        self.record_fault("defragmentation")
        process.loop.create_task(request())

    def clean_stop(self) -> None:
        process = self._one()
        if process is None or process.node is None:
            return
        self.record_fault("clean stop")
        node = process.node

        async def stop() -> None:
            await node.stop()
            process.gone(power=self.world.rng.random() < 0.5)
            self._restart_later(process)

        process.loop.create_task(stop())

    def pause(self) -> None:
        if process := self._one():
            self.record_fault("SIGSTOP")
            process.loop.pause()
            loop = process.loop
            self._later(loop.resume, self.world.rng.choice((0.3, 2.5)))

    def partition(self) -> None:
        rng, names = self.world.rng, [p.name for p in self.processes]
        groups = {name: rng.randrange(rng.choice((2, 2, 3))) for name in names}
        cut = {(a, b) for a in names for b in names if groups[a] != groups[b]}
        shape = rng.random()
        if shape < 0.2:  # Each member reaches only its two neighbors.
            cut = {
                (a, b) for i, a in enumerate(names) for j, b in enumerate(names) if abs(i - j) % (len(names) - 1) > 1
            }
            self._cut("ring partition", cut)
        elif shape < 0.4:  # Two halves are separated, and one member reaches both.
            _, *others = rng.sample(names, len(names))
            left, right = others[: len(others) // 2], others[len(others) // 2 :]
            cut = {pair for a in left for b in right for pair in ((a, b), (b, a))}
            self._cut("bridge partition", cut)
        else:
            self._cut("partition", cut)

    def one_way_cut(self) -> None:
        rng, names = self.world.rng, [p.name for p in self.processes]
        self._cut("one-way cut", {(a, b) for a in names for b in names if a != b and rng.random() < 0.3})

    def isolate_leader(self) -> None:
        leader = self.admin.leader()
        if leader is not None:
            names = [p.name for p in self.processes if p is not leader]
            cut = {(leader.name, n) for n in names}
            if self.world.rng.random() < 0.7:
                cut |= {(b, a) for a, b in cut}
            self._cut("the leader isolated", cut)

    def depose(self) -> None:
        """Isolates the leader, sometimes with one peer, and often asks it for a membership change in that state."""
        leader = self.admin.leader()
        if leader is None:
            return
        others = [p.name for p in self.processes if p is not leader]
        beside = {leader.name, *([self.world.rng.choice(others)] if others and self.world.rng.random() < 0.3 else [])}
        cut = {(a, b) for a in beside for b in others if b not in beside}
        self._cut("a leader deposed", cut | {(b, a) for a, b in cut})
        if self.world.rng.random() < 0.6:
            self.admin.change_at(leader)

    def freeze_leader(self) -> None:
        """Isolates the leader and pauses it for longer than an election timeout.

        It can resume while it is still isolated, and then receives requests without knowing of its successor.
        """
        leader = self.admin.leader()
        if leader is None:
            return
        names = [p.name for p in self.processes if p is not leader]
        pairs = {(leader.name, n) for n in names} | {(n, leader.name) for n in names}
        self._cut("the leader frozen and cut off", pairs)
        loop = leader.loop
        loop.pause()
        self.control_loop.after(self.world.rng.uniform(1.5, 4.0), loop.resume)

    def _cut(self, what: str, pairs: set[tuple[str, str]]) -> None:
        if not pairs:
            return
        self.record_fault(what)
        self.network.heal_cuts()
        self.network.cut = pairs
        self._cuts += 1
        number = self._cuts

        def heal() -> None:
            if number == self._cuts:  # A later partition has its own timer.
                self.network.heal_cuts()

        self._later(heal, 3.0)

    def break_connections(self) -> None:
        self.record_fault("connections broken")
        for _ in range(self.world.rng.randint(1, 4)):
            self.network.break_one()

    def swallow(self) -> None:
        """Silently drops the traffic of some open connections, or of the next new ones."""
        rng, network = self.world.rng, self.network
        self.record_fault("connections blackholed")
        if network.connections and rng.random() < 0.5:
            for connection in rng.sample(network.connections, min(3, len(network.connections))):
                network.swallow(connection)
        else:
            network.swallowing = rng.randint(1, 4)

    def break_fetch(self) -> None:
        """Resets the connections of the next few snapshot range requests, except those for a snapshot's first range."""
        left = self.world.rng.randint(1, 3)

        def started(connection: Connection) -> None:
            nonlocal left
            if left and not self.ended:
                left -= 1
                self.record_fault("snapshot transfer interrupted")
                self.control_loop.after(self.world.rng.uniform(0.0, 0.001), lambda: connection.lost(""))

        self.network.on_range = started

    def noisy(self) -> None:
        self.record_fault("messages lost, duplicated, reordered")
        rng, network = self.world.rng, self.network
        network.loss, network.doubling, network.swapping = (rng.choice((0.0, 0.02, 0.2)) for _ in range(3))

        def quiet() -> None:
            network.loss = network.doubling = network.swapping = 0.0

        self._later(quiet, 4.0)

    def slow_network(self) -> None:
        self.record_fault("slow network")
        self.network.latency = self.world.rng.choice(((0.0002, 0.002), (0.01, 0.06), (0.0, 0.4)))

        def fast() -> None:
            self.network.latency = NORMAL_LATENCY

        self._later(fast)

    def slow_disk(self) -> None:
        if process := self._one():
            self.record_fault("slow disk")
            disk = process.disk
            disk.slow = True
            self._later(lambda: setattr(disk, "slow", False), 4.0)

    def hung_disk(self) -> None:
        if process := self._one():
            self.record_fault("hung disk")
            process.disk.hung = True
            self._later(process.disk.unhang, 3.0)

    def failing_disk(self) -> None:
        if process := self._one():
            self.record_fault("failing disk")
            disk = process.disk
            disk.fail = failing(self.world.rng.choice(("sync", "write", "read")))

            def repair() -> None:
                disk.fail = healthy
                if not process.up:
                    process.start()

            self._later(repair, 1.0)

    def full_disk(self) -> None:
        if process := self._one():
            self.record_fault("full disk")
            disk = process.disk
            disk.capacity_bytes = disk.used_bytes() + self.world.rng.choice((0, 3000, 40_000))
            self._later(lambda: setattr(disk, "capacity_bytes", None), 3.0)

    # Faults that destroy data.

    def _may_destroy(self, process: Process) -> bool:
        """Returns whether the cluster can tolerate the loss of one member's data now."""
        # Until the latest configuration is committed, the previous one may still need a quorum.
        configuration = self.admin.configuration(committed=True)
        if configuration is None or configuration.outgoing or len(configuration.voters) < 3 or self.admin.busy:
            return False
        if any(m.id in self.world.diverged for m in (*configuration.voters, *configuration.learners)):
            return False
        if any(p.disk.rotten for p in self.processes):
            return False
        # A deposed leader does not know a newer configuration, in which every voter may be needed.
        placed = [
            p.node.driver.core.placed for p in self._running() if p.node is not None and p.node.driver is not None
        ]
        if max(placed, key=lambda one: (one.term, one.index)).configuration != configuration:
            return False
        return process.node is not None and self.admin.all_voters_are_running()

    def wipe(self) -> None:
        process = self._one()
        if process is not None and self._may_destroy(process):
            self.record_fault("disk wiped")
            process.kill(power=True)
            self.old_disks.setdefault(process.name, []).append(process.swap_disk(None))
            self._restart_later(process)

    def old_disk(self) -> None:
        """Gives a process a disk that `wipe` took from it, once the process is outside the configuration."""
        having = [p for p in self._running() if self.old_disks.get(p.name)]
        # Until the latest configuration is committed, the previous one may still need a quorum.
        configuration = self.admin.configuration(committed=True)
        if not having or configuration is None:
            return
        process = self.world.rng.choice(having)
        if len(self.admin.wanted) > 1:
            self.admin.wanted.discard(process.name)  # The administrator will remove it, so a later call can proceed.
        if process.name in self.admin.names_in(configuration):
            return
        self.record_fault("an old disk comes back")
        process.kill(power=True)
        process.swap_disk(self.old_disks[process.name].pop())
        process.start()

    def flip_log(self) -> None:
        """Flips a bit in an idle log, whose durability watermark is current.

        Damage to the last group commit would otherwise look like a torn tail. See rule 3 (no silent truncation).
        """
        process = self._one()
        if process is None or not self._may_destroy(process) or process.log is None or not process.log.idle:
            return
        if not process.log._wal.is_initialized:
            return
        segment = self.world.rng.choice([s for s in process.log._wal._segments if s.end > SEGMENT_HEADER_BYTES])
        process.kill()
        offset = self.world.rng.randrange(SEGMENT_HEADER_BYTES, segment.end)
        process.disk.flip(segment.path, offset, self.world.rng.randrange(8))
        self.record_fault("a bit of the log flipped")
        self._restart_later(process)

    def flip_snapshot(self) -> None:
        process = self._one()
        if process is None or not self._may_destroy(process):
            return
        snapshots = process.disk.snapshot_files()
        if snapshots:
            path = self.world.rng.choice(snapshots)
            process.kill(power=True)
            if path in process.disk.snapshot_files():
                size = len(process.disk.contents(path))
                process.disk.flip(path, self.world.rng.randrange(max(1, size)), self.world.rng.randrange(8))
                self.record_fault("a bit of a snapshot flipped")
            self._restart_later(process)

    def rot(self) -> None:
        """Flips a bit in each snapshot of a running member, usually the leader, which may still offer them to peers."""
        process = self.admin.leader() if self.world.rng.random() < 0.8 else self._one()
        if process is None or not self._may_destroy(process):
            return
        for path in process.disk.snapshot_files():
            process.disk.rot(path)
            self.record_fault("a bit of a running member's snapshot flipped")

    def _flushed(self, process: Process) -> bool:
        """Commits the shared transaction of a participating member, unless the member is applying or has no space."""
        node = process.node
        if node is None or node.driver is None or node.driver.halted or node.driver.environment.is_applying:
            return False
        if node.participation.removed:  # A handshake can report this before the member's log does.
            return False
        if node.driver.replica.participant(node.node_id) is None:  # It could join when another member is damaged too.
            return False
        with suppress(StateOutOfSpace):
            node.driver.environment.flush()
        return not node.driver.environment.pending.entries

    def flip_state(self) -> None:
        process = self._one()
        if process is not None and self._may_destroy(process) and self._flushed(process) and self.damage.flip(process):
            self.record_fault("a bit of the state flipped")

    def go_astray(self) -> None:
        """Changes a member's state hash, as if it had applied a command differently. See rule 26 (state hash
        comparison).

        The keys that clients read stay correct, so the checks of their responses still apply.
        """
        process = self._one()
        if process is None or process.node is None or not self._may_destroy(process) or not self._flushed(process):
            return
        environment = process.node.active_driver().environment
        with environment._env.begin(write=True) as txn:
            trees = Trees(txn, environment._named)
            KV_RECORDS.put(trees, DIVERGENCE_KEY, b"differs")
            environment._committed = environment._committed._replace(head=environment.machine.head(trees))
        hashes = process.node.active_driver().replica.reports.states
        for table in (hashes._recent, hashes._checkpoints):  # A hash that changes without an entry would be damage.
            table.pop(environment.applied.index, None)
        self.world.diverged[process.node.node_id] = environment
        self.world.ever_diverged.add(process.node.node_id)
        self.world.diverged_hashes.add((environment.applied.index, environment.state_hash))
        self.record_fault("state divergence")

    # Time and versions.

    def clock_jump(self) -> None:
        if process := self._one():
            self.record_fault("clock jump")
            process.loop.jump(self.world.rng.choice((0.05, 0.5, 3.0, 60.0)))

    def wall_clock_jump(self) -> None:
        if process := self._one():
            self.record_fault("wall clock jump")
            process.wall_offset_ms = self.world.rng.choice((-86_400_000, -1000, 0, 5000, 86_400_000))

    def upgrade(self) -> None:
        """Restarts a member with the next version. There are no downgrades, because of rule 34 (mixed versions)."""
        older = [p for p in self._running() if not p.newer]
        if older:
            process = self.world.rng.choice(older)
            self.record_fault("upgrade")
            process.newer = True
            process.kill()
            self._restart_later(process, 0.3)

    def readdress(self) -> None:
        """Restarts a member on a different peer port, while the configuration still has the old one."""
        if process := self._one():
            self.record_fault("a member at another address")
            process.kill()
            process.port = self.world.rng.randrange(1024, 65536)
            self._restart_later(process, 0.5)
