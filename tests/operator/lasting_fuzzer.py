"""Runs the operator through random requests beside faults that do not end.

A scenario mixes one or two faults with a few requests, while the operator's own requests fail as in fuzzer.py. When the
cluster has come to rest, each request must be finished, or wait for a documented and reported reason (wait_oracles.py).
The faults are then healed, and everything must finish without another edit. To run new seeds:

    python -m tests.operator.lasting_fuzzer FIRST_SEED COUNT
"""

import random
import sys
from collections.abc import Callable
from functools import partial

from tests.operator import fuzzer, lasting_faults, oracles, seed_runner, wait_oracles
from tests.operator.fake.cluster import NAME, InvariantViolation
from tests.operator.fake.faults import NO_FAULTS, FaultySim
from tests.operator.lasting_faults import FAULTS, come_to_rest, spec_of, use_class

from oarlock_operator import names


class LastingScenario(fuzzer.Scenario):
    def __post_init__(self) -> None:
        self.rng = random.Random(f"lasting {self.seed}")  # Changing this text changes every seed's scenario.
        storage = {"size": "1Gi", "retention": {"whenScaled": self.rng.choice(("Retain", "Delete"))}}
        spec = {"image": "a:1", "minReadySeconds": self.rng.choice((0, 5)), "storage": storage}
        size = self.rng.choice((3, 3, 3, 4, 5, 5, 5))
        self.sim = FaultySim(size, seed=self.seed, spec=spec, nodes=size + 3)
        self.sim.network_disks, self.sim.one_pod_per_node = self.rng.random() < 0.3, self.rng.random() < 0.3
        self.sim.counts = self.counts
        self.operators, self.started_operators, self.updates = [], 0, 0
        self.is_sick_since_update = False
        self.future_victims: list[str] = []  # These Pods did not exist yet, so their faults look like the template's.

    async def reconcile_calmly(self) -> None:
        self.sim.settle()
        self.sim.now += 3
        if not self.operators:
            self.start_operator()
        await self.reconcile(self.operators[0])

    async def rest(self) -> None:
        self.sim.fault_rates, self.sim.lose_response, self.sim.lose_kube_response = NO_FAULTS, False, False
        group, working = self.sim.group(), self.sim.working_voters()
        leader = self.sim.pods().get(names.member_name(group.leader)) if group.leader else None
        if working and leader is not None and "deletionTimestamp" in leader["metadata"]:
            self.sim.lead(group, min(working))  # A real leader that is stopping gives up its leadership.
        if not await come_to_rest(self.sim, self.reconcile_calmly):
            raise InvariantViolation(f"N53: the operator never comes to rest: {self.sim.calls[-9:]}")

    async def run(self, event_count: int = 0) -> None:
        rng, sim = self.rng, self.sim
        while sim.group() is None or self.difference_from_spec():
            await self.reconcile_calmly()
        events = [*[_inject_fault] * rng.choice((1, 1, 2)), *rng.sample(REQUESTS, rng.randint(1, 3))]
        if rng.random() < 0.5:
            rng.shuffle(events)
        for event in events:
            sim.fault_rates = rng.choice((NO_FAULTS, *fuzzer.FAULT_PROFILES))
            self.events.append(event.__name__)
            event(self)
            await self.run_reconciles(rng.randint(1, 8))
        await self.rest()
        why = sim.objects[names.KIND, NAME]["status"].get("rollout", {}).get("failedReason", "")
        if why and (self.is_sick_since_update or why.split()[0] in self.future_victims):
            self.counts["rollbacks"] += 1  # The fault has struck the first updated member.
            _update(self)
            self.is_sick_since_update = True
        else:
            waits = wait_oracles.check_waits(sim, is_sick_since_update=self.is_sick_since_update)
            self.counts.update(f"{request} waits: {reason}" for request, reason in waits.items())
            if "everything" not in waits:
                oracles.check_permitted_evictions(sim)
        self.events.append("heal")
        lasting_faults.heal(sim)
        zones = sorted({sim.zone_of(node) for node in sim.node_names()}) if sim.network_disks else [None] * 4
        for number, zone in enumerate(zones):
            sim.add_node(f"new-node-{number}", zone)
        await self.rest()
        if _has_retained_volume_without_node(sim):
            wait_oracles.check_waits(sim)
            self.counts["retained volume without a Node"] += 1
            sim.one_pod_per_node = False
            await self.rest()
        if difference := self.difference_from_spec() or wait_oracles.check_waits(sim):
            raise InvariantViolation(f"I24: the cluster has not converged after healing: {difference}")


