"""Reconciling and Stalled follow rule 45 (truthful status). `status_oracles` also checks each write of these tests."""

import random
from datetime import timedelta
from typing import Any

import pytest
from pydantic import ValidationError
from tests.operator import status_oracles
from tests.operator.backups.support import BACKUP, HOURLY, finish, hours, kubernetes, live
from tests.operator.controller.support import HOSTS, AuthSim, authority, condition_text, give, status
from tests.operator.fake import controllers
from tests.operator.fake.cluster import NAME, NAMESPACE, FakeKube, InvariantViolation, OpenSim, Sim
from tests.operator.oracles import OperatorView
from tests.operator.status.support import MachineSim, exported, outcome, outcome_of, stored, wait_for_result

from oarlock_operator import names
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.controller.rollout_limiter import Claim, RolloutLimiter
from oarlock_operator.controller.unserved_users import UnservedUsersReconciler
from oarlock_operator.status.condition_metrics import ConditionCollector

CHANGES: dict[str, tuple[Any, ...]] = {
    "image": ("a:1", "a:2"),
    "replicas": (1, 3),
    "auth": ({"enabled": True}, {"enabled": False}),
    "tls": ({"mode": "Required"}, None),
    "hibernated": (True, False, False),
}


async def installed(sim: Sim, limiter: RolloutLimiter | None = None) -> Reconciler:
    operator = sim.reconciler(turns=limiter)
    assert await wait_for_result(sim, operator) == "Current"
    return operator


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
async def test_random_changes_become_current_only_when_in_effect(seed: int, monkeypatch: pytest.MonkeyPatch) -> None:
    """The StatefulSet controller lags, and some changes arrive before the previous change has finished."""
    rng, sim, controller = random.Random(seed), OpenSim(1, spec={"image": "a:1"}), controllers.statefulset
    monkeypatch.setattr(controllers, "statefulset", lambda *args: rng.random() < 0.5 and controller(*args))
    operator = await installed(sim)
    for field in rng.sample([*CHANGES] * 2, 8):
        present = sim.objects[names.KIND, NAME]["spec"].get(field)
        sim.edit(**{field: rng.choice([value for value in CHANGES[field] if value != present])})
        if rng.random() < 0.3:
            await sim.run(rng.randrange(6), operator)
        else:
            assert await wait_for_result(sim, operator) == "Current"


async def test_enabling_authentication_is_current_only_once_tokens_are_required() -> None:
    sim = AuthSim(1, enabled=False)
    operator = await installed(sim)
    sim.edit(auth={"enabled": True})
    assert await wait_for_result(sim, operator) == "Current"
    assert sim.auth_state.on


async def test_change_of_a_child_object_is_not_current_until_it_is_written() -> None:
    sim = OpenSim(1)
    operator = await installed(sim)
    del sim.objects["Service", NAME]
    await sim.run(1, operator)
    assert outcome(sim) == "Reconciling UpdatingObjects"


async def test_new_certificate_is_not_current_until_the_members_load_it() -> None:
    sim = OpenSim(1, spec={"tls": {"mode": "Required", "secretName": "mine"}})
    operator, ca = await sim.run(3), authority(sim)
    assert outcome(sim).startswith("Reconciling"), "an issuer may still create the Secret"
    give(sim, ca, HOSTS)
    assert await wait_for_result(sim, operator) == "Current"
    sim.old_files.add("demo-0")
    give(sim, ca, HOSTS, name="next")
    sim.edit(tls={"mode": "Required", "secretName": "next"})
    await sim.run(4, operator)
    assert outcome(sim) == "Reconciling UpdatingTLS"
    sim.old_files.clear()
    assert await wait_for_result(sim, operator) == "Current"


@pytest.mark.parametrize(
    ("change", "reason"),
    [
        ({"image": "crash:1"}, "RolledBack"),
        ({"pod": {"priorityClassName": "missing"}}, "TemplateRefused"),
        ({"replicas": 2}, "Stuck"),
        ({"storage": {"size": "10"}}, "InvalidSpec"),
    ],
)
async def test_failed_change_is_stalled_and_its_rollback_succeeds(change: dict[str, Any], reason: str) -> None:
    sim = OpenSim(1)
    sim.down.add("demo-1")
    operator, before = await installed(sim), sim.objects[names.KIND, NAME]["spec"]
    sim.edit(**change)
    assert await wait_for_result(sim, operator, 20) == f"Stalled {reason}"
    await operator.close()
    operator = await sim.run(1, sim.reconciler("successor"))
    assert outcome(sim) == f"Stalled {reason}", "a restart of the operator does not clear the failure"
    sim.edit(**{field: before.get(field) for field in change})
    assert await wait_for_result(sim, operator) == "Current"


