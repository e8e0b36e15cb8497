"""Checks the status for Pod states that the fake kubelet does not produce. The Pods' statuses follow a real kubelet."""

import pytest
from tests.operator.fake import controllers
from tests.operator.fake.cluster import NAME, NAMESPACE
from tests.operator.status.support import Observed

from oarlock_operator import names
from oarlock_operator.admin_client import MemberError

POD = names.pod(NAME, 1)
RUNNING = {"name": "oarlock", "ready": True, "state": {"running": {}}}


def waiting(name: str, reason: str, **details: str) -> dict:
    return {"name": name, "ready": False, "state": {"waiting": {"reason": reason, **details}}}


def unready(status: dict, message: str = "") -> dict:
    ready = {"type": "Ready", "status": "False", "message": message}
    return status | {"conditions": [ready, {"type": "PodScheduled", "status": "True"}]}


def pending(status: dict, **fields: object) -> dict:
    return {"conditions": unready(status)["conditions"], "phase": "Pending", **fields}


@pytest.fixture
def shapes(monkeypatch: pytest.MonkeyPatch) -> dict:
    """Maps a Pod's name to a function that changes the status which the kubelet reports."""
    shapes, running = {}, controllers._running
    monkeypatch.setattr(
        controllers, "_running", lambda sim, pod: shapes.get(pod["metadata"]["name"], dict)(running(sim, pod))
    )
    return shapes


@pytest.fixture
async def sim(shapes: dict) -> Observed:
    return await Observed(3, nodes=3).start()


def health(sim: Observed) -> tuple[str, str]:
    return sim.condition("Degraded")["status"], sim.column("Health")


async def test_unready_native_sidecar_is_reported(sim: Observed, shapes: dict) -> None:
    finished = {"name": "setup", "ready": False, "state": {"terminated": {"exitCode": 0}}}
    proxy = {"name": "proxy", "ready": False, "state": {"running": {}}}
    shapes[POD] = lambda it: unready(it) | {"containerStatuses": [RUNNING], "initContainerStatuses": [finished, proxy]}
    await sim.wait(3)
    assert health(sim) == ("True", "SidecarNotReady")
    assert f"{POD}: its container proxy is not ready" in sim.messages


async def test_pod_that_stays_unready_is_reported_although_its_member_participates(sim: Observed, shapes: dict) -> None:
    shapes[POD] = lambda it: unready(it, 'readiness gate "example.com/lb" is not "True"')
    await sim.wait(3)
    assert health(sim) == ("False", "AllHealthy")
    await sim.wait(20)
    assert health(sim) == ("True", "PodsNotReady")
    assert "example.com/lb" in sim.messages


async def test_stopped_kubelet_is_reported_although_its_member_participates(
    sim: Observed, shapes: dict, monkeypatch: pytest.MonkeyPatch
) -> None:
    stopped, taint = sim.node_of(1), controllers._taint
    monkeypatch.setattr(controllers, "_taint", lambda sim, node, off: taint(sim, node, off=off or node == stopped))
    shapes[POD] = unready
    await sim.wait(25)
    assert health(sim) == ("True", "PodsNotReady")
    assert f"its Node {stopped} is not ready" in sim.messages


@pytest.mark.parametrize("is_node_ready", [False, True])
async def test_node_that_has_lost_the_api_server_is_reported_immediately(
    sim: Observed, shapes: dict, monkeypatch: pytest.MonkeyPatch, is_node_ready: bool
) -> None:
    stopped, taint = sim.node_of(1), controllers._taint
    if not is_node_ready:
        monkeypatch.setattr(controllers, "_taint", lambda sim, node, off: taint(sim, node, off=node == stopped))
    shapes[POD] = lambda it: unready(it) | {"containerStatuses": [RUNNING]}
    await sim.wait(2)
    assert health(sim) == (("False", "AllHealthy") if is_node_ready else ("True", "PodsNotReady"))
    assert (f"its Node {stopped} is not ready" in sim.messages) is not is_node_ready


