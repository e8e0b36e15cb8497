"""Runs one reconcile of one cluster: observe, diagnose, ensure the children, plan, act, and write the status.

The members are queried in every reconcile. The Kubernetes objects are read from the API server after a watch event and
before any write. They are also polled every 30 s, which costs requests only for objects that have changed
(`k8s/caching_client.py`). In between, a reconcile reuses the objects of the previous reconcile.
"""

from __future__ import annotations

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from dataclasses import dataclass, replace
from datetime import datetime

import structlog

from ..admin_client import MemberClient, MemberError
from ..api.status import OperationStatus, Status
from ..backoff import LONGEST_SECONDS, Backoff
from ..diagnosis.diagnose import Diagnosis, diagnose
from ..diagnosis.tls_migration import needs_certificate
from ..k8s.caching_client import has_used_cache, poll, require_direct_reads
from ..k8s.client import Kube, KubeError
from ..k8s.cluster_lease import ClusterLease
from ..k8s.status_writes import apply_status
from ..metrics import ACTION_LABELS, Metrics
from ..planner import action_descriptions, children, operation_record, plan
from ..planner.actions import Action, Decision, ReconcileAuth, TakeSnapshot, Wait, WriteOperation
from ..planner.drain import DrainTimer
from ..planner.rules.auth import list_revocations
from ..state.archiver import ObservedArchiver
from ..state.observed import ObservedState
from ..status import cluster_status, stall_detection
from . import act, events, observe, reconcile_errors
from .auth import AuthReconciler
from .eviction import ActionDeferred
from .namespace_limits import choose_defaults
from .pod_admission_check import find_template_rejection
from .rollout_limiter import RolloutLimiter

log = structlog.get_logger(__name__)

TIMEOUT_SECONDS = 60.0
REREAD_SECONDS = 30.0
QUIET_SECONDS = 5.0  # the interval for polling the members of an idle cluster
BUSY_SECONDS = 1.0  # the initial interval during a change; the interval grows while the outcome stays the same
QUIET_REASONS = ("Idle", "Deleting", "EvictionRefused", "WaitingForOtherClusters", "RotatingToken")
AFTER_ACTION_SECONDS = 0.0  # the delay after an action, because another action may follow


def _is_rolling_update(operation: OperationStatus | None) -> bool:
    return operation is not None and operation.type == "RollingUpdate"


@dataclass(slots=True)
class _CachedObjects:
    """The objects as read from the API server, and the time of the read in monotonic seconds."""

    world: ObservedState
    at: float


