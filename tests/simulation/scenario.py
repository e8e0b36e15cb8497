"""Defines one simulation run: bootstrap a cluster, inject faults under load, end the faults, and check the result.

The seed selects the cluster's size, a subset of the faults, and their frequency. This is swarm testing: a run with few
kinds of fault explores them more deeply. After the faults end, the cluster must converge within a time limit.
"""

import gc
import shutil
import tempfile
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from pathlib import Path
from unittest.mock import patch

from tests.simulation import large_stores
from tests.simulation.admin import Admin
from tests.simulation.checks import coverage
from tests.simulation.checks.oracles import Oracles, violated
from tests.simulation.clients import Clients
from tests.simulation.faults import Faults
from tests.simulation.infrastructure.network import Network
from tests.simulation.infrastructure.process import Process, tracking_lmdb
from tests.simulation.infrastructure.scheduler import Loop, World
from tests.support.disk.fake_filesystem import healthy

from oarlock.kv.reads import query
from oarlock.machine import idempotency

HEALING_SECONDS = 120.0  # the virtual time that the cluster gets to recover after the faults end
HEALING_EVENTS = 80_000
LOADED_SECONDS = 1.0  # how long the clients continue after the faults end, before liveness is checked
LIFETIME_MS = 5_000  # Idempotency records are short-lived, so that some expire during a run.
PAGE_STEPS = 4  # A page scans only this many keys, so that lists have several pages.
MEMORY = "/dev/shm" if Path("/dev/shm").is_dir() else None  # None selects the default temporary directory.


