"""`doctor` explains a blocked drain, and names a zone that holds a majority."""

import json
import shlex
from dataclasses import replace

import pytest
from tests.operator.builders import configuration, member_status
from tests.operator.kubectl.support import HEALTHY, STALE, THREE, budget, changed, claim, node, placed, pod, stamp

from oarlock.wire.admin_models import State
from oarlock_kubectl.doctor.report import examine
from oarlock_kubectl.doctor.zone_checks import REQUIRED
from oarlock_operator.resources.placement import ZONE

ISOLATED = {**HEALTHY.statuses, "demo-2": member_status(2, THREE, None, state=State.ISOLATED)}


def find(code, observed):
    return next((finding for finding in examine(observed) if finding.code == code), None)


def drain(number, **changes):
    nodes = tuple(node(n, unschedulable=n == number) for n in range(3))
    observed = replace(HEALTHY, budgets=(budget(allowed=0),), surroundings=replace(HEALTHY.surroundings, nodes=nodes))
    return find("EvictionBlocked", replace(observed, **changes))


def test_blocked_drain_names_the_ready_pod_that_does_not_count():
    assert "demo-2 (its Pod is Ready, but it is Isolated)" in drain(1, statuses=ISOLATED).why


def test_blocked_drain_names_the_missing_voter():
    statuses = {f"demo-{n}": member_status(n, configuration(range(2)), 0) for n in range(2)}
    finding = drain(1, statuses=statuses, pods=(pod(0), pod(1), pod(2, {"phase": "Pending"})))
    assert "2 of the 3 requested voters. The drain is waiting for: demo-2 (Pending)" in finding.why


def test_deleting_a_pod_is_advised_only_if_all_other_members_work():
    assert drain(2, statuses=ISOLATED).commands == ("kubectl -n default delete pod demo-2",)
    for statuses in (HEALTHY.statuses, {}, {name: ISOLATED[name] for name in ("demo-0", "demo-2")}):
        assert "delete" not in str(drain(2, statuses=statuses).commands)
    joint = member_status(0, configuration(range(3), outgoing=THREE.voters[::2]), 0)
    assert "delete" not in str(drain(2, statuses={**ISOLATED, "demo-0": joint}).commands)


def test_blocked_drain_names_a_terminating_pvc():
    finding = drain(2, statuses=ISOLATED, claims=(claim(0), claim(1), claim(2, deletionTimestamp=stamp())))
    assert finding.commands == ("kubectl -n default describe pvc data-demo-2",)


def test_outdated_budget_is_attributed_to_the_missing_operator():
    assert "is not running" in drain(1, **STALE).why


def test_unready_pod_that_can_be_evicted_is_not_reported():
    met = {**budget(), "status": {"disruptionsAllowed": 0, "currentHealthy": 2, "desiredHealthy": 2}}
    assert drain(2, pods=(pod(0), pod(1), pod(2, {"phase": "Running"})), budgets=(met,)) is None


TAINTED = {"taints": [{"key": "pool", "value": "gpu", "effect": "NoSchedule"}]}
NOT_IN_C = {"nodeSelectorTerms": [{"matchExpressions": [{"key": ZONE, "operator": "NotIn", "values": ["c"]}]}]}


@pytest.mark.parametrize(
    ("observed", "is_reported"),
    [
        (placed("aabc"), True),
        (placed("aaabc", size=5), True),
        (placed("aabc", {"tolerations": [{"key": "pool", "value": "gpu"}]}, TAINTED), True),
        (placed("aabc", {"tolerations": [{"operator": "Exists"}]}, TAINTED), True),
        (placed("aabc", {"tolerations": [{"key": "other", "operator": "Exists"}]}, TAINTED), False),
        (placed("aabc", last_node={"unschedulable": True}), False),
        (placed("aabc", {"affinity": {"nodeAffinity": {REQUIRED: NOT_IN_C}}}), False),
        (placed("aaabc", {"nodeSelector": {ZONE: "a"}}), False),
        (placed("aaabc", {"affinity": {"podAffinity": {REQUIRED: [{"topologyKey": ZONE}]}}}), False),
        (placed("abc"), False),
        (placed("aab-"), False),
        (placed("---abc"), False),
        (placed("aabc", size=2), False),
        (placed("aabc", size=4), False),
        (placed("aabbc", size=5), False),
    ],
)
def test_zone_with_a_majority_is_reported_only_if_the_members_could_avoid_it(observed, is_reported):
    finding = find("SharedZone", observed)
    assert (finding is not None) == is_reported
    assert finding is None or finding.what.startswith("Zone a holds")


def test_another_node_is_advised_if_the_other_zones_have_no_free_one():
    assert "Add one in b or c" in find("SharedZone", placed("aaabca", size=5)).remedy
    assert "patch" in find("SharedZone", placed("aaabcc", size=5)).commands[0]


def test_volume_of_a_follower_is_replaced_only_after_the_preference_and_in_a_healthy_cluster():
    patch, _ = find("SharedZone", placed("aabc")).commands
    spread = placed("aabc", json.loads(shlex.split(patch)[-1])["spec"]["pod"])
    assert find("SharedZone", spread).commands == ("kubectl -n default delete pvc data-demo-0",)
    cordoned = {**spread.surroundings.nodes[2], "spec": {"unschedulable": True}}
    for changes in (
        {"statuses": ISOLATED},
        {"claims": (claim(0), claim(1, deletionTimestamp=stamp()), claim(2))},
        {"cluster": changed(metadata={"generation": 2}).cluster},
        {
            "surroundings": replace(
                spread.surroundings, nodes=(*spread.surroundings.nodes[:2], cordoned, spread.surroundings.nodes[3])
            )
        },
        STALE,
    ):
        assert "delete" not in str(find("SharedZone", replace(spread, **changes)).commands)
