"""Errors, stuck operations and rejected pods appear in the status, and nothing is repeated without backoff."""

import asyncio
import itertools
import re
import typing
from typing import Any

import pytest
from tests.operator.controller.recovery_support import ask
from tests.operator.fake.cluster import NAME, NAMESPACE, OpenSim, Sim
from tests.operator.planner.support import condition_of
from tests.operator.status.support import outcome

from oarlock_operator import names
from oarlock_operator.api.status import OperationStatus, OperationType
from oarlock_operator.controller import act, deadline, observe, observer
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.metrics import ACTION_LABELS
from oarlock_operator.planner import action_descriptions, actions, children, plan
from oarlock_operator.quantities import format_size
from oarlock_operator.status import conditions, stall_detection

CLAIM = "PersistentVolumeClaim"
ACTIONS = (*typing.get_args(actions.Action), actions.TakeSnapshot, actions.ReconcileAuth)


async def running(replicas: int = 1) -> tuple[Sim, Reconciler]:
    sim = OpenSim(replicas)
    operator = await sim.run(10 + 2 * replicas)
    assert condition_of(sim, "Progressing").reason == "Idle"
    return sim, operator


def progress(sim: Sim) -> tuple[str, str]:
    return condition_of(sim, "Progressing").status, condition_of(sim, "Progressing").reason


def events(sim: Sim) -> list[dict[str, Any]]:
    return [one for (kind, _), one in sim.objects.items() if kind == "Event"]


async def delays(sim: Sim, operator: Reconciler, passes: int) -> list[float]:
    """Runs passes as the loop does when no event wakes it, and returns the delays."""
    found = []
    for number in range(passes):
        sim.settle()
        delay = await operator.reconcile(woken=number == 0)
        assert delay is not None
        found.append(delay)
        sim.now += delay
    return found


def bug(*_: object, **__: object) -> None:
    raise ValueError("a bug")


# -- errors ------------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("module", "function"),
    [
        (observe, "parse_cluster"),
        (observe, "query_members"),
        (observer, "diagnose"),
        (children, "plan_children"),
        (plan, "plan"),
        (conditions, "report_degraded"),
    ],
)
async def test_an_unexpected_exception_appears_in_the_status(
    monkeypatch: pytest.MonkeyPatch, module: object, function: str
) -> None:
    sim, operator = await running()
    with monkeypatch.context() as broken:
        broken.setattr(module, function, bug)
        sim.writes.clear()
        for _ in range(3):
            sim.now += 1
            with pytest.raises(ValueError, match="a bug"):  # the loop retries with backoff
                await operator.reconcile(woken=True)
    assert len(sim.writes) == 1
    assert progress(sim) == ("False", "ReconcileError")
    assert "ValueError: a bug" in condition_of(sim, "Progressing").message
    assert condition_of(sim, "Available").status == "Unknown"
    await operator.reconcile(woken=False)
    assert (condition_of(sim, "Available").status, progress(sim)) == ("True", ("False", "Idle"))


async def test_an_exception_in_a_write_leaves_the_other_conditions(monkeypatch: pytest.MonkeyPatch) -> None:
    sim, operator = await running()
    monkeypatch.setattr(act, "perform_child_step", bug)
    sim.scale(3)
    with pytest.raises(ValueError, match="a bug"):
        await operator.reconcile(woken=True)
    assert (condition_of(sim, "Available").status, progress(sim)) == ("True", ("False", "ReconcileError"))
    assert "ValueError: a bug" in condition_of(sim, "Progressing").message


async def test_a_rejection_backs_off_although_its_text_changes(monkeypatch: pytest.MonkeyPatch) -> None:
    sim, requests = OpenSim(1), itertools.count()

    def reject(*_: object) -> None:
        raise KubeError(400, f"the webhook denied request {next(requests)}")

    monkeypatch.setattr(act, "perform_child_step", reject)
    assert await delays(sim, sim.reconciler(), 7) == [1, 2, 4, 8, 16, 30, 30]


async def test_a_reconcile_that_times_out_appears_in_the_status(monkeypatch: pytest.MonkeyPatch) -> None:
    sim, operator = await running()
    monkeypatch.setattr(deadline, "TIMEOUT_SECONDS", 0.01)
    monkeypatch.setattr(observe, "query_members", lambda *_: asyncio.Event().wait())
    with pytest.raises(TimeoutError):
        await operator.reconcile(woken=True)
    assert "timed out" in condition_of(sim, "Progressing").message


