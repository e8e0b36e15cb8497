"""Runs one reconcile of one cluster: observe, plan, write the children, act, and write the status.

Invariants:

* Only a `DIRECT` observation leads to a write (`observer.py`). If a cheaper observation shows that a write is needed,
  the reconcile observes and plans once more.
* Every write ends early enough for the status to be written (`deadline.py`).
"""

from contextlib import suppress
from dataclasses import dataclass, replace

import structlog

from ..admin_client import MemberError
from ..api.base import Manifest
from ..api.status import Status
from ..backoff import LONGEST_SECONDS, Backoff
from ..diagnosis.diagnose import Diagnosis, iter_statuses
from ..k8s.client import KubeError
from ..k8s.cluster_lease import ClusterLease
from ..k8s.status_writes import apply_status
from ..metrics import ACTION_LABELS
from ..planner import action_descriptions, children, operation_record, plan, prerequisites
from ..planner.actions import (
    Action,
    Decision,
    ReconcileAuth,
    Recover,
    RemovePod,
    TakeSnapshot,
    Unfreeze,
    Wait,
    WriteOperation,
)
from ..planner.drain import DrainTimer
from ..planner.rules.auth import list_revocations
from ..planner.secret_lifecycle import describe_lost_secrets
from ..state.observed import Cluster, ObservedState
from ..status import cluster_status, stall_detection
from . import act, events, quorum_recovery, reconcile_errors
from .auth import AuthReconciler
from .child_writer import ChildWriter, WritesStopped
from .context import ClusterKey, OperatorContext
from .deadline import AFTER_ACTION, AFTER_EVENTS, AFTER_REVOCATIONS, AFTER_USER_STATUSES, Deadline
from .eviction import ActionDeferred
from .health_drainer import HealthDrainer
from .observer import Freshness, Observation, ObserveArchiver, Observer
from .quorum_check import confirm_quorum_without
from .rollout_limiter import Claim, find_new_image, is_rolling_update

log = structlog.get_logger(__name__)

QUIET_SECONDS = 5.0  # the interval for polling the members of an idle cluster
BUSY_SECONDS = 1.0  # the initial interval during a change; the interval grows while the outcome stays the same
QUIET_REASONS = ("Idle", "Deleting", "EvictionRefused", "WaitingForOtherClusters", "RotatingToken")
AFTER_ACTION_SECONDS = 0.0  # the delay after an action, because another action may follow


@dataclass(frozen=True, slots=True)
class _Plan:
    """What one reconcile intends to do, and the observation that this is based on."""

    world: ObservedState
    diagnosis: Diagnosis
    freshness: Freshness
    steps: list[children.ChildStep]
    due_steps: list[children.ChildStep]  # without the failed steps that are retried later
    decision: Decision


