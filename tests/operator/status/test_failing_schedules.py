"""A failing backup schedule appears in the status of its cluster."""

from unittest.mock import Mock

import pytest
from tests.operator.backups.support import CLUSTER, HOURLY, hours, kubernetes, live
from tests.operator.controller.support import AuthSim, condition_text
from tests.operator.fake.cluster import NAMESPACE
from tests.operator.fake.running_operator import RunningOperator
from tests.operator.manager.support import LoopHarness
from tests.operator.status.support import outcome
from tests.support.virtual_time import run_in_virtual_time

from oarlock_operator import names
from oarlock_operator.manager.loops import Loop
from oarlock_operator.manager.watches import BackupEvents, build_watch_registry


@pytest.mark.parametrize("is_suspended", [False, True])
async def test_schedule_is_listed_until_it_succeeds_or_is_suspended(is_suspended: bool) -> None:
    sim = kubernetes()
    schedule = sim.put(names.SCHEDULE_KIND, "hourly", dict(HOURLY))
    sim.put(names.SCHEDULE_KIND, "other", {**HOURLY, "cluster": {"name": "other"}, "schedule": "61 * * * *"})
    sim.storage_error = "InvalidAccessKeyId"
    await hours(sim, 1)
    await live(sim, 6)
    assert sim.objects[CLUSTER]["status"]["failingSchedules"] == ["hourly"]
    sim.storage_error, schedule["spec"]["suspend"] = "", is_suspended
    await hours(sim, 1)
    assert "failingSchedules" not in sim.objects[CLUSTER]["status"]


def test_failing_schedule_is_shown_without_failing_a_deployment_or_costing_requests() -> None:
    sim = AuthSim(1)
    meta = {"name": "hourly", "namespace": NAMESPACE, "generation": 1}
    spec = {**HOURLY, "schedule": "61 * * * *"}
    sim.put({"apiVersion": names.API_VERSION, "kind": names.SCHEDULE_KIND, "metadata": meta, "spec": spec})

    async def test() -> None:
        operator = RunningOperator(sim)
        await operator.run(120)
        assert condition_text(sim, "Degraded").startswith("False BackupFailing")
        assert outcome(sim) == "Current"
        assert {kind for _, kind in await operator.run(70)} == {"Lease"}
        del sim.objects[names.SCHEDULE_KIND, "hourly"]
        await operator.expect_within(70, lambda: condition_text(sim, "Degraded").startswith("False AllHealthy"))

    run_in_virtual_time(sim, test())


def test_listed_schedule_starts_the_backup_loop_even_if_it_no_longer_exists() -> None:
    events = BackupEvents(loops := Mock())
    for _ in range(2):
        events.cluster({"metadata": {"namespace": NAMESPACE, "uid": "a"}, "status": {"failingSchedules": ["hourly"]}})
    assert loops.cluster_seen.call_count == 1


async def test_only_a_changed_list_of_schedules_wakes_the_loop_of_the_cluster(monkeypatch: pytest.MonkeyPatch) -> None:
    loops, meta = LoopHarness(60.0).loops, {"namespace": NAMESPACE, "name": "demo", "uid": "a"}
    monkeypatch.setattr(Loop, "wake", wake := Mock())
    handlers = build_watch_registry(loops, loops.stop, users=False)._watching.get_all_handlers()
    handle_event = next(handler.fn for handler in handlers if handler.id == "cluster")
    failing, wakeups = {"failingSchedules": ["hourly"]}, []
    for status in ({}, {"term": 2}, failing, {**failing, "term": 3}, {}):
        await handle_event(type="MODIFIED", meta=meta, body={"metadata": meta, "status": status})
        wakeups.append(wake.call_count)
    await loops.stop()
    assert wakeups == [0, 0, 1, 1, 2]