async def test_new_generation_gets_a_new_grace_period() -> None:
    sim = OpenSim(1)
    operator = await installed(sim)
    for image in ("a:2", "a:3"):
        sim.edit(image=image, pod={"priorityClassName": "missing"})
        await sim.run(2, operator)
        assert outcome(sim) == "Reconciling TemplateRefused"
        assert await wait_for_result(sim, operator) == "Stalled TemplateRefused"


async def test_unreadable_spec_is_stalled_and_keeps_the_rest_of_the_status() -> None:
    sim = OpenSim(1)
    operator = await installed(sim)
    sim.edit(replicas=-1)
    with pytest.raises(ValidationError):
        await sim.run(1, operator)
    assert (outcome(sim), status(sim).leader) == ("Stalled InvalidSpec", "demo-0")
    assert "spec.replicas" in condition_text(sim, "Stalled")
    sim.edit(replicas=1)
    assert await wait_for_result(sim, operator) == "Current"


async def test_queued_rolling_update_never_stalls() -> None:
    sim, limiter = OpenSim(1), RolloutLimiter(1)
    operator = await installed(sim, limiter)
    limiter.hold("another cluster", Claim("shop/db"))
    sim.edit(image="a:2")
    for _ in range(3):
        await sim.run(1, operator)
        assert outcome(sim) == "Reconciling WaitingForOtherClusters"
        sim.now += 3600
    limiter.release("another cluster")
    assert await wait_for_result(sim, operator) == "Current"


async def test_a_held_cluster_version_is_reported_and_current() -> None:
    sim = MachineSim()
    operator = await installed(sim)
    sim.upgrade = {"cluster_version": 4, "held_cluster_version": 5}
    sim.edit(image="a:2", holdClusterVersion=True)
    assert await wait_for_result(sim, operator) == "Current"
    assert (status(sim).cluster_version, status(sim).held_cluster_version) == (4, 5)
    sim.upgrade = {"cluster_version": 5}
    sim.edit(holdClusterVersion=None)
    assert await wait_for_result(sim, operator) == "Current"
    assert (status(sim).cluster_version, status(sim).held_cluster_version) == (5, None)


async def test_a_held_class_version_is_reported_and_current() -> None:
    sim = MachineSim()
    operator = await installed(sim)
    sim.upgrade = {"member_class_version": 2, "held_class_version": 2, "failed_timers": 7}
    sim.edit(image="a:2", holdClassVersion=True)
    assert await wait_for_result(sim, operator) == "Current"
    held = status(sim)
    assert (held.machine_version, held.held_class_version, held.members[0].class_version) == (1, 2, 2)
    assert held.failed_timers == 7
    assert "remove spec.holdClassVersion" in condition_text(sim, "Progressing")
    assert "7 timers have failed" in condition_text(sim, "Degraded")
    sim.upgrade["restricted_tables"] = ["users"]
    await sim.run(1, operator)
    assert status(sim).restricted_tables == ("users",)
    assert "may reject writes to users" in condition_text(sim, "Degraded")
    sim.upgrade = {"class_version": 2}
    sim.edit(holdClassVersion=None)
    assert await wait_for_result(sim, operator) == "Current"
    final = status(sim)
    assert final.machine_version == 2
    assert (final.held_class_version, final.restricted_tables, final.failed_timers) == (None, None, None)


@pytest.mark.parametrize("is_held", [True, False])
async def test_the_image_can_be_rolled_back_until_its_class_version_is_active(is_held: bool) -> None:
    sim = MachineSim(3)
    operator = await installed(sim)
    failure = {"pending_class_version": 2, "class_version_failure": "it raised KeyError"}
    sim.upgrade = {"member_class_version": 2, **({"held_class_version": 2} if is_held else failure)}
    sim.edit(image="a:2", holdClassVersion=is_held)
    assert await wait_for_result(sim, operator) == ("Current" if is_held else "Stalled MigrationFailed")
    assert [member.class_version for member in status(sim).members] == [2, 2, 2]
    sim.edit(image=None, holdClassVersion=None)
    assert await wait_for_result(sim, operator) == "Current"
    assert [member.class_version for member in status(sim).members] == [1, 1, 1]