def _has_retained_volume_without_node(sim: FaultySim) -> bool:
    """Another Pod can take the Node of a removed member's local volume. Only a person may delete a retained volume."""
    pending = [name for name, pod in sim.pods().items() if not pod["spec"].get("nodeName")]
    claims = (sim.objects.get((lasting_faults.CLAIM, f"data-{name}"), {}).get("metadata", {}) for name in pending)
    owners = {claim.get("annotations", {}).get(names.MEMBER_ANNOTATION) for claim in claims}
    is_retained = spec_of(sim)["storage"]["retention"]["whenScaled"] == "Retain"
    return sim.one_pod_per_node and is_retained and bool(owners - {None, *sim.group().ids()})


def _inject_fault(scenario: LastingScenario) -> None:
    """The fault may also strike a Pod that a later scale-out creates."""
    name, size = scenario.rng.choice(list(FAULTS)), spec_of(scenario.sim)["replicas"]
    pod = names.pod(NAME, scenario.rng.randrange(size + (scenario.rng.random() < 0.3) * 2))
    scenario.events[-1] = f"{name}: {pod}"
    scenario.counts[name] += 1
    if pod not in scenario.sim.pods() and name not in ("quota", "no free Node"):
        scenario.future_victims.append(pod)
    FAULTS[name](scenario.sim, pod)
    scenario.is_sick_since_update = bool(scenario.updates)


def _update(scenario: LastingScenario) -> None:
    scenario.updates += 1
    _set_image(scenario.sim, f"a:{1 + scenario.updates}")


def _revert(scenario: LastingScenario) -> None:
    _set_image(scenario.sim, "a:1")


def _set_image(sim: FaultySim, image: str) -> None:
    sim.disrupted_earlier = set(sim.disrupted)
    sim.edit(image=image)


def _scale_out(scenario: LastingScenario) -> None:
    scenario.sim.scale(spec_of(scenario.sim)["replicas"] + scenario.rng.choice((1, 2, 2)))


def _scale_in(scenario: LastingScenario) -> None:
    scenario.sim.scale(max(3, spec_of(scenario.sim)["replicas"] - scenario.rng.choice((1, 2, 2))))


def _replace(scenario: LastingScenario) -> None:
    scenario.sim.annotate(names.REPLACE_ANNOTATION, scenario.rng.choice(scenario.sim.group().voters).id)


def _change_class(scenario: LastingScenario) -> None:
    use_class(scenario.sim, "fast")


def _rotate_token(scenario: LastingScenario) -> None:
    scenario.sim.annotate(names.ROTATE_ANNOTATION, "now")


def _request_snapshot(scenario: LastingScenario) -> None:
    scenario.sim.annotate("oarlock.dev/snapshot-now", "now")


def _change_leader(scenario: LastingScenario) -> None:
    group = scenario.sim.group()
    scenario.sim.lead(group, scenario.rng.choice(group.voters).id)


REQUESTS: tuple[Callable[[LastingScenario], None], ...] = (
    *(_update, _update, _update, _revert, _scale_out, _scale_out, _scale_in, _replace, _change_class),
    *(_rotate_token, _request_snapshot, _change_leader),
)


run_seed = partial(seed_runner.run_seed, LastingScenario)
main = partial(seed_runner.run_seeds, LastingScenario)

if __name__ == "__main__":
    sys.exit(main(*map(int, sys.argv[1:])))
