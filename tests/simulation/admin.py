"""Simulates an administrator, who bootstraps the cluster, changes its membership and replaces lost members.

The administrator requests only operations that the admin API offers. A rejected request does not fail the run.
"""

import itertools
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any

from msgspec.structs import replace
from tests.simulation.infrastructure.process import Process
from tests.simulation.infrastructure.scheduler import Violated, World

from oarlock.raft.state import Role
from oarlock.raft.types import Configuration, Member
from oarlock.runtime.errors import RequestError

if TYPE_CHECKING:
    from oarlock.runtime.node import Node

CLUSTER = "simulated"
ALARM_SECONDS = 5.0  # how long the members get to identify a diverged member before the administrator does


class Admin:
    def __init__(self, world: World, processes: list[Process], wanted: int, change_probability: float) -> None:
        self.world, self.processes = world, processes
        self.wanted = {p.name for p in processes[:wanted]}
        self.change_probability = change_probability  # the probability that a round makes a random, unneeded change
        self.min_voters = world.rng.choice((1, 1, wanted))
        self.bootstrapped = False
        self.busy = False
        self.to_replace: set[str] = set()  # the IDs of diverged members that the administrator will replace
        self._alarmed_at: float | None = None
        self._requests = itertools.count()

    # -- observations

    def leader(self) -> Process | None:
        leading = [p for p in self.processes if p.up and p.node and p.node.driver and self._leads(p.node)]
        return max(leading, key=lambda p: p.node.term if p.node else 0, default=None)

    @staticmethod
    def _leads(node: Node) -> bool:
        return node.driver is not None and not node.driver.halted and node.driver.core.role is Role.LEADER

    def configuration(self, *, committed: bool = False) -> Configuration | None:
        """Returns the leader's latest configuration. With `committed`, returns None unless it is committed."""
        leader = self.leader()
        if leader is None or leader.node is None or leader.node.driver is None:
            return None
        core = leader.node.driver.core
        return None if committed and core.placed is not core.committed_placed else core.placed.configuration

    def member(self, process: Process, *, promote: bool = False) -> Member | None:
        """Returns the process's current ID and URLs, or None if its member is down, removed or disabled."""
        node = process.node
        if not process.up or node is None or node.participation.removed or node.participation.disabled is not None:
            return None
        return Member(node.node_id, process.peer_url, f"http://{process.name}:2379", promote)

    def all_voters_are_running(self) -> bool:
        """Returns whether every voter runs under its configured ID and has finished the startup that finds damage."""
        configuration = self.configuration()
        here = {m.id for p in self.processes if (m := self.member(p)) is not None and p.node and p.node.driver}
        return configuration is not None and all(m.id in here for m in (*configuration.voters, *configuration.outgoing))

    # -- actions

    def round(self) -> None:
        """Starts at most one operation, unless the previous one is still in progress."""
        if self.busy:
            return
        if not self.bootstrapped:
            self._start_bootstrap()
            return
        for process in self.processes:
            node = process.node
            if process.up and node is not None and self._is_lost(node):
                if node.status().state == "Outdated":
                    continue  # It needs an upgrade, not a reset.
                self._do(process, "reset", self._reset(process))
                return
            if self._is_unaware_of_removal(process):
                self.world.note("adm", f"wipes {process.name}")
                process.kill()
                process.swap_disk(None)
                process.start()
                return
        leader = self.leader()
        if leader is None:
            return
        self._handle_divergence_alarm(leader)
        if self._reconcile(leader) or self._update_moved_learners(leader):
            return
        rng = self.world.rng
        if self._alarmed_at is not None:
            return  # A random change could remove the only member with a correct state.
        if rng.random() < self.change_probability:
            acts = (self._scale, self._transfer, self._snapshot, self._stale_change, self._demote, self._move)
            rng.choice(acts)(leader)

    def _handle_divergence_alarm(self, leader: Process) -> None:
        """Marks the diverged members for replacement if a divergence alarm lasts longer than ALARM_SECONDS."""
        assert leader.node is not None
        if not leader.node.housekeeping.reported.divergence:
            self._alarmed_at = None
        elif self._alarmed_at is None:
            self._alarmed_at = self.world.now
        elif self.world.now - self._alarmed_at > ALARM_SECONDS:
            if self.world.diverged.keys() - self.to_replace:
                self.world.reach("admin: a diverged member was identified manually")
            self.to_replace |= self.world.diverged.keys()
            # Keep the current members if no wanted member has a correct state.
            if self.wanted <= {one.rpartition("-")[0] for one in self.world.diverged}:
                self.wanted |= self.names_in(self.configuration() or Configuration())

    def _is_lost(self, node: Node) -> bool:
        """Returns whether the member needs a reset.

        A member usually reports that itself, except if it was removed before it had received any configuration.
        """
        if node.participation.removed or node.participation.stale or node.participation.disabled is not None:
            return True
        configuration, driver = self.configuration(), node.driver
        gone = configuration is not None and node.node_id in configuration.tombstones
        if not gone or driver is None or driver.replica.participant(node.node_id) is not None:
            return False
        # The member must reject such an early reset if its vote may still be needed.
        is_early = self.configuration(committed=True) is None
        return is_early or node.node_id.rpartition("-")[0] not in self.names_in(
            driver.core.committed_placed.configuration
        )

    def _is_unaware_of_removal(self, process: Process) -> bool:
        """Returns whether the member was removed during a partition, and has no way to learn that.

        All the peers that it knows have been removed or have moved. It rejects a reset, so its disk must be wiped.
        """
        configuration, node = self.configuration(committed=True), process.node
        if not process.up or node is None or node.driver is None or configuration is None:
            return False
        if node.node_id not in configuration.tombstones:
            return False
        there, known = {p.name: p.peer_url for p in self.processes}, node.driver.core.placed.configuration
        found = [m for m in (*known.voters, *known.learners, *known.outgoing) if m.id != node.node_id]
        names = {name for m in found if there.get(name := m.id.rpartition("-")[0]) == m.peer_url}
        return names.isdisjoint(self.names_in(configuration))

    @staticmethod
    def names_in(configuration: Configuration) -> set[str]:
        everybody = (*configuration.voters, *configuration.learners, *configuration.outgoing)
        return {m.id.rpartition("-")[0] for m in everybody}

    def _start_bootstrap(self) -> None:
        first = self.processes[0]
        node = first.node
        if first.up and node is not None and node.driver is not None:
            self._do(first, "bootstrap", self._bootstrap(node))

    async def _bootstrap(self, node: Node) -> None:
        await node.bootstrap("request-1", CLUSTER, self.min_voters)
        self.bootstrapped = True

    def _reconcile(self, leader: Process) -> bool:
        """Starts a change toward the wanted membership if one is needed and safe, and returns whether it did.

        Lost members are removed. New members join as learners that are promoted automatically.
        """
        assert leader.node is not None
        assert leader.node.driver is not None
        core = leader.node.driver.core
        now = core.placed.configuration
        if now.outgoing:
            return False
        current = {p.name: m for p in self.processes if (m := self.member(p, promote=True)) is not None}
        voters, learners = [], []
        for one in (*now.voters, *now.learners):
            name = one.id.rpartition("-")[0]
            lost = one.id in self.to_replace or (name in current and current[name].id != one.id)
            if name not in self.wanted or lost:
                continue
            if one in now.voters:
                voters.append(one)
            elif one.promote or self.world.rng.random() < 0.5:
                learners.append(replace(one, promote=True))
            else:  # Promote a demoted member directly. The leader rejects this unless the member has caught up.
                voters.append(one)
        here = {m.id.rpartition("-")[0] for m in (*voters, *learners)}
        for name in sorted(self.wanted - here):
            if name in current and current[name].id not in {*now.tombstones, *self.to_replace}:
                learners.append(current[name])
        if not voters:  # The current voters stay until a wanted member is a voter.
            voters = [m for m in now.voters if current.get(m.id.rpartition("-")[0], m).id == m.id]
        if self._too_few(voters):  # No voter may be removed yet.
            voters = [*now.voters, *(m for m in voters if m not in now.voters)]
        is_unchanged = set(voters) == set(now.voters) and set(learners) == set(now.learners)
        taken = {one.peer_url for one in voters}
        learners = [replace(one, promote=one.promote and one.peer_url not in taken) for one in learners]
        if not voters or is_unchanged:
            return False
        answering = {m.id for m in current.values()}
        if 2 * sum(m.id in answering for m in voters) <= len(voters):
            return False  # The new configuration would have no running quorum, possibly forever.
        self._do(leader, "membership change", self._change(leader.node, voters, learners, core.placed.id))
        return True

    def _update_moved_learners(self, leader: Process) -> bool:
        """Updates the URL of a learner that moved before it received a configuration, as `member move` would.

        Neither the learner nor its peers know where to dial. Returns whether there is such a learner.
        """

        def lost(member: Member) -> bool:
            there = next((p for p in self.processes if p.name == member.id.rpartition("-")[0]), None)
            node = there.node if there is not None and there.up else None
            if there is None or node is None or node.driver is None or node.node_id != member.id:
                return False
            return there.peer_url != member.peer_url and not self.names_in(node.driver.core.placed.configuration)

        assert leader.node is not None
        assert leader.node.driver is not None
        now = leader.node.driver.core.placed.configuration
        if now.outgoing or not any(map(lost, now.learners)):
            return False

        def wanted(voters: list[Member], learners: list[Member]) -> None:
            there = {p.name: p.peer_url for p in self.processes}
            learners[:] = [replace(m, peer_url=there[m.id.rpartition("-")[0]]) if lost(m) else m for m in learners]

        self._rearrange(leader, "a member was moved", wanted)
        return True

    def _too_few(self, voters: list[Member]) -> bool:
        """Returns whether a voter is damaged or diverged, and there are fewer than two others to replace it."""
        rotten = {p.name for p in self.processes if p.disk.rotten}
        lost = any(m.id in self.world.diverged or m.id.rpartition("-")[0] in rotten for m in voters)
        return lost and len(voters) < 3

    async def _change(self, node: Node, voters: list[Member], learners: list[Member], token: str) -> None:
        now = self.configuration()
        await node.change_configuration(voters, learners, token, 5.0)
        self.world.reach("admin: a change of members was committed")
        if now is not None and any(one in now.learners for one in voters):
            self.world.reach("admin: a learner was made a voter")

    async def _reset(self, process: Process) -> None:
        node = process.node
        assert node is not None
        await node.reset(f"reset-{next(self._requests)}", node.node_id)
        self.world.reach("admin: a member was reset")

    def _scale(self, leader: Process) -> None:
        rng = self.world.rng
        names = [p.name for p in self.processes]
        self.wanted = set(rng.sample(names, rng.choice((1, 3, 3, 3, min(5, len(names))))))
        self.world.note("adm", f"wants the voters {sorted(self.wanted)}")

    def _transfer(self, leader: Process) -> None:
        assert leader.node is not None
        target = self.world.rng.choice(self.processes).node
        if target is not None:
            self._do(leader, "transfer", leader.node.transfer(target.node_id, 3.0))

    def change_at(self, leader: Process) -> None:
        """Asks a possibly deposed leader for a random change, which can remove a voter and add a learner."""
        node, rng = leader.node, self.world.rng
        if self.busy or node is None or node.driver is None or not self.all_voters_are_running():
            return
        placed = node.driver.core.placed
        now = placed.configuration
        voters, learners = list(now.voters), list(now.learners)
        if len(voters) > 1 and rng.random() < 0.7:
            voters.remove(rng.choice(voters))
        if self._too_few(voters):
            return
        spare = [m for p in self.processes if (m := self.member(p)) is not None]
        known = {*now.tombstones, *(m.id for m in (*voters, *learners))}
        learners += [m for m in spare if m.id not in known][: rng.randint(0, 1)]
        self._do(leader, "random membership change", node.change_configuration(voters, learners, placed.id, 2.0))

    def _snapshot(self, leader: Process) -> None:
        process = self.world.rng.choice(self.processes)
        if process.up and process.node is not None:
            self._do(process, "snapshot", self._take(process.node))

    async def _take(self, node: Node) -> None:
        await node.take_snapshot()
        self.world.reach("admin: a snapshot was taken")

    def _demote(self, leader: Process) -> None:
        def wanted(voters: list[Member], learners: list[Member]) -> None:
            learners.append(voters.pop(self.world.rng.randrange(len(voters))))

        self._rearrange(leader, "a voter was demoted", wanted)

    def _move(self, leader: Process) -> None:
        """Updates the voters' URLs to their current addresses, or sometimes gives one voter unreachable URLs."""

        def wanted(voters: list[Member], learners: list[Member]) -> None:
            # With a shared URL, a demoted voter could not be promoted again (rule 13, unique peer URLs and promotion).
            is_taken = any(one.peer_url == "http://nowhere:2380" for one in (*voters[1:], *learners))
            if self.world.rng.random() < 0.3 and not is_taken:
                voters[0] = replace(voters[0], peer_url="http://nowhere:2380", client_url="http://nowhere:2379")
                return
            there = {p.name: p.peer_url for p in self.processes}
            voters[:] = [replace(one, peer_url=there[one.id.rpartition("-")[0]]) for one in voters]

        self._rearrange(leader, "a member was moved", wanted)

    def _rearrange(self, leader: Process, what: str, wanted: Callable[[list[Member], list[Member]], None]) -> None:
        """Changes the roles or URLs of existing members. `wanted` edits the lists of voters and learners in place.

        Does nothing while a voter is missing, because all other voters may be needed to replace it.
        """
        node = leader.node
        if not self.all_voters_are_running():
            return
        assert node is not None
        assert node.driver is not None
        placed = node.driver.core.placed
        voters, learners = list(placed.configuration.voters), list(placed.configuration.learners)
        try:
            wanted(voters, learners)
        except IndexError:  # There is no member to change.
            return
        if self._too_few(voters):
            return

        async def change() -> None:
            await node.change_configuration(voters, learners, placed.id, 5.0)
            self.world.reach(f"admin: {what}")

        self._do(leader, what, change())

    def _stale_change(self, leader: Process) -> None:
        assert leader.node is not None
        configuration = self.configuration()
        if configuration is not None:
            change = leader.node.change_configuration(list(configuration.voters), [], "1.1", 3.0)
            self._do(leader, "stale membership change", change)

    def _do(self, process: Process, what: str, work: Coroutine[Any, Any, Any]) -> None:
        self.busy = True
        self.world.note("adm", f"{what} on {process.name}")

        async def run() -> None:
            try:
                await work
            except RequestError as refused:
                self.world.reach(f"admin: refused, {refused.code}")
                self.world.note("adm", f"{what} refused: {refused.code} {refused.message}")
            except Exception as error:
                self.world.violation = Violated(f"[uncaught] {what} on {process.name} raised {error!r}")
            self.busy = False

        process.loop.create_task(run())
        process.exit_callbacks.append(lambda: setattr(self, "busy", False))