@pytest.mark.parametrize("forbidden", ["Pod", "Lease"])
async def test_a_read_that_stays_forbidden_appears_in_the_status(forbidden: str) -> None:
    sim, operator = await running()

    async def before(verb: str, kind: str, name: str) -> None:
        if kind == forbidden:
            raise KubeError(403, f"{kind} is forbidden")

    sim.before = before  # type: ignore[method-assign]  # its hook for tests
    for expected in ("Idle", "ReconcileError"):  # a single failure is not reported
        sim.now += 20
        with pytest.raises(KubeError):
            await operator.reconcile(woken=True)
        assert progress(sim) == ("False", expected)
    assert f"{forbidden} is forbidden" in condition_of(sim, "Progressing").message


@pytest.mark.parametrize("write", ["perform_action", "perform_child_step"])
async def test_a_conflict_appears_in_the_status_only_if_it_lasts(monkeypatch: pytest.MonkeyPatch, write: str) -> None:
    def conflict(*_: object) -> None:
        raise KubeError(409, "the object has been modified")

    sim, operator = await running()
    for image, seconds, is_reported in (("a:2", 6, False), ("a:3", 6, False), ("a:4", 16, True)):
        monkeypatch.undo()
        await sim.run(12, operator)
        assert outcome(sim) == "Current"
        monkeypatch.setattr(act, write, conflict)
        sim.edit(image=image)
        await sim.run(seconds, operator)
        assert outcome(sim).startswith("Reconciling")
        assert (progress(sim)[1] == "ReconcileError") == is_reported
    await operator.close()
    await sim.run(1, sim.reconciler("successor"))
    assert progress(sim) == ("False", "ReconcileError")


# -- no progress -------------------------------------------------------------------------------------------------------


async def test_a_scale_out_without_progress_is_stuck_until_it_continues() -> None:
    sim, operator = await running()
    sim.down.add("demo-2")
    sim.scale(3)
    await sim.run(8, operator)
    sim.now += 60  # demo-1 then joins as a learner, which is the last progress.
    await sim.run(8, operator)
    sim.now += stall_detection.STUCK_SECONDS - 20
    await sim.run(1, operator)
    assert progress(sim) == ("True", "WaitingForPods")
    sim.now += 20
    await sim.run(1, operator)
    assert progress(sim) == ("False", "Stuck")
    message = condition_of(sim, "Progressing").message
    assert message.startswith("Scaling out to 3 voters has made no progress for more than 5 minutes. WaitingForPods: ")
    assert "demo-2" in message

    await operator.close()
    operator = await sim.run(2, sim.reconciler("successor"))
    assert progress(sim) == ("False", "Stuck"), "a restart of the operator is not progress"
    assert [one["type"] for one in events(sim) if one["reason"] == "Stuck"] == ["Warning"]

    sim.down.clear()
    await sim.run(1, operator)
    assert progress(sim)[0] == "True"
    await sim.run(10, operator)
    assert progress(sim) == ("False", "Idle")


async def test_a_member_that_keeps_crashing_is_not_progress() -> None:
    sim, operator = await running(3)
    sim.hold_commits = True
    sim.scale(1)
    await sim.run(5, operator)
    for _ in range(12):
        sim.down ^= {"demo-2"}
        await sim.run(1, operator)
        sim.now += 60
    assert progress(sim) == ("False", "Stuck")


async def test_a_recovery_that_waits_for_a_silent_member_is_stuck() -> None:
    sim, operator = await running(3)
    sim.empty_disk(1)
    sim.down.add("demo-2")
    await sim.run(3, operator)
    ask(sim)
    await sim.run(3, operator)
    sim.now += stall_detection.STUCK_SECONDS
    await sim.run(1, operator)
    assert progress(sim) == ("False", "Stuck")
    assert "RecoveryBlocked: " in condition_of(sim, "Progressing").message


async def test_a_quiet_cluster_is_never_stuck() -> None:
    sim, operator = await running()
    sim.now += 10 * stall_detection.COPYING_SECONDS
    sim.scale(3)
    await sim.run(1, operator)
    assert progress(sim)[0] == "True"


@pytest.mark.parametrize("services", [("demo",), ("demo", "demo-peers")])
async def test_a_write_that_is_always_undone_backs_off_and_is_reported(services: tuple[str, ...]) -> None:
    """With two Services, each write differs from the one before."""
    sim, operator = await running()
    turns = itertools.cycle(services)

    def undo(what: str) -> None:
        if what.startswith("apply Service/"):
            sim.objects["Service", next(turns)]["spec"]["ports"] = []

    undo("apply Service/")
    sim.watch.append(undo)
    assert (await delays(sim, operator, 12))[-2:] == [30, 30]
    assert progress(sim) == ("False", "Stuck")
    assert "no lasting effect: applied Service/demo" in condition_of(sim, "Progressing").message
    sim.watch.clear()
    await delays(sim, operator, 3)
    assert progress(sim) == ("False", "Idle")


