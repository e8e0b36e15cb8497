"""Runs the operator's loops, Leases and read cache against a `Sim` in virtual time, and counts the API requests."""

import asyncio
import random
from collections import Counter
from collections.abc import Callable
from dataclasses import replace

from tests.operator.controller.support import AuthSim
from tests.operator.fake.archiver import archiver_observer
from tests.operator.fake.cluster import NAME, NAMESPACE, FakeKube, FakeMembers
from tests.operator.fake.controllers import copied
from tests.operator.oracles import OperatorView

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.backups.reconcile import BackupReconciler
from oarlock_operator.controller.context import ClusterKey, OperatorContext
from oarlock_operator.controller.health_drainer import HealthDrainer
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.controller.reconcile_limiter import ReconcileLimiter
from oarlock_operator.controller.rollout_limiter import RolloutLimiter
from oarlock_operator.controller.unserved_users import UnservedUsersReconciler
from oarlock_operator.k8s.caching_client import CachingClient
from oarlock_operator.k8s.cluster_lease import ClusterLease
from oarlock_operator.k8s.namespaces import NamespaceAccess
from oarlock_operator.k8s.read_cache import Query, ReadCache
from oarlock_operator.manager.loops import Loop
from oarlock_operator.metrics import Metrics


class RunningOperator:
    """An operator whose watches report changes once a second. It has no watch for the kinds in `unwatched`."""

    def __init__(self, sim: AuthSim, unwatched: tuple[str, ...] = ()):
        self.sim, self._unwatched = sim, unwatched
        self._watches: list[Query] = []
        self._reported: dict[tuple[str, str], Manifest] = {}
        clock, view, metrics = asyncio.get_running_loop().time, OperatorView(identity="running"), Metrics()
        self._cache = ReadCache(self._open_watch, clock, cluster_wide=True)
        uid = sim.objects[names.KIND, NAME]["metadata"]["uid"]

        def connect(view: OperatorView | None = None) -> CachingClient:
            return CachingClient(FakeKube(sim, view), self._cache, NamespaceAccess(clock))

        async def fetch_progress(ip: str) -> None:
            raise AssertionError("no Job runs")

        context = OperatorContext(
            connect(view), FakeMembers(sim, view), metrics, RolloutLimiter(1), clock, sim.wall, "oarlock/node:test"
        )
        lease = ClusterLease(FakeKube(sim), NAMESPACE, NAME, uid, view.identity, clock, in_background=True)
        # The drainer's concurrent reads must not change the view against which a reconcile is checked.
        drainer = HealthDrainer(replace(context, kube=connect(), members=FakeMembers(sim)), lease, in_background=True)
        reconcilers = (
            Reconciler(context, ClusterKey(NAMESPACE, NAME, uid), lease, archiver_observer(sim), drainer),
            BackupReconciler(
                NAMESPACE, kube=connect(), image="a:1", metrics=metrics, wall=sim.wall, fetch_progress=fetch_progress
            ),
            UnservedUsersReconciler(connect(), "", sim.wall),
        )
        self._loops = [Loop(uid, reconciler, clock, random.Random(0), ReconcileLimiter()) for reconciler in reconcilers]
        self._tasks = [asyncio.create_task(loop.run()) for loop in self._loops]

    async def run(self, seconds: int) -> Counter[tuple[str, str]]:
        """Lets time pass, and returns the number of API requests by verb and kind."""
        self.sim.asked.clear()
        for _ in range(seconds):
            self.sim.settle()
            self._report_changes()
            await asyncio.sleep(1)
        return Counter((verb, kind) for verb, kind, _ in self.sim.asked if kind != "Member")

    async def expect_within(self, seconds: int, condition: Callable[[], object]) -> None:
        assert not condition(), "the condition already holds"
        for _ in range(seconds):
            await self.run(1)
            if condition():
                return
        raise AssertionError(f"the condition does not hold after {seconds} seconds")

    def _open_watch(self, watch: Query) -> None:
        if watch.kind not in self._unwatched:
            self._watches.append(watch)
            self._cache.opened(watch)

    def _report_changes(self) -> None:
        for key in self._reported.keys() | self.sim.objects.keys():
            before, after = self._reported.get(key), self.sim.objects.get(key)
            if before == after:
                continue
            self._reported[key] = copied(after)
            meta = {"namespace": NAMESPACE, **(after or before)["metadata"]}
            for watch in self._watches:
                if watch.kind == key[0]:
                    self._cache.changed(watch, {"metadata": meta})
            if key[0] in ("Pod", "StatefulSet", "PersistentVolumeClaim"):
                self._loops[0].wake(at_once=key[0] == "Pod")
