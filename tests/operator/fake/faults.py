"""Extends the fake cluster with random faults in the operator's requests.

* A read may fail, or return an older version of an object, including a deleted object of the same name. Each object of
  a list is stale independently. A member's status may also be stale or time out.
* A write or an admin call may be rejected, or take effect although its response is lost. The operator may crash after
  each of them.
* Between any two requests, Kubernetes and the members may take background steps, and another operator may act.

The seed determines everything. There are no real clocks or threads, and tasks switch only in `before`.
"""

import asyncio
import marshal
import random
from collections import Counter, defaultdict, deque
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from typing import Any

from tests.operator import oracles
from tests.operator.fake import controllers, raft
from tests.operator.fake.cluster import NAME, Crash, Key, OpenSim, Sim

from oarlock.wire import admin_models
from oarlock_operator import names
from oarlock_operator.admin_client import MemberError
from oarlock_operator.api.base import Manifest
from oarlock_operator.k8s.client import KubeError

READS = ("get", "list", "status", "barrier", "new entry")  # The new entry of a quorum check changes nothing.
KEPT_VERSIONS = 5  # the number of versions of each object that a stale read can return


@dataclass(frozen=True)
class FaultRates:
    """The probability of each fault per request."""

    stale: float = 0.0
    timeout: float = 0.0  # A read from the API server or from a member times out.
    rejected: float = 0.0
    lost: float = 0.0  # A write takes effect, but its response is lost.
    crash: float = 0.0  # The operator crashes after a write or an admin call.
    background_step: float = 0.0  # Kubernetes or the members take a step before the request.
    task_switch: float = 0.0  # Another operator runs before the request.


NO_FAULTS = FaultRates()


class _Objects(dict[Key, Manifest]):
    """Holds the live objects, and reports each deletion to a callback."""

    def __init__(self, gone: Callable[[Key], None]):
        super().__init__()
        self._gone = gone

    def __delitem__(self, key: Key) -> None:
        super().__delitem__(key)
        self._gone(key)

    def pop(self, key: Key, *default: Any) -> Any:
        if key in self:
            self._gone(key)
        return super().pop(key, *default)


class FaultySim(OpenSim):
    """A `Sim` that injects faults at `fault_rates`. All its random choices come from `fault_rng`."""

    def __init__(self, replicas: int = 3, *, seed: int = 0, spec: Manifest | None = None, nodes: int = 3):
        self.fault_rng = random.Random(f"chaos {seed}")
        self.fault_rates = NO_FAULTS
        self.counts: Counter[str] = Counter()
        self._past: dict[Key, deque[bytes | None]] = defaultdict(lambda: deque(maxlen=KEPT_VERSIONS))
        self._responses: dict[str, deque[admin_models.StatusResponse]] = defaultdict(
            lambda: deque(maxlen=KEPT_VERSIONS)
        )
        self._quiet = False
        super().__init__(replicas, seed=seed, spec=spec, nodes=0)
        made = self.objects
        self.objects = _Objects(lambda key: self._past[key].append(None))
        self.objects.update(made)
        for number in range(nodes):
            self.add_node(f"node-{number}")

    # ---- object history

    def touch(self, manifest: Manifest) -> None:
        super().touch(manifest)
        self._past[(manifest["kind"], manifest["metadata"]["name"])].append(marshal.dumps(manifest))

    # ---- stale reads

    def seen(self, key: Key) -> Manifest | None:
        if self._chance(self.fault_rates.stale) and self._past.get(key):
            self._record_stale_read("stale reads")
            return self._older(key)
        return self.objects.get(key)

    def seen_all(self, kind: str) -> list[Manifest]:
        if not self._chance(2 * self.fault_rates.stale):
            return [item for (of, _), item in sorted(self.objects.items()) if of == kind]
        self._record_stale_read("stale reads")
        keys = sorted(key for key in self._past if key[0] == kind)
        found = [self._older(key) if self._chance(0.4) else self.objects.get(key) for key in keys]
        return [item for item in found if item is not None]

    def _record_stale_read(self, how: str) -> None:
        self.counts[how] += 1
        self.stale_reconciles_left = 4

    def _older(self, key: Key) -> Manifest | None:
        held = self.fault_rng.choice(self._past[key])
        return None if held is None else marshal.loads(held)

    def deliver_status(self, pod: Manifest, now: admin_models.StatusResponse) -> admin_models.StatusResponse:
        before = self._responses[now.name]
        before.append(now)
        if self._chance(self.fault_rates.stale):
            self._record_stale_read("stale responses")
            return self.fault_rng.choice(before)
        return now

    # ---- request faults

    async def before(self, verb: str, kind: str, name: str) -> None:
        if self._quiet or verb == "tokens":  # These scenarios have no client tokens, so that list decides nothing.
            return
        self.counts["calls"] += 1
        if self._chance(self.fault_rates.task_switch):
            await asyncio.sleep(0)
        while self._chance(self.fault_rates.background_step):
            self.step()
        member = kind == "Member"
        if verb in READS:
            if self._chance(self.fault_rates.timeout):
                self.counts["missing responses"] += 1
                raise MemberError("timed out") if member else KubeError(0, "timed out")
            return
        if kind == "Lease":
            return
        if self._chance(self.fault_rates.rejected):
            self.counts["rejected calls"] += 1
            status = self.fault_rng.choice((409, 429, 500, 503))
            raise MemberError("not now", "busy", 503) if member else KubeError(status, "refused")
        if self._chance(self.fault_rates.lost):
            self.counts["lost responses"] += 1
            self.lose_response, self.lose_kube_response = member, not member
        else:
            self.lose_response = self.lose_kube_response = False

    def maybe_crash(self) -> None:
        if self.fail_after is not None:
            super().maybe_crash()
        elif self._chance(self.fault_rates.crash):
            raise Crash

    # ---- background activity

    def step(self) -> None:
        """Takes one random step, such as a controller's sync or an election, and checks the invariants."""
        self.counts["background steps"] += 1
        step = self.fault_rng.choice(BACKGROUND_STEPS)
        step(self)
        oracles.check_state(self)

    def settle(self) -> None:
        super().settle()
        oracles.check_state(self)

    def random_pod(self) -> Manifest | None:
        pods = [pod for (kind, _), pod in self.objects.items() if kind == "Pod"]
        return self.fault_rng.choice(pods) if pods else None

    def some(self, ids: set[str]) -> set[str]:
        return {id_ for id_ in sorted(ids) if self.fault_rng.random() < 0.7}

    def _chance(self, probability: float) -> bool:
        return probability > 0 and self.fault_rng.random() < probability


