"""Runs schedules of faults with and without the protections against slow members (safety rules 57 and 58).

The clients use all members in turn, and skip those that accept no connection, as etcd's Go client does. They repeat no
call. A fault affects the first leader (L), the follower that succeeds it (S), or the other follower (F). A link is
cut between the members that have these roles at that moment, because any leader depends on its own links.
"""

import contextlib
import itertools
from typing import NamedTuple
from unittest.mock import patch

import pytest
from tests.simulation.scripted import running_cluster

from oarlock.raft import resignation
from oarlock.runtime.health.impairment_monitor import ImpairmentMonitor
from oarlock.runtime.lifecycle.client_lifecycle import SERVE, Kind

STEP_SECONDS, RUN_SECONDS, SECOND_FAULT_AT, PASSING_SECONDS, TTL_SECONDS = 0.25, 20, 1.5, 7, 6
HANDOVER_CALLS = round(2 * 1.5 / STEP_SECONDS)
"""The margin is the calls of 1.5 s, for which a leader is missing if a resignation needs an election timeout."""

PROTECTED = ("hung_L", "hung_F", "slow_L", "slow_F", "mtu_L", "mtu_F")
FAULTS = (*PROTECTED, "dead_L", "dead_F", "isolated_F", "cut_SF", "cut_LF", "slow_S")
UNFORESEEABLE = [{"mtu_L", "hung_F"}, {"mtu_L", "slow_F"}, {"mtu_L", "slow_S"}, {"hung_L", "mtu_F"}, {"mtu_L", "mtu_F"}]
"""Rule 57 accepts these pairs. The leader cannot commit, and cannot see that the others would do no better."""


class Fault(NamedTuple):
    name: str
    start: float
    is_lasting: bool

    def __str__(self) -> str:
        return f"{self.name}_{'lasts' if self.is_lasting else 'passes'}"

    def is_active(self, seconds: float) -> bool:
        return seconds >= self.start and (self.is_lasting or seconds < self.start + PASSING_SECONDS)


SCHEDULES = [[Fault(name, 0, is_lasting)] for name in PROTECTED for is_lasting in (True, False)] + [
    [Fault(first, 0, lasting[0]), Fault(second, SECOND_FAULT_AT, lasting[1])]
    for first, second in itertools.permutations(FAULTS, 2)
    if (first in PROTECTED or second in PROTECTED) and first[-2:] != second[-2:]
    if {first, second} not in UNFORESEEABLE
    for lasting in itertools.product((True, False), repeat=2)
]


def set_faults(cluster, roles, names, cuts) -> None:
    for role, member in roles.items():
        if member.disk.hung and f"hung_{role}" not in names:
            member.disk.unhang()
        member.disk.hung, member.disk.sync_delay = f"hung_{role}" in names, 2.0 * (f"slow_{role}" in names)
        if member.up == (f"dead_{role}" in names):
            member.kill() if member.up else member.start()
    leader, successor, other = roles.values()
    if successor.up and successor.node.leader == successor.node.node_id:
        leader, successor = successor, leader
    ends = {"cut_SF": [successor], "cut_LF": [leader], "isolated_F": [leader, successor]}
    for name in names & ends.keys():
        cuts.setdefault(name, {link for one in ends[name] for link in itertools.permutations((one.name, other.name))})
    cluster.network.heal_cuts()
    cluster.network.cut = {link for name in names for link in cuts.get(name, ())}
    cluster.network.small_mtu = {member.name for role, member in roles.items() if f"mtu_{role}" in names}


def losses(schedule, *, is_protected) -> tuple[int, int]:
    """Returns the failed calls, and the leases that were not renewed within their TTL."""
    with contextlib.ExitStack() as stack:
        if not is_protected:
            stack.enter_context(patch.object(resignation, "_check_disk", lambda *_: None))
            stack.enter_context(patch.object(resignation, "_starves_quorum", lambda _: False))
            stack.enter_context(patch.object(ImpairmentMonitor, "_is_spare", lambda *_: False))
        cluster = stack.enter_context(running_cluster(0))
        roles = dict(zip("LSF", [cluster.leader, *cluster.followers], strict=True))
        renewals = {cluster.lease_key(f"lease-{number}", TTL_SECONDS): [] for number in range(3)}
        started_at, calls, active, cuts = cluster.now, [], set(), {}
        for step in range(round(RUN_SECONDS / STEP_SECONDS)):
            if (names := {fault.name for fault in schedule if fault.is_active(step * STEP_SECONDS)}) != active:
                set_faults(cluster, roles, active := names, cuts)
            running = [member for member in cluster.members if member.up and member.node is not None]
            usable = [member for member in running if member.node.clients.action(Kind.CONNECTION) is SERVE] or running
            member = usable[step % len(usable)]
            calls += [cluster.send(member, "PUT", "/v1/kv/k", bytes(2000)), cluster.send(member, "GET", "/v1/kv/k")]
            for lease, sent in list(renewals.items())[step % 4 :][:1]:
                member = usable[len(sent) % len(usable)]
                sent.append(cluster.send(member, "POST", f"/v1/leases/{lease}/keepalive"))
            cluster.sleep(STEP_SECONDS)
        ended_at = cluster.now
        cluster.sleep(6)

        def is_lost(sent) -> bool:
            times = sorted([started_at, ended_at, *(call.finished_at for call in sent if call.status == 200)])
            return any(later - earlier > TTL_SECONDS for earlier, later in itertools.pairwise(times))

        return sum(call.status not in (200, 201, 404) for call in calls), sum(map(is_lost, renewals.values()))


@pytest.mark.ci_cases(
    "hung_L_lasts",
    "hung_L_lasts-dead_F_lasts",
    "dead_F_lasts-hung_L_passes",
    "cut_SF_lasts-hung_L_lasts",
    "cut_SF_lasts-mtu_L_lasts",
    "hung_L_lasts-hung_F_passes",
)
@pytest.mark.parametrize("schedule", SCHEDULES, ids=lambda schedule: "-".join(map(str, schedule)))
def test_protections_lose_no_more_calls_and_leases(schedule) -> None:
    (calls, leases), (unprotected_calls, unprotected_leases) = (
        losses(schedule, is_protected=on) for on in (True, False)
    )
    print(f"{calls} calls and {leases} leases; without protections, {unprotected_calls} and {unprotected_leases}")
    assert calls <= unprotected_calls + HANDOVER_CALLS
    assert leases <= unprotected_leases