class Reconciler:
    """Reconciles one RaftCluster. The reconciler's in-memory state is safe to lose.

    `monotonic` returns the monotonic time in seconds, and `wall` returns the wall-clock time. `observe_archiver`
    is an `archiver.observe.ArchiverObserver`.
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
        observe_archiver: Callable[[ObservedState, bool], Awaitable[ObservedArchiver | None]],
        monotonic: Callable[[], float],
        wall: Callable[[], datetime],
        operator_namespace: str = "",
        rollout_limiter: RolloutLimiter | None = None,
        watch_namespace: str = "",
        keeps_repositories: bool = False,
    ):
        self._namespace, self._name, self._uid = namespace, name, uid
        self._kube, self._members, self._lease, self._metrics = kube, members, lease, metrics
        self._default_image, self._operator_namespace = default_image, operator_namespace
        self._keeps_repositories = keeps_repositories
        self._observe_archiver = observe_archiver
        self._monotonic, self._wall = monotonic, wall
        self._rollout_limiter = rollout_limiter if rollout_limiter is not None else RolloutLimiter(1)
        self._auth = AuthReconciler(kube, members, watch_namespace, monotonic)
        self._cached: _CachedObjects | None = None
        self._acquisitions = 0  # identifies the tenure of the Lease that the observations and timers belong to
        self._backoff = Backoff()
        self._drain_timer = DrainTimer()
        self._progress = stall_detection.ProgressTracker()
        self._failing_since: float | None = None
        self._reported: Exception | None = None  # the last exception that `_write` has already reported in the status
        # the last status as written, and as the API server stored it
        self._last_status: tuple[Status, Status] | None = None
        metrics.initialize_cluster(namespace, name)

    async def reconcile(self, *, woken: bool) -> float | None:
        """Runs one reconcile. Returns the seconds until the next reconcile, or None if the cluster does not exist.

        An exception is reported in the status before it is raised. The caller retries with backoff.
        """
        began = self._monotonic()
        try:
            async with asyncio.timeout(TIMEOUT_SECONDS):
                delay = await self._observe_and_act(woken)
        except Exception as error:
            await self._report_error(error, began)
            raise
        finally:
            self._metrics.duration.labels(self._namespace, self._name).observe(self._monotonic() - began)
        self._failing_since = None
        return delay

    async def _report_error(self, error: Exception, began: float) -> None:
        self._cached = None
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
        conditions = await reconcile_errors.report(
            self._kube, self._namespace, self._name, self._uid, error, self._wall()
        )
        self._metrics.set_cluster_conditions(self._namespace, self._name, conditions)

    async def _observe_and_act(self, woken: bool) -> float | None:
        if not await self._lease.ensure():
            self._metrics.reconciles.labels(self._namespace, self._name, "standby").inc()
            # The Lease holder reports these metrics.
            self._metrics.set_cluster_conditions(self._namespace, self._name, ())
            self._metrics.set_available(self._namespace, self._name, None)
            self._cached = None  # This reconcile may have consumed a watch event.
            return QUIET_SECONDS
        if self._acquisitions != self._lease.acquisitions:  # Another operator may have acted in between.
            self._acquisitions, self._cached = self._lease.acquisitions, None
            self._drain_timer, self._progress = DrainTimer(), stall_detection.ProgressTracker()
        if woken or self._cached is None:
            return await self._reconcile_as_holder(fresh=True)
        if self._monotonic() - self._cached.at > REREAD_SECONDS:
            return await poll(lambda: self._reconcile_as_holder(fresh=True), self._auth.repeat_batch)
        return await self._reconcile_as_holder(fresh=False)

    async def _reconcile_as_holder(self, *, fresh: bool) -> float | None:
        while True:
            if fresh:
                objects = await observe.read_objects(self._kube, self._namespace, self._name, self._uid)
                if objects is None:
                    self._rollout_limiter.release(self._uid)
                    return None
                self._cached = _CachedObjects(objects, self._monotonic())
                self._metrics.seen.labels(self._namespace, self._name).set(self._wall().timestamp())
            assert self._cached is not None
            archiver = await self._observe_archiver(self._cached.world, fresh)
            self._cached.world = replace(self._cached.world, archiver=archiver)
            world = await observe.query_members(self._members, self._cached.world)
            if fresh:
                # The Kubernetes objects showed no need for a certificate, but the members report https URLs.
                if needs_certificate(world) and not needs_certificate(self._cached.world):
                    self._cached.world = read = await observe.read_certificates(self._kube, self._cached.world)
                    world = replace(world, children=read.children)
                surroundings = await observe.read_surroundings(self._kube, world)
                self._cached.world = replace(self._cached.world, surroundings=surroundings)
                world = replace(world, surroundings=surroundings)
            world = self._add_operator_state(world)
            diagnosis = diagnose(world)
            if fresh:
                world = replace(world, new_defaults=await choose_defaults(self._kube, world))
                access = await self._auth.observe(world, diagnosis)
                refused = await find_template_rejection(self._kube, world)
                self._cached.world = replace(self._cached.world, access=access, refused=refused)
                # Another cluster may have started a rolling update during these requests.
                world = self._add_operator_state(replace(world, access=access, refused=refused))
            steps = children.plan_children(world, diagnosis)
            world = replace(world, children_differ=bool(steps))
            decision = operation_record.with_operation_record(world, diagnosis, plan.plan(world, diagnosis))
            self._progress.observe(world, diagnosis, decision, self._monotonic())
            if (fresh and not has_used_cache()) or (
                not steps and isinstance(decision, Wait) and not self._status_differs(world, diagnosis, decision)
            ):
                break
            require_direct_reads()
            fresh = True  # A write is needed, so read the objects again first.
        if isinstance(decision, WriteOperation) and _is_rolling_update(decision.operation):
            self._rollout_limiter.hold(self._uid)
        if fresh and self._lease.held:
            await self._auth.write_statuses(world, self._wall())
        return await self._write(world, diagnosis, steps, decision)

    async def close(self) -> None:
        """Releases the `RolloutLimiter` slot and the Lease, so that another operator can take over immediately."""
        self._rollout_limiter.release(self._uid)
        await self._lease.release()

    def _add_operator_state(self, world: ObservedState) -> ObservedState:
        """Holds a `RolloutLimiter` slot while the cluster is in a rolling update, and releases the slot otherwise.

        Returns `world` with the current time and the operator's settings filled in. Its field `may_roll` is True if the
        limiter allows this cluster to start or continue a rolling update.
        """
        if _is_rolling_update(world.cluster.status.operation) and not world.cluster.spec.hibernated:
            self._rollout_limiter.hold(self._uid)
        else:
            self._rollout_limiter.release(self._uid)
        return replace(
            world,
            now=self._wall().timestamp(),
            default_image=self._default_image,
            keeps_repositories=self._keeps_repositories,
            operator_namespace=self._operator_namespace,
            draining_seconds=self._drain_timer.seconds,
            may_roll=self._rollout_limiter.has_slot(self._uid),
        )

    async def _write(
        self, world: ObservedState, diagnosis: Diagnosis, steps: list[children.ChildStep], decision: Decision
    ) -> float:
        """Writes the children, performs at most one action, and writes the status. Returns the next delay in seconds.

        If the action cannot run, pending token revocations are performed instead.
        The operator checks that it still holds the Lease before it writes a child, acts, or writes the status.
        """
        error, activity, completed_steps, acted, refused = "", "Creating the child objects", [], False, False
        required = [step for step in steps if not children.is_optional(step)]
        self._drain_timer = DrainTimer() if required else self._drain_timer.after(decision, self._monotonic())
        try:
            for step in steps:
                self._check_lease()
                try:
                    completed_steps.append(await act.perform_child_step(step, world, self._kube))
                    log.info("object_applied", cluster=self._name, what=completed_steps[-1])
                except KubeError as failed:
                    if step in required:
                        raise
                    error = f"{activity} failed: {failed}."
            if not isinstance(decision, Wait) and not required:  # Actions assume that the children match the spec.
                self._check_lease()
                activity = action_descriptions.describe_activity(decision)
                if isinstance(decision, TakeSnapshot):
                    world = replace(world, snapshot_attempt=await act.try_snapshot(decision, world, self._members))
                    completed_steps.append(f"{decision.node_id}: {decision.why}")
                elif isinstance(decision, ReconcileAuth):
                    completed_steps.append(await self._auth.perform(decision, world, diagnosis))
                else:
                    completed_steps.append(await act.perform_action(decision, world, self._kube, self._members))
                acted = True
                await self._record_action(world, decision, completed_steps[-1])
        except ActionDeferred as later:
            decision, refused = later.wait, True
        except (KubeError, MemberError) as failed:
            error = f"{activity} failed: {failed}."
        except Exception as failed:  # The cluster was observed, so the rest of the status is still correct.
            with contextlib.suppress(Exception):  # If this fails, `_report_error` writes the original error.
                await self._write_status(
                    world, diagnosis, decision, f"{activity} failed: {reconcile_errors.describe(failed)}."
                )
                self._reported = failed
            raise
        if completed_steps and not isinstance(decision, TakeSnapshot):
            applied = [step.manifest for step in steps if isinstance(step, children.Apply)]
            self._progress.wrote(", ".join(completed_steps), hash(repr((completed_steps, applied))), self._monotonic())
        elif not error and stall_detection.is_idle(world, diagnosis, decision):
            self._progress.forget()
        if error:
            self._metrics.failures.labels(self._namespace, self._name).inc()
            log.warning("reconcile_failed", cluster=self._name, why=error)
        self._metrics.reconciles.labels(self._namespace, self._name, "error" if error else "ok").inc()
        if world.cluster.deleting:
            self._metrics.set_cluster_conditions(self._namespace, self._name, ())
            self._metrics.set_available(self._namespace, self._name, None)
        else:
            await self._write_status(world, diagnosis, decision, error)
        if not acted and (required or refused or error):
            await self._revoke_tokens(world, diagnosis)
        if steps or acted or error:
            self._cached = None  # The cached objects predate these writes.
        delay = self._choose_delay(
            decision, completed_steps, error, required=bool(required), acted=acted, refused=refused
        )
        return max(delay, self._progress.delay_seconds()) if completed_steps else delay

    async def _revoke_tokens(self, world: ObservedState, diagnosis: Diagnosis) -> None:
        """Revokes tokens in place of an action that could not run, because that action may be blocked indefinitely."""
        try:
            for revocation in list_revocations(world, diagnosis):
                self._check_lease()
                self._cached = None
                await self._record_action(world, revocation, await self._auth.perform(revocation, world, diagnosis))
        except (KubeError, MemberError) as failed:
            log.warning("reconcile_failed", cluster=self._name, why=f"Revoking a token failed: {failed}.")

    async def _record_action(
        self, world: ObservedState, action: Action | TakeSnapshot | ReconcileAuth, description: str
    ) -> None:
        self._metrics.actions.labels(self._namespace, self._name, ACTION_LABELS[type(action)]).inc()
        log.info("action_done", cluster=self._name, what=description)
        await events.post(self._kube, world.cluster, events.describe_action(action), self._wall())

    def _choose_delay(
        self, decision: Decision, completed_steps: list[str], error: str, *, required: bool, acted: bool, refused: bool
    ) -> float:
        """Returns the seconds until the next reconcile.

        The delay grows while consecutive reconciles have the same result. Any two errors count as the same result,
        because the text of an error may vary while its cause stays the same.
        """
        outcome = (completed_steps, bool(error), decision.reason if isinstance(decision, Wait) else type(decision))
        if acted or (required and not error):
            return self._backoff.after(outcome, AFTER_ACTION_SECONDS)
        if error:
            slowly = not required and isinstance(decision, Wait)
            return self._backoff.after("error", QUIET_SECONDS if slowly else BUSY_SECONDS)
        quiet = isinstance(decision, Wait) and (decision.blocked or decision.reason in QUIET_REASONS)
        # If a reconcile only waits, it is cheap, because it queries just the members. Its delay is therefore limited to
        # the polling interval of an idle cluster.
        max_seconds = LONGEST_SECONDS if refused else QUIET_SECONDS
        waiting = outcome if refused else (outcome, decision)
        return self._backoff.after(waiting, QUIET_SECONDS if quiet else BUSY_SECONDS, max_seconds)

    def _check_lease(self) -> None:
        if not self._lease.held:
            raise KubeError(0, "the operator lost the cluster's Lease during the reconcile")

    def _status_differs(self, world: ObservedState, diagnosis: Diagnosis, decision: Decision) -> bool:
        return self._build_status(world, diagnosis, decision, "") != self._find_previous_status(world.cluster.status)

    def _build_status(self, world: ObservedState, diagnosis: Diagnosis, decision: Decision, error: str) -> Status:
        stall = self._progress.stall(self._monotonic())
        return cluster_status.build_status(world, diagnosis, decision, error or self._auth.error, self._wall(), stall)

    def _find_previous_status(self, live: Status) -> Status:
        """Returns the previous status. The reconciler writes a new status only if it differs from this one.

        This is normally the live status. However, an older CRD may lack some fields of the operator's last
        write. The live status would then never equal the new status, and every reconcile would write again. To avoid
        that, this method returns the status that the operator sent, provided that the live status has not changed since
        that write.
        """
        status = cluster_status.without_recorded_intents(live)
        return self._last_status[0] if self._last_status is not None and self._last_status[1] == status else status

    async def _write_status(self, world: ObservedState, diagnosis: Diagnosis, decision: Decision, error: str) -> None:
        now = self._wall()
        spec = world.cluster.spec
        self._metrics.desired_members.labels(self._namespace, self._name).set(0 if spec.hibernated else spec.replicas)
        live = world.cluster.status
        desired, before = self._build_status(world, diagnosis, decision, error), self._find_previous_status(live)
        self._metrics.set_available(self._namespace, self._name, cluster_status.is_serving(desired, world.cluster))
        self._metrics.set_cluster_conditions(self._namespace, self._name, desired.conditions)
        if desired == before:
            return
        require_direct_reads()
        self._check_lease()
        changes = cluster_status.list_status_changes(before, desired)
        for change in changes:
            if change.kind is not None:
                self._metrics.membership.labels(self._namespace, self._name, change.kind).inc()
        await events.post(self._kube, world.cluster, changes, now)
        manifest = cluster_status.build_manifest(world, desired)
        stored = await apply_status(self._kube, manifest)
        self._last_status = (
            desired,
            cluster_status.without_recorded_intents(Status.model_validate(stored.get("status", {}))),
        )
        if self._cached is not None:
            cluster = replace(self._cached.world.cluster, status=cluster_status.with_recorded_intents(desired, live))
            self._cached.world = replace(self._cached.world, cluster=cluster)
