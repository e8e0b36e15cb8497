"""Sends the requests of `planner/health_drain.py` in time, whatever the cluster's reconciles are doing.

A drain expires sooner than a slow action or a backoff ends. A background task therefore checks the members whenever no
reconcile has done so for `CHECK_SECONDS`. In a healthy, idle cluster, that task sends nothing.

* Every request follows a direct read under the current Lease. See safety rule 44 (one operator per cluster).
* A failed request never fails a reconcile, and a renewal is not logged.
"""

import asyncio
from contextlib import suppress
from dataclasses import replace

import structlog

from oarlock.wire.admin_models import DrainRequest

from ..admin_client import MemberError
from ..diagnosis.diagnose import Diagnosis, diagnose
from ..diagnosis.isolation import HEALTH_OWNER
from ..k8s.client import KubeError
from ..k8s.cluster_lease import ClusterLease
from ..planner.drain import DELAY_SECONDS
from ..planner.health_drain import HealthDrain, plan_health_drains
from ..state.observed import ObservedState
from . import observe
from .context import OperatorContext

log = structlog.get_logger(__name__)

CHECK_SECONDS = 6.0  # This exceeds the polling interval of an idle cluster, and lets a drain survive one failed check.


class HealthDrainer:
    """Drains the cut-off members of one cluster. Its in-memory state is safe to lose.

    With `in_background`, the task runs from the first call of `update` until `stop` is called.
    """

    def __init__(self, context: OperatorContext, lease: ClusterLease, *, in_background: bool = False):
        self._context, self._lease, self._in_background = context, lease, in_background
        self._world: ObservedState | None = None  # the latest reconcile's observation
        self._checked_at = 0.0  # monotonic seconds
        self._failing: set[str] = set()  # the Pods whose last request failed
        self._task: asyncio.Task[None] | None = None

    async def update(self, world: ObservedState, diagnosis: Diagnosis, *, is_direct: bool) -> None:
        """Acts on a reconcile's observation. If that is not direct, any requests are left to the background task."""
        self._world = world
        drains = plan_health_drains(world, diagnosis)
        if is_direct or not drains:
            self._checked_at = self._context.monotonic()
            await self._send_all(world, drains)
        if self._in_background and self._task is None:
            self._task = asyncio.create_task(self._keep_checking(), name="health drains")

    def stop(self) -> None:
        if self._task is not None:
            self._task.cancel()
        self._task = self._world = None

    async def _keep_checking(self) -> None:
        while (world := self._world) is not None:
            if (seconds := self._checked_at + CHECK_SECONDS - self._context.monotonic()) > 0:
                await asyncio.sleep(seconds)
                continue
            self._checked_at = self._context.monotonic()
            try:
                with suppress(KubeError):  # The reconciles report an unreachable API server.
                    await self._check(world)
            except Exception:
                log.exception("reconcile_crashed", uid=world.cluster.uid)

    async def _check(self, world: ObservedState) -> None:
        context, acquisitions = self._context, self._lease.acquisitions
        if not self._lease.held:
            return
        world = replace(await observe.query_members(context.members, world), now=context.wall().timestamp())
        if not plan_health_drains(world, diagnose(world)):
            return
        current = await observe.reread_cluster_and_pods(context.kube, world)
        if current is not None and acquisitions == self._lease.acquisitions:
            await self._send_all(current, plan_health_drains(current, diagnose(current)))

    async def _send_all(self, world: ObservedState, drains: list[HealthDrain]) -> None:
        if drains and self._lease.held:
            await asyncio.gather(*(self._send(world, drain) for drain in drains))

    async def _send(self, world: ObservedState, drain: HealthDrain) -> None:
        request = DrainRequest(
            node_id=drain.node_id, delay_seconds=DELAY_SECONDS, ttl_seconds=drain.ttl_seconds, owner=HEALTH_OWNER
        )
        try:
            async with asyncio.timeout(world.timing.read_seconds):
                await self._context.members.drain(world.endpoint(drain.pod), request)
        except (MemberError, TimeoutError) as error:
            if drain.pod.name not in self._failing:
                why = error.why if isinstance(error, MemberError) else "the member did not respond in time"
                log.warning("health_drain_failed", cluster=world.cluster.name, member=drain.node_id, why=why)
            self._failing.add(drain.pod.name)
            return
        self._failing.discard(drain.pod.name)
        if not drain.ttl_seconds:
            log.info("health_drain_ended", cluster=world.cluster.name, member=drain.node_id)
        elif not drain.is_renewal:
            log.warning("health_drain_started", cluster=world.cluster.name, member=drain.node_id)
