"""Several RaftClusters under one operator: what they share is kept between them, in whatever order their passes run."""

from __future__ import annotations

import asyncio
import random

import pytest
from tests.operator.fake.cluster import NAME, Sim

from oarlock_operator import names
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.controller.rollout_limiter import RolloutLimiter
from oarlock_operator.manager.loops import Loops
from oarlock_operator.manager.main import reserve_rollout_slots

MOST, CLUSTERS = 2, 6


class Neighbour(Sim):
    """One of several clusters: the passes over the others go on while a call of its own is under way."""

    def __init__(self, number: int, dice: random.Random):
        self.dice = dice
        super().__init__(1, seed=number, spec={"image": "a:1"})

    async def before(self, verb: str, kind: str, name: str) -> None:
        for _ in range(self.dice.randrange(4)):
            await asyncio.sleep(0)

    def rolls(self) -> bool:
        operation = self.objects[(names.KIND, NAME)]["status"].get("operation") or {}
        return operation.get("type") == "RollingUpdate"

    def image(self) -> str:
        return str(self.objects[("Pod", f"{NAME}-0")]["spec"]["containers"][0]["image"])


async def street(dice: random.Random) -> list[Neighbour]:
    """Founded clusters that are as they shall be."""
    sims = [Neighbour(number, dice) for number in range(CLUSTERS)]
    for sim in sims:
        await sim.run(12)
    return sims


class Idle:
    """A loop that does nothing: here the test decides when there is a pass."""

    async def reconcile(self, *, woken: bool) -> float | None:
        return 60.0

    async def close(self) -> None:
        return


async def operator(sims: list[Neighbour], identity: str = "operator-1") -> list[Reconciler]:
    """One that has just started."""
    turns = RolloutLimiter(MOST)
    loops = Loops(lambda namespace, name, uid: Idle(), monotonic=lambda: 0.0, rng=random.Random())
    reserve_rollout_slots([sim.objects[(names.KIND, NAME)] for sim in sims], turns, loops)
    await loops.stop()
    return [sim.reconciler(identity, turns=turns) for sim in sims]


async def until_updated(sims: list[Neighbour], reconcilers: list[Reconciler], image: str) -> int:
    """Passes of some at once, of others later. The most clusters that were in a rolling update at the same time."""
    most = 0
    for _ in range(300):
        some = sims[0].dice.sample(list(zip(sims, reconcilers, strict=True)), CLUSTERS // 2)
        await asyncio.gather(*(sim.run(1, one) for sim, one in some))
        most = max(most, sum(sim.rolls() for sim in sims))
        if all(sim.image() == image and not sim.rolls() for sim in sims):
            return most
    raise AssertionError(f"not all are updated: {[sim.image() for sim in sims]}")


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
async def test_no_more_clusters_than_allowed_are_in_a_rolling_update_at_once(seed: int) -> None:
    sims = await street(random.Random(seed))
    for sim in sims:
        sim.edit(image="a:2")
    assert await until_updated(sims, await operator(sims), "a:2") == MOST


@pytest.mark.long
@pytest.mark.parametrize("seed", range(3))
async def test_restarted_operator_still_enforces_the_limit_on_concurrent_updates(seed: int) -> None:
    """Those that were in an update when it ended hold their turns, also before it has looked at them."""
    sims = await street(random.Random(seed))
    first = await operator(sims)
    for sim in sims:
        sim.edit(image="a:2")
    while sum(sim.rolls() for sim in sims) < MOST:
        await asyncio.gather(*(sim.run(1, one) for sim, one in zip(sims, first, strict=True)))
    assert await until_updated(sims, await operator(sims, "operator-2"), "a:2") == MOST