async def test_only_a_failing_migration_stalls_the_cluster() -> None:
    sim = MachineSim()
    operator = await installed(sim)
    sim.edit(image="a:2")
    assert await wait_for_result(sim, operator) == "Current", "nobody tries to activate the version"
    sim.upgrade = {"pending_class_version": 2}
    await sim.run(1, operator)
    assert outcome(sim) == "Reconciling Migrating"
    sim.upgrade["class_version_failure"] = "it raised KeyError"
    await sim.run(1, operator)
    assert (outcome(sim), status(sim).machine_version) == ("Stalled MigrationFailed", 1)
    assert "KeyError" in condition_text(sim, "Degraded")
    sim.edit(image=None)
    assert await wait_for_result(sim, operator) == "Current"


@pytest.mark.parametrize(("stalled", "violation"), [("False", "N40"), ("True", "N41")])
def test_oracle_rejects_an_early_verdict(stalled: str, violation: str) -> None:
    conditions = [{"type": "Stalled", "status": stalled, "reason": "Stuck"}]
    with pytest.raises(InvariantViolation, match=violation):
        status_oracles.check_status(
            OperatorView(OpenSim(1).objects), {"observedGeneration": 1, "conditions": conditions}
        )


async def user_outcome(sim: AuthSim) -> str:
    await UnservedUsersReconciler(FakeKube(sim), "", sim.wall, 0.0).reconcile(woken=True)
    return outcome_of(sim.objects[names.USER_KIND, "web"])


async def test_user_waits_for_its_cluster_and_fails_with_it() -> None:
    sim = AuthSim(1)
    sim.delete_cluster()
    sim.add_user("web")
    for _ in range(2):
        assert await user_outcome(sim) == "Reconciling ClusterNotFound"
        sim.now += 3600
    sim.make_cluster(1, {"image": "bad:1"})
    sim.edit(auth=None)  # The operator is about to add the default.
    assert await user_outcome(sim) == "Reconciling TokenPending"
    assert await wait_for_result(sim, sim.reconciler(), 60) == "Stalled Stuck"
    assert await user_outcome(sim) == "Stalled ClusterStalled"
    sim.edit(image="a:1")
    assert await user_outcome(sim) == "Reconciling TokenPending"


async def test_user_stalls_only_after_a_retry_has_failed() -> None:
    sim = AuthSim(1)
    operator = await installed(sim)
    sim.refuses["create", "Secret", "web"] = 403
    sim.add_user("web")
    for expected in ("Reconciling", "Reconciling", "Reconciling", "Stalled"):
        await sim.run(2, operator)
        assert (await user_outcome(sim), outcome(sim)) == (f"{expected} TokenNotIssued", "Current")
        sim.now += 60


async def test_condition_series_follow_a_cluster_and_its_user() -> None:
    sim, collector = AuthSim(1), ConditionCollector()
    sim.add_user("web")
    operator = await sim.run(4, await installed(sim))
    metrics, users = operator._context.metrics, UnservedUsersReconciler(FakeKube(sim), "", sim.wall, 0.0, collector)
    await users.reconcile(woken=True)
    assert exported(metrics.conditions) == stored(sim.objects[names.KIND, NAME])
    assert exported(collector) == [("web", "Ready", "True", "TokenIssued")]
    del sim.objects[names.USER_KIND, "web"]
    await users.reconcile(woken=True)
    metrics.forget(NAMESPACE, NAME)
    assert exported(metrics.conditions) == exported(collector) == []


async def test_failed_backup_stalls_itself_and_its_schedule_unless_that_is_annotated() -> None:
    sim = kubernetes()
    sim.storage_error = "InvalidAccessKeyId"
    schedule, backup = sim.put(names.SCHEDULE_KIND, "hourly", HOURLY), sim.put(names.BACKUP_KIND, "one", BACKUP)
    await finish(sim)
    await hours(sim, 1)
    await live(sim, 6)
    sim.now += timedelta(minutes=2)
    await live(sim, 1)
    assert outcome_of(schedule) == "Stalled BackupFailed"
    assert ("hourly", "Ready", "False", "BackupFailed") in exported(sim.metrics.conditions)
    schedule["metadata"]["annotations"] = {"oarlock.dev/failure-condition": "Degraded"}
    await live(sim, 1)
    assert (outcome_of(backup), outcome_of(schedule)) == ("Stalled StorageFailed", "Current")
    assert ("hourly", "Degraded", "True", "BackupFailed") in exported(sim.metrics.conditions)
    sim.remove((names.SCHEDULE_KIND, "hourly"))
    await live(sim, 1)
    assert exported(sim.metrics.conditions) == stored(*sim.of(names.BACKUP_KIND))