class Reconciler:
    """Reconciles one RaftCluster. The reconciler's in-memory state is safe to lose."""

    def __init__(
        self,
        context: OperatorContext,
        cluster: ClusterKey,
        lease: ClusterLease,
        observe_archiver: ObserveArchiver,
        health_drainer: HealthDrainer,
    ):
        self._context, self._cluster, self._lease = context, cluster, lease
        self._auth = AuthReconciler(context.kube, context.members, context.watch_namespace, context.monotonic)
        self._observer = Observer(context, cluster, self._auth, observe_archiver)
        self._acquisitions = 0  # identifies the tenure of the Lease that the observations and timers belong to
        self._backoff = Backoff()
        self._child_writer = ChildWriter(context, self._check_lease)
        self._last_statefulset: Manifest | None = None
        self._health_drainer = health_drainer
        self._drain_timer = DrainTimer()
        self._progress = stall_detection.ProgressTracker()
        self._lost_secrets: set[str] = set()  # the warnings that were posted and still apply
        self._planned_at = context.monotonic()
        self._failing_since: float | None = None
        self._conflicting_since: float | None = None  # set while writes fail only with conflicts
        self._reported: Exception | None = None  # the last exception that `_write` has already reported in the status
        # the last status as written, and as the API server stored it
        self._last_status: tuple[Status, Status] | None = None
        context.metrics.initialize_cluster(*cluster.labels)

    async def reconcile(self, *, woken: bool) -> float | None:
        """Runs one reconcile. Returns the seconds until the next reconcile, or None if the cluster does not exist.

        An exception is reported in the status before it is raised. The caller retries with backoff.
        """
        began, deadline = self._context.monotonic(), Deadline.of_new_reconcile()
        if began - self._planned_at > stall_detection.STUCK_SECONDS:  # Reads fail, or another operator has the Lease.
            self._context.rollout_limiter.deactivate(self._cluster.uid)
        try:
            async with deadline.enforce():
                delay = await self._observe_and_act(woken, deadline)
        except Exception as error:
            await self._report_error(error, began)
            raise
        finally:
            self._context.metrics.duration.labels(*self._cluster.labels).observe(self._context.monotonic() - began)
        self._failing_since = None
        return delay

    async def close(self) -> None:
        """Releases the `RolloutLimiter` slot and the Lease, so that another operator can take over immediately."""
        self._context.rollout_limiter.release(self._cluster.uid)
        self._health_drainer.stop()
        await self._lease.release()

    async def _observe_and_act(self, woken: bool, deadline: Deadline) -> float | None:
        if not await self._lease.ensure():
            self._count_reconcile("standby")
            self._clear_health_metrics()  # The Lease holder reports them.
            self._observer.forget()  # This reconcile may have consumed a watch event.
            return QUIET_SECONDS
        if self._acquisitions != self._lease.acquisitions:  # Another operator may have acted in between.
            self._acquisitions = self._lease.acquisitions
            self._observer.forget()
            self._last_statefulset = None
            self._drain_timer, self._progress = DrainTimer(), stall_detection.ProgressTracker()
        planned = self._plan(await self._observer.observe(woken=woken), woken)
        if planned is not None and planned.freshness is not Freshness.DIRECT and self._needs_write(planned):
            planned = self._plan(await self._observer.observe_again(planned.freshness), woken)
        if planned is None:
            self._context.rollout_limiter.release(self._cluster.uid)
            return None
        if isinstance(planned.decision, WriteOperation) and is_rolling_update(planned.decision.operation):
            claim = Claim(planned.world.cluster.scope, find_new_image(planned.world))
            self._context.rollout_limiter.hold(self._cluster.uid, claim)
        await self._health_drainer.update(
            planned.world, planned.diagnosis, is_direct=planned.freshness is Freshness.DIRECT
        )
        if planned.freshness is Freshness.DIRECT and self._lease.held:
            await self._report_lost_secrets(planned.world, deadline.earlier_by(AFTER_USER_STATUSES))
            with suppress(TimeoutError):  # A later reconcile writes the remaining statuses.
                async with deadline.earlier_by(AFTER_USER_STATUSES).enforce():
                    await self._auth.write_statuses(planned.world, self._context.wall())
        return await self._write(planned, deadline)

    async def _report_lost_secrets(self, world: ObservedState, deadline: Deadline) -> None:
        """Posts the Events before the Secrets are recreated, so that a crash in between cannot hide the loss."""
        reported, self._lost_secrets = self._lost_secrets, set(describe_lost_secrets(world))
        if warnings := sorted(self._lost_secrets - reported):
            changes = [cluster_status.StatusChange("SecretMissing", warning, type="Warning") for warning in warnings]
            await self._post_events(world.cluster, changes, deadline)

    def _plan(self, observation: Observation | None, woken: bool) -> _Plan | None:
        """Returns None if the cluster does not exist.

        The cluster holds a `RolloutLimiter` slot during a rolling update. This method does not await anything, so a
        slot that the plan relies on is still free when the caller takes it.
        """
        if observation is None:
            return None
        world, diagnosis, self._planned_at = observation.world, observation.diagnosis, self._context.monotonic()
        blockers = self._context.rollout_limiter.update(world, diagnosis)
        world = replace(world, draining_seconds=self._drain_timer.seconds, rollout_blockers=blockers)
        self._lease.set_common_metadata(world.cluster.spec.common_metadata)
        if world.statefulset is not None and "deletionTimestamp" not in world.statefulset["metadata"]:
            self._last_statefulset = world.statefulset
        world = replace(world, last_statefulset=self._last_statefulset)
        steps = children.plan_children(world, diagnosis)
        due_steps = self._child_writer.choose_due(steps, woken=woken)
        world = replace(world, children_differ=bool(steps))
        decision = operation_record.with_operation_record(world, diagnosis, plan.plan(world, diagnosis))
        self._progress.observe(world, diagnosis, decision, self._context.monotonic())
        return _Plan(world, diagnosis, observation.freshness, steps, due_steps, decision)

    def _needs_write(self, planned: _Plan) -> bool:
        world = planned.world
        if planned.due_steps or not isinstance(planned.decision, Wait):
            return True
        if self._build_status(planned, "") != self._find_previous_status(world.cluster.status):
            return True
        # Reused RaftUsers were already checked when they were read.
        return planned.freshness is Freshness.CACHED and self._auth.has_outdated_statuses(world, self._context.wall())

    async def _write(self, planned: _Plan, deadline: Deadline) -> float:
        """Writes the children, performs at most one action, and writes the status. Returns the next delay in seconds.

        If the action cannot run, pending token revocations are performed instead.
        The operator checks that it still holds the Lease before it writes a child, acts, or writes the status.
        """
        world, steps, decision, now = planned.world, planned.steps, planned.decision, self._context.monotonic
        error, activity, acted, refused, is_blocked = "", "Writing the child objects", False, False, False
        completed_steps: list[str] = []
        drain_timer, self._drain_timer = self._drain_timer, DrainTimer()
        conflicting_since, self._conflicting_since, is_conflict = self._conflicting_since, None, False
        action_deadline, writer = deadline.earlier_by(AFTER_ACTION), self._child_writer
        try:
            await writer.write(world, planned.diagnosis, steps, planned.due_steps, action_deadline)
            is_blocked = prerequisites.blocks_action(world, planned.diagnosis, steps, decision)
            if may_act := not (is_blocked or writer.has_outdated_plan):
                self._drain_timer = drain_timer.after(decision, now())
            if may_act and not isinstance(decision, Wait):
                self._check_lease()
                activity = action_descriptions.describe_activity(decision)
                planned, description = await self._act(decision, planned, action_deadline)
                completed_steps.append(description)
                acted = True
                await self._record_action(world, decision, description, deadline)
        except WritesStopped:
            is_blocked = True
        except ActionDeferred as later:
            planned, refused = (
                replace(planned, decision=plan.explain_refusal(world, planned.diagnosis, later.wait)),
                True,
            )
        except (KubeError, MemberError, TimeoutError) as failed:
            error, is_conflict = reconcile_errors.explain(activity, failed), reconcile_errors.is_conflict(failed)
        except Exception as failed:  # The cluster was observed, so the rest of the status is still correct.
            with suppress(Exception):  # If this fails, `_report_error` writes the original error.
                await self._write_status(planned, reconcile_errors.explain(activity, failed), deadline)
                self._reported = failed
            raise
        if (refused or error or is_blocked) and not acted and not writer.has_outdated_plan:
            planned = await self._act_instead(decision, planned, deadline)
        completed_steps, has_failed = [*writer.completed, *completed_steps], bool(error or writer.error)
        if has_failed and (is_conflict or not error) and writer.has_only_conflicts:
            self._conflicting_since = now() if conflicting_since is None else conflicting_since
        if completed_steps and not isinstance(decision, TakeSnapshot):
            applied = [step.manifest for step in steps if isinstance(step, children.Apply)]
            self._progress.wrote(", ".join(completed_steps), hash(repr((completed_steps, applied))), now())
        elif not has_failed and stall_detection.is_idle(planned.world, planned.diagnosis, planned.decision):
            self._progress.forget()
        if error:
            log.warning("reconcile_failed", cluster=self._cluster.name, why=error)
        self._count_reconcile("error" if has_failed else "ok")
        if world.cluster.deleting:
            self._clear_health_metrics()
        else:
            await self._write_status(planned, error, deadline)
        if not acted and (steps or refused or error) and planned.freshness is Freshness.DIRECT:
            await self._revoke_tokens(planned, deadline)
        if completed_steps or error:  # The retry of a failed step reads the objects again anyway.
            self._observer.forget()  # The observed objects predate these writes.
        # A failed step that blocks nothing has its own backoff, and does not slow the reconciles down.
        error, required = error or (writer.error if is_blocked else ""), is_blocked or writer.has_written
        delay = self._choose_delay(
            planned.decision, completed_steps, error, required=required, acted=acted, refused=refused
        )
        return max(delay, self._progress.delay_seconds()) if completed_steps else delay

    async def _act(
        self, action: Action | TakeSnapshot | ReconcileAuth, planned: _Plan, deadline: Deadline
    ) -> tuple[_Plan, str]:
        """Performs the action. Returns the plan with the result of a snapshot added, and a description for the log.

        Raises KubeError, MemberError, TimeoutError or ActionDeferred.
        """
        world, kube, members = planned.world, self._context.kube, self._context.members
        try:
            async with deadline.enforce():
                if isinstance(action, TakeSnapshot):
                    world = replace(world, snapshot_attempt=await act.try_snapshot(action, world, members, deadline))
                    return replace(planned, world=world), f"{action.node_id}: {action.why}"
                if isinstance(action, ReconcileAuth):
                    return planned, await self._auth.perform(action, world, planned.diagnosis)
                if isinstance(action, RemovePod):
                    await confirm_quorum_without(action.pod, world, planned.diagnosis, members)
                    self._check_lease()
                return planned, await act.perform_action(action, world, kube, members)
        except TimeoutError:
            if isinstance(action, Recover | Unfreeze):
                raise ActionDeferred(quorum_recovery.explain_timeout(action, world)) from None
            raise

    async def _act_instead(self, failed: Decision, planned: _Plan, deadline: Deadline) -> _Plan:
        """Continues a token rotation or takes a snapshot, because the action `failed` may be blocked indefinitely."""
        world, diagnosis = planned.world, planned.diagnosis
        step = plan.plan_instead(world, diagnosis) if planned.freshness is Freshness.DIRECT else None
        if (
            step is None
            or type(step) is type(failed)
            or prerequisites.blocks_action(world, diagnosis, planned.steps, step)
        ):
            return planned
        try:
            self._check_lease()
            self._observer.forget()
            planned, description = await self._act(step, planned, deadline.earlier_by(AFTER_ACTION))
            await self._record_action(world, step, description, deadline)
        except (KubeError, MemberError, TimeoutError) as error:
            why = reconcile_errors.explain(action_descriptions.describe_activity(step), error)
            log.warning("reconcile_failed", cluster=self._cluster.name, why=why)
        return planned

    async def _revoke_tokens(self, planned: _Plan, deadline: Deadline) -> None:
        """Revokes tokens in place of an action that could not run, because that action may be blocked indefinitely."""
        try:
            for revocation in list_revocations(planned.world, planned.diagnosis):
                self._check_lease()
                self._observer.forget()
                _, description = await self._act(revocation, planned, deadline.earlier_by(AFTER_REVOCATIONS))
                await self._record_action(planned.world, revocation, description, deadline)
        except (KubeError, MemberError, TimeoutError) as failed:
            why = reconcile_errors.explain("Revoking a token", failed)
            log.warning("reconcile_failed", cluster=self._cluster.name, why=why)

    async def _record_action(
        self, world: ObservedState, action: Action | TakeSnapshot | ReconcileAuth, description: str, deadline: Deadline
    ) -> None:
        self._context.metrics.actions.labels(*self._cluster.labels, ACTION_LABELS[type(action)]).inc()
        log.info("action_done", cluster=self._cluster.name, what=description)
        await self._post_events(world.cluster, events.describe_action(action), deadline)

    async def _post_events(
        self, cluster: Cluster, changes: list[cluster_status.StatusChange], deadline: Deadline
    ) -> None:
        try:
            async with deadline.earlier_by(AFTER_EVENTS).enforce():
                await events.post(self._context.kube, cluster, changes, self._context.wall())
        except TimeoutError:
            reasons = ", ".join(change.reason for change in changes)
            log.warning("event_not_posted", cluster=cluster.name, reason=reasons, why="the reconcile ran out of time")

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

    def _build_status(self, planned: _Plan, error: str) -> Status:
        stall, now = self._progress.stall(self._context.monotonic()), self._context.wall()
        error = "" if self._is_conflict_brief(planned.world.cluster) else f"{error} {self._child_writer.error}".strip()
        return cluster_status.build_status(
            planned.world, planned.diagnosis, planned.decision, error or self._auth.error, now, stall
        )

    def _is_conflict_brief(self, cluster: Cluster) -> bool:
        """A retry normally resolves a conflict, so the status omits it at first, unless it already reports an error."""
        since = self._conflicting_since
        if since is None or any(condition.reason == reconcile_errors.REASON for condition in cluster.status.conditions):
            return False
        return self._context.monotonic() - since < reconcile_errors.LASTING_SECONDS

    def _find_previous_status(self, live: Status) -> Status:
        """Returns the previous status. The reconciler writes a new status only if it differs from this one.

        This is normally the live status. However, an older CRD may lack some fields of the operator's last
        write. The live status would then never equal the new status, and every reconcile would write again. To avoid
        that, this method returns the status that the operator sent, provided that the live status has not changed since
        that write.
        """
        status = cluster_status.without_recorded_intents(live)
        return self._last_status[0] if self._last_status is not None and self._last_status[1] == status else status

    async def _write_status(self, planned: _Plan, error: str, deadline: Deadline) -> None:
        cluster, metrics, labels = planned.world.cluster, self._context.metrics, self._cluster.labels
        metrics.desired_members.labels(*labels).set(0 if cluster.spec.hibernated else cluster.spec.replicas)
        desired, before = self._build_status(planned, error), self._find_previous_status(cluster.status)
        metrics.set_available(*labels, cluster_status.is_serving(desired, cluster))
        metrics.set_cluster_conditions(*labels, desired.conditions)
        # The status depends on the time, so it may have changed since `_needs_write`. The next reconcile then writes.
        if desired == before or planned.freshness is not Freshness.DIRECT:
            return
        self._check_lease()
        responses = [status for _, status in iter_statuses(planned.world) if status.cluster_id == desired.cluster_id]
        changes = cluster_status.list_status_changes(before, desired, responses)
        for change in changes:
            if change.kind is not None:
                metrics.membership.labels(*labels, change.kind).inc()
        await self._post_events(cluster, changes, deadline)
        stored = await apply_status(self._context.kube, cluster_status.build_manifest(planned.world, desired))
        self._last_status = (
            desired,
            cluster_status.without_recorded_intents(Status.model_validate(stored.get("status", {}))),
        )
        self._observer.record_status(cluster_status.with_recorded_intents(desired, cluster.status))

    async def _report_error(self, error: Exception, began: float) -> None:
        context, cluster = self._context, self._cluster
        self._observer.forget()
        self._count_reconcile("error")
        if self._failing_since is None:
            self._failing_since = began
        if error is self._reported:
            return
        if isinstance(error, KubeError):
            brief = began - self._failing_since < reconcile_errors.LASTING_SECONDS
            if brief or not (self._lease.held or error.is_rejection):  # Another operator may have taken over.
                return
        context.metrics.set_available(*cluster.labels, None)
        conditions = await reconcile_errors.report(
            context.kube, cluster.namespace, cluster.name, cluster.uid, error, context.wall()
        )
        context.metrics.set_cluster_conditions(*cluster.labels, conditions)

    def _count_reconcile(self, result: str) -> None:
        self._context.metrics.reconciles.labels(*self._cluster.labels, result).inc()
        if result == "error":
            self._context.metrics.failures.labels(*self._cluster.labels).inc()

    def _clear_health_metrics(self) -> None:
        self._context.metrics.set_cluster_conditions(*self._cluster.labels, ())
        self._context.metrics.set_available(*self._cluster.labels, None)
