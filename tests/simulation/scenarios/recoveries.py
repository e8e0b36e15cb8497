"""Runs in which clusters lose their quorum, and administrators recover them. See rule 37 (quorum recovery).

A recovery can be unnecessary, concurrent with another, or interrupted between any two calls. Its steps are the
production code in `oarlock.quorum_recovery.steps`.

The administrators give truthful input. They list the addresses of all members. They declare an ID gone only if no disk
has it, and its host responds or has an empty disk. They start over only if no other cluster is left.
"""

import asyncio
import re
from collections.abc import Callable, Collection
from pathlib import Path
from typing import TYPE_CHECKING, Any

from tests.simulation.admin import Admin
from tests.simulation.infrastructure.network import Network
from tests.simulation.infrastructure.process import Process
from tests.simulation.infrastructure.scheduler import Loop, Violated, World

from oarlock.api.admin.status import frozen_response, member_status
from oarlock.kv.commands import encode_put
from oarlock.quorum_recovery.decision import clusters_of
from oarlock.quorum_recovery.steps import (
    AdminCall,
    AdminFailure,
    AdminReply,
    RecoverySteps,
    cancel,
    collect_statuses,
    confirmed_leader,
    freeze,
    recover,
    reset,
)
from oarlock.runtime.errors import RequestError
from oarlock.storage.identity import Identity, decode_identity
from oarlock.storage.recovery import scan
from oarlock.wire.admin_models import BarrierResponse, RecoverResponse, ResetResponse, State, StatusResponse

if TYPE_CHECKING:
    from oarlock.runtime.node import Node

RESPONSE_SECONDS = 8.0
KEY = re.compile(rb"key-\d{6}")


def violated(oracle: str, why: str) -> Violated:
    return Violated(f"[{oracle}] {why}")


class Acknowledged:
    """Checks that only one cluster accepts writes at a time, and that no cluster reuses an earlier one's revisions."""

    def __init__(self) -> None:
        self.keys: dict[bytes, str] = {}  # key -> the cluster that acknowledged it
        self._first: dict[str, float] = {}  # cluster -> time of its first acknowledgment, in that order
        self._revision: dict[str, int] = {}

    def add(self, key: bytes, cluster: str, revision: int, started_at: float, now: float) -> None:
        """Records and checks an acknowledged write, which the client sent at `started_at`."""
        self.keys[key] = cluster
        self._first.setdefault(cluster, now)
        order = list(self._first)
        for other in order[order.index(cluster) + 1 :]:
            if started_at > self._first[other]:
                raise violated(
                    "two clusters",
                    f"cluster {cluster} acknowledged {key!r}, which was sent after the newer cluster {other} had "
                    "acknowledged a write",
                )
        for other in order[: order.index(cluster)]:
            if revision <= self._revision[other]:
                raise violated(
                    "revision",
                    f"cluster {cluster} assigned revision {revision}, but the earlier cluster {other} had reached "
                    f"revision {self._revision[other]}",
                )
        self._revision[cluster] = max(revision, self._revision.get(cluster, 0))


class Owner(Admin):
    """An administrator who does not reset members that a recovery has frozen."""

    def _is_lost(self, node: Node) -> bool:
        return node.directory.identity.frozen is None and super()._is_lost(node)