# ---- background steps, which are finer than `settle`


def _statefulset(sim: FaultySim) -> None:
    controllers.statefulset(sim, NAME)


def _kubelet(sim: FaultySim) -> None:
    for _ in range(2):
        if (pod := sim.random_pod()) is not None:
            controllers.kubelet(sim, pod)


def _volumes(sim: FaultySim) -> None:
    controllers.volumes(sim)


def _nodes(sim: FaultySim) -> None:
    controllers.nodes(sim)


def _elect(sim: FaultySim) -> None:
    for group in sim.groups.values():
        raft.elect(group, sim.logs(group), sim.up(group))


def _force_election(sim: FaultySim) -> None:
    """Holds an election although there is a leader, as after a long pause or lost heartbeats."""
    for group in sim.groups.values():
        if group.leader:
            sim.lead(group, sim.fault_rng.choice(sorted(m.id for m in group.voters)))


def _replicate(sim: FaultySim) -> None:
    for group in sim.groups.values():
        if group.leader:
            raft.replicate(group, sim.logs(group), sim.some(sim.up(group)))


def _commit(sim: FaultySim) -> None:
    for group in sim.groups.values():
        if group.leader and not sim.hold_commits:
            disks, up = sim.logs(group), sim.up(group)
            if not raft.commit(group, disks):
                raft.promote(group, disks, up)


def _write(sim: FaultySim) -> None:
    for group in sim.groups.values():
        if group.leader:
            up = sim.up(group)
            raft.write(group, sim.logs(group), sim.some(up) | ({group.leader} & up))


def _time(sim: FaultySim) -> None:
    sim.now += sim.fault_rng.choice((1.0, 5.0, 40.0))


BACKGROUND_STEPS: tuple[Callable[[FaultySim], None], ...] = (
    *(_statefulset, _kubelet, _kubelet, _kubelet, _volumes, _nodes, _time),
    *(_elect, _elect, _replicate, _replicate, _commit, _commit, _write, _write, _force_election),
)


def claims(sim: Sim) -> Iterator[str]:
    for kind, name in sim.objects:
        if kind == "PersistentVolumeClaim" and names.ordinal_of_claim(NAME, name) is not None:
            yield name
