"""Gives a reconcile the complete state of its cluster, with as few API requests as possible.

`Observer` is the only part of a cluster's reconcile that knows about the two caches: the state of the previous
reconcile, and the read cache (`k8s/read_cache.py`).

Invariants:

* The members' statuses, the barrier and the time are new in every observation. `Freshness` describes the other fields.
* Observing writes nothing. Only a `DIRECT` observation may lead to a write; see safety rule 44 (one operator per
  cluster).
"""

from collections.abc import Awaitable, Callable
from contextlib import nullcontext
from dataclasses import dataclass, replace
from enum import Enum, auto

from ..api.status import Status
from ..diagnosis.diagnose import Diagnosis, diagnose
from ..diagnosis.tls_migration import needs_certificate
from ..k8s.caching_client import cached_reads, has_used_cache
from ..state.archiver import ObservedArchiver
from ..state.observed import ObservedState
from . import observe
from .auth import AuthReconciler
from .context import ClusterKey, OperatorContext
from .namespace_limits import choose_defaults
from .pod_admission_check import find_template_rejection
from .reconcile_limiter import waiting_for_members
from .warning_events import explain_pods

REREAD_SECONDS = 30.0

ObserveArchiver = Callable[[ObservedState, bool], Awaitable[ObservedArchiver | None]]
"""An `archiver.observe.ArchiverObserver`."""


class Freshness(Enum):
    """Where an observation's Kubernetes objects, client tokens and results of dry runs come from."""

    DIRECT = auto()  # All of them were just requested.
    CACHED = auto()  # Some Kubernetes objects come from the read cache. The rest was just requested.
    REUSED = auto()  # All of them come from an earlier observation, which is at most `REREAD_SECONDS` old.


@dataclass(frozen=True, slots=True)
class Observation:
    world: ObservedState
    diagnosis: Diagnosis
    freshness: Freshness


class Observer:
    """Observes one cluster. Its in-memory state is safe to lose.

    `observe` and `observe_again` return None if the RaftCluster does not exist, and raise KubeError.
    """

    def __init__(
        self, context: OperatorContext, cluster: ClusterKey, auth: AuthReconciler, observe_archiver: ObserveArchiver
    ):
        self._context, self._cluster, self._auth, self._observe_archiver = context, cluster, auth, observe_archiver
        self._reusable: ObservedState | None = None  # the last state that was read, without the members' responses
        self._read_at = 0.0  # monotonic seconds

    async def observe(self, *, woken: bool) -> Observation | None:
        """Returns the cheapest observation that is recent enough. `woken` means that a watch has reported a change."""
        if woken or self._reusable is None:
            return await self._read()
        if self._context.monotonic() - self._read_at <= REREAD_SECONDS:
            return await self._reuse(self._reusable)
        with cached_reads():
            return await self._read()

    async def observe_again(self, earlier: Freshness) -> Observation | None:
        """Returns a `DIRECT` observation of the same RaftUsers as the last one, whose freshness was `earlier`."""
        if earlier is Freshness.CACHED:
            self._auth.repeat_batch()
        return await self._read()

    def forget(self) -> None:
        """Makes the next observation `DIRECT`. Call it when the objects may have changed."""
        self._reusable = None

    def record_status(self, status: Status) -> None:
        """Records the status that the reconciler has written, so that this write needs no further read."""
        if self._reusable is not None:
            self._reusable = replace(self._reusable, cluster=replace(self._reusable.cluster, status=status))

    async def _reuse(self, objects: ObservedState) -> Observation:
        world = await self._query_processes(objects, are_objects_new=False)
        return Observation(world, diagnose(world), Freshness.REUSED)

    async def _read(self) -> Observation | None:
        context, cluster, kube = self._context, self._cluster, self._context.kube
        self.forget()
        objects = await observe.read_objects(kube, cluster.namespace, cluster.name, cluster.uid)
        if objects is None:
            return None
        self._read_at = context.monotonic()
        context.metrics.seen.labels(*cluster.labels).set(context.wall().timestamp())
        objects = await explain_pods(kube, objects, context.wall().timestamp())
        world = await self._query_processes(objects, are_objects_new=True)
        # The Kubernetes objects showed no need for a certificate, but the members report https URLs.
        if needs_certificate(world) and not needs_certificate(objects):
            world = await observe.read_certificates(kube, world)
        world = replace(world, surroundings=await observe.read_surroundings(kube, world))
        diagnosis = diagnose(world)
        world = replace(world, new_defaults=await choose_defaults(kube, world))
        world = replace(
            world,
            access=await self._auth.observe(world, diagnosis),
            refused=await find_template_rejection(kube, world),
            now=context.wall().timestamp(),
        )
        self._reusable = replace(world, observations=(), barrier=None, token=objects.token)
        return Observation(world, diagnosis, Freshness.CACHED if has_used_cache() else Freshness.DIRECT)

    async def _query_processes(self, objects: ObservedState, *, are_objects_new: bool) -> ObservedState:
        """Adds the responses of the archiver and the members, the time, and the operator's settings."""
        context = self._context
        with waiting_for_members() if any(pod.ip for pod in objects.pods) else nullcontext():
            archiver = await self._observe_archiver(objects, are_objects_new)
            world = await observe.query_members(context.members, objects)
        return replace(
            world,
            archiver=archiver,
            now=context.wall().timestamp(),
            default_image=context.default_image,
            keeps_repositories=context.keeps_repositories,
            operator_namespace=context.operator_namespace,
        )
