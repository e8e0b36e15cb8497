"""Real Helm, the real kstatus library and the Argo CD health checks read the operator's statuses.

This API server runs no Pods. The operator therefore reconciles simulated members and Jobs, and each resulting status is
stored on the real API server.
"""

import asyncio
import itertools
from pathlib import Path

import pytest
from tests.apiserver.conftest import ROOT, Port
from tests.apiserver.health_checks import assess_health
from tests.apiserver.process_support import until
from tests.apiserver.server import ApiServer
from tests.apiserver.support import manifest
from tests.operator.backups.support import BACKUP, CLUSTER, HOURLY, finish, hours, kubernetes, live
from tests.operator.controller.support import AuthSim, erase_records
from tests.operator.fake.cluster import NAME, FakeKube, OpenSim
from tests.operator.lasting_faults import fall_sick, healthy_cluster
from tests.operator.status.support import outcome, wait_for_result
from tools.programs import helm

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.controller.unserved_users import UnservedUsersReconciler

pytestmark = pytest.mark.long


async def store_status(real: Port, simulated: Manifest) -> Manifest:
    patch = manifest(
        real, names.API_VERSION, simulated["kind"], simulated["metadata"]["name"], status=simulated["status"]
    )
    stored = await real.kube.apply(patch, manager=names.STATUS_MANAGER, subresource="status")
    assert stored["status"]["conditions"] == simulated["status"]["conditions"], "a new order would cause endless writes"
    return stored


async def verdict(real: Port, simulated: Manifest) -> str:
    """Stores the spec and the status of a simulated object, and returns the result for the stored object."""
    await real.kube.apply(
        manifest(real, names.API_VERSION, simulated["kind"], simulated["metadata"]["name"], spec=simulated["spec"])
    )
    return assess_health(await store_status(real, simulated))[0]


async def test_every_kind_is_in_progress_before_its_first_status(real: Port) -> None:
    specs = {
        names.KIND: {},
        names.USER_KIND: {"cluster": {"name": NAME}},
        names.BACKUP_KIND: BACKUP,
        names.SCHEDULE_KIND: HOURLY,
    }
    created = [
        await real.kube.create(manifest(real, names.API_VERSION, kind, spec=spec)) for kind, spec in specs.items()
    ]
    assert [item["status"] for item in created] == [{"observedGeneration": 0}] * 4, "released operators reject -1"
    partial = manifest(real, names.API_VERSION, names.KIND, status={"restore": {"reason": "Restoring"}})
    created.append(await real.kube.apply(partial, manager=names.BACKUP_MANAGER, subresource="status"))
    assert assess_health(*created) == ["InProgress"] * 5


async def test_helm_waits_for_the_rollout_and_rolls_a_failed_one_back(
    real: Port, server: ApiServer, tmp_path: Path
) -> None:
    sim, history = OpenSim(3), []
    operator = sim.reconciler()

    async def reconcile_generation() -> None:
        # The operator would write these defaults only to the simulated object, whose generation would then differ.
        defaults = manifest(real, names.API_VERSION, names.KIND, NAME, spec={"tls": {}, "auth": {}})
        stored = await real.kube.apply(defaults, manager=names.DEFAULTS_MANAGER)
        history.append(stored)
        sim.objects[CLUSTER]["spec"] = stored["spec"]
        sim.objects[CLUSTER]["metadata"]["generation"] = stored["metadata"]["generation"]
        while not outcome(sim).startswith(("Current", "Stalled")):
            assert len(history) < 300, outcome(sim)
            sim.now += 10
            await sim.run(1, operator)
            history.append(await store_status(real, sim.objects[CLUSTER]))

    async def run_helm(verb: str, image: str, waits: int) -> tuple[int, str]:
        """Holds the operator back until Helm has seen that it must wait."""
        log = tmp_path / f"{verb}.log"
        with log.open("w") as output:
            process = await asyncio.create_subprocess_exec(
                *(helm.path(), verb, NAME, ROOT / "charts/oarlock-cluster", "--rollback-on-failure", "--debug"),
                *(f"--kubeconfig={server.kubeconfig}", f"--namespace={real.namespace}"),
                f"--set-string=image.repository={image},image.tag=1",
                stdout=output,
                stderr=output,
            )

        def is_waiting(number: int) -> bool:
            assert process.returncode is None, log.read_text()
            return "actualStatus=InProgress" in "".join(log.read_text().split('"waiting for resources"')[number:])

        try:
            for number in range(1, waits + 1):
                await until(lambda number=number: is_waiting(number))
                await reconcile_generation()
            return await process.wait(), log.read_text()
        finally:
            if process.returncode is None:
                process.kill()
                await process.wait()

    code, text = await run_helm("install", "good", waits=1)
    assert code == 0, text
    code, text = await run_helm("upgrade", "crash", waits=2)
    assert code == 1, text
    assert "status: Failed, message: The update was rolled back" in text
    assert "has been rolled back" in text, "the rollback itself must succeed"
    assert history[-1]["spec"]["image"] == "good:1"
    results = [result for result, _ in itertools.groupby(assess_health(*history))]
    assert results == ["InProgress", "Current", "InProgress", "Failed", "InProgress", "Current"]


