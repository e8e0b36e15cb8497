"""Compares the budget, the planner and the status with a reference, for every size and every set of absent members.

The reference counts majorities itself, and shares no code with the operator.
"""

import re
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from itertools import combinations, combinations_with_replacement, product

import pytest
from tests.operator.builders import NOW, configuration, member, member_status, node_id, world

from oarlock.wire.admin_models import State
from oarlock_operator.api.status import OperationStatus
from oarlock_operator.diagnosis.diagnose import diagnose
from oarlock_operator.planner import pod_templates
from oarlock_operator.planner.actions import Configure, RemovePod, WriteRollout
from oarlock_operator.planner.disruption_budget import compute_budget
from oarlock_operator.planner.health_drain import plan_health_drains
from oarlock_operator.planner.plan import plan
from oarlock_operator.status.cluster_status import build_status

# Only the first two conditions contribute to a quorum. The leader receives nothing from an unheard member.
WORKING, UNREADY, ISOLATED, UNHEARD, UNREACHABLE, STARTING, DOWN, LOST = CONDITIONS = (
    *("working", "working but unready", "isolated", "unheard", "Ready but unreachable", "starting", "down", "lost"),
)
# A slow member is Ready, and a hung member is not. A drained member is isolated, and unready until its drain expires.
SLOW, HUNG, DRAINED = "disk_slow", "disk_hung", "drained"
SIZES = [*range(1, 6), *(pytest.param(size, marks=pytest.mark.long) for size in range(6, 10))]


def is_majority(members, voters):
    return 2 * len(set(members) & set(voters)) > len(voters)


@dataclass(frozen=True)
class Case:
    """Members are ordinals. Member 0 is the leader if the working members have a quorum."""

    requested: int
    conditions: tuple[str, ...]
    voters: range
    outgoing: range = range(0)
    learners: range = range(0)

    def having(self, *conditions):
        return {ordinal for ordinal, condition in enumerate(self.conditions) if condition in conditions}

    def has_quorum(self, without=()):
        working = self.having(WORKING, UNREADY) - set(without)
        return all(is_majority(working, half) for half in (self.voters, self.outgoing) if half)

    @property
    def ready(self):
        return self.having(WORKING, ISOLATED, UNHEARD, UNREACHABLE, SLOW)

    def observe(self):
        config = configuration(
            self.voters,
            committed=not self.outgoing,
            outgoing=[member(ordinal) for ordinal in self.outgoing],
            learners=[member(ordinal, promote=True) for ordinal in self.learners],
        )
        leader = 0 if self.has_quorum() else None
        statuses = dict.fromkeys(self.having(UNREACHABLE, STARTING, DOWN))
        for ordinal in self.having(WORKING, UNREADY, UNHEARD, ISOLATED, DRAINED):
            follows = leader is not None and self.conditions[ordinal] not in (ISOLATED, DRAINED)
            state = State.PARTICIPATING if follows else State.ISOLATED
            statuses[ordinal] = member_status(
                ordinal,
                config,
                leader if follows else None,
                state=state,
                leader_contact_age_seconds=0.1 if follows else 9.0,
                drain_owners=["health"] if self.conditions[ordinal] == DRAINED else [],
            )
        for n in self.having(SLOW, HUNG):
            statuses[n] = member_status(n, config, leader, state=State.LAGGING, impairment=self.conditions[n])
        statuses |= {n: member_status(n, None, None, node_id=node_id(n, 2)) for n in self.having(LOST)}
        statuses |= {n: member_status(n, config, leader, state=State.LAGGING) for n in self.learners}
        heard = statuses[0].peers[node_id(0)]
        for ordinal in statuses:
            age = 0.1 if ordinal in self.having(WORKING, UNREADY, SLOW, HUNG) else 90.0
            statuses[0].peers[node_id(ordinal)] = heard.model_copy(update={"contact_age_seconds": age})
        pods = {n: {"ready": n in self.ready, "running_since": NOW * (n in self.having(STARTING))} for n in statuses}
        return world(spec=self.requested, config=config, leader=leader, statuses=statuses, pods=pods)


