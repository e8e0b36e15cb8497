"""A sidecar can make a Pod unready while its member works. The operator and the plugin keep the two apart."""

import json

import pytest
from tests.operator.controller.support import condition_text, disruptions, progressing, status
from tests.operator.fake import controllers
from tests.operator.fake.cluster import OpenSim, Sim

from oarlock_kubectl.observed_state import explain_pod_absence
from oarlock_operator.api.base import Manifest
from oarlock_operator.api.spec import Spec
from oarlock_operator.backups.recorded_spec import rebuild_spec, record_spec
from oarlock_operator.controller.observe import parse_pod
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.state.timing import DEFAULT_TIMING

RUNNING = {"ready": True, "state": {"running": {}}}
STATES: dict[str, Manifest] = {
    "missing": {"ready": False, "state": {"waiting": {"reason": "ImagePullBackOff"}}},
    "unready": RUNNING | {"ready": False},
    "crashed": RUNNING | {"restartCount": 1, "lastState": {"terminated": {"exitCode": 2, "reason": "Error"}}},
}


@pytest.fixture(autouse=True)
def broken(monkeypatch: pytest.MonkeyPatch) -> set[str]:
    """Gives each sidecar the state that its image names. In the Pods with the returned UIDs, the image is missing."""
    uids: set[str] = set()
    member_status = controllers._running

    def pod_status(sim: Sim, pod: Manifest) -> Manifest:
        result = member_status(sim, pod)
        for sidecar in pod["spec"]["containers"][1:]:
            state = STATES.get("missing" if pod["metadata"]["uid"] in uids else sidecar["image"], RUNNING)
            member = RUNNING | {"name": "oarlock", "ready": controllers.ready({"status": result})}
            result["containerStatuses"] = [state | {"name": sidecar["name"]}, member]  # The kubelet sorts by name.
            result["conditions"][0]["status"] = str(member["ready"] and state["ready"])
            result["phase"] = "Pending" if "waiting" in state["state"] else "Running"
        return result

    monkeypatch.setattr(controllers, "_running", pod_status)
    return uids


def with_sidecar(image: str, **fields: object) -> Manifest:
    return {"extraContainers": [{"name": "agent", "image": image, **fields}]}


def sidecar_images(sim: Sim) -> list[str]:
    return [pod["spec"]["containers"][1]["image"] for pod in sim.seen_all("Pod")]


async def start(**spec: object) -> tuple[Sim, Reconciler]:
    sim = OpenSim(3, spec={"image": "a:1", "pod": with_sidecar("agent:1"), **spec})
    return sim, await sim.run(30)


@pytest.mark.long
@pytest.mark.parametrize(
    ("image", "seconds", "cause"),
    [
        ("missing", 120, "its container agent is not ready: ImagePullBackOff"),
        ("unready", 600, "its container agent is not ready"),
        ("crashed", 0, "exit code 2 in container agent"),
    ],
)
async def test_broken_sidecar_is_rolled_back_after_one_pod(image: str, seconds: int, cause: str) -> None:
    sim, reconciler = await start()
    sim.edit(pod=with_sidecar(image))
    for _ in range(12):
        await sim.run(1, reconciler)
        assert not any(member.restarts for member in status(sim).members)
    assert sidecar_images(sim).count(image) == bool(seconds)
    sim.now += seconds
    await sim.run(20, reconciler)
    assert progressing(sim) == ("False", "RolledBack")
    assert cause in condition_text(sim, "Progressing")
    assert "(image a:1)" in condition_text(sim, "Progressing")
    assert (sidecar_images(sim), len(disruptions(sim))) == (["agent:1"] * 3, 2)


@pytest.mark.long
@pytest.mark.parametrize("ordinals", [[0], [1], [0, 1, 2]], ids=["leader", "follower", "all"])
async def test_broken_sidecar_is_reported_and_can_be_replaced(broken: set[str], ordinals: list[int]) -> None:
    sim, reconciler = await start(dnsCacheSeconds=30)
    broken.update(sim.objects["Pod", f"demo-{ordinal}"]["metadata"]["uid"] for ordinal in ordinals)
    await sim.run(3, reconciler)
    assert condition_text(sim, "Degraded").startswith(f"True SidecarNotReady: demo-{ordinals[0]}: its container agent")
    assert not any(map(explain_pod_absence, sim.seen_all("Pod"))), "the plugin must still query every member"
    sim.edit(pod=with_sidecar("agent:2"))
    for _ in range(6):
        sim.now += 40
        await sim.run(6, reconciler)
    assert (sidecar_images(sim), progressing(sim)) == (["agent:2"] * 3, ("False", "Idle"))


async def test_sidecar_does_not_describe_the_member() -> None:
    env = [{"name": "OARLOCK_ELECTION_TIMEOUT_MS", "value": "9000"}]
    sim, _ = await start(pod=with_sidecar("missing", env=env))
    pod = parse_pod("demo", sim.objects["Pod", "demo-0"])
    assert pod is not None
    assert (pod.why, pod.timing) == ("", DEFAULT_TIMING)


def test_backup_records_no_literal_variable_of_a_sidecar() -> None:
    reference = {"name": "KEY", "valueFrom": {"secretKeyRef": {"name": "agent", "key": "key"}}}
    pod = with_sidecar("agent:1", env=[{"name": "PASSWORD", "value": "hunter2"}, reference])
    recorded = record_spec(Spec.model_validate({"pod": pod, "networkPolicy": {"clientsFrom": []}}))
    assert "hunter2" not in json.dumps(recorded)
    spec, omitted = rebuild_spec(recorded)
    assert spec["pod"] == with_sidecar("agent:1", env=[reference])
    assert spec["networkPolicy"]["clientsFrom"] == []
    assert omitted == ["pod.extraContainers.agent.env.PASSWORD"]
