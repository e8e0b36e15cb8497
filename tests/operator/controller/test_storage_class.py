"""Another storage class on a running cluster: one more member first, then one volume after the other."""

from collections.abc import Iterator
from typing import Any

import pytest
from tests.operator.fake import controllers
from tests.operator.fake.cluster import NAME, Crash, OpenSim, Sim
from tests.operator.planner.support import condition_of, ids

from oarlock_operator import names

RETENTION = {"whenDeleted": "Retain", "whenScaled": "Retain"}


def storage(name: str | None, **more: Any) -> dict[str, Any]:
    return {"size": "1Gi", "retention": RETENTION, **({"storageClassName": name} if name else {}), **more}


def classes(sim: Sim) -> list[str]:
    """Of all claims there are, by ordinal."""
    found = sorted((name, one) for (_, name), one in sim.objects.items() if name.startswith("data-"))
    return [one["spec"]["storageClassName"] for _, one in found]


def voters(sim: Sim) -> int:
    group = sim.group()
    return len(group.voters) if group else 0


async def running(replicas: int) -> Sim:
    sim = OpenSim(replicas, nodes=4)
    await sim.run(40)
    assert classes(sim) == ["standard"] * replicas
    return sim


def watched(sim: Sim) -> Iterator[int]:
    """How many voters there were after each act."""
    seen: list[int] = []
    sim.watch.append(lambda _: seen.append(voters(sim)))
    return iter(seen)


@pytest.mark.parametrize("replicas", [1, 2, 3])
async def test_each_member_gets_a_new_volume_without_reducing_the_voter_count(replicas: int) -> None:
    sim = await running(replicas)
    before, seen = ids(sim), watched(sim)
    sim.edit(storage=storage("fast"))
    await sim.run(60 * replicas)
    assert classes(sim) == ["fast"] * replicas
    assert voters(sim) == replicas
    assert not ids(sim) & before
    assert set(seen) == {replicas, replicas + 1}
    assert condition_of(sim, "Available").status == "True"
    assert condition_of(sim, "Progressing").reason == "Idle"
    writes = len(sim.writes)
    await sim.run(5)
    assert len(sim.writes) == writes, sim.writes[writes:]


@pytest.mark.parametrize("after", [2, 7, 12, 17, 22, 27, 32, 37])
@pytest.mark.long
async def test_storage_class_change_completes_after_an_operator_crash(after: int) -> None:
    """And a person who changes their mind."""
    sim = await running(3)
    sim.edit(storage=storage("fast"))
    sim.fail_after = after
    try:
        await sim.run(100)
    except Crash:
        sim.now += 60.0
    sim.fail_after = None
    last = "fast" if after % 2 else "standard"
    sim.edit(storage=storage(last))
    await sim.run(180)
    assert classes(sim) == [last] * 3
    assert voters(sim) == 3


@pytest.mark.long
@pytest.mark.parametrize("back", ["standard", None])
async def test_nonexistent_storage_class_is_reported_and_changes_nothing(back: str | None) -> None:
    sim = await running(3)
    before = ids(sim)
    sim.edit(storage=storage("typo"))
    await sim.run(30)
    assert ids(sim) == before
    assert condition_of(sim, "Degraded").reason == "StorageClassDiffers"
    assert '"typo" not found' in condition_of(sim, "Progressing").message
    sim.edit(storage=storage(back))
    await sim.run(30)
    assert ids(sim) == before
    assert classes(sim) == ["standard"] * 3
    sim.scale(4)
    await sim.run(30)
    assert classes(sim) == ["standard"] * 4


@pytest.mark.long
async def test_retained_volume_survives_a_storage_class_change() -> None:
    """That of a member which was scaled in lends its place to the further one."""
    sim = await running(4)
    sim.scale(3)
    await sim.run(30)
    assert len(classes(sim)) == 4
    kept = sim.objects[("PersistentVolumeClaim", names.claim(NAME, 3))]["metadata"]["uid"]
    sim.edit(storage=storage("fast"))
    await sim.run(180)
    assert classes(sim) == ["fast"] * 3 + ["standard"]
    assert sim.objects[("PersistentVolumeClaim", names.claim(NAME, 3))]["metadata"]["uid"] == kept


@pytest.mark.long
async def test_new_size_is_applied_only_to_the_volumes_of_the_new_class() -> None:
    sim = await running(3)
    old = [one for (_, name), one in sim.objects.items() if name.startswith("data-")]
    sim.edit(storage=storage("fast", size="2Gi"))
    await sim.run(180)
    assert {one["spec"]["resources"]["requests"]["storage"] for one in old} == {"1Gi"}
    sizes = {
        one["spec"]["resources"]["requests"]["storage"]
        for (_, name), one in sim.objects.items()
        if name.startswith("data-")
    }
    assert (classes(sim), sizes) == (["fast"] * 3, {"2Gi"})


@pytest.mark.long
async def test_class_overridden_by_an_admission_policy_causes_no_endless_replacement(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """An admission policy gives each claim the class that the team may use."""
    make = controllers._make_claim

    def ruled(sim: Sim, sts: Any, ordinal: int) -> None:
        make(sim, sts, ordinal)
        sim.objects[("PersistentVolumeClaim", names.claim(NAME, ordinal))]["spec"]["storageClassName"] = "standard"

    monkeypatch.setattr(controllers, "_make_claim", ruled)
    sim = await running(3)
    sim.edit(storage=storage("fast"))
    await sim.run(180)
    before = ids(sim)
    await sim.run(60)
    assert (ids(sim), voters(sim)) == (before, 3)
    assert condition_of(sim, "Progressing").reason == "Idle"