def list_conditions(size, conditions=(*CONDITIONS, SLOW, DRAINED)):
    """Yields every combination of the followers' conditions, with the faulty members both last and first."""
    for followers in combinations_with_replacement(conditions, size - 1):
        yield from dict.fromkeys([(WORKING, *followers), (WORKING, *reversed(followers))])


def list_memberships(conditions):
    """Yields a cluster at rest, before it grows or shrinks, with learners, and in each joint configuration."""
    size = len(conditions)
    for requested in {1, 2, 3, size, 9}:
        yield Case(requested, conditions, range(size))
    for change in (1, 2):
        yield Case(min(9, size + change), conditions, range(size), learners=range(size, size + change))
        if size > change:
            yield Case(size, conditions, range(size), outgoing=range(size - change))
            yield Case(size - change, conditions, range(size - change), outgoing=range(size))


def budget_of(case):
    observed = case.observe()
    min_available, exempt = compute_budget(observed, diagnose(observed), 0)
    return min_available, {int(name.rpartition("-")[2]) for name in exempt}


def list_permitted_evictions(case, min_available, exempt):
    """Yields the largest sets of Pods that Kubernetes would evict, even if starting or drained Pods turn Ready."""
    yield exempt
    for ready in (case.ready - exempt, (case.ready | case.having(STARTING, DRAINED)) - exempt):
        if len(ready) >= min_available:
            unready = set(range(len(case.conditions))) - ready
            yield from ({*evicted, *unready} for evicted in combinations(ready, len(ready) - min_available))


@pytest.mark.slow
@pytest.mark.parametrize("size", SIZES)
def test_no_permitted_eviction_ends_the_quorum(size):
    cases = [case for conditions in list_conditions(size) for case in list_memberships(conditions) if case.has_quorum()]
    assert cases
    for case in cases:
        if max(case.requested, size) >= 3:
            for evicted in list_permitted_evictions(case, *budget_of(case)):
                assert case.has_quorum(without=evicted), (case, evicted)


@pytest.mark.parametrize("size", SIZES)
def test_budget_permits_every_eviction_that_the_quorum_can_spare(size):
    for conditions in list_conditions(size, (WORKING, ISOLATED, UNHEARD, DOWN, LOST, SLOW, HUNG, DRAINED)):
        case = Case(max(3, size), conditions, range(size))
        min_available, exempt = budget_of(case)
        if case.has_quorum():
            assert len(case.ready - exempt) - min_available == len(case.having(WORKING)) - size // 2 - 1, case
            assert exempt == case.having(ISOLATED, UNHEARD, SLOW, DRAINED), case
        else:
            assert (len(case.ready) <= min_available, exempt) == (True, set()), case


