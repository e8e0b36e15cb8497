"""Finds the problems that the members' statuses show. The functions are pure.

The operator's conditions, `kubectl raft doctor` and the overview all apply these rules, so they agree whenever they
have the same statuses. Any token may read the overview, so no symptom quotes stored data.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import replace
from typing import NamedTuple

from oarlock.cluster import problems, shared_limits
from oarlock.cluster.problems import Problem, Severity
from oarlock.cluster.quorum_size import quorum
from oarlock.wire.admin_models import LimitUsageModel, State, StatusResponse, name_of
from oarlock.wire.facts import facts_of
from oarlock.wire.machine_summary import describe_failed_timers, describe_restriction

_RUNNING_STATES = (State.PARTICIPATING, State.LAGGING, State.ISOLATED, State.REPLAYING)
THROTTLED_RATIO = 0.5
_IMPAIRMENTS = {
    "disk_slow": "has a much slower disk than the other members",
    "disk_hung": "has a hung disk",
    "not_receiving": "receives the leader's heartbeats, but not its entries",
}
_PEER_ERRORS = {"lookup_failed": "cannot look up the address of", "rejected": "is rejected by"}


class Symptom(NamedTuple):
    """One occurrence of a problem. `summary` is a sentence without a period, and `detail` has whole sentences."""

    problem: Problem
    member: str | None  # the node ID, or None if the symptom concerns the whole cluster
    summary: str
    detail: str
    own_severity: Severity | None = None  # replaces the severity of the problem

    @property
    def severity(self) -> Severity:
        return self.own_severity or self.problem.severity

    @property
    def text(self) -> str:
        return f"{self.summary}. {self.detail}".strip()


def sentence(text: str) -> str:
    """Turns a member's message, such as the reason for its state, into a capitalized sentence with a period."""
    return f"{text[:1].upper()}{text[1:].removesuffix('.')}." if text else ""


def examine_storage(status: StatusResponse) -> Iterator[Symptom]:
    member, name, storage = status.node_id, status.name, status.storage
    if storage.integrity == "repairing":
        yield Symptom(problems.STATE_DAMAGED, member, f"{name} is repairing its damaged state", "", "warning")
    elif storage.integrity != "intact":
        detail = sentence(status.reason) or "It has no intact copy to repair it from."
        yield Symptom(problems.STATE_DAMAGED, member, f"{name} has a damaged state", detail)
    if storage.repair_alarm:
        summary = f"A repair of {name} may have undone acknowledged writes"
        yield Symptom(problems.REPAIR_CHANGED_RESULTS, member, summary, sentence(storage.repair_alarm))
    disk = facts_of(status).disk
    if disk == "failed":
        yield Symptom(problems.STORAGE_FAILED, member, f"{name} has a storage failure", sentence(storage.failure or ""))
    if storage.low_on_space or disk == "full":
        summary = f"{name} has a full disk" if disk == "full" else f"{name} is low on disk space"
        yield Symptom(problems.DISK_FULL, member, summary, "")


def examine_machine(leader: StatusResponse) -> Iterator[Symptom]:
    if leader.restricted_tables:
        summary = f"The leader may reject writes to {', '.join(leader.restricted_tables)}"
        yield Symptom(problems.TABLES_RESTRICTED, None, summary, describe_restriction(leader.restricted_tables))
    if leader.failed_timers:
        detail = "A failed timer is kept until an administrator retries or discards it."
        yield Symptom(problems.TIMERS_FAILED, None, describe_failed_timers(leader.failed_timers), detail)
    if leader.failing_periodic_commands:
        summary = f"The latest periodic run of {', '.join(leader.failing_periodic_commands)} has failed"
        yield Symptom(problems.PERIODIC_COMMAND_FAILS, None, summary, problems.PERIODIC_COMMAND_FAILS.cause)


def examine_limits(statuses: Iterable[StatusResponse]) -> Iterator[Symptom]:
    """Reports the shared limits that are nearly used up, the fullest first. The highest report of each limit counts."""
    fullest: dict[str, LimitUsageModel] = {}
    for usage in sorted((usage for status in statuses for usage in status.limits), key=_percent, reverse=True):
        fullest.setdefault(usage.name, usage)
    return (_limit_symptom(usage) for usage in fullest.values() if _percent(usage) >= shared_limits.WARNING_PERCENT)


def _percent(usage: LimitUsageModel) -> int:
    return 100 if usage.used >= usage.limit else 100 * usage.used // usage.limit


def _limit_symptom(usage: LimitUsageModel) -> Symptom:
    problem = problems.SHARED_LIMIT
    unknown = shared_limits.SharedLimit(usage.name, usage.name, "requests that need more fail", problem.on_hosts)
    limit = shared_limits.BY_NAME.get(usage.name, unknown)  # A newer member can report further limits.
    return Symptom(
        replace(problem, on_kubernetes=limit.remedy, on_hosts=limit.remedy),
        None,
        f"The cluster uses {_percent(usage)}% of its limit on {limit.subject}",
        f"The usage is {usage.used:,} of {usage.limit:,}. At the limit, {limit.effect}.",
        "critical" if _percent(usage) >= shared_limits.CRITICAL_PERCENT else "warning",
    )


def examine_duplicates(statuses: Iterable[StatusResponse]) -> Iterator[Symptom]:
    for node_id in sorted({node_id for status in statuses for node_id in status.duplicates}):
        summary = f"A second process claims to be {node_id.rpartition('-')[0] or node_id}"
        detail = f"It runs on a copy of the data of {node_id}, and the members reject it."
        yield Symptom(problems.DUPLICATE_MEMBER, node_id, summary, detail)


