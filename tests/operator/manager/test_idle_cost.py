"""An idle cluster costs few API requests, and is still repaired promptly. These tests run in virtual time."""

import pytest
from tests.operator.controller.support import AuthSim, condition_text
from tests.operator.fake.cluster import NAME, NAMESPACE
from tests.operator.fake.running_operator import RunningOperator
from tests.support.virtual_time import run_in_virtual_time

from oarlock_operator import names
from oarlock_operator.controller.auth import MAX_SECRET_READS
from oarlock_operator.k8s.client import KubeError

POLL_SECONDS = 36  # The objects are polled in the first reconcile after 30 seconds.


def production_cluster(users: int = 10, schedule: str = "0 3 * * *") -> AuthSim:
    sim = AuthSim(3)
    sim.edit(tls={"mode": "Required"})
    for number in range(users):
        sim.add_user(f"user-{number}", read=["a/"])
    spec = {"cluster": {"name": NAME}, "destination": {"persistentVolumeClaim": {"claimName": "backups"}}}
    meta = {"name": "nightly", "namespace": NAMESPACE, "generation": 1}
    manifest = {"apiVersion": names.API_VERSION, "kind": names.SCHEDULE_KIND, "metadata": meta}
    sim.put({**manifest, "spec": {**spec, "schedule": schedule}})
    return sim


@pytest.mark.long
@pytest.mark.parametrize("state", ["healthy", "unschedulable", "one member down", "all members down", "hibernated"])
def test_idle_cluster_costs_at_most_15_requests_a_minute(state: str) -> None:
    sim = production_cluster()
    if state == "unschedulable":
        sim.edit(resources={"requests": {"cpu": "1000"}})

    async def test() -> None:
        operator = RunningOperator(sim)
        await operator.run(30)
        sim.down |= {"one member down": {"demo-2"}, "all members down": {"demo-0", "demo-1", "demo-2"}}.get(
            state, set()
        )
        sim.edit(hibernated=state == "hibernated")
        await operator.run(120)  # The status changes once more when a fault has lasted for a minute.
        minutes = 3
        requests = await operator.run(60 * minutes)
        assert requests["replace", "Lease"] >= 5 * minutes
        assert requests.total() <= 15 * minutes, requests
        assert condition_text(sim, "Available").startswith("True") == (state in ("healthy", "one member down"))
        assert sim.objects[names.SCHEDULE_KIND, "nightly"]["status"]["conditions"]

    run_in_virtual_time(sim, test())


@pytest.mark.long
@pytest.mark.parametrize("unwatched", [(), ("Secret", "Service")], ids=["watched", "forbidden watches"])
def test_deleted_children_are_restored_by_the_next_poll(unwatched: tuple[str, ...]) -> None:
    sim = production_cluster(users=1)
    secrets = (names.admin_secret(NAME), names.admin_copy(NAME), names.client_admin(NAME), "user-0")
    children = [
        *(("Secret", name) for name in secrets),
        ("Service", NAME),
        ("PodDisruptionBudget", NAME),
        ("NetworkPolicy", names.network_policy(NAME)),
        ("ConfigMap", names.ca_config_map(NAME)),
        ("Lease", names.lease(NAME)),
    ]

    async def test() -> None:
        operator = RunningOperator(sim, unwatched)
        for key in children:
            await operator.run(40)
            del sim.objects[key]
            await operator.expect_within(POLL_SECONDS, lambda key=key: key in sim.objects)

    run_in_virtual_time(sim, test())


def test_failures_without_a_watch_event_are_found_by_polling_the_members() -> None:
    sim = production_cluster(users=1)

    async def test() -> None:
        operator = RunningOperator(sim)
        await operator.run(120)
        del sim.auth_state.tokens[names.user_tokens(NAMESPACE, "user-0")[0]]
        await operator.expect_within(POLL_SECONDS, lambda: sim.lets_in("user-0"))
        sim.cut_off.add("demo-2")  # The Pod of an isolated member stays Ready.
        await operator.expect_within(6, lambda: condition_text(sim, "Degraded").startswith("True"))

    run_in_virtual_time(sim, test())


def test_differences_that_a_poll_finds_are_written_after_direct_reads() -> None:
    sim = production_cluster(users=1)

    async def test() -> None:
        operator = RunningOperator(sim)
        await operator.run(70)
        status = sim.objects[names.USER_KIND, "user-0"]["status"]
        status["conditions"][0]["message"] = "Outdated."
        sim.asked.clear()
        await operator.expect_within(
            POLL_SECONDS, lambda: "Outdated." not in str(sim.objects[names.USER_KIND, "user-0"]["status"])
        )
        assert sim.asked.index(("get", names.KIND, NAME)) < sim.asked.index(("apply", names.USER_KIND, "user-0"))

        rejected = []

        async def reject_finalizer_patch(verb: str, kind: str, name: str) -> None:
            if (verb, kind) == ("apply", names.KIND):
                rejected.append(name)
                raise KubeError(409, "conflict")

        # The loop of the backups removes this finalizer. It catches the unexpected errors of that step.
        sim.objects[names.KIND, NAME]["metadata"]["finalizers"] = [names.FINAL_FINALIZER]
        sim.before = reject_finalizer_patch
        await operator.expect_within(POLL_SECONDS, lambda: rejected)

    run_in_virtual_time(sim, test())


@pytest.mark.long
def test_direct_reads_check_the_batch_of_users_in_which_the_poll_found_a_fault() -> None:
    sim = production_cluster(users=2 * MAX_SECRET_READS)

    async def test() -> None:
        operator = RunningOperator(sim)
        await operator.run(120)
        del sim.objects["Secret", "user-0"]
        await operator.expect_within(2 * POLL_SECONDS, lambda: ("Secret", "user-0") in sim.objects)

    run_in_virtual_time(sim, test())


def test_schedule_starts_its_backup_on_time_after_cached_polls() -> None:
    sim = production_cluster(users=0, schedule="20 0 * * *")

    async def test() -> None:
        operator = RunningOperator(sim)
        await operator.run(int(20 * 60 - sim.now) - 1)
        await operator.expect_within(2, lambda: any(kind == names.BACKUP_KIND for kind, _ in sim.objects))
        assert ("list", names.SCHEDULE_KIND, "") in sim.asked

    run_in_virtual_time(sim, test())