@pytest.mark.parametrize("has_exited", [False, True])
async def test_finalizer_that_holds_a_pod_is_named(sim: Observed, has_exited: bool) -> None:
    sim.stuck.add(POD)
    sim.objects["Pod", POD]["metadata"]["finalizers"] = ["example.com/hold"]
    sim.delete(("Pod", POD))
    if has_exited:
        sim.down.add(POD)
    await sim.wait(30)
    assert (health(sim)[0], sim.status["readyReplicas"]) == ("True", 2)
    assert "example.com/hold" in sim.messages


CRASHED = {"lastState": {"terminated": {"exitCode": 126, "message": "no iptables"}}}
OBSTACLES = {
    'init container mesh has failed with exit code 126 and the output "no iptables"': {
        "containerStatuses": [waiting("oarlock", "PodInitializing")],
        "initContainerStatuses": [waiting("mesh", "CrashLoopBackOff") | CRASHED],
    },
    'secret "env" not found': {
        "containerStatuses": [waiting("oarlock", "CreateContainerConfigError", message='secret "env" not found')]
    },
    "low on resource": {"phase": "Failed", "reason": "Evicted", "message": "The node was low on resource: memory."},
}


@pytest.mark.parametrize("cause", OBSTACLES)
async def test_status_names_why_a_pod_does_not_run(sim: Observed, shapes: dict, cause: str) -> None:
    sim.down.add(POD)
    shapes[POD] = lambda it: pending(it, **OBSTACLES[cause])
    await sim.wait(3)
    assert cause in sim.condition("Degraded")["message"]


async def test_failed_mount_is_named_but_not_a_warning_of_an_earlier_pod(sim: Observed, shapes: dict) -> None:
    sim.down.add(POD)
    shapes[POD] = lambda it: pending(it, containerStatuses=[waiting("oarlock", "ContainerCreating")])
    for uid, message in ((sim.objects["Pod", POD]["metadata"]["uid"], 'secret "tls" not found'), ("old", "outdated")):
        sim.now += 1
        event = {"apiVersion": "v1", "kind": "Event", "type": "Warning", "reason": "FailedMount", "message": message}
        subject = {"involvedObject": {"kind": "Pod", "name": POD, "uid": uid}, "lastTimestamp": sim.stamp()}
        sim.put(event | subject | {"metadata": {"name": f"event-{uid}", "namespace": NAMESPACE}})
    await sim.wait(25)
    assert 'secret "tls" not found' in sim.condition("Degraded")["message"]


def warn(sim: Observed, message: str, container: str = "oarlock", age: float = 30, count: int = 6) -> None:
    uid, stamp = sim.objects["Pod", POD]["metadata"]["uid"], sim.stamp(sim.now - age)
    subject = {"kind": "Pod", "name": POD, "uid": uid, "fieldPath": f"spec.containers{{{container}}}"}
    event = {"apiVersion": "v1", "kind": "Event", "type": "Warning", "message": message, "involvedObject": subject}
    times = {"firstTimestamp": stamp, "lastTimestamp": stamp, "count": count}
    sim.put(event | times | {"metadata": {"name": "warning", "namespace": NAMESPACE}})


async def restart(sim: Observed, shapes: dict, **ended: object) -> str:
    """Reports a restart of the member's container, and returns the message of Degraded."""
    last = {"restartCount": 1, "lastState": {"terminated": {"finishedAt": sim.stamp(), **ended}}}
    shapes[POD] = lambda it: it | {"containerStatuses": [RUNNING | last]}
    await sim.wait(1)
    assert health(sim) == ("True", "MembersRestarted")
    return sim.condition("Degraded")["message"]