class Scenario:
    def __init__(self, seed: int, root: Path, without: Collection[str] = ()) -> None:
        self.world = World(seed)
        self.world.root_prefix = f"{root}/"
        rng = self.world.rng
        self.network = Network(self.world)
        size = rng.choice((1, 3, 3, 3, 5))
        names = [f"m{number}" for number in range(max(size, rng.choice((3, 4, 5))))]
        self.processes = [Process(self.world, self.network, name, root) for name in names]
        self.oracles = self._oracles()
        self.admin = Admin(self.world, self.processes, size, change_probability=rng.choice((0.0, 0.1, 0.5)))
        clients, keys = rng.choice((2, 5, 12)), rng.choice((1, 3, 20))
        self.clients = self._clients(clients, keys)
        self.faults = Faults(self.world, self.network, self.processes, self.admin, without)
        self.control_loop = self.faults.control_loop
        self.healing = False
        self.world.after_event = self._observe
        self.world.on_log = self.faults.damage.on_log
        for process in self.processes:
            process.settings.update(large_stores.draw_settings(seed, process.name))
            process.start()
        self.control_loop.after(0.2, self._administer)
        self.control_loop.after(1.0, self._supervise)

    # -- hooks for the variants in scenarios/

    def _oracles(self) -> Oracles:
        return Oracles(self.world)

    def _clients(self, count: int, keys: int) -> Clients:
        return Clients(self.world, self.oracles.ledger, self.processes, count, keys)

    # -- the run

    def run(self, events: int) -> None:
        world = self.world
        world.run(events)
        self.heal()
        world.run(HEALING_EVENTS, LOADED_SECONDS)
        before = self.clients.acknowledged
        if not world.run(HEALING_EVENTS, HEALING_SECONDS, lambda: self.clients.acknowledged > before):
            raise violated("liveness", f"no write was acknowledged after the faults ended; members: {self.states()}")
        self.clients.stopped = True
        if not world.run(HEALING_EVENTS, HEALING_SECONDS, self._poll_convergence):
            raise violated(
                "convergence",
                f"the cluster did not converge after the faults ended; expected voters: {sorted(self.admin.wanted)}; "
                f"unfinished clients: {len(self.clients.open)}; members: {self.states()}",
            )
        self.clients.check_at_end()
        self._compare_states()
        for process in self.processes:
            if process.name in self.admin.wanted:
                self.faults.damage.check_state(process)
        world.reach("end: all checks passed")

    def close(self) -> None:
        for process in self.processes:
            if process.up:
                process.kill()

    def _observe(self, loop: Loop) -> None:
        process = self.network.processes.get(loop.name)
        if process is not None and process.loop is loop:
            self.oracles.observe(process)
            self.faults.damage.check_new_snapshots(process)

    # -- keeping the members alive

    def _supervise(self) -> None:
        """Runs the periodic checks, and restarts the members that have exited, are outdated or could not start."""
        self.oracles.check_isolated_leaders(self.processes, self.network.cut)
        self.oracles.check_no_false_alarms(self.processes)
        self.oracles.check_no_leaked_peers(self.processes)
        for process in self.processes:
            if not process.up and process.exit_reason is not None and process.disk.fail is healthy:
                process.start()
            elif process.up and process.node is not None and process.node.status().state == "Outdated":
                self.faults.record_fault("an outdated member upgraded")
                process.newer = True
                process.kill()
                process.start()
            elif process.up and process.start_error is not None:
                process.loop.kill()
                process.disk.kill()
                self.faults.old_disks.setdefault(process.name, [])
                process.swap_disk(None)
                process.start()
        self.control_loop.after(1.0, self._supervise)

    def _administer(self) -> None:
        self.admin.round()
        pace = 0.3 if self.healing else 1.0
        self.control_loop.after(self.world.rng.uniform(0.3, 1.5) * pace, self._administer)

    # -- the end

    def heal(self) -> None:
        self.world.note("sim", "all faults end")
        self.healing = True
        self.admin.change_probability = 0.0
        wanted = self.admin.wanted
        if len(wanted) == 2 or any(p.disk.rotten for p in self.processes):
            for process in self.processes:  # It takes three members to identify a diverged one by majority.
                if len(wanted) < 3:
                    wanted.add(process.name)
        self.faults.heal()

    def _poll_convergence(self) -> bool:
        return self.world.events % 20 == 0 and not self.clients.open and self.is_healthy()

    def is_healthy(self) -> bool:
        """Returns whether the cluster has converged.

        The voters must be exactly the wanted members. All of them must be running, agree on the leader, have applied
        its whole log, have the same undamaged state, and have no pending requests.
        """
        leader = self.admin.leader()
        if leader is None or leader.node is None or leader.node.driver is None or self.admin.busy:
            return False
        core = leader.node.driver.core
        configuration = core.committed_placed.configuration
        if core.placed is not core.committed_placed or configuration.outgoing or configuration.learners:
            return False
        ids = {m.id for m in configuration.voters}
        if {id.rpartition("-")[0] for id in ids} != self.admin.wanted or core.commit_index != core.last_index:
            return False
        hashes = set()
        for process in self.processes:
            if process.name not in self.admin.wanted:
                continue
            node = process.node
            if not process.up or node is None or node.driver is None or node.node_id not in ids:
                return False
            if (
                node.driver.halted
                or node.driver.environment.applied.index != core.commit_index
                or node.leader != core.node_id
                or node.driver.replica.writes.in_flight_bytes
                or node.driver.replica.waiting_reads
                or self.faults.damage.remains_in(process)
            ):
                return False
            hashes.add(node.driver.environment.state_hash)
        return len(hashes) == 1

    def _compare_states(self) -> None:
        """Checks that each voter has exactly the keys that result from the committed log."""
        ledger = self.oracles.ledger
        wanted = {key: (i.value, i.create_revision, i.mod_revision, i.version) for key, i in ledger.store.items()}
        for process in self.processes:
            if process.name not in self.admin.wanted or process.node is None:
                continue
            with process.node.environment.reader() as trees:
                page = query.list_page(trees)
                items = list(page.items)
                while page.more:
                    page = query.list_page(trees, after=page.after)
                    items += page.items
            found = {i.key: (i.value, i.create_revision, i.mod_revision, i.version) for i in items}
            if found != wanted:
                raise violated(
                    "state", f"{process.name} ends with the keys {found}, but the committed log yields {wanted}"
                )

    def states(self) -> str:
        return "; ".join(map(self.state_of, self.processes))

    def state_of(self, process: Process) -> str:
        node = process.node
        if not process.up or node is None:
            return f"{process.name} down ({process.exit_reason or process.start_error or 'killed'})"
        status = node.status()
        return (
            f"{status.node_id} {status.state} ({status.reason}), {status.role} in term {status.term}"
            f", leader {status.leader}, commit index {status.commit_index}, applied index {status.applied_index}"
            f", last index {status.last_index}"
        )


@contextmanager
def opened(
    seed: int, without: Collection[str] = (), within: str | None = MEMORY, kind: type[Scenario] = Scenario
) -> Iterator[Scenario]:
    """Yields a new scenario in a temporary directory. Afterward, kills its members and removes the directory."""
    root = Path(tempfile.mkdtemp(prefix="oarlock-simulation-", dir=within))
    gc.collect()
    gc.disable()  # The `finally` of a discarded coroutine must not run during an event of another process.
    try:
        with patch.object(idempotency, "LIFETIME_MS", LIFETIME_MS), patch.object(query, "PAGE_STEPS", PAGE_STEPS):
            scenario = kind(seed, root, without)
            with coverage.LogTap(scenario.world), tracking_lmdb():
                try:
                    yield scenario
                finally:
                    scenario.close()
    finally:
        gc.enable()
        shutil.rmtree(root, ignore_errors=True)


def run_scenario(
    seed: int, events: int, without: Collection[str] = (), within: str | None = MEMORY, kind: type[Scenario] = Scenario
) -> Scenario:
    """Runs one scenario to its end. If it fails, the exception has the scenario in its attribute `scenario`."""
    with opened(seed, without, within, kind) as scenario:
        try:
            scenario.run(events)
        except BaseException as error:
            scenario.world.note("sim", f"{type(error).__name__}: {error}")
            error.scenario = scenario  # type: ignore[attr-defined]
            raise
    return scenario