def examine_commits(leader: StatusResponse | None, statuses: Iterable[StatusResponse]) -> Symptom | None:
    """Reports a leader that cannot commit, although its heartbeats and linearizable reads may succeed.

    An idle cluster has no waiting entry that shows this. There, the evidence is that every quorum needs a voter that is
    unreachable, or that is stuck before an entry which is already committed.
    """
    if leader is None or leader.configuration is None:
        return None
    hung = {status.node_id for status in statuses if status.impairment == "disk_hung"}
    stuck = {id_ for id_, peer in leader.peers.items() if id_ in hung and peer.match_index < leader.commit_index}
    unable = stuck | set(leader.peer_errors or ())
    halves = leader.configuration.halves
    lacks_quorum = any(sum(voter.id not in unable for voter in half) < quorum(len(half)) for half in halves)
    if leader.commit_stall_seconds:
        unable = {id_ for id_, peer in leader.peers.items() if peer.match_index <= leader.commit_index}
    elif not (stuck and lacks_quorum):
        return None
    lacking = sorted(map(name_of, unable.intersection(leader.configuration.voter_ids)))
    detail = f"It is waiting for {', '.join(lacking) or 'its own disk'}."
    return Symptom(problems.COMMIT_STALLED, None, f"The leader {leader.name} cannot commit writes", detail)


def examine_partial_failures(statuses: Iterable[StatusResponse]) -> list[Symptom]:
    """Names the running members that have trouble with their disk, CPU, network or clock, most urgent first.

    The symptoms contain no measurements, so a condition's message stays the same for as long as the cause does.
    """
    running = {
        status.node_id: status
        for status in sorted(statuses, key=lambda status: status.node_id)
        if status.state in _RUNNING_STATES
    }
    symptoms = [symptom for status in running.values() for symptom in _examine_speed(status)]
    symptoms += [symptom for status in running.values() for symptom in _examine_clocks(status)]
    return sorted([*symptoms, *_examine_links(running)], key=lambda found: problems.CATALOG.index(found.problem))


def has_slow_disk(status: StatusResponse) -> bool:
    """Returns True if the member's disk hangs, is much slower than the others, or is slow by any standard."""
    return facts_of(status).disk in ("slow", "hung")


def _examine_speed(status: StatusResponse) -> Iterator[Symptom]:
    member, name, facts = status.node_id, status.name, facts_of(status)
    if status.impairment:
        summary = f"{name} {_IMPAIRMENTS.get(status.impairment, f'is impaired ({status.impairment})')}"
        detail = "Check the MTU of its network." if status.impairment == "not_receiving" else ""
        if facts.loop_blocked_seconds is not None:
            detail = "The disk blocks all of the member's work, as a frozen file system does."
        yield Symptom(problems.MEMBER_IMPAIRED, member, summary, detail)
    elif facts.disk == "slow":
        yield Symptom(problems.SLOW_SYNCS, member, f"{name} has a slow disk", "")
    if status.cpu_throttled_ratio > THROTTLED_RATIO and status.state is not State.REPLAYING:
        yield Symptom(problems.CPU_THROTTLED, member, f"{name} is throttled by its CPU limit", "")


def _examine_clocks(leader: StatusResponse) -> Iterator[Symptom]:
    """Names the leader if a majority of the voters differs from it in the same direction, and otherwise the peers."""
    voters = leader.configuration.voter_ids if leader.configuration is not None else ()
    for sign, relation, opposite in ((1, "ahead of", "behind"), (-1, "behind", "ahead of")):
        peers = sorted(peer for peer, seconds in leader.clock_skew_seconds.items() if sign * seconds > 0)
        if sum(peer in voters for peer in peers) >= quorum(len(voters)):
            summary = f"The clock of {leader.name} is {opposite} the majority's"
            yield Symptom(problems.CLOCK_SKEW, leader.node_id, summary, "")
        else:
            for peer in peers:
                yield Symptom(problems.CLOCK_SKEW, peer, f"The clock of {name_of(peer)} is {relation} the leader's", "")


def _examine_links(running: Mapping[str, StatusResponse]) -> Iterator[Symptom]:
    """Ignores errors about a peer that is down or has only just returned, because that peer explains them.

    If two members cannot reach each other, only the member with more broken links is named, or both in a tie.
    """
    settled = {member: status.peer_errors for member, status in running.items() if status.peer_errors is not None}
    broken = {
        member: {peer: error.cause for peer, error in errors.items() if peer in settled}
        for member, errors in settled.items()
    }
    for member, causes in broken.items():
        peers_by_cause: dict[str, list[str]] = {}
        for peer, cause in sorted(causes.items()):
            if cause == "lookup_failed" or member not in broken[peer] or len(broken[peer]) <= len(causes):
                peers_by_cause.setdefault(cause, []).append(running[peer].name)
        for cause, peers in peers_by_cause.items():
            problem = problems.NAME_LOOKUP_FAILED if cause == "lookup_failed" else problems.PEER_UNREACHABLE
            summary = f"{running[member].name} {_PEER_ERRORS.get(cause, 'cannot reach')} {', '.join(peers)}"
            yield Symptom(problem, member, summary, "")


def rejects_puts(statuses: Iterable[StatusResponse], voters: Collection[str]) -> bool:
    """Returns whether the voters that have space are no quorum. See safety rule 5 (disk failures and full disks)."""
    low = sum(status.node_id in voters and status.storage.low_on_space for status in statuses)
    return low > 0 and len(voters) - low < quorum(len(voters))
