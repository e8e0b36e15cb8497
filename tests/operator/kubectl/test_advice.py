"""Applies the commands that `doctor` prints to the fake cluster, and requires full health afterward.

Nothing else heals a fault. It ends only when its cause is gone: the member has a new volume, has left a faulty Node, or
has more memory.
"""

import json
import shlex

import pytest
from tests.operator.controller.support import condition_text
from tests.operator.fake import controllers
from tests.operator.fake.api_server import merge
from tests.operator.fake.cluster import NAME, Sim
from tests.operator.kubectl.support import observe
from tests.operator.lasting_faults import (
    CLAIM,
    FAULTS,
    ROWS,
    SICK,
    block_process,
    come_to_rest,
    fall_sick,
    healthy_cluster,
    spec_of,
)
from tests.operator.status.support import outcome

from oarlock.cli.output import CommandError
from oarlock_kubectl.doctor.report import examine
from oarlock_kubectl.kubectl import FoundObjects
from oarlock_kubectl.observe import _list_leftovers, choose_cluster
from oarlock_operator import names

INSPECTIONS = ("describe", "get", "logs", "raft", "annotate statefulset")
CAUSES = {
    **ROWS,
    "blocked process": block_process,
    "large packets are lost": lambda sim, pod: sim.impaired.update({pod: "not_receiving"}),
}
OUTSIDE_KUBERNETES = {
    *("isolated", "unheard", "hidden", "slow disk", "hung disk", "unkillable", "no registry", "Node off"),
    *("isolated learner", "frozen disk", "blocked process", "large packets are lost"),
}


def list_commands(sim: Sim) -> list[str]:
    """Returns the commands that change something."""
    commands = dict.fromkeys(command for finding in examine(observe(sim)) for command in finding.commands)
    return [
        one for one in commands if not one.removeprefix("kubectl ").removeprefix("-n default ").startswith(INSPECTIONS)
    ]


def run(sim: Sim, line: str) -> None:
    for command in line.partition("  #")[0].split(" && "):
        match shlex.split(command.replace(" -n default", "")):
            case ["kubectl", "annotate", "raft/demo", annotation, "--overwrite"]:
                sim.annotate(*annotation.split("="))
            case ["kubectl", "patch", "raft/demo", "--type=merge", "-p", patch]:
                sim.edit(**merge(spec_of(sim), json.loads(patch)["spec"]))
            case ["kubectl", "patch", "pod", pod, "--type=merge", "-p", patch]:
                sim.pods()[pod]["metadata"] |= json.loads(patch)["metadata"]
            case ["kubectl", "scale", "raft/demo", replicas]:
                sim.scale(int(replicas.removeprefix("--replicas=")))
            case ["kubectl", "cordon", node]:
                sim.objects["Node", node]["spec"]["unschedulable"] = True
            case ["kubectl", "uncordon", *nodes]:
                for node in nodes:
                    sim.uncordon(node)
            case ["kubectl", "delete", "node", node]:
                sim.delete_node(node)
            case ["kubectl", "delete", "pvc", claim, "--wait=false"]:
                sim.delete((CLAIM, claim))
            case ["kubectl", "delete", "pod", pod, "--force", "--grace-period=0"]:
                sim.delete(("Pod", pod), force=True)
            case _:
                pytest.fail(f"A user cannot run this command as it is: {line}")


def tie_faults_to_their_causes(sim: Sim) -> None:
    nodes = {name: pod["spec"].get("nodeName") for name, pod in sim.pods().items()}
    for name in sim.down:
        sim.failing_volumes[name] = sim.objects[CLAIM, f"data-{name}"]["metadata"]["uid"]
    silent, settle = dict(sim.failing_volumes), sim.settle
    memory = sim.pods()[SICK]["spec"]["containers"][0].get("resources")

    def settle_and_cure() -> None:
        settle()
        sim.down -= silent.keys() - sim.failing_volumes.keys()
        moved = {name for name, pod in sim.pods().items() if pod["spec"].get("nodeName") not in (None, nodes.get(name))}
        for affected in (sim.cut_off, sim.unheard, sim.hidden, sim.unable_to_pull):
            affected -= moved
        sim.impaired = {name: cause for name, cause in sim.impaired.items() if name not in moved or name in silent}
        if SICK in sim.pods() and sim.pods()[SICK]["spec"]["containers"][0].get("resources") != memory:
            sim.out_of_memory.clear()
        settle()

    sim.settle = settle_and_cure


def assert_healthy(sim: Sim) -> None:
    assert condition_text(sim, "Degraded").startswith("False AllHealthy")
    assert condition_text(sim, "Progressing") == "False Idle: The cluster matches its spec."
    assert (len(sim.working_voters()), outcome(sim)) == (spec_of(sim)["replicas"], "Current")
    assert examine(observe(sim)) == []


@pytest.mark.parametrize("size", [3, pytest.param(5, marks=pytest.mark.long)])
@pytest.mark.parametrize("fault", sorted(CAUSES.keys() - {"none", "quota"}))  # A full quota alone harms nothing.
async def test_advice_restores_full_health(size, fault):
    sim = await healthy_cluster(size)
    reconcile = await fall_sick(sim, CAUSES[fault])
    assert await come_to_rest(sim, reconcile)
    remedies = " ".join(finding.remedy for finding in examine(observe(sim)))
    if fault in OUTSIDE_KUBERNETES:
        assert "outside Kubernetes, or replace the member" in remedies
    commands = list_commands(sim)
    assert commands
    tie_faults_to_their_causes(sim)
    for command in commands:
        run(sim, command)
    assert await come_to_rest(sim, reconcile)
    assert_healthy(sim)


