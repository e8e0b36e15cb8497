"""Requests each operation beside each lasting fault, with three and five voters.

`MUST_WAIT` lists the requests that wait. Everything else must finish while the fault lasts. After the fault has ended,
everything must finish without another edit.
"""

from contextlib import suppress
from itertools import product

import pytest
from tests.operator import oracles
from tests.operator.controller.support import condition_text, status
from tests.operator.lasting_faults import (
    FAULTS,
    HEALTHY,
    ROWS,
    SICK,
    come_to_rest,
    fall_sick,
    grow,
    heal,
    healthy_cluster,
    spec_of,
    use_class,
)
from tests.operator.status.support import outcome
from tests.operator.wait_oracles import check_waits

from oarlock_operator import names
from oarlock_operator.k8s.client import KubeError


async def update(sim, reconcile):
    sim.edit(image="a:2")


async def revert(sim, reconcile):
    sim.edit(image="a:2")
    for _ in range(9):
        await reconcile()
    sim.edit(image="a:1")


async def scale_out(sim, reconcile):
    grow(sim)


async def scale_in(sim, reconcile):
    sim.scale(2)


async def scale_in_sick(sim, reconcile):
    sim.scale(1)


async def replace_healthy(sim, reconcile):
    sim.annotate(names.REPLACE_ANNOTATION, sim.disk_of(HEALTHY).node_id)


async def replace_sick(sim, reconcile):
    sim.annotate(names.REPLACE_ANNOTATION, sim.disk_of(SICK).node_id)


async def change_class(sim, reconcile):
    use_class(sim, "fast")


async def grow_volumes(sim, reconcile):
    sim.edit(storage={**spec_of(sim)["storage"], "size": "2Gi"})


async def rotate_token(sim, reconcile):
    sim.annotate(names.ROTATE_ANNOTATION, "now")


async def rotate_ca(sim, reconcile):
    sim.annotate(names.ROTATE_CA_ANNOTATION, "now")
    for _ in range(3):
        await reconcile()
    assert "matches its spec" not in condition_text(sim, "Progressing")
    sim.annotate(names.TRUSTED_ANNOTATION, status(sim).tls.next_authority)


async def snapshot(sim, reconcile):
    sim.annotate("oarlock.dev/snapshot-now", "now")


REQUESTS = (
    *(update, revert, scale_out, scale_in, scale_in_sick, replace_healthy, replace_sick, change_class, grow_volumes),
    *(rotate_token, rotate_ca, snapshot),
)


OF_A_VOTER = {*FAULTS, "frozen disk"} - {"quota", "no free Node"}
WITHOUT_NEW_POD = {"quota", "scale-out beyond quota", "unschedulable scale-out"}
WITHOUT_NEW_VOLUME = {"Node off", "hidden", "hung disk", "unkillable", "frozen disk", "silent", *WITHOUT_NEW_POD}
# Each entry has the name of the request, and the faults beside which it waits with three and with five voters.
MUST_WAIT = {
    update: ("update", OF_A_VOTER, {"hidden"}),
    revert: ("update", (), ()),
    scale_in: ("scale-in", OF_A_VOTER, OF_A_VOTER),
    replace_healthy: ("replacement", OF_A_VOTER, ()),
    replace_sick: ("replacement", (), ()),
    change_class: ("class change", WITHOUT_NEW_VOLUME, WITHOUT_NEW_VOLUME),
    rotate_token: ("token rotation", {"hidden"}, {"hidden"}),
    rotate_ca: ("CA rotation", {"hidden"}, {"hidden"}),
}


@pytest.fixture
async def sim(size, request):
    return await healthy_cluster(size, "rotate_ca" in request.node.name)


def list_cells():
    """CI runs each update, and every seventh of the other cells. A row has twelve cells, so the columns alternate."""
    for number, (size, fault, operation) in enumerate(product((3, 5), ROWS, REQUESTS)):
        yield pytest.param(
            size, fault, operation, marks=() if operation is update or number % 7 == 0 else pytest.mark.long
        )


@pytest.mark.parametrize(("size", "fault", "operation"), list(list_cells()))
async def test_request_finishes_or_reports_why_it_must_wait(sim, size, fault, operation):
    reconcile = await fall_sick(sim, fault)
    await operation(sim, reconcile)
    assert await come_to_rest(sim, reconcile), "the operator alternates between steps"
    waits = check_waits(sim)
    if operation in MUST_WAIT:
        name, with_three, with_five = MUST_WAIT[operation]
        assert (name in waits) == (fault in (with_three if size == 3 else with_five))
    if fault == "none" or (fault in OF_A_VOTER and operation in (scale_out, grow_volumes, snapshot)):
        assert not waits
    if spec_of(sim)["replicas"] >= 3:
        oracles.check_permitted_evictions(sim)
    heal(sim)
    if spec_of(sim)["storage"].get("storageClassName") == "typo":
        use_class(sim, "standard")
    assert await come_to_rest(sim, reconcile)
    assert (check_waits(sim), outcome(sim)) == ({}, "Current")


@pytest.mark.parametrize("pod", [SICK, HEALTHY])
@pytest.mark.parametrize("fault", ROWS)
@pytest.mark.parametrize("size", [3, 5])
async def test_drain_waits_only_if_the_quorum_needs_the_member(sim, size, fault, pod):
    await fall_sick(sim, fault)
    working = {names.member_name(id_) for id_ in sim.working_voters()} - sim.hidden
    needed = min(size, max(size, spec_of(sim)["replicas"]) // 2 + 1)
    with suppress(KubeError):
        sim.evict(pod)
    is_evicted = "deletionTimestamp" in sim.pods()[pod]["metadata"]
    # The budget cannot tell a hidden member from the working members, so it protects that member like one of them.
    assert is_evicted == (len(working) - (pod in working | sim.hidden) >= needed)
