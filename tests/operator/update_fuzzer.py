"""Runs the operator through updates that coincide with an outage, and checks rule 63 (updates and outages).

A scenario may begin with a first update, which it can interrupt at any step, and with a lasting fault of a minority. It
then requests a good or a bad template, either before a short outage or during an outage. The outage can begin at any
step of that update, and the operator can restart at any time. These are the checks:

* N55: After a short outage, a template that was requested earlier delays the quorum by at most one restart.
* N56: A rollback restores exactly the template from before the update, unless that cannot read the cluster's data.
* N57: A template that is requested during an outage takes effect without a leader. It reaches the stopped members
  first, and is rolled back if it fails.
* N58: While the spec stays the same, each change of the update's state is in the table of transitions.

To run new seeds:

    python -m tests.operator.update_fuzzer FIRST_SEED COUNT
"""

import copy
import random
import re
import sys
from collections import Counter
from collections.abc import Callable
from functools import cache, partial
from pathlib import Path

from tests.operator import lasting_faults, seed_runner
from tests.operator.fake.cluster import NAME, InvariantViolation, OpenSim, Sim
from tests.operator.fake.controllers import copied, revision
from tests.operator.lasting_faults import FAULTS, count_steps, skip_time, spec_of

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.api.status import REVERT_SPEC
from oarlock_operator.planner.rules import rolling_update
from oarlock_operator.planner.rules.rolling_update.states import Update, derive_state

OLD, NEW, NEXT = "a:0.7.0", "a:0.8.0", "a:0.8.1"  # Only the last two can read cluster version 6.
GOOD: Manifest = {"image": NEXT}
TOO_LARGE: Manifest = {"requests": {"cpu": "1000"}}  # The Pods fit on no Node.
BAD: tuple[Manifest, ...] = (
    {"image": "a:bad"},
    {"image": "a:crash"},
    {"image": "a:broken"},
    {"image": NEXT, "resources": TOO_LARGE},
)
LASTING_FAULTS = ("Node off", "Node off", "Pending", "crash loop", "silent", "isolated")
SHORT_FAULTS = ("isolated", "isolated", "crash loop", "silent", "Node off", "Pod deleted")
RESTART_SECONDS = 15  # The fake starts a Pod immediately, so this is only the time for the operator's steps.
ROLLBACK_SECONDS = 800  # the longest deadline of a new Pod, and the time for the rollback
TRANSITIONS = Path(rolling_update.__file__).with_name("README.md")

_STARTED: dict[tuple[int, bool], Sim] = {}


async def _start_cluster(size: int, has_tls: bool) -> Sim:
    if (size, has_tls) not in _STARTED:
        spec = {"image": OLD, **({"tls": {"mode": "Permissive"}} if has_tls else {})}
        sim = OpenSim(size, nodes=size + 2, spec=spec)
        sim.cluster_version = 5
        await (await sim.run(25)).close()
        _STARTED[size, has_tls] = sim
    return copy.deepcopy(_STARTED[size, has_tls])


@cache
def read_transitions() -> frozenset[tuple[str, str]]:
    """Returns the pairs of states in the table of transitions."""
    rows = (line.split("|") for line in TRANSITIONS.read_text().splitlines() if line.startswith("| `"))
    states = ((re.findall(r"`(\w+)`", row[1]), re.findall(r"`(\w+)`", row[-2])) for row in rows if len(row) == 5)
    return frozenset((before, after) for befores, afters in states for before in befores for after in afters)


def image_of(pod: Manifest) -> str:
    return pod["spec"]["containers"][0]["image"]