@pytest.mark.parametrize(
    ("fault", "word"),
    [
        ("Node off", "delete node"),
        ("Node off", "annotate"),
        ("Pending", "uncordon"),
        ("Pending", "annotate"),
        ("unschedulable scale-out", "uncordon"),
        ("unschedulable scale-out", "scale raft"),
        ("isolated learner", "delete pvc"),
    ],
)
async def test_each_alternative_works_alone(fault, word):
    sim = await healthy_cluster(3)
    reconcile = await fall_sick(sim, fault)
    assert await come_to_rest(sim, reconcile)
    (command,) = (command for command in list_commands(sim) if word in command)
    tie_faults_to_their_causes(sim)
    run(sim, command)
    assert await come_to_rest(sim, reconcile)
    assert_healthy(sim)


@pytest.mark.parametrize("second", ["slow disk", "hidden", "silent"])
async def test_no_replacement_is_advised_while_the_quorum_needs_the_member(second):
    sim = await healthy_cluster(3)
    FAULTS["slow disk"](sim, "demo-2")
    await fall_sick(sim, second)
    # The operator cannot count a hidden member, but `doctor` reaches it.
    assert [command for command in list_commands(sim) if SICK in command or second != "hidden"] == []


async def test_advice_keeps_an_earlier_request_that_is_still_waiting():
    sim = await healthy_cluster(5)
    await fall_sick(sim, "slow disk")
    earlier = sim.disk_of("demo-2").node_id
    sim.annotate(names.REPLACE_ANNOTATION, f"demo-3-0000000000000000,{earlier}")
    (command,) = list_commands(sim)
    assert f"={sim.disk_of(SICK).node_id},{earlier} " in command


async def test_a_blocked_process_is_named_with_its_usual_cause():
    sim = await healthy_cluster(3)
    await fall_sick(sim, block_process)
    first = examine(observe(sim))[0]
    for text in (condition_text(sim, "Degraded"), f"{first.why} {first.remedy}"):
        assert "its process is blocked" in text
        assert "A frozen or hung volume is the usual cause" in text


@pytest.mark.parametrize("fault", ["silent", "hidden", "Node off"])
async def test_no_other_silence_is_called_a_blocked_process(fault):
    sim = await healthy_cluster(3)
    await fall_sick(sim, fault)
    assert "blocked" not in f"{condition_text(sim, 'Degraded')} {examine(observe(sim))}"


def hold_by_finalizer(sim, pod):
    sim.pods()[pod]["metadata"]["finalizers"] = ["example.com/hold"]


@pytest.mark.parametrize("fault", [FAULTS["Node off"], FAULTS["unkillable"], hold_by_finalizer])
@pytest.mark.parametrize("change", [{"replicas": 3}, {"hibernated": True}], ids=["scale-in", "hibernation"])
async def test_status_and_doctor_give_the_command_for_a_pod_that_cannot_terminate(fault, change):
    sim = await healthy_cluster(5)
    reconcile = await fall_sick(sim, lambda sim, _: fault(sim, "demo-4"))
    sim.edit(**change)
    assert await come_to_rest(sim, reconcile)
    assert "demo-4" in sim.pods(), "only a requested replacement permits a forced deletion"
    (line,) = (command for command in list_commands(sim) if " pod demo-4 " in command)
    command, _, precondition = line.partition("  # only if ")
    assert f"Only if {precondition}, run `{command}`" in condition_text(sim, "Progressing")
    run(sim, command)
    assert await come_to_rest(sim, reconcile)
    assert (len(sim.pods()), outcome(sim)) == (change.get("replicas", 0), "Current")


async def test_no_forced_deletion_is_advised_for_the_pod_that_holds_a_members_pvc():
    sim = await healthy_cluster(3)
    FAULTS["slow disk"](sim, "demo-2")
    reconcile = await fall_sick(sim, "unkillable")
    sim.delete_claim(1)
    sim.delete(("Pod", SICK))
    assert await come_to_rest(sim, reconcile)
    assert sim.disk_of(SICK).node_id in sim.group().ids()
    assert "--force" not in f"{sim.objects[names.KIND, NAME]['status']} {list_commands(sim)}"


async def test_the_pod_of_a_deleted_cluster_is_named_with_its_command():
    sim = await healthy_cluster(3)
    await fall_sick(sim, "Node off")
    sim.now += 100
    spec, pod = spec_of(sim), sim.pods()[SICK]
    sim.delete_cluster()
    sim.put(pod)["metadata"]["ownerReferences"] = []
    advice = f"the Pod's process was killed, run `kubectl -n default delete pod {SICK} --force"
    with pytest.raises(CommandError, match=advice):
        choose_cluster(FoundObjects(()), NAME, (), _list_leftovers([pod], sim.wall()))
    sim.make_cluster(3, spec)
    await sim.run(5, sim.reconciler("successor"))
    sim.now += 60
    await sim.run(5, sim.reconciler("successor"))
    assert advice in condition_text(sim, "Progressing")


async def test_reverting_is_advised_if_an_update_breaks_the_second_member(monkeypatch):
    def finds_no_node(pod):
        return pod["metadata"]["name"] == SICK and "nodeSelector" in pod["spec"]

    monkeypatch.setattr(controllers, "_needs_too_much", finds_no_node)
    sim = await healthy_cluster(3)
    reconcile = await fall_sick(sim, "none")
    sim.edit(pod={"nodeSelector": {"disk": "fast"}})
    for _ in range(20):
        await reconcile()
    assert f"If the current template keeps {SICK} from working" in condition_text(sim, "Progressing")
    assert list_commands(sim) == ["kubectl -n default edit raft/demo  # revert the last change, or run helm rollback"]
    sim.edit(pod=None)
    assert await come_to_rest(sim, reconcile)
    assert_healthy(sim)