async def test_pods_that_the_statefulset_cannot_create_are_reported() -> None:
    sim = OpenSim(1, spec={"pod": {"priorityClassName": "missing"}})
    why = 'pods "demo-0" is forbidden: no PriorityClass with name missing was found'
    operator = await sim.run(2)
    involved = {"kind": "StatefulSet", "name": NAME, "uid": sim.objects["StatefulSet", NAME]["metadata"]["uid"]}
    warning = {"type": "Warning", "reason": "FailedCreate", "involvedObject": involved}
    message = f"create Pod demo-0 in StatefulSet demo failed error: {why}"
    sim.put({"kind": "Event", "metadata": {"name": "e", "namespace": NAMESPACE}, "message": message, **warning})
    await sim.run(2 + int(stall_detection.REFUSED_SECONDS), operator)
    assert progress(sim) == ("False", "PodsRefused")
    assert why in condition_of(sim, "Progressing").message
    sim.edit(pod=None)
    await sim.run(20, operator)
    assert (condition_of(sim, "Available").status, progress(sim)) == ("True", ("False", "Idle"))


# -- retained volumes --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("with_the_scale_in", [True, False])
async def test_a_retained_volume_is_ignored_until_it_is_used_again(with_the_scale_in: bool) -> None:
    sim, operator = await running(3)

    def sizes() -> list[str]:
        return [sim.objects[CLAIM, names.claim(NAME, n)]["spec"]["resources"]["requests"]["storage"] for n in range(3)]

    sim.scale(1)
    await sim.run(0 if with_the_scale_in else 8, operator)
    sim.edit(storage={**sim.objects[names.KIND, NAME]["spec"]["storage"], "size": "2Gi"})
    await sim.run(10, operator)
    assert sizes() == ["2Gi", "1Gi", "1Gi"]
    (template,) = sim.objects["StatefulSet", NAME]["spec"]["volumeClaimTemplates"]
    assert template["spec"]["resources"]["requests"]["storage"] == "2Gi"

    unused = sim.objects[CLAIM, "data-demo-2"]  # as an earlier version of the operator left it
    unused["spec"]["resources"]["requests"]["storage"] = "2Gi"
    unused["status"]["capacity"] = {"storage": "1Gi"}
    await operator.reconcile(woken=True)
    assert condition_of(sim, "Degraded").reason == "AllHealthy"

    sim.scale(3)
    await sim.run(3, operator)
    assert sizes() == ["2Gi"] * 3


# -- wording -----------------------------------------------------------------------------------------------------------


@pytest.mark.slow
async def test_no_message_contains_the_name_of_an_action() -> None:
    sim, messages = OpenSim(3), set()

    def collect(_: str) -> None:
        for one in sim.objects[names.KIND, NAME]["status"].get("conditions", ()):
            assert not one["reason"].startswith(("Write", "Note")), one
            messages.add(one["message"])

    sim.watch.append(collect)
    operator = await sim.run(16)
    sim.empty_disk(1)
    await sim.run(12, operator)
    sim.edit(image="oarlock/node:next")
    await sim.run(25, operator)
    sim.empty_disk(1)
    sim.empty_disk(2)
    await sim.run(3, operator)
    ask(sim)
    await sim.run(20, operator)
    messages |= {one["message"] for one in events(sim)}
    assert any(one.startswith("Recovering the quorum") for one in messages)
    assert any(one.startswith("Replacing member demo-1-") for one in messages)
    raw = "|".join((*(one.__name__ for one in ACTIONS), *typing.get_args(OperationType)))
    assert [one for one in messages if re.search(rf"\b({raw})\b", one)] == []


def test_every_action_and_operation_has_a_readable_description() -> None:
    fallback = action_descriptions.describe_activity(actions.IDLE)
    assert [one for one in ACTIONS if action_descriptions.describe_activity(object.__new__(one)) == fallback] == []
    for type_ in typing.get_args(OperationType):
        assert (
            action_descriptions.describe_operation(OperationStatus(type=type_, target="3", step="", started_time=""))
            != fallback
        )


@pytest.mark.parametrize(
    ("size", "words"), [("1073741824", "1Gi"), ("1610612736", "1.5Gi"), ("2Gi", "2Gi"), ("10", "10 bytes")]
)
def test_sizes_have_units(size: str, words: str) -> None:
    assert format_size(size) == words


def test_every_action_has_its_own_metric_label() -> None:
    assert len({ACTION_LABELS[action] for action in ACTIONS}) == len(ACTIONS)
