"""When a template is taken back, and when it must not be."""

from typing import Any

import pytest
from tests.operator.fake import controllers
from tests.operator.fake.cluster import NAME, FakeKube, OpenSim, Sim
from tests.operator.fuzzer import quiet_logs

from oarlock_operator import names
from oarlock_operator.api.status import Status
from oarlock_operator.k8s.client import KubeError


@pytest.fixture(autouse=True)
def _quiet() -> None:
    quiet_logs()


def condition_text(sim: Sim) -> str:
    status = Status.model_validate(sim.objects[(names.KIND, NAME)]["status"])
    one = next(one for one in status.conditions if one.type == "Progressing")
    return f"{one.status} {one.reason}: {one.message}"


def images(sim: Sim) -> list[str]:
    pods = [pod for (kind, _), pod in sorted(sim.objects.items()) if kind == "Pod"]
    return [pod["spec"]["containers"][0]["image"] for pod in pods]


@pytest.mark.long
async def test_draining_the_first_member_after_a_later_one_crashed_causes_no_rollback(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """demo-2 was Ready on the new image for long; demo-1 crashed once since; then the Node of demo-2 is drained."""
    sim = OpenSim(3, spec={"image": "a:1", "minReadySeconds": 30})
    reconciler = await sim.run(30)
    real, crashed = controllers._running, set()

    def running(sim: Sim, pod: Any) -> Any:
        status = real(sim, pod)
        if pod["metadata"]["name"] == "demo-1" and pod["spec"]["containers"][0]["image"] == "a:2":
            crashed.add("demo-1")
            ended = {"exitCode": 137, "reason": "OOMKilled", "finishedAt": sim.stamp(1100.0)}
            status["containerStatuses"] = [{"name": "oarlock", "restartCount": 1, "lastState": {"terminated": ended}}]
        return status

    monkeypatch.setattr(controllers, "_running", running)
    sim.edit(image="a:2")
    for _ in range(200):
        await sim.run(1, reconciler)
        if crashed:
            break
    await sim.run(10, reconciler)
    assert images(sim) == ["a:1", "a:2", "a:2"], condition_text(sim)
    sim.evict("demo-2")  # by `kubectl drain`, or an autoscaler
    await sim.run(150, reconciler)
    assert images(sim) == ["a:2"] * 3, condition_text(sim)


@pytest.mark.long
@pytest.mark.parametrize("reason", ["Evicted", "Terminated"])
async def test_kubelet_eviction_does_not_count_as_a_crash(reason: str) -> None:
    """Pressure on the Node, or its graceful shutdown: the pod has failed, and the StatefulSet makes it anew."""
    sim = OpenSim(3, spec={"image": "a:1", "minReadySeconds": 30})
    reconciler = await sim.run(30)
    sim.edit(image="a:2")
    for _ in range(100):
        await sim.run(1, reconciler)
        if images(sim)[2] == "a:2":
            break
    await sim.run(3, reconciler)
    pod = sim.objects[("Pod", "demo-2")]
    ended = {"exitCode": 137 if reason == "Evicted" else 0, "reason": "Error", "finishedAt": sim.stamp()}
    status = {key: value for key, value in pod["status"].items() if key != "conditions"}
    conditions = [{"type": "Ready", "status": "False"}, {"type": "DisruptionTarget", "status": "True"}]
    containers = [{"name": "oarlock", "restartCount": 0, "state": {"terminated": ended}}]
    pod["status"] = {**status, "phase": "Failed", "reason": reason, "conditions": conditions}
    pod["status"]["containerStatuses"] = containers
    sim.touch(pod)
    await reconciler.reconcile(woken=True)  # the change of the pod wakes us, and the StatefulSet controller as well
    sim.delete_pod(2)  # which it does to a pod that has failed
    await sim.run(150, reconciler)
    assert images(sim) == ["a:2"] * 3, condition_text(sim)


async def test_restart_event_is_emitted_once_with_an_older_crd(monkeypatch: pytest.MonkeyPatch) -> None:
    """The API server rejects the fields that an older CRD lacks, so the operator omits them."""
    sim = OpenSim(3, spec={"image": "a:1"})
    reconciler = await sim.run(30)
    real, apply = controllers._running, FakeKube.apply

    def running(sim: Sim, pod: Any) -> Any:
        status = real(sim, pod)
        if pod["metadata"]["name"] == "demo-1":
            ended = {"exitCode": 137, "reason": "OOMKilled", "finishedAt": sim.stamp(1020.0)}
            status["containerStatuses"] = [{"name": "oarlock", "restartCount": 1, "lastState": {"terminated": ended}}]
        return status

    async def apply_with_older_crd(self: FakeKube, manifest: Any, **more: Any) -> Any:
        for member in manifest.get("status", {}).get("members", []):
            for field in sorted(member.keys() & {"restarts", "lastRestart"}):
                path = f'.status.members[nodeID="{member["nodeID"]}"].{field}'
                raise KubeError(500, f"failed to create typed patch object: {path}: field not declared in schema")
        return await apply(self, manifest, **more)

    monkeypatch.setattr(controllers, "_running", running)
    monkeypatch.setattr(FakeKube, "apply", apply_with_older_crd)
    sim.settle()
    end, events = sim.now + 600, 0
    while sim.now < end:
        sim.settle()
        delay = await reconciler.reconcile(woken=False)
        sim.now += delay or 0.0
    events = sum(one.get("reason") == "MemberRestarted" for one in sim.objects.values())
    assert events == 1, (events, len(sim.writes))


@pytest.mark.long
@pytest.mark.parametrize("image", ["crash:1", "bad:1", "late:1"])
async def test_bad_template_is_rolled_back_even_if_its_first_member_lost_its_disk(image: str) -> None:
    """Replace takes the slot of RollingUpdate, and the new member comes up on the bad template."""
    sim = OpenSim(3, spec={"image": "a:1", "minReadySeconds": 30})
    reconciler = await sim.run(30)
    sim.edit(image=image)
    for _ in range(100):
        await sim.run(1, reconciler)
        if images(sim)[2:] == [image]:
            break
    sim.delete_claim(2)
    sim.delete_pod(2)
    for _ in range(400):
        sim.now += 10
        await sim.run(1, reconciler)
    group = sim.group()
    operation = sim.objects[(names.KIND, NAME)]["status"].get("operation")
    assert group is not None
    assert len(group.voters) == 3, (images(sim), operation, condition_text(sim))
    assert images(sim) == ["a:1"] * 3, (images(sim), operation, condition_text(sim))
