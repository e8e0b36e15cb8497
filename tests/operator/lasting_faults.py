"""Defines faults that last until a test heals them, the requests of a user, and the wait for a cluster to come to rest.

A disk's fault ends when its PVC is replaced. Any other fault belongs to a Pod's name or to a Node, so it outlasts a
restart and a replacement.
"""

import copy
from collections.abc import Awaitable, Callable

from tests.operator.fake import admin_api
from tests.operator.fake.cluster import NAME, OpenSim, Sim

from oarlock_operator import names
from oarlock_operator.api.base import Manifest
from oarlock_operator.k8s.client import KubeError

CLAIM = "PersistentVolumeClaim"
PAUSES_SECONDS = (10.0, 70.0, 1000.0)  # Together, they outlast each of the operator's deadlines.
MAX_RECONCILES = 600


def spec_of(sim: Sim) -> Manifest:
    return sim.objects[names.KIND, NAME]["spec"]


def use_class(sim: Sim, name: str) -> None:
    sim.edit(storage={**spec_of(sim)["storage"], "storageClassName": name})


def impair(cause: str, *, is_unkillable: bool = False) -> Callable[[Sim, str], None]:
    def inject(sim: Sim, pod: str) -> None:
        if (claim := sim.objects.get((CLAIM, f"data-{pod}"))) is not None:
            sim.impaired[pod], sim.failing_volumes[pod] = cause, claim["metadata"]["uid"]
            sim.stuck |= {pod} if is_unkillable else set()

    return inject


def freeze_disk(sim: Sim, pod: str) -> None:
    """Blocks the member's event loop. Its stand-in responds, but it neither votes, loads new files nor terminates."""
    sim.failing_volumes[pod] = sim.objects[CLAIM, f"data-{pod}"]["metadata"]["uid"]
    sim.frozen[pod] = admin_api.Freeze(sim.now, admin_api.status(sim, sim.pods()[pod], sim.disk_of(pod)))
    sim.stuck.add(pod)


def block_process(sim: Sim, pod: str) -> None:
    """Blocks the whole process, which then neither responds nor terminates. The fuzzer has its parts as faults."""
    sim.failing_volumes[pod] = sim.objects[CLAIM, f"data-{pod}"]["metadata"]["uid"]
    for affected in (sim.down, sim.blocked, sim.stuck):
        affected.add(pod)


def _on_node(action: Callable[[Sim, str], object]) -> Callable[[Sim, str], None]:
    def inject(sim: Sim, pod: str) -> None:
        if node := sim.pods().get(pod, {}).get("spec", {}).get("nodeName"):
            action(sim, node)

    return inject


def _cordon(sim: Sim, node: str) -> None:
    sim.objects["Node", node]["spec"]["unschedulable"] = True


def _drain_by_force(sim: Sim, pod: str) -> None:
    _on_node(_cordon)(sim, pod)
    sim.objects.pop(("Pod", pod), None)


def _fill_quota(sim: Sim, pod: str) -> None:
    limit = max(len(sim.pods()), len(sim.group().voters))

    def quota(manifest: Manifest) -> None:
        if manifest["kind"] == "Pod" and len(sim.pods()) >= limit:
            usage = f"requested: pods=1, used: pods={limit}, limited: pods={limit}"
            raise KubeError(403, f'pods "{NAME}" is forbidden: exceeded quota: q, {usage}')

    sim.policies.append(quota)


def _use_up_nodes(sim: Sim, pod: str) -> None:
    """Leaves no Node for a further Pod."""
    sim.one_pod_per_node = True
    for node in set(sim.node_names()) - {one["spec"].get("nodeName") for one in sim.pods().values()}:
        _cordon(sim, node)