async def test_remedy_fits_the_cause_of_a_restart(sim: Observed, shapes: dict) -> None:
    assert "its output names" in await restart(sim, shapes, exitCode=1, message="KeyError")
    assert "SIGTERM" in await restart(sim, shapes, exitCode=0, reason="Completed")
    killed = await restart(sim, shapes, exitCode=137, message="an ordinary line")
    assert ("hung volume" in killed, "an ordinary line" in killed) == (True, False)
    assert "requests.memory" in await restart(sim, shapes, exitCode=137, reason="OOMKilled")
    sim.objects["Pod", POD]["spec"]["containers"][0]["resources"]["limits"] = {"memory": "1Gi"}
    assert "limits.memory" in await restart(sim, shapes, exitCode=137, reason="OOMKilled")


async def test_failed_probe_is_named_only_if_it_explains_the_restart(sim: Observed, shapes: dict) -> None:
    for unrelated in ({"container": "proxy"}, {"age": 500}, {"age": -2}, {"count": 1}, {}):
        warn(sim, "Liveness probe failed: context deadline exceeded", **unrelated)
        assert ("failed liveness probe" in await restart(sim, shapes, exitCode=137)) == (not unrelated)
    assert "failed liveness probe" in await restart(sim, shapes, exitCode=0)
    assert "probe" not in await restart(sim, shapes, exitCode=1)


async def test_failed_pull_has_one_message_with_the_image_the_response_and_a_remedy(
    sim: Observed, shapes: dict
) -> None:
    response, back_off, messages = "failed to authorize: 401 Unauthorized", 'Back-off pulling image "a:1"', set()
    sim.down.add(POD)
    warn(sim, f'Failed to pull image "a:1": {response}')
    for reason, text in (
        ("ErrImagePull", response),
        ("ImagePullBackOff", back_off),
        ("ImagePullBackOff", f"{back_off}: ErrImagePull: {response}"),
    ):
        container = waiting("oarlock", reason, message=text) | {"image": "a:1"}
        shapes[POD] = lambda it, one=container: pending(it, podIP=it["podIP"], containerStatuses=[one])
        await sim.wait(1)
        messages.add(sim.condition("Degraded")["message"])
    (message,) = messages
    assert f"for the image a:1 ({response})" in message
    assert "spec.pod.imagePullSecrets" in message


async def test_cluster_without_its_service_is_unavailable(sim: Observed) -> None:
    sim.annotate(names.PAUSED_ANNOTATION, "true")
    await sim.wait(2)
    sim.delete(("Service", NAME))
    await sim.wait(20)
    assert (sim.condition("Available")["status"], sim.column("Status")) == ("False", "ServiceMissing")


async def test_availability_is_unknown_if_only_the_operator_is_cut_off(sim: Observed) -> None:
    async def block(verb: str, kind: str, name: str) -> None:
        if kind == "Member":
            raise MemberError("it did not respond in time")

    sim.before = block
    await sim.wait(5)
    assert (sim.condition("Available")["status"], health(sim)) == ("Unknown", ("True", "MembersUnreachable"))
    assert "NetworkPolicy" in sim.messages


@pytest.mark.parametrize(("start_seconds", "reasons"), [(8, set()), (90, {"MembersUnhealthy"})])
async def test_rolling_update_is_degraded_only_if_a_restart_is_slow(
    sim: Observed, shapes: dict, start_seconds: int, reasons: set[str]
) -> None:
    old, created, seen = sim.objects["Pod", POD]["metadata"]["uid"], {}, set()

    def start_slowly(status: dict) -> dict:
        uid = sim.objects["Pod", POD]["metadata"]["uid"]
        if uid == old or sim.now - created.setdefault(uid, sim.now) >= start_seconds:
            sim.down.discard(POD)
            return status
        sim.down.add(POD)
        return pending(status, containerStatuses=[waiting("oarlock", "ContainerCreating")])

    shapes[POD] = start_slowly
    sim.edit(image="a:2")
    for _ in range(80):
        await sim.wait(1, seconds=2.0)
        seen.add(health(sim))
    assert ("False", "PlannedRestart") in seen
    assert {reason for status, reason in seen if status == "True"} == reasons
    assert (sim.column("Progress"), sim.column("Health")) == ("Idle", "AllHealthy")