class UpdateScenario:
    def __init__(self, seed: int):
        self.rng = random.Random(f"update {seed}")  # Changing this text changes every seed's scenario.
        self.counts: Counter[str] = Counter()
        self.events: list[str] = []
        self.sick: set[str] = set()  # the Pods with a lasting fault
        self.last_state = (0, "")  # the spec's generation and the update's state in the last reconcile

    async def run(self) -> None:
        rng = self.rng
        size, has_tls = rng.choice((3, 3, 3, 4, 5)), rng.random() < 0.15
        self.sim = sim = await _start_cluster(size, has_tls)
        self.events.append(f"{size} voters")
        self.written = copied(self.statefulset["spec"]["template"])
        self.baselines = [self.written]  # the templates that a rollback may restore
        sim.watch.append(self.check_rollback)
        await self.start_operator()
        is_sick_first = rng.random() < 0.2
        if is_sick_first:
            await self.fall_sick()
        if rng.random() < 0.6:
            self.request({"image": NEW, **({"tls": {"mode": "Required"}} if has_tls else {})})
            await self.reconcile(rng.choice((rng.randrange(8 * size), 8 * size)))
        if not is_sick_first and rng.random() < 0.6:
            await self.fall_sick()
        await rng.choice((self.request_before_outage, self.request_before_outage, self.request_during_outage))()
        await self.heal()

    # ---- the operator and the cluster

    @property
    def statefulset(self) -> Manifest:
        return self.sim.objects["StatefulSet", NAME]

    @property
    def status(self) -> Manifest:
        return self.sim.objects[names.KIND, NAME]["status"]

    def has_quorum(self) -> bool:
        return bool(self.sim.group().leader)

    async def start_operator(self) -> None:
        self.counts["operators"] += 1
        self.operator = self.sim.reconciler(f"operator-{self.counts['operators']}")
        plan = self.operator._plan

        def plan_and_check(*arguments):
            planned = plan(*arguments)
            self.check_transition(Update(planned.world, planned.diagnosis))
            return planned

        self.operator._plan = plan_and_check

    def check_transition(self, update: Update) -> None:
        generation, before = self.last_state
        self.last_state = update.world.cluster.generation, (after := derive_state(update).value)
        if generation == update.world.cluster.generation and before != after:
            self.counts[f"{before} > {after}"] += 1
            if (before, after) not in read_transitions():
                raise InvariantViolation(f"N58: the table does not list the transition from {before} to {after}")

    async def reconcile(self, count: int = 1) -> None:
        for _ in range(count):
            if self.rng.random() < 0.05:
                self.sim.objects.pop(("Lease", names.lease(NAME)), None)  # The successor need not wait for it.
                await self.start_operator()
            await self.sim.run(1, self.operator)
            self.counts["reconciles"] += 1
            self.follow_update()

    async def wait(self, seconds: float, until: Callable[[], bool] = lambda: False) -> bool:
        """Reconciles every second, or less often once the operator is idle. Returns whether `until` has become true."""
        start = self.sim.now
        while not until() and self.sim.now - start < seconds:
            steps = count_steps(self.sim), self.status.get("rollout"), self.status.get("operation")
            await self.reconcile()
            is_idle = steps == (count_steps(self.sim), self.status.get("rollout"), self.status.get("operation"))
            if is_idle and self.sim.now - start > RESTART_SECONDS:
                skip_time(self.sim, min(60, (self.sim.now - start) // 2))
        return until()

    def request(self, change: Manifest) -> None:
        self.events.append(f"request {change}")
        self.sim.disrupted_earlier = set(self.sim.disrupted)
        self.sim.edit(**change)

    def follow_update(self) -> None:
        """Raises the cluster version as the members would, and notes each template that replaces the baseline."""
        sim, pods, current = self.sim, self.sim.pods(), revision(self.statefulset)
        running = {pod["metadata"]["name"]: image_of(pod) for pod, _ in sim.running()}
        if self.has_quorum() and len(sim.up(sim.group())) == spec_of(sim)["replicas"] and OLD not in running.values():
            sim.cluster_version = 6
        updated = {
            name for name, pod in pods.items() if pod["metadata"]["labels"]["controller-revision-hash"] == current
        }
        working = set(map(names.member_name, sim.working_voters()))
        if working and working <= updated:
            is_finished = not self.status.get("operation")
            self.baselines = [self.written] if is_finished else [*self.baselines, self.written]

    # ---- N56

    def check_rollback(self, _: str) -> None:
        """Checks each template that the operator writes although the spec does not request it."""
        before, self.written = self.written, copied(self.statefulset["spec"]["template"])
        if self.written == before or self.is_requested(self.written):
            return
        self.counts["rollbacks" if self.has_quorum() else "rollbacks without a leader"] += 1
        if self.written not in self.baselines:
            raise InvariantViolation(
                f"N56: the operator rolls back to {image_of(self.written)}, but the members ran "
                f"{image_of(self.baselines[0])} before this update"
            )
        if image_of(self.written) == OLD and self.status["clusterVersion"] > 5:
            raise InvariantViolation(f"N56: the operator rolls back to {OLD}, which cannot read cluster version 6")

    def is_requested(self, pod: Manifest) -> bool:
        return image_of(pod) == spec_of(self.sim)["image"]

    # ---- faults

    async def fall_sick(self) -> None:
        size = spec_of(self.sim)["replicas"]
        for ordinal in self.rng.sample(range(size), self.rng.randint(1, (size - 1) // 2)):
            fault, pod = self.rng.choice(LASTING_FAULTS), names.pod(NAME, ordinal)
            self.events.append(f"{fault}: {pod}")
            self.sick.add(pod)
            FAULTS[fault](self.sim, pod)
        await self.reconcile(2)
        skip_time(self.sim, self.rng.choice((0, 90, 400)))
        await self.reconcile(2)

    def begin_outage(self, faults: tuple[str, ...]) -> Callable[[], None]:
        """Strikes healthy members until the quorum is lost. Returns a function that ends these faults."""
        sim, nodes = self.sim, []
        victims = sorted(sim.pods().keys() - self.sick)
        self.rng.shuffle(victims)
        struck: set[str] = set()
        while victims and sim.group().has_quorum(sim.up(sim.group())):
            fault, pod = self.rng.choice(faults), victims.pop()
            self.events.append(f"briefly {fault}: {pod}")
            struck.add(pod)
            if fault == "Pod deleted":
                del sim.objects["Pod", pod]
            else:
                nodes.append(sim.pods()[pod]["spec"].get("nodeName"))
                FAULTS[fault](sim, pod)

        def end() -> None:
            for affected in (sim.cut_off, sim.out_of_memory, sim.down):
                affected -= struck
            for node in nodes:
                sim.power_on(node)

        return end

    # ---- N55

    async def request_before_outage(self) -> None:
        self.request(self.rng.choice((GOOD, *BAD)))
        await self.reconcile(self.rng.choice((self.rng.randrange(8), self.rng.randrange(30))))
        end_outage = self.begin_outage(SHORT_FAULTS)
        await self.wait(self.rng.choice((2, 6, 25, 25, 70, 400)))
        end_outage()
        self.counts["short outages"] += 1
        self.sim.settle()
        if not await self.wait(RESTART_SECONDS, self.has_quorum):
            raise InvariantViolation(
                f"N55: the cluster has no quorum {RESTART_SECONDS} s after the fault has ended: {self.describe()}"
            )

    # ---- N57

    async def request_during_outage(self) -> None:
        """The members with a short fault fail for as long as they have an earlier template."""
        sim, change = self.sim, self.rng.choice((GOOD, GOOD, *BAD))
        self.sick = set()
        lasting_faults.heal(sim)
        await self.wait(60, lambda: len(sim.working_voters()) == spec_of(sim)["replicas"])
        self.begin_outage(self.rng.choice((("isolated",), ("crash loop",), ("isolated", "crash loop"))))
        if self.rng.random() < 0.3:
            sim.cut_off |= sim.pods().keys() - sim.out_of_memory
        await self.wait(60, lambda: self.read_condition("Available")["status"] != "True")
        await self.reconcile(self.rng.randrange(15))
        self.request(change)
        reached: set[str] = set()

        def follow_repair() -> bool:
            reached.update(name for name, pod in sim.pods().items() if self.is_requested(pod))
            stopped = sim.out_of_memory - reached
            if stopped and reached - was_stopped - was_terminating:
                raise InvariantViolation(f"N57: the repair reaches {sorted(reached)} before the stopped {stopped}")
            if change is GOOD:
                sim.cut_off -= reached
                sim.out_of_memory -= reached
                return self.has_quorum()
            return bool(reached) and not any(map(self.is_requested, (self.written, *sim.pods().values())))

        was_stopped = set(sim.out_of_memory)
        was_terminating = {name for name, pod in sim.pods().items() if "deletionTimestamp" in pod["metadata"]}
        self.counts["good repairs" if change is GOOD else "bad repairs"] += 1
        if not await self.wait(ROLLBACK_SECONDS, follow_repair):
            goal = "taken effect" if change is GOOD else "been tried and rolled back"
            raise InvariantViolation(f"N57: the repair has not {goal} without a leader: {self.describe()}")

    # ---- the end

    async def heal(self) -> None:
        """Ends all faults. Without another edit, the update must then finish or be rolled back."""
        self.events.append("heal")
        lasting_faults.heal(self.sim)
        if await self.wait(2 * ROLLBACK_SECONDS, self.has_converged):
            return
        # Under rule 60 (operations beside a fault), a fault that the member had before is no evidence for a rollback.
        fault = "Unschedulable" if spec_of(self.sim).get("resources") == TOO_LARGE else "NotRunning"
        if REVERT_SPEC not in self.describe() or fault not in self.status["rollout"].get("earlierFaults", {}).values():
            raise InvariantViolation(f"I24: the cluster has not converged after healing: {self.describe()}")
        self.counts["failures that look like an earlier fault"] += 1

    def has_converged(self) -> bool:
        sim = self.sim
        revisions = {pod["metadata"]["labels"]["controller-revision-hash"] for pod in sim.pods().values()}
        is_healthy = len(sim.working_voters()) == spec_of(sim)["replicas"] and revisions == {revision(self.statefulset)}
        reason = self.read_condition("Progressing")["reason"]
        return is_healthy and reason == ("Idle" if self.is_requested(self.written) else "RolledBack")

    def read_condition(self, kind: str) -> Manifest:
        return next(condition for condition in self.status["conditions"] if condition["type"] == kind)

    def describe(self) -> str:
        progressing = self.read_condition("Progressing")
        images = {name: image_of(pod) for name, pod in sorted(self.sim.pods().items())}
        return f"{images}, {progressing['reason']}: {progressing['message']}"


run_seed = partial(seed_runner.run_seed, UpdateScenario)
main = partial(seed_runner.run_seeds, UpdateScenario)

if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
