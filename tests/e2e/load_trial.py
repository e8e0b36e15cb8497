"""A trial: a RaftCluster is disturbed under load, and after each disturbance it is judged what became of the writes.

    async with trial(cluster, logs) as tried:
        async with tried.disturbance("kubectl scale --replicas=5", goal=lambda: cluster.wait_members(5, 120)):
            ...                              # the act; the disturbance ends with the block
    # at the end: one leader a term, by every log and every WAL

Rules of this module:
* A disturbance begins from a steady load (tests/support/load/generator.py: four clients, 50 acknowledgements a second)
  with keys of its own, and ends with a judgement of it: nothing lost, nothing doubled, no stale read, one leader a
  term.
* Within 60 seconds after a disturbance has ended, Available is True for good and writes are acknowledged.
* During a planned operation, clients of the Service see no failed call, ended watch or lost lock.
* What was seen is printed, whatever becomes of it.
"""

import asyncio
import bisect
import contextlib
import time
from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass, field

from tests.e2e import operators
from tests.e2e.logs import LogKeeper, elected_by_logs
from tests.e2e.operators import Killed
from tests.e2e.raftcluster import RaftCluster
from tests.e2e.service_clients import undisturbed_clients
from tests.e2e.status_history import Watch
from tests.support.load.generator import Load
from tests.support.load.history_checker import Outcome, Write, check_leaders

AVAILABLE_SECONDS = 60.0  # after a disturbance's end
ELECTION_TIMEOUT_SECONDS = 1.0  # the members' default, its lower end


@dataclass
class Disturbed:
    """What one disturbance did to the clients. Times in seconds."""

    name: str
    outcome: str = "failed"
    acks_per_second_before: float = 0.0
    longest_gap: float = 0.0
    slowest_write: float = 0.0
    available_after: float = 0.0
    goal_after: float = 0.0
    counts: dict[str, int] = field(default_factory=dict)
    operations: list[str] = field(default_factory=list)  # that the operator had under way at some moment of it
    killed: list[Killed] = field(default_factory=list)
    ended: float | None = field(default=None, repr=False)  # monotonic

    def over(self) -> None:
        """The disturbance itself ends here, not with the block."""
        self.ended = time.monotonic()

    def print_summary(self) -> None:
        kills = f", operator killed in {', '.join(f'{k.type}/{k.step}' for k in self.killed)}" if self.killed else ""
        print(
            f"\n{self.name}: {self.outcome}; {self.acks_per_second_before:.0f} acks/s before, longest gap "
            f"{self.longest_gap:.2f} s, slowest write {self.slowest_write:.2f} s, available after "
            f"{self.available_after:.1f} s, goal after {self.goal_after:.1f} s{kills}; "
            f"operations: {', '.join(self.operations) or 'none'}; {self.counts}",
            flush=True,
        )


