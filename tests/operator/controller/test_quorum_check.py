"""Injects a second fault between the operator's observation and its eviction."""

import pytest
from tests.operator.controller.support import condition_text, disruptions, progressing
from tests.operator.fake import admin_api
from tests.operator.fake.cluster import Sim
from tests.operator.lasting_faults import FAULTS, fall_sick, heal, healthy_cluster

from oarlock.machine.auth.tokens import MAX_NAME_BYTES
from oarlock.wire.admin_models import Role
from oarlock_operator.admin_client import IMPOSSIBLE_TOKEN


def before_eviction(sim: Sim, event) -> list[str]:
    """Runs `event` once, after the observation that leads to the first eviction. Returns the list of such requests."""
    requests = []

    async def before(verb, kind, name):
        if verb in ("new entry", "evict"):
            requests.append(verb)
            if len(requests) == 1:
                event()

    sim.before = before
    sim.writes.clear()
    return requests


async def update_until_eviction(sim: Sim, reconcile, event) -> list[str]:
    requests = before_eviction(sim, event)
    sim.edit(image="a:2")
    for _ in range(20):
        await reconcile()
        if requests:
            return requests
    pytest.fail(condition_text(sim, "Progressing"))


async def assert_update_finishes(sim: Sim, reconcile) -> None:
    for _ in range(60):
        await reconcile()
    assert {pod["spec"]["containers"][0]["image"] for pod in sim.pods().values()} == {"a:2"}
    assert progressing(sim) == ("False", "Idle")


@pytest.mark.parametrize("second", ["isolated", "unheard", "silent", "hung disk"])
@pytest.mark.parametrize(("size", "first", "victim"), [(3, "none", "demo-1"), (5, "Node off", "demo-2")])
async def test_second_fault_after_the_observation_defers_the_eviction(size, first, victim, second) -> None:
    sim = await healthy_cluster(size)
    reconcile = await fall_sick(sim, first)
    await update_until_eviction(sim, reconcile, lambda: FAULTS[second](sim, victim))
    assert disruptions(sim) == []
    assert progressing(sim) == ("True", "QuorumUnconfirmed")
    assert f"{sim.disk_of(victim).node_id} did not acknowledge" in condition_text(sim, "Progressing")
    heal(sim)
    await assert_update_finishes(sim, reconcile)


@pytest.mark.parametrize("event", ["leader stops", "leader is isolated", "leader's disk hangs", "election"])
async def test_fault_of_the_leader_after_the_observation_defers_the_eviction(event) -> None:
    sim = await healthy_cluster(3)
    events = {
        "leader stops": lambda: sim.down.add("demo-0"),
        "leader is isolated": lambda: sim.cut_off.add("demo-0"),
        "leader's disk hangs": lambda: FAULTS["hung disk"](sim, "demo-0"),
        "election": lambda: sim.lead(sim.group(), sim.disk_of("demo-2").node_id),
    }
    await update_until_eviction(sim, await fall_sick(sim, "none"), events[event])
    assert (disruptions(sim), progressing(sim)[1]) == ([], "QuorumUnconfirmed")


def with_peers(status, **changes):
    return {"peers": {id_: peer.model_copy(update=changes) for id_, peer in status.peers.items()}}


REPORTS = {
    "the leader's own write hangs": (lambda status: {"durable_index": status.last_index - 1}, 0),
    "the followers respond but store nothing": (lambda status: with_peers(status, match_index=1), 0),
    "the followers fell silent after storing": (lambda status: with_peers(status, contact_age_seconds=0.5), 0),
    "the leader runs release 0.7": (lambda status: {"durable_index": None}, 1),
}


@pytest.mark.parametrize(("change", "evictions"), REPORTS.values(), ids=REPORTS)
async def test_only_a_current_acknowledgment_counts(change, evictions, monkeypatch) -> None:
    sim, true_status = await healthy_cluster(3), admin_api.status

    def status(*arguments):
        found = true_status(*arguments)
        return found.model_copy(update=change(found)) if found.role is Role.LEADER else found

    await update_until_eviction(
        sim, await fall_sick(sim, "none"), lambda: monkeypatch.setattr(admin_api, "status", status)
    )
    assert len(disruptions(sim)) == evictions


async def test_fault_that_the_quorum_tolerates_does_not_defer_the_eviction() -> None:
    sim = await healthy_cluster(5)
    requests = await update_until_eviction(sim, await fall_sick(sim, "none"), lambda: sim.cut_off.add("demo-1"))
    assert (requests, len(disruptions(sim))) == (["new entry", "evict"], 1)


@pytest.mark.parametrize("size", [1, 2])
async def test_cluster_without_fault_tolerance_is_updated_without_the_check(size) -> None:
    sim = await healthy_cluster(size)
    reconcile = await fall_sick(sim, "none")
    requests = await update_until_eviction(sim, reconcile, lambda: None)
    await assert_update_finishes(sim, reconcile)
    assert requests == ["evict"] * size


def test_no_token_can_have_the_name_that_the_check_revokes() -> None:
    assert len(IMPOSSIBLE_TOKEN) > MAX_NAME_BYTES
