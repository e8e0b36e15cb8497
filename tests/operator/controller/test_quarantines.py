"""The operator deletes no PVC that holds a quarantine which is not expendable, and names the remedy."""

import pytest
from tests.operator.controller.support import condition_text
from tests.operator.fake.cluster import NAME
from tests.operator.lasting_faults import CLAIM, FAULTS, SICK, come_to_rest, fall_sick, healthy_cluster, use_class

from oarlock_operator import names
from oarlock_operator.k8s.client import KubeError

KEY = (CLAIM, f"data-{SICK}")
REMOVE = f"kubectl -n default exec {SICK} -- rm -r /data/quarantine-2`"
RELEASE = f"kubectl -n default annotate pvc data-{SICK} {names.QUARANTINES_ANNOTATION}-`"


def quarantine(sim, pod=SICK):
    """Gives the member two quarantines, of which only the first is expendable."""
    disk = sim.disk_of(pod)
    disk.quarantined, disk.expendable = 2, frozenset({1})


def uid(sim):
    return sim.objects.get(KEY, {}).get("metadata", {}).get("uid")


def scale_in(sim):
    sim.edit(replicas=1, storage={"size": "1Gi", "retention": {"whenScaled": "Delete"}})


def replace(sim):
    sim.annotate(names.REPLACE_ANNOTATION, sim.disk_of(SICK).node_id)


def lose_node(sim):
    sim.delete_node(sim.pods()[SICK]["spec"]["nodeName"])


def change_class(sim):
    use_class(sim, "fast")


PATHS = {
    "storage class": (None, change_class, REMOVE, 3),
    "storage class of a crashing member": ("crash loop", change_class, RELEASE, 3),
    "scale-in": (None, scale_in, RELEASE, 1),
    "replacement of a slow disk": ("slow disk", replace, REMOVE, 3),
    "replacement of a silent member": ("silent", replace, RELEASE, 2),
    "lost Node": (None, lose_node, RELEASE, 2),
}


async def start(fault, is_expendable=False):
    sim = await healthy_cluster(3)
    quarantine(sim)
    if is_expendable:
        sim.release_quarantines()
    await (await sim.run(2)).close()
    return sim, await fall_sick(sim, FAULTS[fault] if fault else lambda *_: None)


@pytest.mark.parametrize("path", PATHS)
async def test_pvc_is_kept_until_its_quarantine_is_released(path):
    fault, request, remedy, voters = PATHS[path]
    sim, reconcile = await start(fault)
    before = uid(sim)
    request(sim)
    assert await come_to_rest(sim, reconcile)
    assert (uid(sim), len(sim.group().voters)) == (before, voters)
    assert "deletionTimestamp" not in sim.objects[KEY]["metadata"]
    assert remedy in condition_text(sim, "Progressing")
    assert "holds quarantine-2," in condition_text(sim, "Progressing")
    if remedy == REMOVE:
        sim.disk_of(SICK).quarantined = 1
    else:
        del sim.objects[KEY]["metadata"]["annotations"][names.QUARANTINES_ANNOTATION]
        sim.touch(sim.objects[KEY])
    assert await come_to_rest(sim, reconcile)
    assert uid(sim) != before
    assert "quarantine" not in condition_text(sim, "Progressing")


@pytest.mark.parametrize("path", ["storage class", "scale-in", "replacement of a slow disk", "lost Node"])
async def test_expendable_quarantine_delays_nothing(path):
    fault, request, _, _ = PATHS[path]
    sim, reconcile = await start(fault, is_expendable=True)
    before = uid(sim)
    request(sim)
    assert await come_to_rest(sim, reconcile)
    assert uid(sim) != before
    assert condition_text(sim, "Progressing").startswith("False Idle")


async def test_quarantine_that_appears_during_a_class_change_keeps_its_member():
    sim = await healthy_cluster(3)
    reconcile, before = await fall_sick(sim, lambda *_: None), uid(sim)
    change_class(sim)
    while len(sim.group().ids()) == 3:
        await reconcile()
    quarantine(sim)
    assert await come_to_rest(sim, reconcile)
    assert (uid(sim), len(sim.working_voters())) == (before, 4)
    assert REMOVE in condition_text(sim, "Progressing")


async def test_scale_in_waits_until_the_quarantine_is_recorded(monkeypatch):
    sim = await healthy_cluster(3)
    reconcile, before = await fall_sick(sim, lambda *_: None), sim.before

    async def reject(verb, kind, name):
        if (verb, kind) == ("merge", CLAIM):
            raise KubeError(403, "admission webhook denied the request")
        await before(verb, kind, name)

    monkeypatch.setattr(sim, "before", reject)
    quarantine(sim)
    scale_in(sim)
    for _ in range(40):
        await reconcile()
    assert len(sim.working_voters()) == 3


async def test_member_is_replaced_if_the_user_deletes_the_pvc():
    sim, reconcile = await start(None)
    before = uid(sim)
    sim.delete((CLAIM, names.claim(NAME, 1)))
    assert await come_to_rest(sim, reconcile)
    assert uid(sim) not in (None, before)
    assert len(sim.working_voters()) == 3
