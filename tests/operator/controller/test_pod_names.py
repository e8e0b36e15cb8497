"""Planned restarts always leave one Pod whose current address the clients of Pod names have had time to learn."""

import dataclasses

import pytest
from tests.operator.builders import world
from tests.operator.controller.support import progressing
from tests.operator.fake.cluster import NAME, OpenSim

from oarlock_operator.diagnosis.pod_names import estimate_reconnect_time

UPDATES = [{"image": "a:2"}, {"image": "a:3"}]
NEW_CLASS = [{"storage": {"size": "1Gi", "storageClassName": "fast"}}]


async def measure_outage(size, changes, dns_cache_seconds, relearn_seconds) -> int:
    """Applies the changes back to back. Returns for how many seconds every Pod was too new for the clients."""
    spec = {"image": "a:1", "minReadySeconds": 0, "dnsCacheSeconds": dns_cache_seconds}
    sim = OpenSim(size, nodes=size + 1, spec=spec)
    reconciler = await sim.run(40)

    def list_uids() -> set[str]:
        pods = (sim.objects.get(("Pod", f"{NAME}-{ordinal}")) for ordinal in range(size))
        return {pod["metadata"]["uid"] for pod in pods if pod}

    first_seen, outage_seconds = dict.fromkeys(list_uids(), float("-inf")), 0
    for change in changes:
        old, deadline = list_uids(), sim.now + 1000
        sim.edit(**change)
        while old & list_uids() or progressing(sim)[1] != "Idle":
            await sim.run(1, reconciler)
            ages = [sim.now - first_seen.setdefault(uid, sim.now) for uid in list_uids()]
            outage_seconds += max(ages, default=0) < relearn_seconds
            assert progressing(sim)[1] != "Stuck"
            assert sim.now < deadline, progressing(sim)
    return outage_seconds


@pytest.mark.long
@pytest.mark.parametrize(("size", "changes"), [(2, UPDATES), (3, UPDATES), (5, UPDATES), (3, NEW_CLASS)])
async def test_one_pod_name_is_always_reachable(size, changes) -> None:
    assert await measure_outage(size, changes, None, 60) == 0


async def test_zero_skips_the_wait() -> None:
    assert await measure_outage(3, UPDATES, 0, 60) > 0


@pytest.mark.long
async def test_wait_for_a_long_dns_cache_is_not_reported_as_stuck() -> None:
    assert await measure_outage(2, UPDATES[:1], 200, 230) == 0


@pytest.mark.parametrize("startup_seconds", [1, 5, 20, 60, 200, 600])
@pytest.mark.parametrize("jitter", [0.8, 1.0, 1.2])
def test_estimate_covers_the_backoff_of_grpc(startup_seconds, jitter) -> None:
    pod = dataclasses.replace(world().pods[0], created=1005.0, ready_since=1005.0 + startup_seconds)
    attempt_time, delay = 1000.0, 1.0
    while attempt_time < pod.ready_since + 30:
        attempt_time, delay = attempt_time + delay * jitter, min(delay * 1.6, 120)
    assert attempt_time <= estimate_reconnect_time(pod, 30) <= pod.ready_since + 180


def test_old_pod_that_was_briefly_unready_causes_no_wait() -> None:
    pod = dataclasses.replace(world().pods[0], created=1000.0, ready_since=5000.0)
    assert estimate_reconnect_time(pod, 30) < pod.ready_since