def test_cluster_keeps_the_quorum_of_its_requested_size_while_it_has_fewer_voters():
    for requested in range(3, 10):
        for size in range(1, requested):
            case = Case(requested, (WORKING,) * size, range(size))
            assert budget_of(case) == (min(size, requested // 2 + 1), set()), case


def test_clusters_that_request_one_or_two_members_stay_drainable():
    for requested, size in product((1, 2), (1, 2)):
        for conditions in list_conditions(size):
            assert budget_of(Case(requested, conditions, range(size)))[0] == size - 1


def test_budget_is_neither_raised_nor_lowered_if_only_the_operator_cannot_reach_the_leader():
    observed = world(statuses={0: None}, barrier=False)
    assert [compute_budget(observed, diagnose(observed), current)[0] for current in (0, 2, 3)] == [2, 2, 3]


@pytest.mark.parametrize("size", SIZES)
def test_members_are_removed_exactly_when_the_others_can_continue(size):
    for conditions, requested in product(
        list_conditions(size, (WORKING, ISOLATED, DOWN, LOST, HUNG)), range(1, size + 1)
    ):
        case = Case(requested, conditions, range(size))
        observed, working, lost = case.observe(), case.having(WORKING), case.having(LOST)
        decision = plan(observed, diagnose(observed))
        kept, sick = set(range(requested)), case.having(ISOLATED, DOWN, HUNG)
        loses_only_sick = sick >= set(range(requested, size)) and is_majority(working, kept)
        can_shrink = requested < size and (working >= kept or loses_only_sick)
        assert isinstance(decision, Configure) == (case.has_quorum() and bool(lost or can_shrink)), (case, decision)
        if isinstance(decision, Configure):
            staying = {observed.ordinal(voter.id) for voter in decision.voters}
            assert staying == (set(range(size)) - {min(lost)} if lost else set(range(requested))), case
            assert is_majority(working, staying), case


@pytest.mark.parametrize("size", SIZES[2:])
def test_working_member_is_restarted_exactly_when_the_quorum_can_spare_it(size):
    for conditions in list_conditions(size, (WORKING, ISOLATED, UNREACHABLE, DOWN, SLOW, HUNG)):
        case = Case(size, conditions, range(size))
        if not case.has_quorum():
            continue
        observed = case.observe()
        target = pod_templates.choose_desired(observed).hash
        operation = OperationStatus(type="RollingUpdate", target=target, step="", started_time="2026-01-01T00:00:00Z")
        observed = replace(
            observed,
            cluster=replace(
                observed.cluster, status=observed.cluster.status.model_copy(update={"operation": operation})
            ),
            pods=tuple(replace(pod, revision="outdated") for pod in observed.pods),
        )
        if isinstance(decision := plan(observed, diagnose(observed)), WriteRollout):
            status = observed.cluster.status.model_copy(update={"rollout": decision.rollout})
            observed = replace(observed, cluster=replace(observed.cluster, status=status))
            decision = plan(observed, diagnose(observed))
        if sick := case.having(ISOLATED, SLOW, HUNG):
            assert decision.pod.ordinal in sick, (case, decision)
        else:
            assert isinstance(decision, RemovePod) == case.has_quorum(without=[0]), (case, decision)


@pytest.mark.slow
@pytest.mark.parametrize("size", SIZES)
def test_cut_off_members_are_drained_exactly_when_the_others_can_serve(size):
    for conditions in list_conditions(size, (WORKING, ISOLATED, UNHEARD, DRAINED, HUNG)):
        for case in list_memberships(conditions):
            observed = case.observe()
            drained = {
                drain.pod.ordinal for drain in plan_health_drains(observed, diagnose(observed)) if drain.ttl_seconds
            }
            assert drained == (case.having(ISOLATED, UNHEARD, DRAINED) if case.has_quorum() else set()), case


def conditions_of(observed):
    diagnosis = diagnose(observed)
    status = build_status(observed, diagnosis, plan(observed, diagnosis), "", datetime.fromtimestamp(NOW, UTC))
    return {condition.type: condition for condition in status.conditions}


@pytest.mark.parametrize("size", SIZES)
def test_status_reports_the_true_quorum_and_fault_tolerance(size):
    for conditions, learners in product(list_conditions(size, (WORKING, ISOLATED, UNHEARD, DOWN, LOST)), (0, 2)):
        case = Case(size, conditions, range(size), learners=range(size, size + learners))
        reported, working = conditions_of(case.observe()), sorted(case.having(WORKING))
        assert (reported["Degraded"].status == "True") == (len(working) < size), case
        if not case.has_quorum():
            can_return = is_majority(set(range(size)) - case.having(LOST), range(size))
            assert reported["Available"].reason == ("QuorumUncertain" if can_return else "QuorumLost"), case
        elif len(working) < size:
            tolerance = max(count for count in range(size) if case.has_quorum(without=working[:count]))
            assert re.search(r"tolerate (\w+)", reported["Degraded"].message)[1] == str(tolerance or "no"), case


@pytest.mark.parametrize("size", SIZES[1:])
def test_status_reports_a_shared_node_exactly_when_its_failure_ends_the_quorum(size):
    for sharing in range(2, size + 1):
        pods = {ordinal: {"node": f"node-{max(ordinal, sharing - 1)}"} for ordinal in range(size)}
        reason = conditions_of(world(spec=size, pods=pods))["Degraded"].reason
        assert (reason == "SharedNode") == (not is_majority(range(sharing, size), range(size))), sharing