class Recoveries:
    """A replacement for `Scenario`, whose faults can destroy the disks of a majority."""

    def __init__(self, seed: int, root: Path, without: Collection[str] = ()) -> None:
        self.world = world = World(seed)
        world.root_prefix = f"{root}/"
        self.root = root
        self.network = Network(world)
        size = world.rng.choice((3, 3, 3, 4, 5))
        self.processes = [Process(world, self.network, f"m{number}", root) for number in range(size)]
        self.admin = Owner(world, self.processes, size, change_probability=0.0)
        self.admin.min_voters = 1
        self.control_loop = Loop(world, "sim")
        self.oracle = Acknowledged()
        self.parents: dict[str, str] = {}  # recovered cluster -> the cluster that it replaced
        self._ids: set[str] = set()  # the member IDs that the administrators have seen in responses
        self.ended = False
        self._runs = self._keys = 0
        for process in self.processes:
            process.start()
        self.control_loop.after(0.2, self._administer)
        self.control_loop.after(1.0, self._write)
        self.control_loop.after(8.0, self._inject_fault)
        self.control_loop.after(10.0, self._start_recovery)

    def close(self) -> None:
        for process in self.processes:
            if process.up:
                process.kill()

    def run(self, events: int) -> None:
        self.world.run(events)
        self.ended = True
        self.network.heal()
        for process in self.processes:
            if not process.up:
                process.start()
        if not self.world.run(400_000, 300.0, lambda: self.world.events % 50 == 0 and self.is_healthy()):
            raise violated("liveness", f"the cluster did not converge after the faults ended; members: {self.states()}")
        self.world.reach("end: converged")

    # -- the members

    def _administer(self) -> None:
        for process in self.processes:
            if not process.up and process.exit_reason is not None:
                process.start()
        self.admin.round()
        self.control_loop.after(self.world.rng.uniform(0.3, 1.0), self._administer)

    def is_healthy(self) -> bool:
        leader = self.admin.leader()
        if leader is None or leader.node is None or leader.node.driver is None:
            return False
        core = leader.node.driver.core
        voters = {m.id for m in core.committed_placed.configuration.voters}
        return core.placed is core.committed_placed and all(
            p.node is not None and p.node.node_id in voters and p.node.status().state == "Participating"
            for p in self.processes
        )

    def states(self) -> str:
        found = []
        for process in self.processes:
            status = process.node.status() if process.up and process.node is not None else None
            found.append(
                f"{status.node_id} {status.state} ({status.reason}) in cluster {status.cluster_id}"
                if status
                else f"{process.name} down"
            )
        return "; ".join(found)

    # -- the clients

    def _write(self) -> None:
        process = self.world.rng.choice(self.processes)
        if process.up and process.node is not None and process.node.cluster_id is not None:
            self._keys += 1
            key = b"key-%06d" % self._keys
            process.loop.create_task(self._put(process.node, key, process.node.cluster_id))
        self.control_loop.after(self.world.rng.uniform(0.02, 0.3), self._write)

    async def _put(self, node: Node, key: bytes, cluster: str) -> None:
        started_at = self.world.now
        try:
            done = await node.propose(encode_put(key, b"value"))
        except RequestError:
            return
        self._check(lambda: self.oracle.add(key, cluster, done.revision, started_at, self.world.now))

    def _check(self, oracle: Callable[[], None]) -> None:
        """Passes a violation to the scheduler, because an exception in a member's task would go unnoticed."""
        try:
            oracle()
        except Violated as found:
            self.world.violation = found

    # -- faults

    def _inject_fault(self) -> None:
        if self.ended:
            return
        rng = self.world.rng
        rng.choice((self._kill, self._kill, self._cut, self._destroy, self._destroy_most))()
        self.control_loop.after(rng.expovariate(1 / 4.0), self._inject_fault)

    def _kill(self) -> None:
        """Kills a member, and restarts it after a short or a long delay."""
        process = self.world.rng.choice(self.processes)
        if process.up:
            process.kill(power=self.world.rng.random() < 0.5)
            self._start_later(process, self.world.rng.choice((1.0, 15.0)))

    def _start_later(self, process: Process, mean: float) -> None:
        def start() -> None:
            if not process.up:
                process.start()

        self.control_loop.after(self.world.rng.expovariate(1 / mean), start)

    def _cut(self) -> None:
        names = [p.name for p in self.processes]
        here = self.world.rng.sample(names, self.world.rng.randint(1, len(names) - 1))
        self.network.cut = {(a, b) for a in names for b in names if (a in here) != (b in here)}
        self.control_loop.after(self.world.rng.expovariate(1 / 5.0), self.network.heal_cuts)

    def _destroy(self) -> None:
        self._destroy_disk_of(self.world.rng.choice(self.processes))

    def _destroy_most(self) -> None:
        for process in self.world.rng.sample(self.processes, len(self.processes) // 2 + 1):
            self._destroy_disk_of(process)

    def _destroy_disk_of(self, process: Process) -> None:
        """Wipes the disk, unless no other running member has the newest cluster's data."""
        newest = self.newest_cluster()
        others = [p for p in self.processes if p is not process and self._holds(p, newest)]
        if newest is None or not others:
            return
        self.world.reach("a disk was destroyed")
        if process.up:
            process.kill(power=True)
        process.swap_disk(None)
        self._start_later(process, self.world.rng.choice((0.5, 8.0)))

    def newest_cluster(self) -> str | None:
        found = [one.cluster_id for one in map(self.identity_of, self.processes) if one and one.cluster_id]
        return next((one for one in found if one not in self.parents.values()), None)

    def _holds(self, process: Process, cluster: str | None) -> bool:
        """Returns whether the member runs and has the cluster's first entries. A new member may have none yet."""
        identity, node = self.identity_of(process), process.node
        known = identity is not None and identity.cluster_id == cluster
        return known and process.up and node is not None and node.status().last_index > 3

    def identity_of(self, process: Process) -> Identity | None:
        """Returns the identity on the member's disk, and records its cluster's predecessor."""
        path = process.disk.root / "identity"
        identity = decode_identity(process.disk.contents(path)) if process.disk.exists(path) else None
        if identity is not None and identity.succession is not None and identity.cluster_id is not None:
            self.parents[identity.cluster_id] = identity.succession.old_cluster_id
        return identity

    # -- recoveries

    def _start_recovery(self) -> None:
        self._runs += 1
        self.control_loop.create_task(self._run_recovery(f"run-{self._runs}"))
        mean = 5.0 if self.ended else self.world.rng.choice((1.0, 12.0))
        self.control_loop.after(self.world.rng.expovariate(1 / mean), self._start_recovery)

    async def _run_recovery(self, request_id: str) -> None:
        rng = self.world.rng
        left = 1000 if self.ended or rng.random() < 0.5 else rng.randrange(40)  # the number of calls before Ctrl-C
        careless = not self.ended and rng.random() < 0.4
        urls = [p.peer_url for p in self.processes]
        here = rng.choice(self.processes)  # The command runs on this host, so its partitions apply.

        async def drive(steps: RecoverySteps[Any]) -> Any:
            nonlocal left
            reply: AdminReply = None
            while True:
                try:
                    call = steps.send(reply)
                except StopIteration as end:
                    return end.value
                left -= 1
                if left < 0:
                    raise RecoveryInterruptedError
                reply = await self._ask(call, here)

        try:
            found = await drive(collect_statuses(urls))
            lost, successors = clusters_of([one for one in found.values() if isinstance(one, StatusResponse)])
            if len(lost) != 1:
                self._give_up_frozen(found)
                return
            if not self.ended and rng.random() < 0.2:
                await drive(
                    cancel(request_id, lost[0], urls, self._gone(here), start_over=self._may_start_over(lost[0]))
                )
                self.world.reach("a recovery was cancelled, or tried to be")
                return
            if lost[0] not in successors:
                if not careless and await drive(confirmed_leader(found)) is not None:
                    if self.ended:  # An interrupted recovery may have left some members frozen.
                        await drive(cancel(request_id, lost[0], urls, self._gone(here)))
                    return
                everybody = await drive(freeze(request_id, lost[0], urls))
                decision = everybody.decide(self._gone(here), start_over=self._may_start_over(lost[0]))
                if not decision.can_proceed:
                    self.world.reach("a recovery was not allowed")
                    return
                done = await drive(recover(request_id, lost[0], everybody))
                if isinstance(done, AdminFailure):
                    self.world.reach(f"a recovery was refused: {done.code}")
                    return
                successors = {lost[0]: done.cluster_id}
            statuses = {url: one for url, one in found.items() if isinstance(one, StatusResponse)}
            frozen = {u: s.node_id for u, s in statuses.items() if s.cluster_id == lost[0] and s.state is State.FROZEN}
            await drive(reset(frozen, successors[lost[0]]))
        except RecoveryInterruptedError:
            self.world.reach("a recovery was interrupted")

    def _give_up_frozen(self, found: dict[str, StatusResponse | AdminFailure]) -> None:
        """Wipes the members of replaced clusters, which can remain frozen after repeated recoveries."""
        for process in self.processes:
            status = found.get(process.peer_url)
            if isinstance(status, StatusResponse) and status.cluster_id in self.parents.values() and process.up:
                process.kill()
                process.swap_disk(None)
                process.start()

    def _gone(self, person: Process) -> set[str]:
        """Returns the IDs that are on no disk, and whose host is reachable or has an empty disk."""
        here = {p.name: self.identity_of(p) for p in self.processes}
        current = {one.node_id for one in here.values() if one is not None}
        seen = {p.name for p in self.processes if self._reaches(person, p)}
        seen |= {name for name, one in here.items() if one is None or one.cluster_id is None}
        return {one for one in self._ids if one not in current and one.rpartition("-")[0] in seen}

    def _may_start_over(self, lost: str) -> bool:
        identities = map(self.identity_of, self.processes)
        return all(one is None or one.cluster_id in (None, lost) for one in identities)

    def _reaches(self, person: Process, process: Process) -> bool:
        return process.up and process.node is not None and (person.name, process.name) not in self.network.cut

    async def _ask(self, call: AdminCall, person: Process) -> AdminReply:
        """Sends an admin request. The response is sometimes lost, and the member can die before it responds."""
        await asyncio.sleep(self.world.rng.uniform(0.001, 0.3))
        process = next((p for p in self.processes if p.peer_url == call.url), None)
        if process is None or process.node is None or not self._reaches(person, process):
            return AdminFailure("", "it cannot be reached")
        node, response = process.node, self.control_loop.create_future()

        async def serve() -> None:
            try:
                reply = await self._serve(process, node, call)
            except RequestError as e:
                reply = AdminFailure(e.code, e.message)
            if not response.done() and (self.ended or self.world.rng.random() > 0.03):
                self.control_loop.after(0.001, lambda: response.done() or response.set_result(reply))

        process.loop.create_task(serve())
        try:
            async with asyncio.timeout(RESPONSE_SECONDS):
                reply: AdminReply = await response
                return reply
        except TimeoutError:
            return AdminFailure("", "no answer")

    async def _serve(self, process: Process, node: Node, call: AdminCall) -> AdminReply:
        body: Any = call.body
        match call.path.partition("?")[0]:
            case "/admin/status":
                self._ids.add(node.node_id)
                return member_status(node)
            case "/admin/barrier":
                index, term = await node.barrier(5.0)
                return BarrierResponse(index=index, term=term)
            case "/admin/freeze":
                frozen = await node.freeze(body.request_id, body.cluster_id, body.survivor)
                self.world.reach("a member was frozen")
                response = frozen_response(node.node_id, node.cluster_id, frozen)
                self._ids.update(m.id for c in response.configurations for m in (*c.voters, *c.learners, *c.outgoing))
                return response
            case "/admin/unfreeze":
                await node.unfreeze(body.request_id)
                self.world.reach("a member was unfrozen")
                return None
            case "/admin/reset":
                node_id, quarantine = await node.reset(body.request_id, body.node_id, body.recovered_as)
                return ResetResponse(node_id=node_id, quarantine=quarantine)
            case "/admin/recover":
                return await self._recover(process, node, body)
        raise AssertionError(call)

    async def _recover(self, process: Process, node: Node, body: Any) -> RecoverResponse:
        """Recovers the cluster, and checks that it keeps every acknowledged key that any surviving disk has."""
        lost = node.cluster_id
        disks = [p for p in self.processes if (one := self.identity_of(p)) is not None and one.cluster_id == lost]
        held = {key for p in disks for key in keys_on(p)}.intersection(self.oracle.keys)
        done = await node.recover_cluster(body.request_id, body.cluster_id, body.min_voters)
        if node.cluster_id != lost:
            self.world.reach("a cluster was recovered")
            missing = sorted(held - keys_on(process))
            self._check(lambda: check_kept(missing, process.name))
        return RecoverResponse(**done._asdict())


def check_kept(missing: list[bytes], where: str) -> None:
    if missing:
        raise violated(
            "kept",
            f"the cluster that was recovered on {where} lacks the acknowledged keys {missing}, although a surviving "
            "disk has them",
        )


def keys_on(process: Process) -> set[bytes]:
    """Returns the keys in the member's log and snapshots."""
    disk = process.disk
    entries = scan(disk.root / "wal", disk).recovered.entries if disk.exists(disk.root / "wal") else ()
    data = [entry.data for entry in entries] + disk.snapshot_states()
    return {key for part in data for key in KEY.findall(part)}


class RecoveryInterruptedError(Exception):
    """The administrator has interrupted the recovery with Ctrl-C."""