FAULTS: dict[str, Callable[[Sim, str], None]] = {
    "isolated": lambda sim, pod: sim.cut_off.add(pod),
    "unheard": lambda sim, pod: sim.unheard.add(pod),
    "hidden": lambda sim, pod: sim.hidden.add(pod),
    "slow disk": impair("disk_slow"),
    "hung disk": impair("disk_hung"),
    "unkillable": impair("disk_hung", is_unkillable=True),
    "silent": lambda sim, pod: sim.down.add(pod),
    "crash loop": lambda sim, pod: sim.out_of_memory.add(pod),
    "no registry": lambda sim, pod: sim.unable_to_pull.add(pod),
    "Node off": _on_node(Sim.power_off),
    "Pending": _drain_by_force,
    "quota": _fill_quota,
    "no free Node": _use_up_nodes,
}


SICK, HEALTHY = "demo-1", "demo-2"


def grow(sim):
    sim.scale(spec_of(sim)["replicas"] + 2)


def sick_scale_out(fault):
    def inject(sim, pod):
        FAULTS[fault](sim, f"demo-{spec_of(sim)['replicas'] + 1}")
        grow(sim)

    return inject


ROWS = {
    "none": lambda sim, pod: None,
    **{name: fault for name, fault in FAULTS.items() if name != "no free Node"},
    "unschedulable scale-out": sick_scale_out("no free Node"),
    "scale-out beyond quota": sick_scale_out("quota"),
    "isolated learner": sick_scale_out("isolated"),
    "misspelled class": lambda sim, pod: use_class(sim, "typo"),
    "frozen disk": freeze_disk,
}


def heal(sim: Sim) -> None:
    for affected in (sim.cut_off, sim.unheard, sim.hidden, sim.impaired, sim.failing_volumes, sim.stuck, sim.down):
        affected.clear()
    for affected in (sim.out_of_memory, sim.unable_to_pull, sim.frozen, sim.blocked, sim.policies):
        affected.clear()
    for node in sim.node_names():
        sim.power_on(node)
        sim.uncordon(node)


def count_steps(sim: Sim) -> int:
    """Counts the operator's side effects, except for its reports and the renewals of its health drains."""
    reports = ("create Event", f"apply {names.KIND}")
    return sum("health drain" not in call for call in sim.calls) + sum(not w.startswith(reports) for w in sim.writes)


def skip_time(sim: Sim, seconds: float) -> None:
    """Advances the time as if the operator had kept running, so its health drains do not expire."""
    sim.health_drains = {uid: end + seconds if end > sim.now else end for uid, end in sim.health_drains.items()}
    sim.now += seconds


async def come_to_rest(sim: Sim, reconcile: Callable[[], Awaitable[object]]) -> bool:
    """Reconciles until the operator has taken no step for 18 minutes. Returns False if it never stops."""
    quiet = 0
    for _ in range(MAX_RECONCILES):
        before = count_steps(sim), sim.objects[names.KIND, NAME]["status"].get("operation")
        await reconcile()
        quiet = (
            quiet + 1 if before == (count_steps(sim), sim.objects[names.KIND, NAME]["status"].get("operation")) else 0
        )
        if quiet == 2 * len(PAUSES_SECONDS) + 3:
            return True
        if quiet % 2 == 0 and 0 < quiet <= 2 * len(PAUSES_SECONDS):
            skip_time(sim, PAUSES_SECONDS[quiet // 2 - 1])
    return False


_STARTED: dict[tuple[int, bool], Sim] = {}


async def healthy_cluster(size, has_tls=False):
    if (size, has_tls) not in _STARTED:
        sim = OpenSim(size, nodes=size + 5, spec={"image": "a:1", **({"tls": {}} if has_tls else {})})
        await (await sim.run(25)).close()
        _STARTED[size, has_tls] = sim
    return copy.deepcopy(_STARTED[size, has_tls])


async def fall_sick(sim, fault):
    """Lets a fault, or the row with this name, last for seven minutes, and returns a reconcile function."""
    operator = sim.reconciler()

    async def reconcile():
        await sim.run(1, operator)

    (ROWS[fault] if isinstance(fault, str) else fault)(sim, SICK)
    for seconds in (20, 400, 0):
        for _ in range(4):
            await reconcile()
        skip_time(sim, seconds)
    return reconcile