async def test_a_sick_member_delays_only_a_change_that_needs_it(real: Port) -> None:
    sim = await healthy_cluster(3)
    await fall_sick(sim, "Node off")
    assert await verdict(real, sim.objects[CLUSTER]) == "Current"
    sim.edit(image="a:2")
    await sim.run(5)
    assert await verdict(real, sim.objects[CLUSTER]) == "InProgress"
    sim.edit(image="a:1")
    assert await wait_for_result(sim, sim.reconciler()) == await verdict(real, sim.objects[CLUSTER]) == "Current"
    sim.down.add("demo-2")
    await sim.run(2)
    assert await verdict(real, sim.objects[CLUSTER]) == "InProgress"


@pytest.mark.parametrize("hibernated", [True, False])
async def test_inactive_cluster_and_its_new_user_are_current(real: Port, hibernated: bool) -> None:
    sim = AuthSim(1)
    sim.objects[CLUSTER]["spec"]["hibernated"] = hibernated
    sim.annotate(names.PAUSED_ANNOTATION, None if hibernated else "true")
    sim.add_user("web")
    operator = await sim.run(4)

    async def user_verdict() -> str:
        await UnservedUsersReconciler(FakeKube(sim), "", sim.wall, 0.0).reconcile(woken=True)
        return await verdict(real, sim.objects[names.USER_KIND, "web"])

    assert (await verdict(real, sim.objects[CLUSTER]), await user_verdict()) == ("Current", "Current")
    sim.edit(hibernated=False)
    sim.annotate(names.PAUSED_ANNOTATION, None)
    assert await user_verdict() == "InProgress"
    await wait_for_result(sim, operator)
    await sim.run(3, operator)
    assert await user_verdict() == "Current"
    sim.edit(auth=None)
    erase_records(sim)
    sim.edit_user("web", read=["a/"])
    assert await user_verdict() == "InProgress"
    sim.now += 60
    assert await user_verdict() == "Failed"


@pytest.mark.parametrize(("storage_error", "result"), [("", "Current"), ("AccessDenied", "Failed")])
async def test_backups_and_schedules(real: Port, storage_error: str, result: str) -> None:
    sim = kubernetes()
    sim.storage_error = storage_error
    backup = sim.put(names.BACKUP_KIND, "one", BACKUP)
    changes = ({}, {"suspend": True}, {"schedule": "61 * * * *"}, {"cluster": {"name": "later"}})
    schedules = [sim.put(names.SCHEDULE_KIND, f"s{n}", HOURLY | change) for n, change in enumerate(changes)]
    schedules[0]["metadata"]["annotations"] = {names.FAILURE_CONDITION_ANNOTATION: "Degraded"}  # as in the chart
    await live(sim, 1)
    assert await verdict(real, backup) == "InProgress"
    await finish(sim)
    assert await verdict(real, backup) == result
    for _ in range(3):
        assert [await verdict(real, item) for item in schedules] == ["Current", "Current", "Failed", "InProgress"]
        await hours(sim, 1)
    schedules[0]["metadata"]["annotations"] = {}
    await hours(sim, 2)
    assert await verdict(real, schedules[0]) == result
