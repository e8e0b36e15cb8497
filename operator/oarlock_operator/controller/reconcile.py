"""Runs one reconcile of one cluster: observe, diagnose, ensure the children, plan, act, and write the status.

The members are queried in every reconcile. The Kubernetes objects are read after a watch event, before any write, and
at least every 30 s. Between these reads, a reconcile uses the cached objects. If such a reconcile finds work to do, it
reads the objects again before it acts.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Callable
from dataclasses import dataclass, replace
from datetime import datetime

import structlog

from .. import names
from ..admin_client import MemberClient, MemberError
from ..api.status import OperationStatus, Status
from ..backoff import LONGEST_SECONDS, Backoff
from ..diagnosis.diagnose import Diagnosis, diagnose
from ..diagnosis.tls_migration import needed
from ..k8s.client import Kube, KubeError
from ..k8s.cluster_lease import ClusterLease
from ..metrics import ACTION_LABELS, Metrics
from ..planner import action_descriptions, children, operation_record, plan
from ..planner.actions import Decision, KeepRights, TakeSnapshot, Wait, WriteOperation
from ..planner.drain import DrainTimer
from ..state.observed import ObservedState
from ..status import cluster_status, stall_detection
from . import act, events, observe, reconcile_errors
from .auth import AuthReconciler
from .eviction import ActionDeferred
from .namespace_limits import new_defaults
from .pod_admission_check import template_rejection
from .rollout_limiter import RolloutLimiter

log = structlog.get_logger(__name__)

TIMEOUT_SECONDS = 60.0
REREAD_SECONDS = 30.0
QUIET_SECONDS = 5.0  # the interval for polling the members of an idle cluster
BUSY_SECONDS = 1.0  # the initial interval during a change; the interval grows while the outcome stays the same
QUIET_REASONS = ("Idle", "Deleting", "EvictionRefused", "WaitingForOtherClusters", "RotatingToken")
AT_ONCE_SECONDS = 0.0  # the delay after an action, because another action may follow


def _rolls(latch: OperationStatus | None) -> bool:
    return latch is not None and latch.type == "RollingUpdate"


@dataclass(slots=True)
class _Read:
    """The objects as read from the API server, and the time of the read in monotonic seconds."""

    world: ObservedState
    at: float


class Reconciler:
    """Reconciles one RaftCluster. The reconciler's in-memory state is safe to lose.

    `monotonic` returns the monotonic time in seconds, and `wall` returns the wall-clock time.
    """

    def __init__(
        self,
        namespace: str,
        name: str,
        uid: str,
        *,
        kube: Kube,
        members: MemberClient,
        lease: ClusterLease,
        metrics: Metrics,
        default_image: str,
        monotonic: Callable[[], float],
        wall: Callable[[], datetime],
        operator_namespace: str = "",
        turns: RolloutLimiter | None = None,
        watch_namespace: str = "",
    ):
        self._namespace, self._name, self._uid = namespace, name, uid
        self._kube, self._members, self._lease, self._metrics = kube, members, lease, metrics
        self._default_image, self._operator_namespace = default_image, operator_namespace
        self._monotonic, self._wall = monotonic, wall
        self._turns = turns if turns is not None else RolloutLimiter(1)
        self._logins = AuthReconciler(kube, members, watch_namespace, monotonic)
        self._read: _Read | None = None
        self._backoff = Backoff()
        self._drain_timer = DrainTimer()
        self._progress = stall_detection.ProgressTracker()
        self._failing_since: float | None = None
        self._reported: Exception | None = None  # the last exception that `_write` has already reported in the status
        self._told: tuple[Status, Status] | None = None  # the last status as written, and as the API server stored it
        metrics.initialize_cluster(namespace, name)

    async def one_pass(self, *, woken: bool) -> float | None:
        """Runs one reconcile. Returns the seconds until the next reconcile, or None if the cluster does not exist.

        An exception is reported in the status before it is raised. The caller retries with backoff.
        """
        began = self._monotonic()
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                delay = await self._pass(woken)
        except Exception as error:
            await self._report(error, began)
            raise
        finally:
            self._metrics.duration.labels(self._namespace, self._name).observe(self._monotonic() - began)
        self._failing_since = None
        return delay

    async def _report(self, error: Exception, began: float) -> None:
        self._read = None
        self._metrics.failures.labels(self._namespace, self._name).inc()
        self._metrics.reconciles.labels(self._namespace, self._name, "error").inc()
        if self._failing_since is None:
            self._failing_since = began
        if error is self._reported:
            return
        if isinstance(error, KubeError):
            brief = began - self._failing_since < reconcile_errors.LASTING_SECONDS
            if brief or not (self._lease.held or error.status == 403):  # Another operator may have taken over.
                return
        self._metrics.set_available(self._namespace, self._name, None)
        await reconcile_errors.report(self._kube, self._namespace, self._name, self._uid, error, self._wall())

    async def _pass(self, woken: bool) -> float | None:
        if not await self._lease.ensure():
            self._metrics.reconciles.labels(self._namespace, self._name, "standby").inc()
            self._metrics.set_available(self._namespace, self._name, None)  # The Lease holder reports this metric.
            return QUIET_SECONDS
        fresh = woken or self._read is None or self._monotonic() - self._read.at > REREAD_SECONDS
        while True:
            if fresh:
                objects = await observe.objects(self._kube, self._namespace, self._name, self._uid)
                if objects is None:
                    self._turns.give(self._uid)
                    return None
                self._read = _Read(objects, self._monotonic())
                self._metrics.seen.labels(self._namespace, self._name).set(self._wall().timestamp())
            assert self._read is not None
            world = await observe.members(self._members, self._read.world)
            if fresh:
                # The Kubernetes objects showed no need for a certificate, but the members report https URLs.
                if needed(world) and not needed(self._read.world):
                    self._read.world = read = await observe.certificates(self._kube, self._read.world)
                    world = replace(world, children=read.children)
                around = await observe.around(self._kube, world)
                self._read.world = replace(self._read.world, around=around)
                world = replace(world, around=around)
            world = self._placed(world)
            diagnosis = diagnose(world)
            if fresh:
                world = replace(world, new_defaults=await new_defaults(self._kube, world))
                access, refused = await self._logins.look(world, diagnosis), await template_rejection(self._kube, world)
                self._read.world = replace(self._read.world, access=access, refused=refused)
                # Another cluster may have started a rolling update during these requests.
                world = self._placed(replace(world, access=access, refused=refused))
            steps = children.ensure(world, diagnosis)
            decision = operation_record.with_operation_record(world, diagnosis, plan.plan(world, diagnosis))
            self._progress.observe(world, diagnosis, decision, self._monotonic())
            if fresh or (
                not steps and isinstance(decision, Wait) and not self._status_differs(world, diagnosis, decision)
            ):
                break
            fresh = True  # A write is needed, so read the objects again first.
        if isinstance(decision, WriteOperation) and _rolls(decision.operation):
            self._turns.hold(self._uid)
        if fresh:
            await self._logins.tell(world, self._wall())
        return await self._write(world, diagnosis, steps, decision)

    async def close(self) -> None:
        """Releases the `RolloutLimiter` slot and the Lease, so that another operator can take over immediately."""
        self._turns.give(self._uid)
        await self._lease.release()

    def _placed(self, world: ObservedState) -> ObservedState:
        """Holds a `RolloutLimiter` slot while the cluster is in a rolling update, and releases the slot otherwise.

        Returns `world` with the current time and the operator's settings filled in. Its field `may_roll` is True if the
        limiter allows this cluster to start or continue a rolling update.
        """
        if _rolls(world.cluster.status.operation) and not world.cluster.spec.hibernated:
            self._turns.hold(self._uid)
        else:
            self._turns.give(self._uid)
        return replace(
            world,
            now=self._wall().timestamp(),
            default_image=self._default_image,
            operator_namespace=self._operator_namespace,
            draining_seconds=self._drain_timer.seconds,
            may_roll=self._turns.free(self._uid),
        )

    async def _write(
        self, world: ObservedState, diagnosis: Diagnosis, steps: list[children.ChildStep], decision: Decision
    ) -> float:
        """Writes the children, performs at most one action, and writes the status. Returns the next delay in seconds.

        The operator checks that it still holds the Lease before it writes each child and before it performs the action.
        """
        error, doing, done, acted, refused = "", "Creating the child objects", [], False, False
        required = [step for step in steps if not children.is_optional(step)]
        self._drain_timer = DrainTimer() if required else self._drain_timer.after(decision, self._monotonic())
        try:
            for step in steps:
                self._guard()
                try:
                    done.append(await act.make(step, world, self._kube))
                    log.info("object_applied", cluster=self._name, what=done[-1])
                except KubeError as failed:
                    if step in required:
                        raise
                    error = f"{doing} failed: {failed}."
            if not isinstance(decision, Wait) and not required:  # Actions assume that the children match the spec.
                self._guard()
                doing = action_descriptions.activity(decision)
                if isinstance(decision, TakeSnapshot):
                    world = replace(world, tried=await act.try_snapshot(decision, world, self._members))
                    done.append(f"{decision.node_id}: {decision.why}")
                elif isinstance(decision, KeepRights):
                    done.append(await self._logins.do(decision, world, diagnosis))
                else:
                    done.append(await act.act(decision, world, self._kube, self._members))
                acted = True
                self._metrics.actions.labels(self._namespace, self._name, ACTION_LABELS[type(decision)]).inc()
                log.info("action_done", cluster=self._name, what=done[-1])
                await events.post(self._kube, world.cluster, events.of(decision), self._wall())
        except ActionDeferred as later:
            decision, refused = later.wait, True
        except (KubeError, MemberError) as failed:
            error = f"{doing} failed: {failed}."
        except Exception as failed:  # The cluster was observed, so the rest of the status is still correct.
            with contextlib.suppress(Exception):  # If this fails, `_report` writes the original error.
                await self._write_status(
                    world, diagnosis, decision, f"{doing} failed: {reconcile_errors.describe(failed)}."
                )
                self._reported = failed
            raise
        if done and not isinstance(decision, TakeSnapshot):
            applied = [step.manifest for step in steps if isinstance(step, children.Apply)]
            self._progress.wrote(", ".join(done), hash(repr((done, applied))), self._monotonic())
        elif not error and stall_detection.is_idle(world, diagnosis, decision):
            self._progress.forget()
        if error:
            self._metrics.failures.labels(self._namespace, self._name).inc()
            log.warning("reconcile_failed", cluster=self._name, why=error)
        self._metrics.reconciles.labels(self._namespace, self._name, "error" if error else "ok").inc()
        if world.cluster.deleting:
            self._metrics.set_available(self._namespace, self._name, None)
        else:
            await self._write_status(world, diagnosis, decision, error)
        if steps or acted or error:
            self._read = None  # The cached objects predate these writes.
        delay = self._delay(decision, done, error, required=bool(required), acted=acted, refused=refused)
        return max(delay, self._progress.delay_seconds()) if done else delay

    def _delay(
        self, decision: Decision, done: list[str], error: str, *, required: bool, acted: bool, refused: bool
    ) -> float:
        """Returns the seconds until the next reconcile.

        The delay grows while consecutive reconciles have the same result. Any two errors count as the same result,
        because the text of an error may vary while its cause stays the same.
        """
        outcome = (done, bool(error), decision.reason if isinstance(decision, Wait) else type(decision))
        if acted or (required and not error):
            return self._backoff.after(outcome, AT_ONCE_SECONDS)
        if error:
            slowly = not required and isinstance(decision, Wait)
            return self._backoff.after("error", QUIET_SECONDS if slowly else BUSY_SECONDS)
        quiet = isinstance(decision, Wait) and (decision.blocked or decision.reason in QUIET_REASONS)
        # If a reconcile only waits, it is cheap, because it queries just the members. Its delay is therefore limited to
        # the polling interval of an idle cluster.
        most = LONGEST_SECONDS if refused else QUIET_SECONDS
        waiting = outcome if refused else (outcome, decision)
        return self._backoff.after(waiting, QUIET_SECONDS if quiet else BUSY_SECONDS, most)

    def _guard(self) -> None:
        if not self._lease.held:
            raise KubeError(0, "the operator lost the cluster's Lease during the reconcile")

    def _status_differs(self, world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> bool:
        return self._status(world, diagnosis, decision, "") != self._known(world.cluster.status)

    def _status(self, world: ObservedState, diagnosis: Diagnosis, decision: Decision, error: str) -> Status:
        stall = self._progress.stall(self._monotonic())
        return cluster_status.status(world, diagnosis, decision, error or self._logins.error, self._wall(), stall)

    def _known(self, live: Status) -> Status:
        """Returns the previous status. The reconciler writes a new status only if it differs from this one.

        This is normally the live status. However, an older CRD may have pruned some fields from the operator's last
        write. The live status would then never equal the new status, and every reconcile would write again. To avoid
        that, this method returns the status that the operator sent, provided that the live status has not changed since
        that write.
        """
        seen = cluster_status.seen_part(live)
        return self._told[0] if self._told is not None and self._told[1] == seen else seen

    async def _write_status(self, world: ObservedState, diagnosis: Diagnosis, decision: Decision, error: str) -> None:
        now = self._wall()
        live = world.cluster.status
        wanted, before = self._status(world, diagnosis, decision, error), self._known(live)
        self._metrics.set_available(self._namespace, self._name, cluster_status.served(wanted, world.cluster))
        if wanted == before:
            return
        found = cluster_status.status_changes(before, wanted)
        for happening in found:
            if happening.kind is not None:
                self._metrics.membership.labels(self._namespace, self._name, happening.kind).inc()
        await events.post(self._kube, world.cluster, found, now)
        manifest = cluster_status.manifest(world, wanted)
        stored = await self._kube.apply(manifest, manager=names.STATUS_MANAGER, subresource="status")
        self._told = wanted, cluster_status.seen_part(Status.model_validate(stored.get("status", {})))
        if self._read is not None:
            cluster = replace(self._read.world.cluster, status=cluster_status.with_recorded_intents(wanted, live))
            self._read.world = replace(self._read.world, cluster=cluster)
