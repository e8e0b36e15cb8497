"""Several RaftClusters under one operator: what they share is kept between them, in whatever order their passes run."""

import asyncio
import random

import pytest
from tests.operator.controller.support import condition_text, progressing
from tests.operator.fake.cluster import NAME, OpenSim

from oarlock.wire.admin_models import State
from oarlock_operator import names
from oarlock_operator.controller.reconcile import Reconciler
from oarlock_operator.controller.rollout_limiter import RolloutLimiter
from oarlock_operator.k8s.client import KubeError
from oarlock_operator.manager.loops import Loops
from oarlock_operator.manager.main import reserve_rollout_slots

MOST, CLUSTERS = 2, 6


class Neighbour(OpenSim):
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
    reserve_rollout_slots([sim.objects[(names.KIND, NAME)] for sim in sims], turns, loops, "a:1")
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


class Update:
    """A cluster that is updated by an operator with one slot."""

    def __init__(self) -> None:
        self.sim, self.limiter = OpenSim(3, seed=1, spec={"image": "a:1"}), RolloutLimiter(1)
        self.reconciler = self.sim.reconciler(turns=self.limiter)

    async def start(self, image: str, **spec: object) -> None:
        """Returns when the first Pod has the image."""
        await self.sim.run(15, self.reconciler)
        self.sim.edit(image=image, **spec)
        for _ in range(15):
            await self.sim.run(1, self.reconciler)
            if self.sim.objects["Pod", "demo-2"]["spec"]["containers"][0]["image"] == image:
                break
        assert self.blocks("")

    async def wait(self) -> None:
        """Lets the deadlines for a rollback and for a stall pass."""
        for _ in range(4):
            self.sim.now += 700
            await self.sim.run(3, self.reconciler)

    async def restart_operator(self) -> None:
        self.limiter = RolloutLimiter(1)
        loops = Loops(lambda *_: Idle(), monotonic=lambda: 0.0, rng=random.Random())
        reserve_rollout_slots([self.sim.objects[names.KIND, NAME]], self.limiter, loops, "a:1")
        await loops.stop()
        self.reconciler = self.sim.reconciler(turns=self.limiter)

    def blocks(self, image: str) -> bool:
        return bool(self.limiter.list_blockers("another cluster", image))


@pytest.mark.parametrize(
    ("cause", "may_be_bad"), [("lost Node", False), ("new member", True), ("old member", True), ("pause", True)]
)
async def test_stuck_update_delays_only_an_image_that_may_be_bad(cause: str, may_be_bad: bool) -> None:
    update = Update()
    sim = update.sim
    await update.start("a:2")
    if cause == "lost Node":
        sim.power_off(sim.node_of(1))
    elif cause == "pause":
        sim.annotate(names.PAUSED_ANNOTATION, "true")
    else:
        sim.cut_off.add("demo-2" if cause == "new member" else "demo-1")
    await update.wait()
    assert progressing(sim)[1] in ("Stuck", "Paused")
    assert [update.blocks(image) for image in ("", "a:3", "a:2")] == [False, False, may_be_bad]
    await update.restart_operator()
    assert update.blocks("a:2"), "the operator has not seen the cause yet"
    for _ in range(2):
        await sim.run(1, update.reconciler)
        assert [update.blocks(image) for image in ("", "a:2")] == [False, may_be_bad]


async def test_resumed_update_takes_a_slot_again() -> None:
    update = Update()
    await update.start("a:2")
    for value in ("true", None):
        update.sim.annotate(names.PAUSED_ANNOTATION, value)
        await update.sim.run(1, update.reconciler)
        assert update.blocks("") == (value is None)


async def test_image_that_was_rolled_back_does_not_spread() -> None:
    update, other = Update(), OpenSim(1, seed=2, spec={"image": "a:1"})
    await update.start("a:crash")
    await update.wait()
    assert progressing(update.sim) == ("False", "RolledBack")
    assert update.blocks("a:crash")
    await update.restart_operator()
    reconciler = await other.run(12, other.reconciler(turns=update.limiter))
    other.edit(image="a:crash")
    await other.run(2, reconciler)
    assert "updates of default/demo (its update to this image failed" in condition_text(other, "Progressing")
    other.edit(image="a:2")
    await other.run(15, reconciler)
    assert progressing(other) == ("False", "Idle")
    update.sim.edit(image="a:1")
    await update.sim.run(1, update.reconciler)
    assert not update.blocks("a:crash")


async def test_rollback_of_an_unschedulable_pod_does_not_count_against_its_image() -> None:
    update = Update()
    await update.start("a:2", resources={"requests": {"cpu": "1000"}})
    await update.wait()
    assert progressing(update.sim) == ("False", "RolledBack")
    assert not update.blocks("a:2")


async def test_cluster_that_cannot_be_read_releases_its_slot() -> None:
    update = Update()
    await update.start("a:2")

    async def forbid_lists(verb: str, kind: str, name: str) -> None:
        if verb == "list":
            raise KubeError(403, "forbidden")

    update.sim.before = forbid_lists
    for seconds, has_slot in ((10, True), (300, False)):
        update.sim.now += seconds
        with pytest.raises(KubeError):
            await update.sim.run(1, update.reconciler)
        assert (update.blocks(""), update.blocks("a:2")) == (has_slot, True)


async def test_image_from_another_registry_counts_as_new() -> None:
    update = Update()
    await update.start("mirror/a:1")
    update.sim.annotate(names.PAUSED_ANNOTATION, "true")
    await update.sim.run(1, update.reconciler)
    assert (update.blocks(""), update.blocks("mirror/a:1")) == (False, True)


@pytest.mark.parametrize("then", [State.PARTICIPATING, State.LAGGING])
async def test_end_of_a_long_replay_neither_stalls_an_update_nor_releases_its_slot(then: State) -> None:
    update = Update()
    await update.start("a:2", minReadySeconds=15)
    for state, seconds in ((State.REPLAYING, 300), (then, 0)):
        update.sim.states["demo-2"] = state
        for _ in range(4):
            await update.sim.run(1, update.reconciler)
            assert (progressing(update.sim), update.blocks("")) == (("True", "RollingUpdate"), True)
            update.sim.now += seconds


async def test_image_stays_held_back_when_a_slow_member_ends_the_stall() -> None:
    update = Update()
    await update.start("a:2", minReadySeconds=15)
    update.sim.states["demo-2"] = State.LAGGING
    await update.wait()
    assert not update.blocks("")
    update.sim.states.clear()
    for _ in range(2):
        await update.sim.run(1, update.reconciler)
        assert update.blocks("a:2")
    assert update.blocks("")