class Trial:
    def __init__(self, cluster: RaftCluster, logs: LogKeeper, watch: Watch, scenario: str) -> None:
        self.cluster, self._logs, self._watch, self._scenario = cluster, logs, watch, scenario
        self._count = 0

    @property
    def watch(self) -> Watch:
        return self._watch

    @contextlib.asynccontextmanager
    async def disturbance(
        self, name: str, goal: Callable[[], object], *, kill: str | None = None, kill_after: float = 0.3
    ) -> AsyncIterator[Disturbed]:
        """`goal` blocks until the cluster is as it shall be; the operator dies in an operation of the type `kill`."""
        self._count += 1
        disturbed = Disturbed(name + (f", operator killed during {kill}" if kill else ""))
        prefix = f"{self._scenario}/{self._count}/"
        load = self.cluster.new_load(prefix)
        try:
            async with load.running(), self.cluster.tracked_by(load), load.disturb(disturbed.name):
                started_at = time.monotonic()
                async with self._killing(disturbed, kill, kill_after):
                    yield disturbed
                    ended = disturbed.ended or time.monotonic()
                    await asyncio.to_thread(goal)
                disturbed.goal_after = time.monotonic() - ended
                await self._available(disturbed, load, ended)
                disturbed.operations = self._watch.operations(started_at)
            self._record_disturbance(disturbed, load, started_at)
            await self._check(disturbed, load)
            disturbed.outcome = "passed"
            load.record()
        finally:
            disturbed.print_summary()

    @contextlib.asynccontextmanager
    async def planned(
        self, name: str, goal: Callable[[], object], *, kill: str | None = None
    ) -> AsyncIterator[Disturbed]:
        """Works like `disturbance`, for an operation that etcd's Go client and the Python client must not notice."""
        async with (
            undisturbed_clients(self.cluster, f"{self._scenario}/{self._count}/") as clients,
            self.disturbance(name, goal, kill=kill) as disturbed,
        ):
            clients.note(name)
            yield disturbed

    @contextlib.asynccontextmanager
    async def _killing(self, disturbed: Disturbed, kill: str | None, after: float) -> AsyncIterator[None]:
        """The block has its operator killed in the course of it; a block without an operation to kill it in fails."""
        if kill is None:
            yield
            return
        kube, name, namespace = self.cluster.kube, self.cluster.name, self.cluster.namespace
        async with asyncio.TaskGroup() as group:
            killing = group.create_task(operators.kill_during(kube, self._watch, namespace, name, kill, after))
            yield
        disturbed.killed.append(killing.result())

    async def _available(self, disturbed: Disturbed, load: Load, ended: float) -> None:
        left = max(1.0, ended + AVAILABLE_SECONDS - time.monotonic())
        await self._watch.until(lambda status: self._watch.recovered(ended) is not None, left)
        recovered = self._watch.recovered(ended)
        assert recovered is not None
        disturbed.available_after = recovered
        assert recovered <= AVAILABLE_SECONDS, (
            f"{disturbed.name}: Available {recovered:.0f} s after its end; {self._watch.outages(ended)}"
        )
        while not load.acknowledged or load.acknowledged[-1] < ended:
            assert time.monotonic() < ended + AVAILABLE_SECONDS, (
                f"{disturbed.name}: no write acknowledged after its end"
            )
            await asyncio.sleep(0.1)
        first = load.acknowledged[bisect.bisect_left(load.acknowledged, ended)] - ended
        assert first <= AVAILABLE_SECONDS, f"{disturbed.name}: the first write was acknowledged {first:.0f} s after it"

    def _record_disturbance(self, disturbed: Disturbed, load: Load, started_at: float) -> None:
        seen = load.disturbances[-1]
        disturbed.acks_per_second_before, disturbed.longest_gap = seen.rate_before, seen.gap_seconds
        writes = [op for op in load.history if isinstance(op, Write) and op.end >= started_at]
        latencies = [op.end - op.begin for op in writes if op.outcome is not Outcome.REFUSED]
        disturbed.slowest_write = max(latencies, default=0.0)
        for op in writes:
            if op.outcome is Outcome.UNKNOWN or (
                op.outcome is not Outcome.REFUSED and op.end - op.begin > ELECTION_TIMEOUT_SECONDS
            ):
                print(
                    f"  {op.begin - started_at:.2f} s: {op.key} {op.outcome} after {op.end - op.begin:.2f} s {op.why}"
                )

    async def _check(self, disturbed: Disturbed, load: Load) -> None:
        await asyncio.to_thread(self.cluster.update_load, load)  # a member may have come back since the last look
        final = await load.final_reads()
        self._logs.keep()
        verdict = load.check_history(final, elected=await asyncio.to_thread(self.elected_by_logs))
        disturbed.counts = dict(verdict.counts)
        verdict.check()

    def elected_by_logs(self) -> set[tuple[int, str]]:
        return set(elected_by_logs(self._logs.lines(f"{self.cluster.namespace}_{self.cluster.name}-")))

    def check_leaders(self) -> None:
        """One leader a term, by every log and by every WAL that is left."""
        elected = self.elected_by_logs() | set(self.cluster.elected_by_wals())
        assert elected, "neither a log nor a WAL names a leader"
        assert not (found := check_leaders(elected)), found


@contextlib.asynccontextmanager
async def trial(cluster: RaftCluster, logs: LogKeeper, scenario: str) -> AsyncIterator[Trial]:
    """The cluster is available before the first disturbance, and has had one leader a term after the last."""
    async with Watch(cluster.kube, cluster.namespace, cluster.name).running() as watch:
        await watch.until(lambda status: watch.recovered(0.0) is not None, AVAILABLE_SECONDS)
        tried = Trial(cluster, logs, watch, scenario)
        yield tried
        await asyncio.to_thread(tried.check_leaders)
